"""Commands and fixtures on a namespace, from a host that reaches only the API server, with the documented Role."""

from __future__ import annotations

import json
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar

import kube
import pytest
import yaml
from projects import copy_project

from rmqkit import Cluster
from rmqkit.cluster.peers import Peer
from rmqkit.deployments.kubernetes.attach import attach_namespace
from rmqkit.drills.checks import VerdictStatus
from rmqkit.drills.runs.plan import RunPlan
from rmqkit.drills.runs.start import run_plan
from rmqkit.errors import FaultError, NotSupportedError, ReadOnlyClusterError
from rmqkit.faults import (
    DeletePod,
    Drain,
    Fault,
    Kill,
    NameServerKill,
    Pause,
    Restart,
    Schedule,
    Step,
    Stop,
    TransferLeadership,
    inject,
)
from rmqkit.faults.fault import PeerFault, Revert, hosts_of
from rmqkit.history.history import ELECTED
from rmqkit.waiting import Pending, wait_until

pytestmark = pytest.mark.cluster

OPERATING, TESTING = (kube.ROOT / "docs/kubernetes.md").read_text(encoding="utf-8").split("\n## Test a namespace\n")


def blocks(language: str, text: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


# Unpacking fails if the page gets another block, so that none stays untested.
LOOK, BREAK, PYTEST, RUN, RUN_JOB, APPLY_ROLE, ALLOW_DRAIN, LABEL = blocks("bash", TESTING)
JOB, ROLE = blocks("yaml", TESTING)
ROLL = blocks("bash", OPERATING.partition("\n## Apply a change\n")[2])[0]
QUICK_START = {"java_opts": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC"}


@dataclass(frozen=True)
class User:
    """Somebody with a kubeconfig and a folder. In commands and files, ``orders`` stands for the namespace."""

    namespace: str
    folder: Path
    kubeconfig: str

    def command(self, script: str) -> list[str | Path]:
        variables = f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}", f"KUBECONFIG={self.kubeconfig}"
        return ["env", "-C", self.folder, *variables, "bash", "-ec", script.replace("orders", self.namespace)]

    def shell(self, script: str, *, code: int = 0) -> str:
        """Return the output on one line."""
        return " ".join(kube.run(*self.command(f"set +e; (set -e; {script}\n) 2>&1; [ $? = {code} ]")).split())

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text.replace("orders", self.namespace))

    @property
    def admin(self) -> User:
        return replace(self, kubeconfig=os.environ["KUBECONFIG"])

    def with_role(self, account: str = "rmqkit", *, rules: int | None = None) -> User:
        """Return a user who has the first ``rules`` of the documented Role."""
        objects = list(yaml.safe_load_all(ROLE.replace("name: rmqkit", f"name: {account}")))
        objects[1]["rules"] = objects[1]["rules"][:rules]
        self.write("role.yaml", yaml.safe_dump_all(objects))
        self.admin.shell(APPLY_ROLE)
        return replace(self, kubeconfig=str(kube.kubeconfig_for(self.namespace, account, folder=self.folder)))

    @contextmanager
    def attach(self, *, allow_faults: bool = True) -> Iterator[Cluster]:
        with ExitStack() as stack:
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("KUBECONFIG", self.kubeconfig)
                cluster = stack.enter_context(attach_namespace(self.namespace, allow_faults=allow_faults))
            yield cluster

    def leftovers(self) -> list[str]:
        """Return the lease, tainted nodes and frozen pods, as kubectl sees them."""
        names = kube.kubectl("-n", self.namespace, "get", "leases,pods", "-o", "name").split()
        states = ("sh", "-c", "cat /proc/[0-9]*/stat")
        found = [
            name
            for name in names
            if name.startswith("lease")
            or "(java) T" in kube.kubectl("-n", self.namespace, "exec", name, "--", *states, check=False)
        ]
        found += ["node" for node in kube.get("nodes")["items"] if "drain.rmqkit/" in json.dumps(node["spec"])]
        return [re.split(r"[./]", name)[0] for name in found]

    @contextmanager
    def chaos(self, fault: str, *, until: str) -> Iterator[subprocess.Popen[bytes]]:
        """Run a command that holds a fault. The block begins when the fault has changed a pod or a node."""
        self.write(
            "held.json", f'{{"steps": [{{"fault": "{fault}", "target": "follower", "gap_s": 0, "hold_s": 200}}]}}'
        )
        command = self.command("exec rmqkit chaos --namespace orders --allow-faults --schedule held.json --rate 50")
        with subprocess.Popen(["env", "--default-signal=INT", *command]) as process:
            try:
                eventually(f"the {fault} has begun", lambda: process.poll() is not None or until in self.leftovers())
                assert process.poll() is None
                yield process
            finally:
                process.kill()


def use_credential_plugin(kubeconfig: Path) -> None:
    """Let a program supply the token, as the kubeconfigs of managed clusters do."""
    config, version = yaml.safe_load(kubeconfig.read_text()), {"apiVersion": "client.authentication.k8s.io/v1"}
    answer = json.dumps({**version, "kind": "ExecCredential", "status": config["users"][0]["user"]})
    config["users"][0]["user"] = {"exec": {**version, "command": "echo", "args": [answer]}}
    kubeconfig.write_text(yaml.safe_dump(config))


def eventually(label: str, condition: Callable[[], object]) -> None:
    wait_until(lambda: condition() or Pending("not yet"), label=label, timeout_s=180, interval_s=2)


@dataclass(frozen=True)
class NodePowerCut(PeerFault):
    kind: ClassVar[str] = "node-power-cut"

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        stack = ExitStack()
        stack.enter_context(kube.power_cut(cluster.host_of(targets[0])))
        return stack.close


@dataclass(frozen=True)
class RestartWithKubectl(PeerFault):
    kind: ClassVar[str] = "kubectl-loop"
    applies_quickly: ClassVar[bool] = False
    targets_stay_available: ClassVar[bool] = True

    def apply(self, cluster: Cluster, targets: Sequence[Peer]) -> Revert:
        before = pod_ids(cluster.name)
        kube.run("bash", "-ec", ROLL.replace("orders", cluster.name))
        assert not before & pod_ids(cluster.name)
        return lambda: None


def pod_ids(namespace: str) -> set[str]:
    return {pod["metadata"]["uid"] for pod in kube.get("-n", namespace, "pods", "-l", "!job-name")["items"]}


def assert_survives(user: User, fault: Fault, *, failover: bool = True, planned: bool = False) -> None:
    """Check that the fault moves the leadership and loses nothing. A ``planned`` stop need not cause an outage."""
    schedule = Schedule((Step(fault, gap_s=1, hold_s=3, failover=failover),))
    result = run_plan(RunPlan(rate=50), schedule, cluster=user.attach())
    print(f"measured: {result.injections[0]}; outage {result.longest_outage_s:.1f} s; {result.verdict}")
    assert result.verdict.status is VerdictStatus.PASSED
    assert ELECTED in {event.step for event in result.injections[0].events}, "the fault caused no election"
    assert planned or result.longest_outage_s > 1, "the clients did not notice the fault"
    assert user.leftovers() == []


class TestOwnManifests:
    @pytest.fixture(scope="class")
    @staticmethod
    def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
        with kube.deployed(brokers=QUICK_START, nameservers=QUICK_START) as namespace:
            folder = copy_project(kube.ROOT / "examples/python", tmp_path_factory.mktemp("laptop"))
            yield User(namespace, folder, "").with_role()

    @pytest.fixture
    def drainer(self, user: User) -> Iterator[User]:
        try:
            user.admin.shell(ALLOW_DRAIN)
            yield user
        finally:
            kube.kubectl("delete", "clusterrole,clusterrolebinding", "rmqkit-taint")
            kube.kubectl("-n", user.namespace, "delete", "role,rolebinding", "rmqkit-evict")

    def test_the_example_test_passes_unchanged(self, user: User) -> None:
        output = user.shell(PYTEST)
        assert f"Kubernetes: namespace {user.namespace} of context" in output
        assert " 1 passed, " in output
        assert user.leftovers() == []

    @pytest.mark.long
    def test_faults_need_consent_and_permissions(self, user: User) -> None:
        reader = user.with_role("reader", rules=3)
        use_credential_plugin(Path(reader.kubeconfig))
        user.shell("rmqkit status --namespace orders --wait")
        output = reader.shell(LOOK)
        assert "all agree" in output
        assert output[-2000:] in user.shell("kubectl -n orders logs raftnode00n0-0 -c broker")
        assert "add --allow-faults" in user.shell("rmqkit drill --namespace orders", code=2)
        with user.attach(allow_faults=False) as cluster, pytest.raises(ReadOnlyClusterError, match="--allow-faults"):
            cluster.kill(cluster.leader())
        with attach_namespace(user.namespace, for_logs=True) as cluster:
            assert "--allow-faults" in TransferLeadership().unsupported_reason(cluster)

        kill = "rmqkit kill-leader --namespace orders --allow-faults"
        assert f"you lack permission to get namespace {user.namespace} of context" in reader.shell(kill, code=4)
        assert "you lack permission to get pods/portforward" in user.with_role("lister", rules=1).shell(LOOK, code=4)
        with user.attach() as cluster:
            assert "you lack permission to create pods/eviction" in Drain().unsupported_reason(cluster)
            assert TransferLeadership().unsupported_reason(cluster) == ""
            assert {node: len(pods) for node, pods in hosts_of(cluster).items()} == dict.fromkeys(kube.nodes(), 2)

        for item in ("namespace orders", "pod raftnode00n1-0"):
            label = f"kubectl -n orders label {item} --overwrite rmqkit.environment="
            user.admin.shell(f"{label}production")
            try:
                assert "is labelled as production, so it is read-only" in user.shell(kill, code=2)
            finally:
                user.admin.shell(f"{label}staging")
        assert user.leftovers() == []

    @pytest.mark.long
    @pytest.mark.parametrize("fault", [Kill(), Pause(), NodePowerCut()], ids=lambda fault: fault.kind)
    def test_a_failover_loses_nothing(self, user: User, fault: Fault) -> None:
        assert_survives(user, fault)

    @pytest.mark.long
    def test_a_stopped_leader_loses_nothing(self, user: User) -> None:
        assert_survives(user, Stop(), planned=True)

    @pytest.mark.long
    def test_a_stop_that_misses_the_leader_proves_nothing(self, user: User) -> None:
        with pytest.raises(AssertionError, match="the fault caused no election"):
            assert_survives(user, Stop("follower"), failover=False, planned=True)

    @pytest.mark.long
    def test_a_deleted_pod_loses_nothing(self, user: User) -> None:
        before = pod_ids(user.namespace)
        assert_survives(user, DeletePod(), failover=False, planned=True)  # the new pod may win the election
        assert len(before - pod_ids(user.namespace)) == 1

    @pytest.mark.long
    def test_a_drained_node_loses_nothing(self, drainer: User) -> None:
        before = pod_ids(drainer.namespace)
        assert_survives(drainer, Drain(), planned=True)
        assert len(before - pod_ids(drainer.namespace)) == 2, "a broker and a NameServer"

    @pytest.mark.long
    def test_a_refused_eviction_is_not_waited_for(self, drainer: User) -> None:
        budget = ("-n", drainer.namespace, "pdb", "group-raftnode00")
        with drainer.attach() as cluster:
            kube.wait_ready(drainer.namespace)
            with inject(cluster, Pause("follower")):
                eventually("the budget refuses", lambda: kube.get(*budget)["status"]["disruptionsAllowed"] == 0)
                with pytest.raises(FaultError, match="did not allow the eviction"):
                    cluster.backend.evict_pod(cluster.process_id_of(cluster.leader()), timeout_s=1)
            cluster.backend.wait_removed(timeout_s=1)

    @pytest.mark.long
    def test_restarting_all_pods_with_kubectl_loses_nothing(self, user: User) -> None:
        assert_survives(user, RestartWithKubectl("all"), failover=False, planned=True)

    @pytest.mark.long
    def test_the_commands_that_inject_faults(self, user: User) -> None:
        output = user.shell(BREAK)
        assert "is dead" in output
        assert output.count("PASSED") == 2
        assert "left out" not in output

    @pytest.mark.long
    def test_a_service_runs_under_a_fault(self, user: User) -> None:
        program = "import os, orders\nlist(map(orders.OrderDesk(os.environ['NAMESRV_ADDR'], {!r}).place, 'abcdefgh'))"
        (user.folder / "run-tests").write_text(f"#!{sys.executable}\n{program.format(user.namespace)}\nos._exit(0)")
        (user.folder / "run-tests").chmod(0o755)
        assert re.search(r"PASSED.* kill 1 ", user.shell(RUN.replace("rmqkit run", "rmqkit run -v")))

    @pytest.mark.long
    def test_other_clients_reach_the_brokers_with_large_messages(self, user: User) -> None:
        user.write(
            "test_large.py",
            "import os\n"
            "def test_large(rmq_topic, rmq_producer, rmq_consumer):\n"
            "    rmq_producer.send(rmq_topic, body := os.urandom(60_000).hex().encode())\n"
            "    assert [message.body for message in rmq_consumer.drain()] == [body]\n",
        )
        assert " 2 passed in " in user.shell("pytest test_large.py --rmq-namespace orders --rmq-driver built-in,native")

    @pytest.mark.long
    def test_a_job_runs_a_drill(self, user: User, job_image: str) -> None:
        user.write("job.yaml", JOB.replace("images.example/rmqkit:1", job_image))
        user.admin.shell("kubectl label namespace orders pod-security.kubernetes.io/enforce=restricted")
        output = user.admin.shell(RUN_JOB.replace("10m", "3m"))
        assert "of context in-cluster" in output
        assert "PASSED" in output

    @pytest.mark.long
    def test_ctrl_c_undoes_a_fault_and_other_commands_do_not(self, user: User) -> None:
        with user.chaos("pause", until="pod") as chaos:
            # With another host name, they can only tell from the lease that the run is alive.
            for prefix in ("", "unshare -ru sh -c 'hostname other; exec \"$@\"' sh "):
                assert "another run is" in user.shell(f"{prefix}rmqkit drill --namespace orders --allow-faults", code=5)
                user.shell(f"{prefix}rmqkit status --namespace orders", code=1)
            assert user.leftovers() == ["lease", "pod"]
            chaos.send_signal(signal.SIGINT)
            assert chaos.wait(120) == 130
        assert user.leftovers() == []

    @pytest.mark.long
    @pytest.mark.parametrize(("fault", "changed", "host"), [("kill", "pod", "other"), ("drain", "node", "$(hostname)")])
    def test_the_next_command_undoes_the_fault_of_a_killed_run(
        self, drainer: User, fault: str, changed: str, host: str
    ) -> None:
        with drainer.chaos(fault, until=changed) as chaos:
            (folder,) = Path(tempfile.gettempdir()).glob(f"rmqkit-run-{chaos.pid}@*")
        assert drainer.leftovers() == ["lease", changed]
        output = drainer.shell(f'unshare -ru sh -c "hostname {host}; rmqkit status --namespace orders --wait"')
        assert "reverted a fault that a killed run had left" in output
        assert not folder.exists()
        assert drainer.leftovers() == []

    @pytest.mark.long
    def test_a_run_that_lost_its_lease_injects_nothing(self, user: User) -> None:
        with user.attach() as cluster:
            user.admin.shell("kubectl -n orders delete lease rmqkit")
            with pytest.raises(FaultError, match="another command has undone"), inject(cluster, Pause()):
                pass
            assert user.leftovers() == []

    @pytest.mark.long
    def test_a_broker_that_keeps_dying_gets_a_new_pod_and_keeps_its_logs(self, user: User) -> None:
        before = pod_ids(user.namespace)
        with user.attach() as cluster:
            victim = cluster.followers()[0]
            for _ in range(2):
                with inject(cluster, Restart(victim.id)):
                    pass
            logs = {name: file.read() for name, file in cluster.backend.log_files(cluster.process_id_of(victim))}
        assert len(before - pod_ids(user.namespace)) == 1
        assert logs["broker.log"].count(b"boot success") >= 3


@pytest.mark.long
def test_the_brokers_of_a_chart_get_the_faults_that_their_pods_allow(tmp_path: Path) -> None:
    kube.load_image(f"rmqkit/rocketmq:{kube.DLEDGER_VERSION}")
    with kube.fresh_namespace() as namespace:
        kube.kubectl("-n", namespace, "apply", "-f", Path(__file__).with_name("chart.yaml"))
        kube.wait_ready(namespace)
        user = User(namespace, tmp_path, "").with_role()
        assert "broker-a: all agree" in user.shell("rmqkit status --namespace orders --wait")
        assert "is not labelled as staging" in user.shell("rmqkit drill --namespace orders --allow-faults", code=2)
        user.admin.shell(LABEL)
        with user.attach() as cluster:
            node = cluster.host_of(cluster.nameserver_services[0])
            refusals = {
                NameServerKill(): "is PID 1",
                Kill(f"host:{node}"): "is PID 1",
                DeletePod(): "different address",
            }
            for fault, reason in refusals.items():
                with pytest.raises(NotSupportedError, match=reason), inject(cluster, fault):
                    pass
        assert_survives(user, Kill())
