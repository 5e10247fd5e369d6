"""Tests of the commands that run on hosts, with a shell script in place of ``docker``."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from deploy_cases import HOSTS, broker, nameserver, running, three_hosts
from scripted_group import NAMESRV, PEER_SET, ScriptedGroup

from rmqkit.cli import main
from rmqkit.cli.output import EXIT_MACHINE, EXIT_OK, EXIT_USAGE
from rmqkit.cli.status_table import show_overview
from rmqkit.cluster.backends.docker_command import docker_environment
from rmqkit.cluster.status import fetch_status
from rmqkit.errors import EngineError, ImageError, MachineError, SpecError, UsageError
from rmqkit.ops import site
from rmqkit.ops.deployment import DeploymentPlan, HostSpec, load_deployment
from rmqkit.ops.diagnosis import engine_facts
from rmqkit.ops.doctor.model import ProcessConfig, Setting, Source
from rmqkit.ops.engine import LOCAL_ENGINE, Container, Engine, EngineFacts, Image
from rmqkit.ops.rollout import ports_of, prepare_stores
from rmqkit.ops.site import (
    RemoteBackend,
    attach_deployment,
    common_nameservers,
    engines_of,
    peer_set_of,
    read_desired_processes,
)
from rmqkit.transport.connect import NO_SECURITY

SPEC = """\
name: orders
version: 4.9.8
environment: staging
hosts:
  - {name: a, address: 10.0.0.1, cores: 4, memory: 8g}
  - {name: b, address: 10.0.0.2, cores: 4, memory: 8g, engine: "ssh://deployer@10.0.0.2:2222"}
  - {name: c, address: 10.0.0.3, cores: 4, memory: 8g, engine: rack-c}
groups: 1
"""
INFO = {"ServerVersion": "20.10.24", "DockerRootDir": "/var/lib/docker", "SystemTime": "2026-01-01T00:00:00.123456789Z"}
FACTS = EngineFacts("20.10.24", "/var/lib/docker", (0.0, 0.0))
Docker = Callable[[str], Path]


@pytest.fixture
def docker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Docker:
    """Replace docker with a shell script, which gets its arguments as one string in $all."""

    def put(script: str) -> Path:
        folder = tmp_path / "bin"
        folder.mkdir(exist_ok=True)
        log = tmp_path / "calls"
        (folder / "docker").write_text(f'#!/bin/sh\nall="$*"\necho "$all" >> {log}\n{script}\n', encoding="utf-8")
        (folder / "docker").chmod(0o755)
        monkeypatch.setenv("PATH", f"{folder}:{os.environ['PATH']}")
        return log

    return put


def test_hosts_are_reached_by_ssh_by_default() -> None:
    deployment = load_deployment(SPEC, source="cluster.yaml").deployment
    found = engines_of(deployment, {"a": "unix:///run/a.sock"})
    assert {host: engine.reference for host, engine in found.items()} == {
        "a": "unix:///run/a.sock",
        "b": "ssh://deployer@10.0.0.2:2222",
        "c": "rack-c",
    }
    assert engines_of(deployment)["a"].reference == "ssh://10.0.0.1"
    with pytest.raises(UsageError, match=r"--engine names d: not a host of the specification"):
        engines_of(deployment, {"d": "x"})


def test_environment_variables_of_the_user_do_not_reach_a_host(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for name in ("DOCKER_HOST", "DOCKER_CONTEXT", "RMQ_BROKER_HEAP", "COMPOSE_FILE"):
        monkeypatch.setenv(name, "x")
    monkeypatch.setenv("DOCKER_CERT_PATH", "kept")
    left = docker_environment()
    assert not {"DOCKER_HOST", "DOCKER_CONTEXT", "RMQ_BROKER_HEAP", "COMPOSE_FILE"} & set(left)
    assert left["DOCKER_CERT_PATH"] == "kept"


def test_an_engine_reports_its_clock(docker: Docker) -> None:
    docker(f"echo '{json.dumps(INFO)}'")
    facts = Engine("a", "rack-c").facts()
    assert facts.root == "/var/lib/docker"
    assert facts.ahead_s[0] <= facts.ahead_s[1]


@pytest.mark.parametrize(
    "script",
    [
        "echo 'Cannot connect to the Docker daemon' >&2; exit 1",
        """echo '{"ServerErrors": ["error during connect: ssh: Connection refused"]}'; exit 1""",
        "echo 'context not found' >&2; exit 1",
        "echo nonsense",
    ],
)
def test_an_unreachable_engine_is_reported_with_a_command_to_test_it(docker: Docker, script: str) -> None:
    docker(script)
    with pytest.raises(EngineError) as caught:
        Engine("rmq-b", "ssh://10.0.0.2").facts()
    text = str(caught.value)
    assert text.startswith("rmq-b: cannot reach its Docker engine at ssh://10.0.0.2")
    assert "docker --host ssh://10.0.0.2 info" in text
    assert "--engine rmq-b=" in text


@pytest.mark.parametrize("file", ["other", "docker"], ids=["absent", "not executable"])
def test_a_missing_docker_command_is_reported(monkeypatch: pytest.MonkeyPatch, tmp_path: Path, file: str) -> None:
    (tmp_path / file).touch()
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(EngineError, match="there is no `docker` in the PATH"):
        Engine("a", "x").facts()


# ---- the image


def ids(**by_host: str) -> str:
    """Return a fake docker with the image under these ids; ``here`` is the id on this machine.

    An id may be followed by a space and the image's content. Otherwise each id has a different content.
    """
    answers = {host: text if " " in text else f"{text} layers of {text}" for host, text in by_host.items()}
    lines = [f"""*"--context {host} image inspect"*) echo {text}; exit 0;;""" for host, text in answers.items()]
    here = f"echo {answers['here']}; exit 0" if "here" in answers else "echo 'No such image' >&2; exit 1"
    return "case $all in " + "\n".join(lines) + f"\n'image inspect'*) {here};; esac\necho 'No such image' >&2; exit 1"


ENGINES = [Engine(host, host) for host in HOSTS]


def test_the_local_image_is_copied_to_hosts_without_it(docker: Docker) -> None:
    docker(ids(here="id1", a="id1", b="id2"))
    plan = site.plan_image_transfer("i:1", ENGINES)
    assert (plan.original.id, plan.source.host) == ("id1", "this machine")
    assert [engine.host for engine in plan.targets] == ["b", "c"]
    assert plan.image_ids == {"a": "id1", "b": "id1", "c": "id1"}


def test_the_same_image_with_another_id_is_not_copied(docker: Docker, caplog: pytest.LogCaptureFixture) -> None:
    """New installations of Docker 29 hash the manifest, while other engines hash the configuration."""
    docker(ids(here="id1 layers", a="id1 layers", b="id9 layers"))
    plan = site.plan_image_transfer("i:1", ENGINES)
    assert [engine.host for engine in plan.targets] == ["c"]
    assert plan.image_ids == {"a": "id1", "b": "id9", "c": "id1"}
    docker("""case $all in save*) echo bytes;; *load) cat > /dev/null;; *inspect*) echo id9 layers;; esac""")
    site.transfer_image(plan)
    assert "c: image i:1 copied from this machine" in caplog.messages[0]
    assert site.pull_image("i:1", ENGINES) == {"a": "id9", "b": "id9", "c": "id9"}


def test_missing_and_different_images_are_reported_by_host(docker: Docker) -> None:
    docker(ids())
    with pytest.raises(ImageError, match=r"image i:1 was not found: .* and none on a, b, c"):
        site.plan_image_transfer("i:1", ENGINES)
    docker(ids(a="id1", b="id2"))
    with pytest.raises(ImageError) as caught:
        site.plan_image_transfer("i:1", ENGINES)
    assert caught.value.details == ("a: id1", "b: id2")


def test_a_failed_image_copy_names_the_host(docker: Docker) -> None:
    docker("""case $all in save*) echo bytes;; *load) echo 'no space left on device' >&2; exit 1;; esac""")
    plan = site.ImageTransfer("i:1", Image("id1", "layers"), LOCAL_ENGINE, (Engine("rmq-b", "b"),))
    with pytest.raises(ImageError) as caught:
        site.transfer_image(plan)
    text = str(caught.value)
    assert text.startswith("rmq-b (b): image i:1 could not be copied from this machine")
    assert "load: no space left on device" in text


def test_a_copied_image_must_be_the_expected_one(docker: Docker) -> None:
    docker("""case $all in save*) echo bytes;; *load) cat > /dev/null;; *inspect*) echo id9 others;; esac""")
    plan = site.ImageTransfer("i:1", Image("id1", "layers"), LOCAL_ENGINE, (Engine("rmq-b", "b"),))
    with pytest.raises(ImageError, match="differs from the one that was sent"):
        site.transfer_image(plan)


def test_failed_and_different_pulls_are_reported_by_host(docker: Docker) -> None:
    docker("echo 'pull access denied' >&2; exit 1")
    with pytest.raises(ImageError, match=r"a \(a\): could not pull image i:1"):
        site.pull_image("i:1", ENGINES)
    docker("""case $all in *"--context c image"*) echo id2 others;; *inspect*) echo id1 layers;; esac""")
    with pytest.raises(ImageError) as caught:
        site.pull_image("i:1", ENGINES)
    assert caught.value.details == ("a: id1", "b: id1", "c: id2")


# ---- the host


LOOKED = """\
== net/fib_trie
  |-- 10.0.0.1
     /32 host LOCAL
== net/tcp
  sl  local_address rem_address   st
   0: 00000000:2694 00000000:0000 0A
   1: 00000000:0050 00000000:0000 0A
== net/tcp6
== meminfo
MemTotal:  8388608 kB
== sys/net/ipv4/ip_local_port_range
32768 60999
== sys/net/ipv4/ip_local_reserved_ports
40911-40913
== nofile
1048576
"""


def test_ports_of_the_deployment_itself_are_no_conflict(docker: Docker) -> None:
    log = docker(f"cat <<'X'\n{LOOKED}X\n")
    facts = engine_facts(Engine("a", "a"), FACTS, (), image="i:1", own_ports=frozenset({9876}))
    assert facts.addresses == {"10.0.0.1"}
    assert (facts.memory_mb, facts.engine_nofile) == (8192, 1048576)
    assert facts.listening_ports == {80}
    assert facts.reserved_ports == {40911, 40912, 40913}
    assert "readonly" in log.read_text(encoding="utf-8")


@pytest.mark.parametrize(
    ("refused", "limit"), [("", 655350), ("error setting rlimit type 7: operation not permitted", 1048576)]
)
def test_the_limit_of_open_files_is_tested_in_a_container(docker: Docker, refused: str, limit: int) -> None:
    given = LOOKED.replace("1048576", "655350")
    docker(
        f"""case $all in *--ulimit*655350:655350*) [ -z '{refused}' ] || {{ echo '{refused}' >&2; exit 125; }}
cat <<'X'\n{given}X\n;; *) cat <<'X'\n{LOOKED}X\n;; esac"""
    )
    asks = ProcessConfig("n0", ".env", Source.CONTAINER, {}, {"@nofile": Setting("655350", ".env:1")})
    facts = engine_facts(Engine("a", "a"), FACTS, [asks], image="i:1", own_ports=frozenset())
    assert facts.engine_nofile == limit


def test_a_host_that_cannot_be_inspected_is_named(docker: Docker) -> None:
    docker("echo 'sh: not found' >&2; exit 127")
    with pytest.raises(MachineError, match=r"rmq-b .*could not examine that host"):
        engine_facts(Engine("rmq-b", "b"), FACTS, (), image="i:1", own_ports=frozenset())


def test_the_owner_of_an_existing_store_is_not_changed(docker: Docker) -> None:
    docker("echo 'empty /stores/0'; echo 'taken /stores/1 1000'; exit 3")
    with pytest.raises(MachineError) as caught:
        prepare_stores(Engine("rmq-b", "b"), {"/srv/x": 21101, "/srv/y": 21102}, image="i:1")
    assert caught.value.details == ("/srv/y: owner 1000, wanted 21102",)
    docker("echo 'empty /stores/0'")
    assert prepare_stores(Engine("rmq-b", "b"), {"/srv/x": 21101}, image="i:1") == ["/srv/x"]


# ---- cluster information from containers


def test_addresses_of_brokers_are_read_from_their_containers() -> None:
    settings = {
        "RMQ_CONF_dLegerGroup": "RaftNode00",
        "RMQ_CONF_brokerIP1": "10.0.0.1",
        "RMQ_CONF_listenPort": "30911",
        "RMQ_CONF_namesrvAddr": "10.0.0.1:9876;10.0.0.2:9876",
    }
    present = [running(broker("a", "n0", **settings)), running(nameserver("a", "namesrv0", RMQ_CONF_listenPort="9876"))]
    (peer,) = peer_set_of(present).peers
    assert (peer.group, peer.id, peer.address, peer.leadership_address) == (
        "RaftNode00",
        "n0",
        "10.0.0.1:30911",
        "10.0.0.1:40911",
    )
    assert common_nameservers(present) == ["10.0.0.1:9876", "10.0.0.2:9876"]
    assert [ports_of(container) for container in present] == [{30909, 30911, 40911}, {9876}]


# ---- desired and actual state of a process


CONFIGURED = {
    "services": {
        "n0": {
            "image": "i:1",
            "user": "21101",
            "environment": {"RMQ_HEAP": "8g", "RMQ_JAVA_OPTS": "-Dx=$$y"},
            "labels": {"rmqkit.role": "broker"},
            "deploy": {"replicas": 1},
            "volumes": [{"type": "volume", "source": "n0-data", "target": "/var/lib/rocketmq"}],
        },
        "n1": {"deploy": {"replicas": 0}},
    },
    "volumes": {"n0-data": {"name": "orders_n0-data"}},
}
INSPECTED = {
    "Id": "1",
    "Image": "sha256:1",
    "State": {"Status": "running", "StartedAt": "2026-01-01T00:00:00Z", "ExitCode": 0},
    "Config": {
        "User": "21101",
        "Env": ["RMQ_HEAP=8g", "RMQ_JAVA_OPTS=-Dx=$y"],
        "Labels": {"com.docker.compose.service": "n0", "com.docker.compose.config-hash": "h", "rmqkit.role": "broker"},
    },
}
MOUNTS = [{"Type": "bind", "Source": "/etc/acl.yml", "Destination": "/opt/rocketmq/conf/plain_acl.yml"}]


@pytest.mark.parametrize(
    ("source", "mounted", "store"),
    [
        ("n0-data", {"Type": "volume", "Name": "orders_n0-data", "Source": "/v/_data"}, "orders_n0-data"),
        ("/srv/rocketmq//n0", {"Type": "bind", "Source": "/srv/rocketmq/n0"}, "/srv/rocketmq/n0"),
    ],
)
def test_planned_and_running_containers_are_compared_equally(
    docker: Docker, tmp_path: Path, source: str, mounted: dict[str, str], store: str
) -> None:
    """Otherwise a second deploy of the same file would find false differences, or miss real ones."""
    wants = json.dumps(CONFIGURED).replace('"n0-data", "target"', f'"{source}", "target"')
    runs = json.dumps(INSPECTED | {"Mounts": [*MOUNTS, {**mounted, "Destination": "/var/lib/rocketmq"}]})
    docker(
        f"""case $all in *--hash*) printf 'n0 h\\nn1 h\\n';; *config*) echo '{wants}';;
*inspect*) echo '[{runs}]';; *) echo 1;; esac"""
    )
    (wanted,) = read_desired_processes(tmp_path, "a")
    (container,) = Engine("a").containers("orders")
    for name in ("service", "hash", "user", "store", "environment"):
        assert getattr(wanted, name) == getattr(container, name), name
    assert (container.user, container.store) == ("21101", store)


@pytest.mark.parametrize("text", ["http://10.0.0.1", "ssh://", "unix://relative", "two words", "-x", "ssh://a b"])
def test_an_invalid_engine_in_the_specification_is_refused(text: str) -> None:
    with pytest.raises(SpecError, match="neither a DOCKER_HOST nor the name of a Docker context"):
        HostSpec(name="a", address="10.0.0.1", cores=1, memory="2g", engine=text)


def test_an_image_missing_here_is_copied_from_another_host(docker: Docker) -> None:
    docker(ids(b="id2"))
    plan = site.plan_image_transfer("i:1", ENGINES)
    assert (plan.source.host, [engine.host for engine in plan.targets]) == ("b", ["a", "c"])


# ---- attaching to a deployment


def plan(environment: str = "staging") -> DeploymentPlan:
    return load_deployment(three_hosts(environment), source="cluster.yaml")


@pytest.fixture
def attach_arguments(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """Record the arguments of ``Cluster.attach``."""
    arguments: dict[str, Any] = {}

    @contextmanager
    def attach(nameservers: Sequence[str], **options: Any) -> Iterator[str]:
        arguments.update(options, nameservers=nameservers)
        yield "the cluster"

    monkeypatch.setattr("rmqkit.ops.site.Cluster.attach", attach)
    return arguments


def engines(monkeypatch: pytest.MonkeyPatch, *unreached: str) -> list[str]:
    """Fake the engines of the hosts, some of which do not answer. Returns the references that were asked."""
    asked: list[str] = []

    def facts(engine: Engine) -> None:
        asked.append(engine.reference)
        if engine.host in unreached:
            raise EngineError(f"{engine.host}: cannot reach its Docker engine at {engine.reference}")

    def containers(engine: Engine, project: str) -> tuple[Container, ...]:
        made = {"id": f"{project} on {engine.host}", "service": "s", "hash": "", "image_id": "", "status": "running"}
        return (Container(host=engine.host, environment={"k": "v"}, labels={"rmqkit.role": "broker"}, **made),)

    monkeypatch.setattr(Engine, "facts", facts)
    monkeypatch.setattr(Engine, "containers", containers)
    return asked


def test_in_staging_each_container_belongs_to_its_host(
    attach_arguments: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = engines(monkeypatch)
    with attach_deployment(plan(), engines={"b": "unix:///run/b.sock"}) as cluster:
        assert cluster == "the cluster"  # type: ignore[comparison-overlap]
    assert sorted(asked) == ["ssh://10.0.0.1", "ssh://10.0.0.3", "unix:///run/b.sock"]
    hosts = attach_arguments["backend"]
    assert isinstance(hosts, RemoteBackend)
    assert [(container.id, container.host) for container in hosts.containers] == [
        (f"orders on {name}", f"10.0.0.{number}") for number, name in enumerate("abc", 1)
    ]
    assert hosts.engines["orders on b"] == Engine("b", "unix:///run/b.sock")
    assert (attach_arguments["project"], attach_arguments["read_only_reason"]) == ("orders", "")
    assert attach_arguments["nameservers"] == ["10.0.0.1:9876", "10.0.0.2:9876", "10.0.0.3:9876"]


def test_no_docker_engine_of_a_production_cluster_is_used(
    attach_arguments: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked = engines(monkeypatch)
    with attach_deployment(plan("production")):
        pass
    assert (asked, attach_arguments["backend"], attach_arguments["project"]) == ([], None, "")
    assert "orders is a production deployment, and therefore read-only" in attach_arguments["read_only_reason"]
    assert "`environment: staging`" in attach_arguments["read_only_reason"]
    with attach_deployment(plan(), read_only_reason="not today"):
        pass
    assert (asked, attach_arguments["backend"], attach_arguments["read_only_reason"]) == ([], None, "not today")


def test_unreachable_hosts_are_reported_and_the_others_used(
    attach_arguments: Mapping[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    engines(monkeypatch, "b")
    with attach_deployment(plan()):
        pass
    assert [container.host for container in attach_arguments["backend"].containers] == ["10.0.0.1", "10.0.0.3"]
    assert attach_arguments["read_only_reason"] == "b: cannot reach its Docker engine at ssh://10.0.0.2"
    engines(monkeypatch, "a", "b", "c")
    with attach_deployment(plan()):
        pass
    assert (attach_arguments["backend"], attach_arguments["project"]) == (None, "")
    assert attach_arguments["read_only_reason"].count("cannot reach") == 3


CONTAINER_STATE = {
    "Name": "/orders-n0-1",
    "Config": {"Labels": {"com.docker.compose.service": "n0"}},
    "State": {"Running": True, "Paused": True, "ExitCode": 0, "OOMKilled": False, "StartedAt": "2026"},
}


def test_each_command_becomes_a_docker_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log = tmp_path / "calls"
    script = f"""#!/bin/sh
echo "$*" >> {log}
case "$*" in
    *inspect*) echo '[{json.dumps(CONTAINER_STATE)}]' ;;
    *logs*gone) echo 'No such container: gone' >&2; exit 1 ;;
    *logs*) echo one; echo; echo two ;;
    *unpause*) echo 'is not paused' >&2; exit 1 ;;
esac
"""
    (tmp_path / "docker").write_text(script, encoding="utf-8")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    ground = RemoteBackend([], dict.fromkeys(("c", "gone"), Engine("a", "rack-a")))
    ground.kill("c")
    ground.kill("c", signal="SIGTERM")
    ground.start("c")
    ground.pause("c")
    state = ground.state("c")
    assert (state.labels["com.docker.compose.service"], state.running, state.paused) == ("n0", True, True)
    assert ground.logs("c", tail=None) == ["one", "", "two"]
    with pytest.raises(EngineError, match=r"a \(rack-a\): could not unpause c"):
        ground.unpause("c")
    with pytest.raises(EngineError, match="could not read the log of gone"):
        ground.logs("gone")
    assert log.read_text().splitlines() == [
        f"--context rack-a {expected}"
        for expected in (
            "kill --signal SIGKILL c",
            "kill --signal SIGTERM c",
            "start c",
            "pause c",
            "inspect --type container c",
            "logs --tail all c",
            "unpause c",
            "logs --tail 40 gone",
        )
    ]


# ---- status and down


HERE = [f"{host}={host}" for host in HOSTS]


def hosts_with(docker: Docker, **scripts: str) -> Path:
    """Fake hosts that each should run n0, and do. ``scripts`` has other branches of the shell's ``case`` by host."""
    mount = {"Type": "volume", "Name": "orders_n0-data", "Destination": "/var/lib/rocketmq"}
    other = "\n".join(f'*"--context {host} "*) case $all in {script};; esac;;' for host, script in scripts.items())
    return docker(
        f"""found='{json.dumps(INSPECTED | {"Mounts": [mount]})}'
case $all in {other} esac
case $all in *--hash*) echo n0 h;; *" config "*) echo '{json.dumps(CONFIGURED)}';;
*" info "*) echo '{json.dumps(INFO)}';; *inspect*) echo "[$found]";; *" ps "*) echo 1;; esac"""
    )


UNREACHABLE, EMPTY = "*) exit 1", '*" ps "*) exit 0'
KILLED = """*) found=$(echo "$found" | sed 's/running/exited/; s/"ExitCode": 0/"ExitCode": 137/')"""


@pytest.mark.parametrize(
    ("script", "row", "healthy"),
    [
        ("*) :", "b n0 running 2026-01-01 00:00:00 1 keep it", True),
        (KILLED, "b n0 exited, exit code 137 2026-01-01 00:00:00 1 start it", False),
        (EMPTY, "b n0 not there - - create it", False),
        (UNREACHABLE, "b n0 b: cannot reach its Docker engine", False),
    ],
    ids=["running", "killed", "empty", "unreachable"],
)
def test_the_overview_shows_each_process_and_what_a_deploy_would_do(
    docker: Docker, capsys: pytest.CaptureFixture[str], script: str, row: str, healthy: bool
) -> None:
    hosts_with(docker, b=script)
    with site.open_site(load_deployment(SPEC, source="f"), engines=HERE, security=NO_SECURITY) as hosts:
        overview = site.fetch_overview(hosts, status=fetch_status(ScriptedGroup().pool, PEER_SET, [NAMESRV]))
    show_overview(overview)
    assert row in " ".join(capsys.readouterr().out.split())
    assert overview.healthy is healthy


@pytest.mark.parametrize(
    ("environment", "options", "scripts", "code", "removed", "text"),
    [
        ("staging", [], {"b": EMPTY}, EXIT_OK, "ac", "a: 1 container removed, stores kept"),
        ("staging", ["--volumes"], {"b": EMPTY}, EXIT_OK, "abc", "b: 0 containers removed, volumes removed"),
        ("production", ["--volumes"], {}, EXIT_USAGE, "", "is a production deployment: its volumes are not removed"),
        (
            "staging",
            [],
            {"a": UNREACHABLE, "b": '*" down "*) exit 1'},
            EXIT_MACHINE,
            "bc",
            "could not take the project",
        ),
    ],
    ids=["stores kept", "volumes", "production", "failing hosts"],
)
def test_down_reaches_every_host_that_answers_and_keeps_the_stores(
    docker: Docker,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    *,
    environment: str,
    options: list[str],
    scripts: dict[str, str],
    code: int,
    removed: str,
    text: str,
) -> None:
    log, spec = hosts_with(docker, **scripts), tmp_path / "cluster.yaml"
    log.touch()
    spec.write_text(three_hosts(environment), encoding="utf-8")
    assert main(["down", str(spec), *options, *(f"--engine={engine}" for engine in HERE)]) == code
    assert text in " ".join("".join(capsys.readouterr()).split())
    calls = sorted(re.findall(r"--context (\w) .* down --remove-orphans ?(.*)", log.read_text()))
    assert calls == [(host, "".join(options)) for host in removed]


FOREIGN = """*) found=$(echo "$found" | sed 's/rmqkit.role/mine/; s/"n0"/"db"/')"""
FOREIGN_VOLUME = '*label=rmqkit*) exit 0;; *"volume ls"*) echo orders_namesrv0-data orders_db'


@pytest.mark.parametrize(
    ("command", "script", "named"),
    [
        (["down"], FOREIGN, "b: db"),
        (["down", "--volumes"], FOREIGN_VOLUME, "b: orders_namesrv0-data"),
        (["deploy", "--remove"], FOREIGN, "b: db"),
        (["upgrade"], FOREIGN, "b: db"),
    ],
    ids=["down", "volumes", "deploy", "upgrade"],
)
def test_a_project_of_the_same_name_is_left_alone(
    docker: Docker, tmp_path: Path, capsys: pytest.CaptureFixture[str], *, command: list[str], script: str, named: str
) -> None:
    log, spec = hosts_with(docker, b=script), tmp_path / "cluster.yaml"
    spec.write_text(three_hosts(), encoding="utf-8")
    assert main([*command, str(spec), *(f"--engine={engine}" for engine in HERE)]) == EXIT_USAGE
    errors = capsys.readouterr().err
    assert named in errors
    assert "orders_db" not in errors, "Compose removes only the volumes of its file"
    assert not re.search(r" (down|up|rm|stop|kill) ", log.read_text())
