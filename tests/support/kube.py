"""Helpers for tests on the Kubernetes that KUBECONFIG names: an instance of scripts/kubernetes, or a kind cluster."""

from __future__ import annotations

import functools
import json
import os
import secrets
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import yaml

from rmqkit.waiting import Pending, wait_until

ROOT = Path(__file__).resolve().parents[2]
SCRIPT = ROOT / "scripts/kubernetes"
DLEDGER_VERSION = "4.9.7"
CONTROLLER_VERSION = "5.5.1"


def run(*command: str | Path, stdin: str = "", check: bool = True, timeout_s: float = 600) -> str:
    """Run a command and return its output. With ``check=False``, it may fail, and its error output is included."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False)
    if not check:
        return done.stdout + done.stderr
    assert done.returncode == 0, f"{' '.join(map(str, command))} failed:\n{done.stdout}{done.stderr}"
    return done.stdout


kubectl = functools.partial(run, "kubectl")


def get(*arguments: str) -> Any:
    """Return the parsed result of ``kubectl get``."""
    return json.loads(kubectl("get", *arguments, "-o", "json"))


def is_ready(pod_or_node: dict[str, Any]) -> bool:
    conditions = {each["type"]: each["status"] for each in pod_or_node["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod_or_node["metadata"]


# ---- the cluster ---


def _kind_cluster() -> str:
    """Return the name of the kind cluster, or "" for an instance of scripts/kubernetes."""
    context = kubectl("config", "current-context").strip()
    return context.removeprefix("kind-") if context.startswith("kind-") else ""


def nodes() -> dict[str, str]:
    """Return the address of each node that runs workloads, by its name."""
    workers = get("nodes", "-l", "!node-role.kubernetes.io/control-plane")["items"]
    return {node["metadata"]["name"]: node["status"]["addresses"][0]["address"] for node in workers}


def load_image(image: str) -> None:
    """Copy an image from Docker to the nodes, unless they have it."""
    if cluster := _kind_cluster():
        run("kind", "load", "docker-image", "--name", cluster, image)
    else:
        run(SCRIPT, "load", image)


def client_command(*command: str | Path) -> list[str | Path]:
    """Return a command line that runs a program of the host where it can resolve and reach Services. Needs root."""
    if not (cluster := _kind_cluster()):
        return [SCRIPT, "client", *command]
    pid = run("docker", "inspect", "--format", "{{.State.Pid}}", f"{cluster}-control-plane").strip()
    dns = get("-n", "kube-system", "service", "kube-dns")["spec"]["clusterIP"]
    resolver = Path(os.environ["KUBECONFIG"]).with_name("resolv.conf")
    resolver.write_text(f"nameserver {dns}\nsearch cluster.local\noptions ndots:5\n")
    script = 'mount --bind "$0" /etc/resolv.conf && exec "$@"'
    return ["nsenter", "--target", pid, "--net", "unshare", "--mount", "sh", "-c", script, resolver, *command]


@contextmanager
def power_cut(node: str) -> Iterator[None]:
    """Keep a node off for the block, and then wait until it is back. Its peers get no reset, and its files stay."""
    on_kind = bool(_kind_cluster())
    try:
        if on_kind:
            run("docker", "exec", node, "ip", "link", "set", "eth0", "down")
            run("docker", "kill", node)
        else:
            run(SCRIPT, "power-off", node)
        yield
    finally:
        before = _heartbeat(node)
        run(*(("docker", "start") if on_kind else (SCRIPT, "power-on")), node)
        # After a short cut, Kubernetes has not noticed it, so Ready alone proves nothing.
        wait_until(
            lambda: (_heartbeat(node) != before and is_ready(get("node", node))) or Pending("its kubelet is not ready"),
            label=f"{node} to boot",
            timeout_s=180,
            interval_s=1,
            tolerate=(AssertionError,),  # a deleted node has to register again
        )


def _heartbeat(node: str) -> str:
    """Return when the node last renewed its lease; "" if it was deleted."""
    return kubectl("get", "-n", "kube-node-lease", "lease", node, "--ignore-not-found", "-o=jsonpath={.spec.renewTime}")


def kubeconfig_for(namespace: str, account: str, *, folder: Path) -> Path:
    """Write a kubeconfig that has only the permissions of an existing ServiceAccount."""
    config = yaml.safe_load(kubectl("config", "view", "--minify", "--flatten"))
    token = kubectl("-n", namespace, "create", "token", account, "--duration=2h").strip()
    config["users"] = [{"name": account, "user": {"token": token}}]
    config["contexts"][0]["context"]["user"] = account
    path = folder / f"{account}.kubeconfig"
    path.touch(mode=0o600)
    path.write_text(yaml.safe_dump(config))
    return path


# ---- deployments ---


@contextmanager
def fresh_namespace(name: str = "") -> Iterator[str]:
    """Create a namespace for the block. Print its state if the block fails."""
    name = name or f"test-{secrets.token_hex(3)}"
    kubectl("wait", "--for=delete", "namespace", name, "--timeout=2m")
    kubectl("create", "namespace", name)
    open_namespaces.append(name)
    try:
        kubectl("-n", name, "wait", "--for=create", "serviceaccount/default")
        yield name
    except Exception:
        print(diagnostics(name))
        raise
    finally:
        open_namespaces.remove(name)
        kubectl("delete", "namespace", name, "--wait=false", "--ignore-not-found")
        kubectl("-n", name, "delete", "pods", "--all", "--grace-period=1", "--timeout=30s", check=False)


open_namespaces: list[str] = []
"""The namespaces that exist now. The report of a failed test shows their state."""


def diagnostics(namespace: str) -> str:
    """Describe a namespace's pods, its warnings, and the end of each log."""
    ask = functools.partial(kubectl, "-n", namespace, "--request-timeout=5s", check=False)
    pods = [line for line in ask("get", "pods", "-o", "name").splitlines() if line.startswith("pod/")]
    logs = [ask("logs", pod, "--all-containers", "--prefix", "--tail=15") for pod in pods]
    return "\n".join([ask("get", "pods,pvc,pdb", "-o", "wide"), ask("events", "--types=Warning"), *logs])


def render(name: str, folder: Path, **overrides: Any) -> Path:
    """Write a small staging cluster.yaml, render it, load its image, and return the folder of the manifests.

    ``overrides`` are keys of cluster.yaml. A mapping is merged with the section that it overrides.
    """
    version = overrides.get("version", CONTROLLER_VERSION if overrides.get("mode") == "controller" else DLEDGER_VERSION)
    spec: dict[str, Any] = {
        "name": name,
        "version": version,
        "environment": "staging",
        "hosts": [{"name": node, "address": address, "cores": 2, "memory": "4g"} for node, address in nodes().items()],
        "groups": 1,
        "client_networks": ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16"],  # the nodes and the pods
        "nameservers": {"heap": "128m"},
        "brokers": {"heap": "512m" if version.startswith("5.") else "256m", "direct": "256m", "timing": "stock"},
        "kubernetes": {"store_size": "4g"},
    }
    for key, value in overrides.items():
        spec[key] = spec[key] | value if isinstance(spec.get(key), dict) else value
    (folder / "cluster.yaml").write_text(yaml.safe_dump(spec))
    run(sys.executable, "-m", "rmqkit", "render", folder / "cluster.yaml", "-o", folder / "k8s", "--for", "kubernetes")
    load_image(spec.get("image", f"rmqkit/rocketmq:{version}"))
    return folder / "k8s/kubernetes"


def wait_ready(namespace: str, *, timeout_s: float = 300) -> None:
    """Wait until all pods of the namespace's StatefulSets and Deployments exist and are Ready."""

    def probe() -> Pending | None:
        items = get("-n", namespace, "statefulsets,deployments,pods", "-l", "!job-name")["items"]
        wanted = sum(item["spec"].get("replicas", 0) for item in items)
        pods = [item for item in items if item["kind"] == "Pod" and item["metadata"].get("ownerReferences")]
        unready = [pod["metadata"]["name"] for pod in pods if not is_ready(pod)]
        if pods and len(pods) == wanted and not unready:
            return None
        return Pending(f"{len(pods)} of {wanted} pods exist; not Ready: {unready}")

    wait_until(probe, label=f"the pods of {namespace}", timeout_s=timeout_s, interval_s=2)


@contextmanager
def deployed(name: str = "", **overrides: Any) -> Iterator[str]:
    """Run the deployment of :func:`render` in a new namespace, and yield the namespace when its pods are Ready."""
    with fresh_namespace(name) as namespace:
        with tempfile.TemporaryDirectory() as folder:
            kubectl("apply", "-f", render(namespace, Path(folder), **overrides))
        wait_ready(namespace)
        yield namespace
