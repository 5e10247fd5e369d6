"""cluster.yaml: every mistake is reported with its line, and the placement is balanced and reproducible."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

import pytest
import yaml
from hypothesis import given, settings
from hypothesis import strategies as st

from rmqkit.cli import main
from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.cluster.spec.spec import AclSpec, ClusterSpec, TlsSpec
from rmqkit.deployments.cluster_yaml import load_deployment, parse_deployment
from rmqkit.deployments.deployment import DeploymentPlan
from rmqkit.deployments.host_files import deployment_files
from rmqkit.deployments.kubernetes.manifests import kubernetes_files
from rmqkit.errors import SpecError
from rmqkit.resources import compose_dir

SPEC = """\
name: orders
version: 4.9.8
environment: production
hosts:
  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g, store: /srv/rocketmq}
  - {name: b, address: 10.0.0.2, cores: 8, memory: 16g}
  - name: c
    address: 10.0.0.3
    cores: 16
    memory: 32g
groups: 2
"""
CLIENTS = "client_networks: [10.0.1.0/24]\nallow_message_loss: true\n"
CONTROLLERS = SPEC.replace("4.9.8", "5.5.1\nmode: controller")


def plan(text: str = SPEC) -> DeploymentPlan:
    return load_deployment(text, source="cluster.yaml")


def env_values(made: DeploymentPlan, folder: str) -> dict[str, str]:
    lines = deployment_files(made)[f"{folder}/.env"].splitlines()
    return dict(line.split("=", 1) for line in lines if line and not line.startswith("#"))


def test_three_hosts_get_a_nameserver_and_a_replica_of_each_group() -> None:
    made = plan()
    assert [server.address for server in made.spec.nameservers] == [f"10.0.0.{n}:9876" for n in (1, 2, 3)]
    assert [group.name for group in made.spec.groups] == ["RaftNode00", "RaftNode01"]
    for group in made.spec.groups:
        assert [peer.host for peer in group.peers] == ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
    replication_addresses = [peer.replication_address for peer in made.spec.group("RaftNode00").peers]
    assert replication_addresses == ["10.0.0.1:40911", "10.0.0.2:40912", "10.0.0.3:40913"]


def test_the_first_group_has_the_tutorials_ports() -> None:
    stock = ClusterSpec.stock().groups[0]
    own_group = plan().spec.groups[0]
    assert [(p.listen_port, p.raft_port, p.uid) for p in own_group.peers] == [
        (p.listen_port, p.raft_port, p.uid) for p in stock.peers
    ]


def test_three_hosts_in_controller_mode_have_three_controllers() -> None:
    made = plan(SPEC.replace("4.9.8", "5.5.0\nmode: controller"))
    addresses = ";".join(f"10.0.0.{n}:9877" for n in (1, 2, 3))
    for group, peer in made.spec.all_peers():
        config = broker_config(made.spec, group, peer)
        assert config["controllerAddr"] == addresses
        assert config["brokerIP2"] == peer.host
        assert "dLegerPeers" not in config
    env = deployment_files(made)["b/RaftNode00/.env"]
    assert f"RMQ_CONTROLLER_ADDR={addresses}\n" in env
    assert "RMQ_CONTROLLER_PEERS=n0-10.0.0.1:9877;n1-10.0.0.2:9877;n2-10.0.0.3:9877\n" in env
    assert "RMQ_TIMING=\n" in env


SECURED = (
    SPEC
    + """\
acl:
  file: /etc/rocketmq/plain_acl.yml
tls:
  certificate: /etc/rocketmq/server.pem
  key: /etc/rocketmq/server.key
  ca: /etc/rocketmq/ca.pem
  nameserver_mode: enforcing
  client_auth: true
"""
)


def test_accounts_and_certificates_are_paths_of_each_host() -> None:
    spec = plan(SECURED).spec
    assert spec.acl == AclSpec(file="/etc/rocketmq/plain_acl.yml")
    assert spec.tls == TlsSpec(
        certificate="/etc/rocketmq/server.pem",
        key="/etc/rocketmq/server.key",
        ca="/etc/rocketmq/ca.pem",
        nameserver_mode="enforcing",
        client_auth=True,
    )
    values = env_values(plan(SECURED.replace("  client_auth: true\n", "")), "a/RaftNode01")
    assert values["COMPOSE_FILE"] == "../docker-compose.dledger.yml:../docker-compose.secure.yml"
    assert (values["RMQ_ACL_FILE"], values["RMQ_TLS_KEY"]) == (spec.acl.file, spec.tls.key)
    assert values["RMQ_NAMESRV_TLS_MODE"] == "enforcing"
    assert plan().spec.acl is plan().spec.tls is None


@pytest.mark.parametrize(
    ("old", "new", "line", "expected"),
    [
        ("  file: /etc/rocketmq/plain_acl.yml", "  file: plain_acl.yml", 13, "acl.file='plain_acl.yml' is not the"),
        ("version: 4.9.8", "version: 5.3.3", 12, "RocketMQ 5.3.3 ignores aclEnable"),
        ("  file: /etc", "  path: /etc", 13, "acl.path: unknown key"),
        ("  key: /etc/rocketmq/server.key\n", "", 14, "tls.key: is missing"),
        ("  file: /etc/rocketmq/plain_acl.yml\n", "", 12, "acl: is empty"),
        ("enforcing", "perhaps", 18, "tls.nameserver_mode='perhaps'"),
        ("client_auth: true", "client_auth: perhaps", 19, "tls.client_auth: is 'perhaps'"),
        ("  client_auth: true", "  mode: enforcing", 19, "no leader is ever elected"),
        ("  client_auth: true", "  client_cert: a", 19, "tls.client_cert: unknown key"),
    ],
)
def test_errors_in_accounts_and_certificates_name_the_line(old: str, new: str, line: int, expected: str) -> None:
    assert old in SECURED
    parsed = parse_deployment(SECURED.replace(old, new))
    found = [(p.line, p.what if p.what.startswith(p.path) else f"{p.path}: {p.what}") for p in parsed.problems]
    assert any(at == line and expected in text for at, text in found), found


HOSTS = SPEC[SPEC.index("hosts:") : SPEC.index("groups:")]
ONE_HOST = "hosts: [{name: a, address: 10.0.0.1, cores: 4, memory: 8g, runs: [%s]}]\nshare_hosts: true\n"
MISTAKES: list[tuple[str, str, int, str, str]] = [
    ("environment:", "enviroment:", 3, "enviroment: unknown key", "did you mean 'environment'"),
    ("environment: production", "environment: prod", 3, "environment: is 'prod'", "staging or production"),
    ("cores: 8", "coars: 8", 6, "hosts[1].coars: unknown key", "did you mean 'cores'"),
    ("cores: 8", "cores: eight", 6, "hosts[1].cores: is 'eight'", "digits only"),
    ("memory: 16g", "memory: 16", 6, "hosts[1].memory: memory='16' is not a size", "512m or 32g"),
    ("10.0.0.2", "10.0.0.2:9876", 6, "hosts[1].address: address='10.0.0.2:9876'", "no port"),
    ("10.0.0.2", "10.0.0.256", 6, "hosts[1].address: address='10.0.0.256'", "only the host"),
    ("    address: 10.0.0.3\n", "", 7, "hosts[2].address: is missing", "add `address:`"),
    ("10.0.0.3", "10.0.0.1", 4, "4: hosts: address: 10.0.0.1 occurs more than once", "use a different value for each"),
    ("name: orders", "name: Orders", 1, "name: name='Orders'", "lower-case"),
    ("groups: 2", "groups: many", 11, "groups: is 'many'", "digits"),
    ("groups: 2", "groups: 100", 11, "groups: is 100", "1 to 99 groups"),
    ("groups: 2", "groups:\n  - {name: A, replicas: 4}", 1, "4 replicas on 3 broker hosts", "share_hosts"),
    ("groups: 2", "groups:\n  - {name: A, on: [a, b, x]}", 1, "there is no host 'x'", "the hosts are a, b, c"),
    ("groups: 2", "groups:\n  - {name: A, on: [a, a, b]}", 1, "names a more than once", "share_hosts"),
    ("groups: 2", "groups:\n  - {name: A, on: [a, b]}", 12, "on names 2 hosts for 3 replicas", "leave `on` out"),
    ("groups: 2", "groups: 2\ngroups: 3", 12, "groups: occurs twice", "keep one"),
    ("groups: 2", "groups: 2\nshare_hosts: maybe", 12, "share_hosts: is 'maybe'", "true or false"),
    ("groups: 2", "groups: 2\nbrokers: {config: {listenPort: 1}}", 12, "listenPort=1 is decided", "ports.listen"),
    ("groups: 2", "groups: 2\nbrokers: {heap: 8}", 12, "brokers.heap: heap='8'", "512m or 8g"),
    ("groups: 2", "groups: 2\nbrokers: {memory_limit: much}", 12, "brokers.memory_limit: memory_limit='much'", "512m"),
    ("groups: 2", "groups: 2\nbrokers: {java_opts: Xss1m}", 12, "brokers.java_opts: java_opts='Xss1m'", "java command"),
    ("groups: 2", "groups: 2\nnameservers: {on: {c: 1}}", 12, "nameservers.on: is not a list", "on: [a, b, c]"),
    ("groups: 2", "groups: 2\nports: [1]", 12, "ports: is not a mapping", "listen, raft"),
    ("groups: 2", "groups: 2\nmode: single", 12, "mode='single' does not work on hosts", "dledger or controller"),
    ("groups: 2", "groups: 2\nmode: controller", 1, "RocketMQ 4.9.8 has no Controller mode", "later version"),
    ("store: /srv/rocketmq", "store: srv", 5, "hosts[0].store: store='srv'", "absolute"),
    ("name: b,", "name: B/1,", 6, "name='B/1' is not a valid host name", "lower-case"),
    ("cores: 8", "cores: 0", 6, "hosts[1].cores: cores=0 is too low", "1 or more"),
    ("memory: 16g", "memory: 512m", 6, "hosts[1].memory: memory=512m is too little", "1g or more"),
    ("name: b,", "name: b, runs: [proxy],", 6, "runs=[proxy]", "nameserver, broker, or both"),
    ("groups: 2", "groups: 2\nbrokers: {threads: 0}", 12, "threads='0' is not a number of threads", "auto"),
    ("groups: 2", "groups: 2\nbrokers: {nofile: 100}", 12, "nofile=100 is not a valid open-file limit", "655350"),
    ("groups: 2", "groups:\n  - {name: A, replicas: 10}", 12, "replicas=10 is not between 1 and 9", "three"),
    ("groups: 2", "groups: []", 11, "groups: is not a list of entries", "after a dash"),
    (HOSTS, "hosts: []\n", 4, "hosts: is not a list of entries", "after a dash"),
    (HOSTS, ONE_HOST % "broker", 1, "no host may run a NameServer", "put nameserver into `runs`"),
    (HOSTS, ONE_HOST % "nameserver", 1, "no host may run a broker", "put broker into `runs`"),
    (HOSTS, ONE_HOST % "broker" + "nameservers: {on: [a]}\n", 6, "6: nameservers.on: host a does not", "its `runs`"),
    ("hosts:", "hosts: [", 5, "not YAML", "indentation"),
]


@pytest.mark.parametrize(("old", "new", "line", "expected", "fix"), MISTAKES)
def test_errors_name_file_line_path_and_fix(old: str, new: str, line: int, expected: str, fix: str) -> None:
    assert old in SPEC
    with pytest.raises(SpecError) as caught:
        plan(SPEC.replace(old, new, 1))
    matching = [text for text in caught.value.details if expected in text]
    assert matching, caught.value
    assert matching[0].startswith(f"cluster.yaml:{line}: "), caught.value
    assert fix in matching[0]


def test_all_errors_are_reported_at_once() -> None:
    broken = SPEC.replace("cores: 8", "coars: 8").replace("environment:", "enviroment:")
    with pytest.raises(SpecError, match="4 mistakes") as caught:
        plan(broken)
    assert len(caught.value.details) == 4  # two unknown keys, and the required keys that are missing


def spec_text(hosts: int, replicas: list[int], *, share: bool = False) -> str:
    return yaml.safe_dump(
        {
            "name": "t",
            "version": "4.9.8",
            "environment": "staging",
            "hosts": [
                {"name": f"h{n}", "address": f"10.0.1.{n + 1}", "cores": 4, "memory": "64g"} for n in range(hosts)
            ],
            "groups": [{"name": f"G{n}", "replicas": count} for n, count in enumerate(replicas)],
            "share_hosts": share,
        }
    )


@given(hosts=st.integers(3, 9), replicas=st.lists(st.sampled_from([1, 3]), min_size=1, max_size=12))
@settings(deadline=None, max_examples=40)
def test_placement_is_balanced_and_no_group_has_two_replicas_on_a_host(hosts: int, replicas: list[int]) -> None:
    made = plan(spec_text(hosts, replicas))
    load = Counter({f"10.0.1.{n + 1}": 0 for n in range(hosts)})
    for group in made.spec.groups:
        addresses = [peer.host for peer in group.peers]
        assert len(set(addresses)) == len(addresses)
        load.update(addresses)
    assert max(load.values()) - min(load.values()) <= 1
    ports = [port for _, peer in made.spec.all_peers() for port in peer.claimed_ports()]
    assert len(set(ports)) == len(ports)


@given(replicas=st.lists(st.sampled_from([1, 3]), min_size=2, max_size=8))
@settings(deadline=None, max_examples=20)
def test_adding_a_group_moves_no_broker(replicas: list[int]) -> None:
    before, after = plan(spec_text(5, replicas[:-1])), plan(spec_text(5, replicas))
    assert after.spec.groups[:-1] == before.spec.groups


def test_nameservers_and_brokers_may_have_separate_hosts() -> None:
    text = SPEC.replace("store: /srv/rocketmq", "runs: [nameserver]") + "share_hosts: true\n"
    made = plan(text.replace("name: b,", "name: b, runs: [broker],"))
    assert [made.host_of[server.name] for server in made.spec.nameservers] == ["a", "c"]
    assert {peer.host for _, peer in made.spec.all_peers()} == {"10.0.0.2", "10.0.0.3"}


def test_the_heap_sizes_match_the_tutorial() -> None:
    text = SPEC.replace("cores: 16, memory: 32g, store: /srv/rocketmq", "cores: 8, memory: 16g, runs: [nameserver]")
    made = plan(text.replace("groups: 2", "groups: [{name: A, replicas: 1, on: [c]}]"))
    a, _, c = made.deployment.hosts
    assert (made.nameserver_heap_mb(a), made.broker_heap_mb(c), made.broker_direct_mb(c)) == (4096, 8192, 8192)
    assert made.send_threads(c) == 16


def test_each_host_gets_only_an_env_file_for_each_group() -> None:
    assert list(deployment_files(plan())) == [f"{host}/RaftNode0{group}/.env" for host in "abc" for group in (0, 1)]


@pytest.mark.parametrize("text", [SPEC, SECURED.replace("  client_auth: true\n", ""), CONTROLLERS])
def test_the_compose_files_read_every_rendered_variable(text: str) -> None:
    known = re.findall(r"^#(RMQ_\w+)=", (compose_dir() / ".env.example").read_text(encoding="utf-8"), re.MULTILINE)
    assert env_values(plan(text), "a/RaftNode00").keys() - known == {"COMPOSE_FILE", "COMPOSE_PROJECT_NAME"}


FOUR_HOSTS = SPEC.replace("groups:", "  - {name: d, address: 10.0.0.4, cores: 4, memory: 8g}\ngroups:")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SPEC.replace("groups: 2", "groups: [{name: A, replicas: 1}]"), "group A has 1 replica"),
        (FOUR_HOSTS + "nameservers: {on: [a, b, c, d]}", "the files have three NameServers"),
        (SPEC + "nameservers: {config: {orderMessageEnable: true}}", "nameservers.config"),
        (CONTROLLERS + "nameservers: {on: [a, b]}", "one NameServer or three"),
        (CONTROLLERS + "brokers: {timing: fast}", "brokers.timing: fast"),
        (CONTROLLERS + "brokers: {config: {minInSyncReplicas: 1}}", "always set minInSyncReplicas=2"),
        (SPEC + "brokers: {config: {regionId: a;b}}", "cannot hold ';' or '=' in regionId"),
        (SECURED.partition("tls:")[0], "accounts and TLS together"),
        (SECURED.replace("  ca: /etc/rocketmq/ca.pem\n", "").partition("  client_auth")[0], "tls.ca"),
        (
            SECURED.replace("4.9.8", "5.3.2\nallow_queue_damage: true").replace("client_auth: true", "mode: enforcing"),
            "tls.mode",
        ),
        (SECURED, "tls.client_auth"),
    ],
    ids=lambda value: "" if "\n" in value else value,
)
def test_render_says_what_the_compose_files_cannot_express(
    text: str, expected: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.yaml").write_text(CLIENTS + text, encoding="utf-8")
    assert main(["render", str(tmp_path / "cluster.yaml"), "-o", str(tmp_path / "deploy")]) == 2
    error = " ".join(capsys.readouterr().err.split())
    assert "cannot express" in error
    assert expected in error
    assert not (tmp_path / "deploy").exists()


@pytest.mark.parametrize(
    ("target", "file"), [("hosts", "a/RaftNode00/.env"), ("kubernetes", "kubernetes/nameservers.yaml")]
)
@pytest.mark.parametrize("allowed", [False, True])
def test_only_the_specification_allows_a_vulnerable_version(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], target: str, file: str, allowed: bool
) -> None:
    spec = tmp_path / "cluster.yaml"
    spec.write_text(CLIENTS + SPEC.replace("4.9.8", "4.9.6") + ("allow_vulnerable: true" if allowed else ""))
    assert main(["render", str(spec), "--for", target, "-o", str(tmp_path / "out")]) == (0 if allowed else 2)
    assert ("will refuse" in capsys.readouterr().err) != allowed
    assert (tmp_path / "out").exists() == allowed
    assert not allowed or re.search(r'RMQ_ALLOW_VULNERABLE(=|\s+value: ")true', (tmp_path / "out" / file).read_text())


def test_an_env_file_has_the_local_services_and_the_other_addresses() -> None:
    first, values = (env_values(plan(), f"b/RaftNode0{group}") for group in (0, 1))
    assert {name for name, value in first.items() if value == "1"} == {"RMQ_NAMESRV1", "RMQ_N1"}
    assert {name for name, value in values.items() if value == "1"} == {"RMQ_N1"}
    assert (values["RMQ_N0_HOST"], values["RMQ_N0_PORT"]) == ("10.0.0.1", "30941")
    assert values["RMQ_NAMESRV_ADDR"] == "10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876"
    assert (values["RMQ_BROKER_HEAP"], values["RMQ_SEND_THREADS"]) == ("2048m", "8")
    assert (values["RMQ_VERSION"], values["RMQ_IMAGE"]) == ("4.9.8", "rmqkit/rocketmq:4.9.8")


@pytest.mark.parametrize("text", [SPEC, CONTROLLERS], ids=["dledger", "controller"])
def test_a_timing_profile_is_set_in_the_env_file(text: str) -> None:
    assert env_values(plan(text + "brokers: {timing: 500ms}\n"), "a/RaftNode00")["RMQ_TIMING"] == "500ms"
    assert env_values(plan(text + "brokers: {timing: stock}\n"), "a/RaftNode00")["RMQ_TIMING"] == "stock"
    assert env_values(plan(text), "a/RaftNode00")["RMQ_TIMING"] == ""


@pytest.mark.parametrize(
    ("brokers", "switch", "flush"),
    [
        ("{}", "true", ""),
        ("{fixes: false, rebuild_queues: false}", "false", ""),
        ("{config: {flushDiskType: SYNC_FLUSH}}", "true", "SYNC_FLUSH"),
        ("{fixes: false, rebuild_queues: false, config: {flushDiskType: ASYNC_FLUSH}}", "false", "ASYNC_FLUSH"),
    ],
)
def test_hosts_and_pods_get_the_repairs_unless_they_are_turned_off(brokers: str, switch: str, flush: str) -> None:
    placed = plan(f"{SPEC}brokers: {brokers}\n")
    lines = deployment_files(placed)["a/RaftNode00/.env"].splitlines()
    assert {f"RMQ_FIXES={switch}", f"RMQ_REBUILD_QUEUES={switch}", f"RMQ_FLUSH={flush}"} <= set(lines)
    *_, stateful_set = yaml.safe_load_all(kubernetes_files(placed)["kubernetes/group-raftnode00.yaml"])
    pod = {row["name"]: row["value"] for row in stateful_set["spec"]["template"]["spec"]["containers"][0]["env"]}
    assert (pod["RMQ_FIXES"], pod["RMQ_REBUILD_QUEUES"], pod["RMQ_FLUSH"]) == (switch, switch, flush)
    assert pod["RMQ_CONF_flushDiskType"] == (flush or "SYNC_FLUSH")
    assert pod["RMQ_CONF_cleanFileForciblyEnable"] == "false"


SYNC = "config: {flushDiskType: SYNC_FLUSH}"


@pytest.mark.parametrize("target", ["hosts", "kubernetes"])
@pytest.mark.parametrize(
    ("version", "last_lines", "refused_at"),
    [
        ("4.9.8", f"groups: 1\nbrokers: {{fixes: false, {SYNC}}}", "12: brokers"),
        ("4.9.8", f"groups: [{{name: A}}, {{name: B, {SYNC}}}]\nbrokers: {{fixes: false}}", "11: groups[1]"),
        ("5.3.2", f"groups: 1\nbrokers: {{{SYNC}}}", "12: brokers"),
        ("store_with_dledger", f"groups: 1\nbrokers: {{{SYNC}}}", "12: brokers"),
        ("mine", f"groups: 1\nbrokers: {{fixes: false, {SYNC}}}", "12: brokers"),
        ("mine", f"groups: 1\nbrokers: {{{SYNC}}}", ""),  # the image decides
        ("4.9.7", f"groups: 1\nbrokers: {{{SYNC}}}", ""),
        ("5.5.1", f"groups: 1\nbrokers: {{{SYNC}}}\nmode: controller", ""),
        ("store_with_dledger", "groups: 1", ""),
    ],
)
def test_render_refuses_a_sync_flush_that_would_be_ignored(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], *, target: str, version: str, last_lines: str, refused_at: str
) -> None:
    spec = tmp_path / "cluster.yaml"
    text = SPEC.replace("4.9.8", version).replace("groups: 2", last_lines)
    text += "allow_vulnerable: true\nallow_queue_damage: true\n" + CLIENTS
    spec.write_text(text)
    command = ["render", str(spec), "--for", target, "-o", str(tmp_path / "out")]
    if refused_at:
        assert main(command) == 2
        error = " ".join(capsys.readouterr().err.split())
        assert f":{refused_at}.config.flushDiskType: without rmqkit's fixes, DLedger ignores SYNC_FLUSH" in error
        assert "write `flushDiskType: ASYNC_FLUSH`" in error
        assert not (tmp_path / "out").exists()
        spec.write_text(text.replace("SYNC_FLUSH", "ASYNC_FLUSH"))
    assert main(command) == 0


def test_a_group_gets_its_own_flush() -> None:
    placed = plan(SPEC.replace("groups: 2", f"groups: [{{name: A}}, {{name: B, {SYNC}}}]"))
    assert [env_values(placed, f"a/{group}")["RMQ_FLUSH"] for group in "AB"] == ["", "SYNC_FLUSH"]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (SPEC + "colour: red", "unknown key"),
        ("[" * 100, "levels deep"),
        ("a0: &a0 x\n" + "".join(f"a{n + 1}: &a{n + 1} [*a{n}, *a{n}]\n" for n in range(30)), "aliases expand"),
        ("#" * 2**21, "is larger than"),
    ],
    ids=["mistake", "deep", "aliases", "large"],
)
def test_render_refuses_an_invalid_file(
    text: str, expected: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "cluster.yaml").write_text(text, encoding="utf-8")
    assert main(["render", str(tmp_path / "cluster.yaml"), "-o", str(tmp_path / "deploy")]) == 2
    assert expected in capsys.readouterr().err
    assert not (tmp_path / "deploy").exists()
