"""Tests of what the doctor reads. Files that rmqkit renders must have no findings."""

from __future__ import annotations

import json
import re
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
import yaml

from rmqkit.cli import main
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, EXIT_USAGE
from rmqkit.errors import UsageError
from rmqkit.ops.cluster_yaml import load_deployment
from rmqkit.ops.diagnosis import Diagnosis, examine_paths
from rmqkit.ops.doctor import CHECKS
from rmqkit.ops.doctor.model import MachineFacts
from rmqkit.ops.doctor.parsers import read_compose, read_env, read_properties, substitute
from rmqkit.ops.host_files import deployment_files, write_folder

ROOT = Path(__file__).resolve().parents[3]
SPEC = """\
name: orders
version: 4.9.8
environment: production
hosts:
  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g, store: /srv/rocketmq}
  - {name: b, address: 10.0.0.2, cores: 16, memory: 32g}
  - {name: c, address: 10.0.0.3, cores: 16, memory: 32g}
groups: 2
brokers:
  config: {fileReservedTime: "48"}
"""
Ran = tuple[int, str, str]


def shown(seen: Diagnosis, *, but: str = "") -> list[str]:
    return [f"{each.check.name} {each.where} {each.detail}" for each in seen.findings if each.check.name != but]


@pytest.fixture
def rendered(tmp_path: Path) -> Path:
    folder = tmp_path / "deploy"
    write_folder(folder, deployment_files(load_deployment(SPEC, source="cluster.yaml")))
    return folder


@pytest.fixture
def ran(capsys: pytest.CaptureFixture[str]) -> Callable[..., Ran]:
    def run(*argv: str) -> Ran:
        code = main(argv)
        out, err = capsys.readouterr()
        assert "Traceback" not in out + err
        return code, out, err

    return run


def test_a_rendered_folder_and_each_of_its_hosts_have_no_findings(rendered: Path) -> None:
    whole = examine_paths([rendered])
    assert shown(whole) == []
    assert (whole.brokers, whole.nameservers) == (6, 3), "as Docker runs them and as plain files"
    assert shown(examine_paths([rendered / "b"])) == []
    assert shown(examine_paths(sorted(rendered.rglob("broker.conf")))) == []


def test_the_committed_compose_folder_and_its_example_have_no_finding_but_their_old_version(tmp_path: Path) -> None:
    assert shown(examine_paths([ROOT / "compose"]), but="vulnerable-version") == []
    shutil.copy(ROOT / "compose" / ".env.example", tmp_path / ".env")
    assert shown(examine_paths([tmp_path / ".env"]), but="vulnerable-version") == []


SECURED = (
    SPEC
    + """\
acl: {file: /etc/rocketmq/plain_acl.yml}
tls: {certificate: /etc/rocketmq/server.pem, key: /etc/rocketmq/server.key, ca: /etc/rocketmq/ca.pem}
"""
)


def test_a_rendered_folder_with_accounts_and_certificates_has_no_finding_but_its_version(tmp_path: Path) -> None:
    folder = tmp_path / "deploy"
    files = deployment_files(load_deployment(SECURED, source="cluster.yaml"))
    write_folder(folder, files)
    (tmp_path / "cluster.yaml").write_text(SECURED)
    (only,) = shown(examine_paths([tmp_path / "cluster.yaml"]))
    assert only.startswith(f"vulnerable-version {tmp_path}/cluster.yaml:2 4.9.8: CVE-2024-23321")
    assert shown(examine_paths([folder]), but="vulnerable-version") == []
    compose = yaml.safe_load((folder / "b" / "docker-compose.yml").read_text())
    mounts = [volume for volume in compose["services"]["raftnode00-n1"]["volumes"] if isinstance(volume, dict)]
    assert [volume["target"] for volume in mounts] == [
        "/opt/rocketmq/conf/plain_acl.yml",
        "/etc/rocketmq/tls/server.pem",
        "/etc/rocketmq/tls/server.key",
        "/etc/rocketmq/tls/ca.pem",
    ]
    assert "RMQ_ACL_FILE=/etc/rocketmq/plain_acl.yml" in (folder / "b" / ".env").read_text()
    # Without the mount, RocketMQ's publicly known default accounts would apply.
    for file in folder.glob("*/docker-compose.yml"):
        file.write_text(file.read_text().replace("/opt/rocketmq/conf/plain_acl.yml", "/elsewhere"))
    assert {line.split()[0] for line in shown(examine_paths([folder]))} == {"acl-file-missing", "vulnerable-version"}


def test_a_secret_in_an_env_file_is_reported_only_if_everyone_can_read_it(rendered: Path) -> None:
    env = rendered / "a" / ".env"
    env.write_text("SECRET_KEY=s3cret\n" + env.read_text(encoding="utf-8"), encoding="utf-8")
    assert shown(examine_paths([env])) == []
    env.chmod(0o644)
    assert shown(examine_paths([env])) == [f"secret-readable {env}:1 SECRET_KEY, in a file readable by everyone"]


def test_the_brokers_of_a_host_are_compared_with_this_machine(rendered: Path) -> None:
    small = MachineFacts("a", frozenset({"10.0.0.1"}), 2048, 1024, None, (1, 2), frozenset(), frozenset(), {}, True)
    details = {
        finding.check.name: finding.detail for finding in examine_paths([rendered], machine=lambda _: small).findings
    }
    assert details["heap-over-memory"] == "this machine: 8192 MB of 2048 MB"
    assert "1024 is the limit of this shell" in details["few-open-files"]
    with pytest.raises(UsageError, match="no broker is on host 'x'"):
        examine_paths([rendered], machine=lambda _: small, host="x")


def test_a_manual_edit_on_one_host_is_found_by_comparing_hosts(rendered: Path) -> None:
    env = rendered / "b" / ".env"
    text = env.read_text(encoding="utf-8")
    assert "RMQ_RAFTNODE01_N2_HOST=10.0.0.3\n" in text
    env.write_text(text.replace("RMQ_RAFTNODE01_N2_HOST=10.0.0.3", "RMQ_RAFTNODE01_N2_HOST=10.0.0.33"), "utf-8")
    seen = examine_paths([rendered])
    assert not seen.healthy
    assert {finding.check.name for finding in seen.findings} == {"peers-differ"}
    differs = next(finding for finding in seen.findings if finding.check.name == "peers-differ")
    assert "only here: n2-10.0.0.33:40916" in differs.detail
    assert differs.where.startswith(f"{env}:")


def test_values_that_rocketmq_accepts_are_not_reported(tmp_path: Path) -> None:
    """Java's split drops empty entries at the end, and Boolean.parseBoolean ignores case."""
    peers, nameservers = "n0-10.0.0.1:40911;n1-10.0.0.2:40912;n2-10.0.0.3:40913", "10.0.0.1:9876;10.0.0.2:9876"
    keys = {"brokerClusterName": "c", "brokerName": "g", "storePathRootDir": "/srv/store", "dLegerGroup": "g"}
    keys |= {"sendMessageThreadPoolNums": "16", "listenPort": "30911", "brokerRole": "SLAVE"}
    for number, end in enumerate((";", "", ";;")):
        own = {"brokerIP1": f"10.0.0.{number + 1}", "dLegerSelfId": f"n{number}", "enableDLegerCommitLog": "True"}
        lists = {"brokerId": str(number + 1), "dLegerPeers": peers + end, "namesrvAddr": nameservers + end}
        text = "".join(f"{key}={value}\n" for key, value in (keys | own | lists).items())
        (tmp_path / f"broker-n{number}.conf").write_text(text, encoding="utf-8")
    assert shown(examine_paths([tmp_path])) == []
    assert "sync-flush-ignored" in str(shown(examine_paths([with_line(tmp_path, "flushDiskType=SYNC_FLUSH")])))


def with_line(folder: Path, line: str) -> Path:
    """Return the first broker's file with an extra line."""
    file = folder / "broker-n0.conf"
    file.write_text(f"{file.read_text(encoding='utf-8')}{line}\n", encoding="utf-8")
    return file


def test_findings_in_a_specification_name_its_lines(tmp_path: Path) -> None:
    file = tmp_path / "cluster.yaml"
    file.write_text(SPEC.replace('{fileReservedTime: "48"}', '{fileReservedTim: "48", preferredLeaderId: n0}'), "utf-8")
    found = {(finding.check.name, finding.where) for finding in examine_paths([file]).findings}
    assert found == {("misspelt-key", f"{file}:10"), ("preferred-leader", f"{file}:10")}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a=1", {"a": "1"}),
        ("a : 1 2 ", {"a": "1 2 "}),
        ("  a\t=\t1", {"a": "1"}),
        ("a 1", {"a": "1"}),
        ("# a=1\n! b=2\n\nc=3", {"c": "3"}),
        ("a=1,\\\n   2", {"a": "1,2"}),
        ("a\\=b=c\\\\d", {"a=b": "c\\d"}),
        ("a=\\u0041\\t|", {"a": "A\t|"}),
        ("a=1\r\nb=2", {"a": "1", "b": "2"}),
        ("a", {"a": ""}),
        ("a=1\\", {"a": "1"}),
    ],
)
def test_properties_are_read_as_java_does(text: str, expected: dict[str, str]) -> None:
    settings, _ = read_properties(text, "f")
    assert {key: setting.value for key, setting in settings.items()} == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("$A-${A}-${B:-x}-$$A", "1-1-x-$A"),
        ("${B:-${C:-${A}}}", "1"),
        ("${E-x}${E:-y}", "y"),
        ("${A:+set}${B:+unset}", "set"),
        ("${B:?must}", ""),
        ("cost: 5$", "cost: 5$"),
        ("${A", "1"),
    ],
)
def test_variables_are_filled_in_as_compose_does(text: str, expected: str) -> None:
    assert substitute(text, {"A": "1", "E": ""})[0] == expected


def test_an_env_file_is_read_as_compose_does() -> None:
    env = read_env("export A=1\nB='x # $A'\nC=\"y $A\"\nD=z # said\nE=\n\n# F=1\nwhat is this\nA=2\n", ".env")
    values = {name: setting.value for name, setting in env.variables.items()}
    assert values == {"A": "2", "B": "x # $A", "C": "y 1", "D": "z", "E": ""}
    assert [(note.check_name, note.where) for note in env.notes] == [("unreadable", ".env:8"), ("key-twice", ".env:9")]


def test_the_doctor_reads_the_compose_file_as_the_specification_says(rendered: Path) -> None:
    """Parsing a rendered Compose file gives the configuration that was rendered."""
    text = (rendered / "a" / "docker-compose.yml").read_text(encoding="utf-8")
    env = read_env((rendered / "a" / ".env").read_text(encoding="utf-8"), ".env")
    services = read_compose(text, filename="f", env=env, host="a")
    environment = yaml.safe_load(text)["services"]["raftnode01-n0"]["environment"]
    assert len(services.brokers) == 2
    broker = services.brokers[1]
    assert set(broker.settings) == {key.removeprefix("RMQ_CONF_") for key in environment if "RMQ_CONF_" in key}
    assert broker.get("dLegerPeers") == "n0-10.0.0.1:40914;n1-10.0.0.2:40915;n2-10.0.0.3:40916"
    assert (broker.runtime["@heap"].value, broker.runtime["@store"].value) == (
        "4096m",
        "/srv/rocketmq/raftnode01-n0",
    )


def test_a_path_without_configuration_files_is_a_usage_error(tmp_path: Path, ran: Callable[..., Ran]) -> None:
    with pytest.raises(UsageError, match="nothing to check"):
        examine_paths([tmp_path])
    with pytest.raises(UsageError, match="does not exist"):
        examine_paths([tmp_path / "none.conf"])
    (tmp_path / "notes.txt").write_text("hello\n", encoding="utf-8")
    with pytest.raises(UsageError, match="not a file type that the doctor knows"):
        examine_paths([tmp_path / "notes.txt"])
    assert ran("doctor", str(tmp_path / "none"))[0] == EXIT_USAGE


def test_render_and_doctor_on_the_command_line(tmp_path: Path, ran: Callable[..., Ran]) -> None:
    spec, out = tmp_path / "cluster.yaml", tmp_path / "deploy"
    spec.write_text(SPEC, encoding="utf-8")
    code, stdout, err = ran("render", str(spec), "-o", str(out))
    assert code == EXIT_OK
    assert f"{out / 'a'}: 10.0.0.1, namesrv0, raftnode00-n0, raftnode01-n0" in stdout
    assert ran("doctor", str(out))[0] == EXIT_OK
    conf = out / "a" / "raftnode00-n0" / "broker.conf"
    conf.write_text(conf.read_text(encoding="utf-8").replace("dLegerSelfId=n0", "dLegerSelfId=n9"), encoding="utf-8")
    code, stdout, err = ran("doctor", str(out))
    assert code == EXIT_FAILED
    assert "error: self-id-not-a-peer" in stdout
    assert "MemberState" in stdout
    assert re.search(r": 1 error, 0 warnings; not checked: .*this machine, the network$", err)
    assert "not checked: the network: " in stdout
    code, stdout, _ = ran("doctor", str(out), "--json")
    read = json.loads(stdout)
    assert (code, read["healthy"], [finding["check"] for finding in read["findings"]]) == (
        EXIT_FAILED,
        False,
        ["self-id-not-a-peer"],
    )
    assert "the network" in {omission["subject"] for omission in read["not_checked"]}
    assert set(read["findings"][0]) == {"check", "severity", "problem", "location", "detail", "consequence", "fix"}
    code, _, err = ran("render", str(spec), "-o", str(out))
    assert code == EXIT_USAGE
    assert "changed by hand" in err
    assert ran("render", str(spec), "-o", str(out), "--force")[0] == EXIT_OK
    assert ran("doctor", str(out))[0] == EXIT_OK


def test_processes_of_unknown_machines_do_not_clash(tmp_path: Path) -> None:
    """RocketMQ's own conf folder has many such files, each for a machine of its own."""
    for name in ("a", "b"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "namesrv.conf").write_text("listenPort=9876\n", encoding="utf-8")
        (tmp_path / name / "broker.conf").write_text("brokerName=a\nstorePathRootDir=/data\n", encoding="utf-8")
    assert examine_paths([tmp_path]).healthy


@pytest.mark.parametrize(
    ("second", "version", "expected"),
    [
        ("listenPort=10912", None, {"port-clash"}),
        ("listenPort=10921", None, set()),
        ("listenPort=10921\nhaListenPort=10912", "5.3.2", {"port-clash"}),
        ("listenPort=10921\nhaListenPort=10912", "4.9.8", set()),
        ("listenPort=10921\nstorePathCommitLog=/log", None, {"store-shared"}),
        ("listenPort=10921\nbrokerName=a", None, {"same-broker-id", "key-twice"}),
        (
            "listenPort=10921\nbrokerName=a\nbrokerClusterName=B",
            None,
            {"same-broker-id", "key-twice", "cluster-names-differ"},
        ),
    ],
)
def test_files_without_an_address_are_compared_on_this_machine(
    second: str, version: str | None, expected: set[str], tmp_path: Path
) -> None:
    for name, more in (("a", "storePathCommitLog=/log"), ("b", second)):
        text = f"brokerName={name}\nnamesrvAddr=localhost:9876\nstorePathRootDir=/{name}\n{more}\n"
        (tmp_path / f"{name}.conf").write_text(text, encoding="utf-8")
    here = MachineFacts("a", frozenset(), 2048, 65536, None, (1, 2), frozenset(), frozenset(), {}, True)
    seen = examine_paths([tmp_path], version=version, machine=lambda _: here)
    assert {finding.check.name for finding in seen.findings} == expected


@pytest.mark.parametrize(
    ("cluster", "nameservers", "clash"), [("B", "y:9876", False), ("B", "y:9876;x:9876", True), ("A", "y:9876", True)]
)
def test_clusters_of_one_compose_file_clash_only_at_a_shared_nameserver(
    cluster: str, nameservers: str, clash: bool, tmp_path: Path
) -> None:
    compose = "services:\n"
    for name, own, used in (("a", "A", "x:9876"), ("b", cluster, nameservers)):
        text = f"brokerName=broker-a\nbrokerClusterName={own}\nnamesrvAddr={used}\n"
        (tmp_path / f"{name}.conf").write_text(text, encoding="utf-8")
        compose += (
            f"  {name}:\n    image: apache/rocketmq:5.3.2\n    command: sh mqbroker -c /broker.conf\n"
            f"    volumes: ['./{name}.conf:/broker.conf']\n"
        )
    (tmp_path / "compose.yaml").write_text(compose, encoding="utf-8")
    assert ("same-broker-id" in {finding.check.name for finding in examine_paths([tmp_path]).findings}) == clash


def test_a_master_must_let_its_slaves_in_without_an_account(tmp_path: Path) -> None:
    for number, role in enumerate(("ASYNC_MASTER", "SLAVE")):
        text = f"brokerName=a\nbrokerId={number}\nbrokerRole={role}\nbrokerIP1=10.0.0.{number + 8}\naclEnable=true\n"
        (tmp_path / f"{role}.conf").write_text(text, encoding="utf-8")
    shutil.copy(ROOT / "tests" / "doctor_files" / "base" / "plain_acl.yml", tmp_path)
    assert f"acl-peers-unlisted {tmp_path}/plain_acl.yml:1 10.0.0.9 not listed" in shown(examine_paths([tmp_path]))


def test_warnings_alone_leave_the_exit_code_0(tmp_path: Path, ran: Callable[..., Ran]) -> None:
    spec = tmp_path / "cluster.yaml"
    spec.write_text(SPEC + "nameservers: {on: [a]}\n", encoding="utf-8")
    code, stdout, _ = ran("doctor", str(spec))
    assert code == EXIT_OK
    assert "warning: namesrv-single" in stdout


def test_all_mistakes_of_a_specification_are_reported_at_once(tmp_path: Path, ran: Callable[..., Ran]) -> None:
    spec = tmp_path / "cluster.yaml"
    spec.write_text(SPEC.replace("cores: 16", "coars: 16"), encoding="utf-8")
    code, out, err = ran("render", str(spec), "-o", str(tmp_path / "out"))
    assert (code, out) == (EXIT_USAGE, "")
    assert f"{spec}:5: hosts[0].coars: unknown key: did you mean 'cores'?" in err
    assert not (tmp_path / "out").exists()


def test_every_rule_has_a_description_a_reason_and_a_fix() -> None:
    for name, about in CHECKS.items():
        assert about.name == name
        assert all((about.what, about.why, about.fix))
        assert not about.what.endswith(".")
