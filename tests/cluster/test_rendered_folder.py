"""With the rendered `.env` files, the files in compose/ run each host's part, configured as specified."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from own_names import own_name

from rmqkit.cluster.backends.docker_command import LOCAL
from rmqkit.cluster.spec.broker_conf import nameserver_config
from rmqkit.deployments.cluster_yaml import load_deployment
from rmqkit.deployments.deployment import DeploymentPlan
from rmqkit.deployments.host_files import compose_files, deployment_files, host_compose_files, write_folder
from rmqkit.deployments.processes import fetch_processes
from rmqkit.resources import compose_dir

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.scenario]

SPEC = """\
name: orders
cluster: Shop
environment: production
client_networks: [10.0.1.0/24, "fd00:1::/64"]
hosts:
  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g, store: "/srv/rmq store"}
  - {name: b, address: 10.0.0.2, cores: 8, memory: 16g}
  - {name: c, address: 10.0.0.3, cores: 16, memory: 32g}
  - {name: d, address: 10.0.0.4, cores: 4, memory: 8g, runs: [nameserver]}
groups: [{name: First}, {name: Second, on: [c, a, b], config: {maxMessageSize: 1024}}]
nameservers: {on: [d, a, b], port: 9000, controller_port: 9001}
ports: {listen: 10911, raft: 20911}
brokers:
  config: {fileReservedTime: "48", accessMessageInMemoryMaxRatio: "40", registerNameServerPeriod: 10000}
"""


def render(plan: DeploymentPlan, folder: Path) -> None:
    """Give each host its folder and the Compose files, as docs/production.md does."""
    write_folder(folder, deployment_files(plan) | host_compose_files(plan))


def composed(folder: Path, *options: str) -> dict[str, Any]:
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RMQ_")}
    command = ["docker", "compose", *options, "config", "--format", "json"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr
    read: dict[str, Any] = json.loads(done.stdout)
    return read


def configuration(service: dict[str, Any]) -> dict[str, str]:
    """Return the keys that the image's entrypoint gets for the configuration file."""
    environment = service["environment"]
    keys = {key.removeprefix("RMQ_CONF_"): value for key, value in environment.items() if key.startswith("RMQ_CONF_")}
    more = dict(row.split("=") for row in environment.get("RMQ_BROKER_CONFIG", "").split(";") if row)
    assert keys.keys().isdisjoint(more), "the entrypoint refuses such a key"
    return keys | more


@pytest.mark.parametrize("mode", ["version: 4.9.8", "version: 5.5.1\nmode: controller"], ids=["dledger", "controller"])
def test_compose_runs_the_specified_processes_on_each_host(tmp_path: Path, mode: str) -> None:
    plan = load_deployment(SPEC + mode, source="cluster.yaml")
    render(plan, tmp_path)
    running = {}
    for env_file in tmp_path.glob("*/*/.env"):
        host_name, group_name = env_file.parts[-3:-1]
        project = composed(env_file.parent)
        assert project["name"] == f"orders-{group_name.lower()}"
        for name, service in project["services"].items():
            if name != "check-env" and service["deploy"]["replicas"] == 1:
                running[host_name, group_name, name] = service
    for service in running.values():
        assert service["environment"]["RMQ_CLIENT_NETWORKS"] == "10.0.1.0/24,fd00:1::/64"
        assert service["environment"]["RMQ_CLUSTER_HOSTS"] == "10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4"
    for group, peer in plan.spec.all_peers():
        process = plan.spec.service_of(group, peer)
        host = plan.deployment.host(plan.host_of[process])
        service = running.pop((host.name, group.name, peer.id))
        assert configuration(service) == plan.broker_config(host, group, peer)
        assert (service["user"], service["image"]) == (str(peer.uid), plan.spec.image_ref)
        assert service["environment"]["RMQ_HEAP"] == f"{plan.broker_heap_mb(host)}m"
        store = f"{peer.id}-data" if host.store == "volume" else f"{host.store}/{process}"
        assert service["volumes"][0]["source"] == store
    for server in plan.spec.nameservers:
        service = running.pop((plan.host_of[server.name], "First", server.name))
        assert configuration(service) == nameserver_config(plan.spec, server)
    assert not running


def test_without_its_env_a_host_starts_no_other_cluster(tmp_path: Path) -> None:
    render(load_deployment(SPEC + "version: 4.9.8", source="cluster.yaml"), tmp_path)
    for folder, file in (("a", "docker-compose.dledger.yml"), ("a/First", "../docker-compose.dledger.yml")):
        with pytest.raises(AssertionError, match="run docker compose in the folder of a group"):
            composed(tmp_path / folder, f"--file={file}", f"--env-file={os.devnull}")
    assert composed(compose_dir(), "--file=docker-compose.dledger.yml")["name"] == "rocketmq-dledger"


def one_host(name: str, version: str, more: str = "") -> str:
    engine = os.environ.get("DOCKER_HOST", "default")
    host = f"{{name: a, address: 127.0.0.1, cores: 4, memory: 16g, engine: '{engine}'}}"
    return (
        f"name: {name}\nversion: {version}\nenvironment: staging\nshare_hosts: true\nhosts: [{host}]\ngroups: 1\n{more}"
    )


def test_java_options_arrive_as_they_were_written(tmp_path: Path) -> None:
    options = r"""-Dre=\d+ -Dq='a' -Dd="b" -Dv=$HOME -Dw=\${X} -Dh=# -Dn=\n -Dend=""" + "\\"
    plan = load_deployment(one_host("o", "4.9.8", f"brokers: {{java_opts: {json.dumps(options)}}}"), source="f")
    render(plan, tmp_path)
    printed = composed(tmp_path / "a/RaftNode00")["services"]["n0"]["environment"]["RMQ_JAVA_OPTS"]
    assert printed.replace("$$", "$") == options


def secured(file: Path) -> str:
    return f"acl: {{file: {file}}}\ntls: {{certificate: {file}, key: {file}, ca: {file}}}\n"


@pytest.mark.parametrize("mode", ["dledger", "controller"])
def test_with_accounts_compose_refuses_to_run_without_the_secure_file(tmp_path: Path, mode: str) -> None:
    render(load_deployment(one_host("o", "5.3.2", f"mode: {mode}\n{secured(tmp_path)}"), source="f"), tmp_path)
    folder = tmp_path / "a/RaftNode00"
    assert configuration(composed(folder)["services"]["n0"])["aclEnable"] == "true"
    with pytest.raises(AssertionError, match=r"so also use docker-compose\.secure\.yml"):
        composed(folder, f"--file=../docker-compose.{mode}.yml", "--env-file=.env")
    if mode == "controller":
        with pytest.raises(AssertionError, match="the proxy would admit any client"):
            composed(folder, "--profile=proxy")


@pytest.mark.docker
def test_status_finds_exactly_the_settings_that_differ_from_real_containers(tmp_path: Path, rmq_version: str) -> None:
    (tmp_path / "secret").touch()
    more = "brokers: {memory_limit: 8g, nofile: 2048, java_opts: -Da=$b}\n" + secured(tmp_path / "secret")
    text = one_host(own_name("test"), "4.9.8", f"image: rmqkit/rocketmq:{rmq_version}\n{more}")
    plan = load_deployment(text, source="f")
    render(plan, tmp_path / "deploy")
    files = [f"--file={tmp_path}/deploy/a/{name}" for name in compose_files(plan.spec)]
    compose = ("compose", *files, f"--env-file={tmp_path}/deploy/a/RaftNode00/.env")

    def differences(spec: str) -> set[str]:
        return {
            name for process in fetch_processes(load_deployment(spec, source="f"), {}) for name in process.differences
        }

    try:
        LOCAL.run(*compose, "create", doing="create the containers")
        assert len([process for process in fetch_processes(plan, {}) if process.container]) == 4
        assert differences(text) == set()
        assert differences(text.replace("8g, nofile: 2048", "9g, nofile: 4096")) == {"memory_limit", "nofile"}
    finally:
        LOCAL.run(*compose, "down", "--volumes", doing="remove the containers")
