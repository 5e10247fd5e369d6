"""Tests of how the doctor reads containers, and files of any encoding or size."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from rmqkit.ops.diagnosis import Diagnosis, examine_paths
from rmqkit.ops.doctor.model import Level
from rmqkit.ops.text_files import MAX_FILE_BYTES

COMPOSE = """\
services:
  namesrv:
    image: apache/rocketmq:5.3.2
    command: sh mqnamesrv
  broker:
    image: apache/rocketmq:5.3.2
    {command}
    volumes: ["./conf:/home/rocketmq/rocketmq-5.3.2/conf"]
"""


def found(diagnosis: Diagnosis) -> set[str]:
    return {finding.check.name for finding in diagnosis.findings}


def examined(folder: Path, **files: str | bytes) -> Diagnosis:
    """Write files, whose names have ``__`` for a dot, and examine their folder."""
    for name, content in files.items():
        path = folder / name.replace("__", ".")
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
    return examine_paths([folder])


@pytest.mark.parametrize(
    "command",
    [
        "command: sh mqbroker -n namesrv:9876 -c ../conf/broker.conf",
        "command: sh mqbroker --enable-proxy --namesrvAddr namesrv:9876 --configFile ../conf/broker.conf",
        'command: ["sh", "mqbroker", "-c", "../conf/broker.conf", "-n", "namesrv:9876;b:9876"]',
        """command: sh -c "cd / && ./mqbroker -n 'namesrv:9876;b:9876' -c $$ROCKETMQ_HOME/conf/broker.conf | tee a" """,
        "entrypoint: [bash, -c]\n    command: ['exec ./mqbroker -n namesrv:9876 -c ../conf/broker.conf']",
        "command: sh mqbroker -c ../conf/broker.conf\n    environment: {NAMESRV_ADDR: 'namesrv:9876'}",
        "command: mqbroker -c ../conf/broker.conf\n    environment: [JAVA_OPT=-Drocketmq.namesrv.addr=namesrv:9876]",
    ],
)
def test_a_broker_of_an_official_image_is_read_with_its_command_and_its_file(command: str, tmp_path: Path) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "broker.conf").write_text("brokerName=a\nbrokerIP1=10.0.0.256\n", encoding="utf-8")
    seen = examined(tmp_path, compose__yaml=COMPOSE.format(command=command))
    assert (seen.brokers, found(seen)) == (1, {"broker-ip-malformed"})


@pytest.mark.parametrize(
    ("command", "finding"),
    [
        ("command: sh mqbroker", "namesrv-missing"),
        ("command: sh mqbroker -n localhost:9876", "namesrv-nowhere"),
        ("command: sh mqbroker -n namesrv:9876 -c /somewhere/broker.conf", "broker-not-read"),
        ("image: xuchengen/rocketmq", "unreadable"),  # the key `image` occurs twice
        ("command: sh mqbrokercontainer", "command-unknown"),
    ],
)
def test_mistakes_in_a_container_are_found(command: str, finding: str, tmp_path: Path) -> None:
    seen = examined(tmp_path, compose__yaml=COMPOSE.format(command=command))
    assert found(seen) == {finding}
    assert not seen.healthy


@pytest.mark.parametrize("source", ["file: ./b.txt", "content: brokerIP1=10.0.0.256"])
def test_a_broker_conf_is_read_from_the_configs_of_a_compose_file(source: str, tmp_path: Path) -> None:
    command = "command: sh mqbroker -n namesrv:9876 -c /b.conf\n    configs: [{source: b, target: /b.conf}]"
    compose = COMPOSE.format(command=command) + f"configs: {{b: {{{source}}}}}\n"
    assert found(examined(tmp_path, compose__yaml=compose, b__txt="brokerIP1=10.0.0.256\n")) == {"broker-ip-malformed"}


def test_a_broker_in_the_network_of_its_nameserver_finds_it_at_localhost(tmp_path: Path) -> None:
    command = "command: sh mqbroker -n localhost:9876\n    network_mode: service:namesrv"
    assert found(examined(tmp_path, compose__yaml=COMPOSE.format(command=command))) == set()


OPERATOR = """\
apiVersion: v1
kind: ConfigMap
metadata: {{name: broker-config}}
data: {{BROKER_MEM: " -Xms{heap} -Xmx{heap} "}}
---
apiVersion: rocketmq.apache.org/v1alpha1
kind: Broker
spec:
  env: [{{name: BROKER_MEM, valueFrom: {{configMapKeyRef: {{name: broker-config, key: BROKER_MEM}}}}}}]
  resources: {{limits: {{memory: 4Gi}}}}
"""


@pytest.mark.parametrize(("heap", "findings"), [("2g", set()), ("4g", {"heap-over-limit"})])
def test_the_heap_of_the_operator_is_read_from_its_config_map(heap: str, findings: set[str], tmp_path: Path) -> None:
    assert found(examined(tmp_path, rocketmq__yaml=OPERATOR.format(heap=heap))) == {"operator-resource", *findings}


def test_the_heap_of_an_official_image_is_compared_with_its_limit(tmp_path: Path) -> None:
    limit = "\n    deploy: {resources: {limits: {memory: 1G}}}\n    environment: [JAVA_OPT_EXT=-Xmx2g]"
    assert found(examined(tmp_path, compose__yaml=COMPOSE.format(command=RUNS + limit))) == {"heap-over-limit"}


@pytest.mark.parametrize(
    ("image", "command", "vulnerable"),
    [
        ("10.0.0.9:5000/rocketmq:5.1.1-alpine", "mqnamesrv", True),
        ("apache/rocketmq:5.1.1", "mqbroker -c /not/here.conf", True),
        ("4.5.0.9:5000/rocketmq:5.3.2", "mqnamesrv", False),
    ],
)
def test_the_version_is_that_of_the_image_tag(image: str, command: str, vulnerable: bool, tmp_path: Path) -> None:
    seen = examined(tmp_path, compose__yaml=f"services:\n  a:\n    image: {image}\n    command: sh {command}\n")
    assert any("5.1.1: CVE-2023-37582" in finding.detail for finding in seen.findings) == vulnerable
    assert ("vulnerable-version" in found(seen)) == vulnerable


@pytest.mark.parametrize(("mode", "findings"), [(0o755, {"folder-not-writable"}), (0o777, set())])
def test_a_store_on_the_host_must_be_writable_for_the_container(mode: int, findings: set[str], tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    (tmp_path / "store").chmod(mode)
    compose = COMPOSE.format(command=f"{RUNS}\n    user: '54321'").replace('["', '["./store:/home/rocketmq/store", "')
    assert found(examined(tmp_path, compose__yaml=compose)) == findings


def test_a_proxy_that_takes_the_port_from_its_clients_may_be_published_anywhere(tmp_path: Path) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "rmq-proxy.json").write_text('{"useEndpointPortFromRequest": true}', encoding="utf-8")
    compose = COMPOSE.format(command="command: sh mqproxy\n    ports: ['8091:8081']")
    assert found(examined(tmp_path, compose__yaml=compose)) == set()


@pytest.mark.parametrize(
    ("line", "encoding", "named"),
    [
        ("brokerIP1=10.0.0.1\u00a0", "utf-8", "U+00A0 (no-break space) in the value of brokerIP1"),
        ("brokerName=a\u3000", "gbk", "U+3000 (ideographic space) in the value of brokerName"),
        ("broker\u200bName=a", "utf-8", "U+200B (zero width space) in the key broker<U+200B>Name"),
        ("brokerName\uff1da", "utf-8", "U+FF1D (fullwidth equals sign) in the key"),
        ("brokerName=a\x1b", "utf-8", "U+001B (control character)"),
        ("\ufeff# a comment\nbrokerName=a", "utf-8", ""),
    ],
)
def test_invisible_characters_are_named(line: str, encoding: str, named: str, tmp_path: Path) -> None:
    seen = examined(tmp_path, broker__conf=f"{line}\n".encode(encoding))
    details = [finding.detail for finding in seen.findings if finding.check.name == "invisible-character"]
    assert [named in detail for detail in details] == ([True] if named else [])
    assert not found(seen) & {"misspelt-key", "unknown-key"}


def test_compose_accepts_a_byte_order_mark(tmp_path: Path) -> None:
    files = {"compose__yaml": "\ufeff" + COMPOSE.format(command=RUNS), "__env": "\ufeffA=1\n"}
    seen = examined(tmp_path, **files)
    assert (seen.brokers, found(seen)) == (1, set())


def test_everything_that_was_left_out_is_named(tmp_path: Path) -> None:
    compose = COMPOSE.format(command=f"{RUNS}\n    env_file: more.txt").replace("5.3.2\n", "latest\n")
    seen = examined(tmp_path, compose__yaml=f"{compose}  dashboard: {{image: dashboard}}\n", nginx__conf="events {}")
    assert seen.healthy
    assert {omission.subject for omission in seen.omissions} == {
        *("the version", "other containers", "other files", "variables from other files"),
        *("this machine", "the network"),
    }


def test_mounted_files_that_are_no_configuration_are_skipped(tmp_path: Path) -> None:
    (tmp_path / "broker.conf").write_text("brokerName=a\nbrokerIP1=10.0.0.256\nnamesrvAddr=a:9876\n", encoding="utf-8")
    (tmp_path / "acl.jar").write_bytes(bytes(MAX_FILE_BYTES + 1))
    mounts = ["./acl.jar:/lib/acl.jar", f"./{'long' * 100}:/lib/long", "./broker.conf:/conf/broker.conf"]
    compose = f"services:\n  broker:\n    image: apache/rocketmq:5.3.2\n    volumes: {mounts}\n"
    seen = examined(tmp_path, compose__yaml=compose)
    assert (seen.brokers, found(seen)) == (0, {"command-unknown", "broker-ip-malformed"})


MANIFEST = """\
apiVersion: v1
kind: ConfigMap
metadata: {name: conf}
data:
  broker-a.conf: |
    brokerName=a
    brokerIP1=10.0.0.256
  broker-b.conf: |
    brokerName=b
    listenPort=1
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: a}
spec:
  template:
    spec:
      containers:
        - name: broker
          image: apache/rocketmq:5.3.2
          command: [sh, mqbroker, -c, /etc/rocketmq/broker.conf, -n, "namesrv:9876"]
          volumeMounts: [{name: conf, mountPath: /etc/rocketmq}]
      volumes:
        - name: conf
          configMap: {name: conf, items: [{key: broker-a.conf, path: broker.conf}]}
"""


def test_the_config_maps_of_a_kubernetes_manifest_are_read_at_their_lines(tmp_path: Path) -> None:
    seen = examined(tmp_path, rocketmq__yaml=MANIFEST)
    assert {(finding.check.name, finding.where) for finding in seen.findings} == {
        ("broker-ip-malformed", f"{tmp_path}/rocketmq.yaml:7"),
        ("port-invalid", f"{tmp_path}/rocketmq.yaml:10"),
    }
    assert seen.brokers == 2


def test_a_pod_on_the_network_of_its_node_reaches_a_nameserver_there(tmp_path: Path) -> None:
    text = MANIFEST.replace("namesrv:9876", "127.0.0.1:9876").partition("  broker-b.conf")
    pod = text[2].partition("---")[2].replace("      containers:", "      hostNetwork: true\n      containers:")
    conf = text[0].replace("10.0.0.256", "10.0.0.1")
    assert found(examined(tmp_path, rocketmq__yaml=f"{conf}---{pod}")) == set()
    pod = pod.replace("hostNetwork: true", "hostNetwork: false")
    assert found(examined(tmp_path, rocketmq__yaml=f"{conf}---{pod}")) == {"namesrv-nowhere"}


@pytest.mark.parametrize(("conf", "findings"), [("listenPort=9877\n", set()), ("", {"namesrv-nowhere"})])
def test_a_nameserver_listens_on_the_port_of_its_own_file(conf: str, findings: set[str], tmp_path: Path) -> None:
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9877 -c ../conf/broker.conf")
    nameserver = "command: sh mqnamesrv -c /namesrv.conf\n    volumes: ['./namesrv.conf:/namesrv.conf']"
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "broker.conf").write_text("brokerName=a\nbrokerIP1=10.0.0.1\n", encoding="utf-8")
    compose = compose.replace("command: sh mqnamesrv", nameserver)
    assert found(examined(tmp_path, compose__yaml=compose, namesrv__conf=conf)) == findings


@pytest.mark.parametrize(
    ("conf", "finding"),
    [
        ("listenPort=10931\nbrokerIP1=10.0.0.1\n", set()),
        ("brokerIP1=10.0.0.1\n", {"listen-port-not-published"}),
        ("listenPort=10951\nbrokerIP1=10.0.0.1\n", {"listen-port-not-published"}),
        ("listenPort=10951\n", {"broker-ip-missing", "listen-port-not-published"}),
        ("", {"broker-ip-missing"}),
        ("listenPort=10951\nbrokerIP1=broker\n", set()),
    ],
)
def test_clients_find_a_broker_at_its_listen_port(conf: str, finding: set[str], tmp_path: Path) -> None:
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9876 -c ../conf/broker.conf")
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "broker.conf").write_text(f"brokerName=a\n{conf}", encoding="utf-8")
    ports = "    ports: ['10931:10931', {published: 10941, target: 10911}]\n"
    assert found(examined(tmp_path, compose__yaml=compose + ports)) == finding


@pytest.mark.parametrize(
    ("slave", "more", "findings"),
    [
        ("10.0.0.2", "", {"broker-ip2-missing"}),
        ("10.0.0.2", "brokerIP2=10.0.0.1\n", set()),
        ("10.0.0.1", "listenPort=10911\n", set()),
    ],
)
def test_slaves_on_other_hosts_copy_from_an_address_that_they_reach(
    slave: str, more: str, findings: set[str], tmp_path: Path
) -> None:
    command = "command: sh mqbroker -n 10.0.0.1:9876 -c ../conf/{}.conf"
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "a.conf").write_text(f"brokerName=a\nbrokerIP1=10.0.0.1\n{more}", encoding="utf-8")
    text = f"brokerName=a\nbrokerId=1\nbrokerRole=SLAVE\nlistenPort=10921\nbrokerIP1={slave}\n"
    (tmp_path / "conf" / "b.conf").write_text(text, encoding="utf-8")
    files = {f"{name}__yaml": COMPOSE.format(command=command.format(name)) for name in "ab"}
    assert found(examined(tmp_path, **files)) == findings


def test_a_container_that_only_prepares_volumes_is_no_broker(tmp_path: Path) -> None:
    prepare = "  prepare:\n    image: apache/rocketmq:5.3.2\n    command: chown -R 3000 /broker\n"
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9876") + prepare
    seen = examined(tmp_path, compose__yaml=compose)
    assert (seen.brokers, found(seen)) == (1, set())


@pytest.mark.parametrize("value", ["{{ .ip }}", "${IP}", "@IP@", "%ip", "<the host's IP>", "YOUR_BROKER_IP", "x.x.x.x"])
def test_templates_are_not_checked(value: str, tmp_path: Path) -> None:
    assert found(examined(tmp_path, broker__conf=f"brokerName=a\nbrokerIP1 = {value}\n")) == {"broker-not-read"}


def test_stores_of_files_that_containers_may_mount_are_not_compared(tmp_path: Path) -> None:
    for number in (1, 2):
        text = f"brokerName=b{number}\nbrokerIP1=10.0.0.1\nlistenPort={10911 + 10 * number}\nstorePathRootDir=/store\n"
        (tmp_path / f"b{number}.conf").write_text(text, encoding="utf-8")
    assert found(examine_paths([tmp_path])) == {"same-address"}
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9876 -c /etc/b1.conf")
    assert found(examined(tmp_path, compose__yaml=compose)) == {"broker-not-read"}


CONF = "# 集群名\nbrokerName=a\nbrokerIP1=10.0.0.1\nstorePathRootDir=/data\n"


def test_files_in_other_encodings_are_judged_as_java_and_docker_read_them(tmp_path: Path) -> None:
    assert found(examined(tmp_path, broker__conf=CONF.encode("gbk"))) == set()
    assert found(examined(tmp_path, broker__conf=CONF.encode("utf-16"))) == {"unreadable"}
    compose = "# 集群名\n" + COMPOSE.format(command="command: sh mqbroker -n namesrv:9876")
    assert "unreadable" in found(examined(tmp_path, broker__conf=CONF, compose__yaml=compose.encode("gbk")))
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9876 -c ../conf/broker.conf")
    examined(tmp_path, broker__conf=CONF.encode("utf-16"), compose__yaml=compose.replace("./conf:", ".:"))
    assert found(examine_paths([tmp_path / "compose.yaml"])) == {"unreadable"}


RUNS = "command: sh mqbroker -n namesrv:9876"
NESTED = "".join(f"a{n}: &a{n} [{','.join([f'*a{n - 1}'] * 10)}]\n" for n in range(1, 10))


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("compose__yaml", "services: &a {broker: *a}"),
        ("compose__yaml", COMPOSE.format(command=RUNS) + "".join(f"  s{n}: 1\n" for n in range(1000))),
        ("compose__yaml", f"services: {'[' * 100_000}"),
        ("cluster__yaml", f"a0: &a0 [x]\n{NESTED}hosts: *a9"),
        ("manifest__yaml", f"apiVersion: v1\nkind: List\na0: &a0 [x]\n{NESTED}items: *a9"),
        (".env", f"RMQ_N0={'${A:-' * 10_000}"),
        (".env", f"A={'x' * 100_000}\n" + "".join(f"RMQ_{n}=$A\n" for n in range(10_000))),
        ("compose__yaml", "services: {broker: {command: sh mqbroker, environment: {A: 2001-99-99, B: !!float x}}}"),
    ],
)
def test_hostile_files_give_a_readable_error(name: str, content: str, tmp_path: Path) -> None:
    seen = examined(tmp_path, **{name: content})
    assert not seen.healthy
    assert sum(len(finding.detail) for finding in seen.findings) < 10_000


def test_a_long_value_on_many_lines_is_read_in_time(tmp_path: Path) -> None:
    assert examined(tmp_path, broker__conf=CONF + "messageDelayLevel=" + "1s \\\n" * 200_000 + "\n").healthy


def test_an_access_control_file_cannot_expand_without_limit(tmp_path: Path) -> None:
    seen = examined(tmp_path, broker__conf=CONF + "aclEnable=true\n", plain_acl__yml=f"a0: &a0 [x]\n{NESTED}b: *a9")
    assert "acl-file-invalid" in found(seen)


CONTROLLER = """\
controllerDLegerGroup = controllers
controllerDLegerPeers = n0-10.0.0.1:9878;n1-10.0.0.2:9878;n2-10.0.0.3:9878
controllerDLegerSelfId = {own}
"""


@pytest.mark.parametrize(
    ("change", "finding"),
    [
        (("", ""), set()),
        (("Peers = n0-10.0.0.1:9878;", "Peers = "), {"peers-differ", "replica-count", "self-id-not-a-peer"}),
        (("10.0.0.3", "10.0.0.2"), {"peers-differ", "duplicate-peer"}),
        (("SelfId = n0", "SelfId = n1"), {"duplicate-self-id"}),
        (("SelfId = n0", "SelfId ="), {"peers-missing"}),
        (("10.0.0.2:9878;", "10.0.0.2;"), {"peers-differ", "malformed-peers"}),
        (("10.0.0.2:9878;", "10.0.0.2:98780;"), {"peers-differ", "malformed-peers"}),
        (("Group = controllers", "Group = others"), {"group-names-differ"}),
    ],
)
def test_controllers_are_a_raft_group_like_brokers(change: tuple[str, str], finding: set[str], tmp_path: Path) -> None:
    first = CONTROLLER.format(own="n0").replace(*change)
    seen = examined(tmp_path, controller0__conf=first, controller1__conf=CONTROLLER.format(own="n1"))
    assert (found(seen), seen.brokers) == (finding, 0)


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({"controller0.conf": CONTROLLER.format(own="n0"), "controller1.conf": CONTROLLER.format(own="n1")}, ""),
        (
            {"namesrv.conf": "enableControllerInNamesrv=true\n" + CONTROLLER.format(own="n0").replace("9878", "9876")},
            "port 9876 is listenPort and the Raft port",
        ),
        (
            {".env": "", "controller.conf": CONTROLLER.format(own="n0"), "broker.conf": f"{CONF}listenPort=9880\n"},
            r"port 9878 \(the Raft port\) is also used by \S*broker.conf \(listenPort-2\)",
        ),
    ],
)
def test_ports_of_controllers_clash_with_each_other_and_with_brokers(
    files: dict[str, str], expected: str, tmp_path: Path
) -> None:
    for name, text in files.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
    clashes = [finding.detail for finding in examine_paths([tmp_path]).findings if finding.check.name == "port-clash"]
    assert len(clashes) == bool(expected), clashes
    assert re.search(expected, "".join(clashes)), clashes


@pytest.mark.parametrize(
    ("program", "address", "finding"),
    [
        ("mqnamesrv -c /controller.conf", "namesrv:9878", {"replication-off", "controller-nowhere"}),
        ("mqcontroller -c /controller.conf", "namesrv:9878", set()),
        ("mqcontroller -c /controller.conf", "namesrv:9877", {"controller-nowhere"}),
        ("mqcontroller -c /not-here.conf", "namesrv:9878", {"controller-not-read"}),
        ("mqnamesrv -c /not-here.conf", "namesrv:9878", set()),
    ],
)
def test_a_broker_looks_for_its_controllers_in_other_containers(
    program: str, address: str, finding: set[str], tmp_path: Path
) -> None:
    (tmp_path / "conf").mkdir()
    conf = "brokerName=a\nnamesrvAddr=n:9876\nenableControllerMode=true\nallAckInSyncStateSet=true\n"
    conf += f"controllerAddr={address}\n"
    (tmp_path / "conf" / "broker.conf").write_text(conf, encoding="utf-8")
    compose = COMPOSE.format(command="command: sh mqbroker -c ../conf/broker.conf")
    compose = compose.replace("mqnamesrv", f"{program}\n    volumes: ['./controller.conf:/controller.conf']")
    controller = CONTROLLER.format(own="n0").replace("10.0.0.1", "namesrv")
    seen = examined(tmp_path, compose__yaml=compose, controller__conf=controller)
    assert found(seen) - {"controller-one-of-several", "namesrv-not-run"} == finding


def test_a_missing_script_is_not_mistaken_for_a_nameserver(tmp_path: Path) -> None:
    compose = COMPOSE.format(command="command: sh mqbroker -n namesrv:9876").replace("mqnamesrv", "x")
    assert found(examined(tmp_path, compose__yaml=compose)) == {"command-unknown"}


@pytest.mark.parametrize(
    ("script", "finding"),
    [
        ("# starts no mqbroker\nwhile true; do $HOME/bin/mqadmin topicList; done", set()),
        ("exec sh mqbroker -n namesrv:9876 -c /conf/broker.conf", {"broker-ip-malformed"}),
        ("echo brokerIP1=$IP > /tmp/b.conf\nsh mqbroker -n namesrv:9876 -c /tmp/b.conf", {"broker-not-read"}),
    ],
)
def test_a_mounted_script_shows_what_its_container_runs(script: str, finding: set[str], tmp_path: Path) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf" / "broker.conf").write_text("brokerName=a\nbrokerIP1=10.0.0.256\n", encoding="utf-8")
    compose = COMPOSE.format(command="entrypoint: sh /start.sh").replace(
        '"./conf:/home/rocketmq/rocketmq-5.3.2/conf"', '"./conf:/conf", "./start.sh:/start.sh"'
    )
    (tmp_path / "start.sh").write_text(script, encoding="utf-8")
    (tmp_path / "compose.yaml").write_text(compose, encoding="utf-8")
    assert found(examine_paths([tmp_path / "compose.yaml"])) - {"no-brokers"} == finding


def test_direct_memory_without_a_heap_does_not_crash_the_doctor(tmp_path: Path) -> None:
    compose = "services:\n  n0: {image: ours, command: broker, mem_limit: 1g, environment: {RMQ_DIRECT: 1g}}\n"
    assert examined(tmp_path, compose__yml=compose).brokers == 1


@pytest.mark.parametrize(
    ("program", "brokers", "findings"),
    [("broker.sh", 0, {"command-unknown", "broker-ip-malformed"}), ("mqbroker", 1, {"mounted-file-unused"})],
)
def test_a_mounted_file_that_no_option_names_is_not_taken_for_the_configuration(
    program: str, brokers: int, findings: set[str], tmp_path: Path
) -> None:
    compose = COMPOSE.format(command=RUNS.replace("mqbroker", program)).replace('["', '["./a.conf:/etc/raft.conf", "')
    seen = examined(tmp_path, compose__yaml=compose, a__conf="brokerRole=SLAVE\nbrokerId=1\nbrokerIP1=10.0.0.256\n")
    assert (seen.brokers, found(seen)) == (brokers, findings)
    assert not seen.has(Level.ERROR)


CHART = """\
apiVersion: v1
kind: ConfigMap
metadata: {name: mq}
data:
  common.conf: |
    enableControllerMode=true
    controllerAddr=a:9878;b:9878;c:9878
    allAckInSyncStateSet=true
    aclEnable=false
  controller.conf: |
    controllerDLegerPeers=n0-a:9878;n1-b:9878;n2-c:9878
    enableElectUncleanMaster=false
  start.sh: |
    brokerName=shop
    { cat /etc/mq/common.conf; echo brokerName=$brokerName; } > /tmp/run.conf
    case $ROLE in
      broker) java $HEAP $MORE org.apache.rocketmq.broker.BrokerStartup -c /tmp/run.conf;;
      nameserver) java $HEAP org.apache.rocketmq.namesrv.NamesrvStartup;;
    esac
---
apiVersion: v1
kind: Pod
spec:
  containers:
    - name: broker
      image: apache/rocketmq:5.3.3
      command: [sh, /etc/mq/start.sh]
      env: [{name: ROLE, value: broker}, {name: UNUSED, value: -Xmx9g}, {name: HEAP, value: -Xmx1g}]
      resources: {limits: {memory: 2Gi}}
      volumeMounts: [{name: files, mountPath: /etc/mq}, {name: store, mountPath: /home/rocketmq/store}]
  volumes: [{name: files, configMap: {name: mq}}, {name: store, persistentVolumeClaim: {}}]
"""


@pytest.mark.parametrize(
    ("old", "new", "findings"),
    [
        ("", "", set()),
        ("allAckInSyncStateSet=true", "", {"acknowledged-by-one"}),
        ("aclEnable=false", "aclEnable=true", {"acl-ignored"}),
        (";n2-c:9878", "", {"replica-count"}),
        ("UncleanMaster=false", "UncleanMaster=true", {"unclean-election"}),
        ("persistentVolumeClaim", "emptyDir", {"store-in-empty-dir"}),
        ("-Xmx1g", "-Xmx3g", {"heap-over-limit"}),
        ("UNUSED", "MORE", set()),
    ],
)
def test_a_script_for_every_role_is_not_guessed_at_and_hides_no_mistake(
    old: str, new: str, findings: set[str], tmp_path: Path
) -> None:
    seen = examined(tmp_path, chart__yaml=CHART.replace(old, new))
    assert (seen.brokers, seen.nameservers, found(seen)) == (0, 0, {"command-unknown", *findings})
    assert ("heap sizes" in {omission.subject for omission in seen.omissions}) == (new == "MORE")


@pytest.mark.parametrize("volume", ["configMap", "emptyDir"], ids=["a script", "an init container"])
def test_a_config_map_that_is_copied_need_not_be_complete(volume: str, tmp_path: Path) -> None:
    chart = CHART.replace("/etc/mq/start.sh", "mqbroker, -c, /tmp/run.conf").replace("configMap:", f"{volume}:")
    seen = examined(tmp_path, chart__yaml=chart.replace("allAckInSyncStateSet=true", ""))
    assert found(seen) == {"broker-not-read", "acknowledged-by-one"}


@pytest.mark.parametrize(
    ("address", "is_reported"),
    [("service:9878", True), ("a:9878;b:9878;c:9878", False), ("all:9878\nfetchControllerAddrByDnsLookup=true", False)],
)
def test_one_address_cannot_stand_for_three_controllers(address: str, is_reported: bool, tmp_path: Path) -> None:
    broker = f"{CONF}enableControllerMode=true\ncontrollerAddr={address}\n"
    seen = examined(tmp_path, broker__conf=broker, controller__conf=CONTROLLER.format(own="n0"))
    assert ("controller-one-of-several" in found(seen)) == is_reported
