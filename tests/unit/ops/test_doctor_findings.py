"""Tests of every finding of the doctor, on bad files, good files, files of users and arbitrary input."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
import yaml
from doctor_cases import NAMES, DoctorCase
from hypothesis import example, given, settings
from hypothesis import strategies as st

from rmqkit.cli import main
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, EXIT_USAGE
from rmqkit.ops.cluster_yaml import parse_deployment
from rmqkit.ops.doctor import CHECKS, Document, FileKind, build_snapshot, diagnose
from rmqkit.ops.doctor.keys import KEYS
from rmqkit.ops.doctor.model import Level

OLD_RELEASE = {"vulnerable-version", "vulnerable-with-acl"}
"""Most cases use an old release, and are about something else."""


def test_every_finding_has_a_bad_and_a_good_set_of_files() -> None:
    assert sorted(CHECKS) == NAMES
    assert len(NAMES) >= 25


@pytest.mark.parametrize("name", NAMES)
def test_each_finding_is_reported_at_its_location(name: str, tmp_path: Path) -> None:
    case = DoctorCase.create(name, "bad", tmp_path)
    seen = case.examine()
    found = seen.advice if CHECKS[name].severity is Level.ADVICE else seen.findings
    names = {finding.check.name for finding in found} - (OLD_RELEASE - {name})
    assert names == {name, *case.data.get("also", [])}
    places = [case.place(finding.where) for finding in found if finding.check.name == name]
    assert places == case.data["at"]
    assert seen.healthy == all(finding.check.severity is Level.WARNING for finding in seen.findings)


@pytest.mark.parametrize("name", NAMES)
def test_correct_files_have_no_findings(name: str, tmp_path: Path) -> None:
    seen = DoctorCase.create(name, "good", tmp_path).examine()
    advice = [finding for finding in seen.advice if finding.check.name == name]
    found = [finding for finding in (*seen.findings, *advice) if finding.check.name not in OLD_RELEASE - {name}]
    assert [f"{finding.check.name} {finding.where} {finding.detail}" for finding in found] == []
    assert seen.files


# ---- files of real users, taken from issues, tutorials and public repositories, and shortened


USER_FILES = Path(__file__).resolve().parents[2] / "user_files"
CASES = [
    # Since 4.8.0 the host of a peer may contain dashes.
    ("dashed-hosts-on-480 --version 4.8.0", EXIT_OK, [], ["master-at-start", "store-default"]),
    ("dashed-hosts-on-480 --version 4.7.1", EXIT_FAILED, ["dashed-host"], ["master-at-start", "store-default"]),
    # RocketMQ's own template.
    (
        "official-compose-file/docker-compose.yml",
        EXIT_OK,
        [],
        ["broker-ip-missing", "unknown-key", "folder-not-writable"],
    ),
    ("official-compose-file", EXIT_OK, [], ["broker-ip-missing", "unknown-key", "folder-not-writable"]),
    # Two files of one folder that are never run together: no clash of ports or stores.
    ("alternative-compose-files", EXIT_OK, [], ["broker-ip-missing", "folder-not-writable"]),
    ("something-behind-the-address/comment/broker.conf", EXIT_FAILED, ["broker-ip-malformed"], ["store-default"]),
    # This broker was started with NAMESRV_ADDR.
    (
        "something-behind-the-address/blank/broker.conf",
        EXIT_FAILED,
        ["broker-ip-malformed"],
        ["trailing-blank", "store-default"],
    ),
    (
        "one-raft-address-for-three --version 4.7.0",
        EXIT_FAILED,
        ["duplicate-peer"],
        ["same-address", "replicas-share-a-host", "broker-ip-missing", "master-at-start", "few-send-threads"],
    ),
    ("windows-paths/escaped/broker.conf", EXIT_OK, [], ["unknown-key"]),
    ("windows-paths/not-escaped/broker.conf", EXIT_OK, [], ["backslashes-lost"]),
    ("windows-paths/with-u/broker.conf", EXIT_FAILED, ["unreadable"], []),
    ("controller-and-dledger --version 5.3.2", EXIT_FAILED, ["controller-and-dledger"], []),
    ("controller-mode --version 5.1.0", EXIT_OK, [], ["acknowledged-by-one"]),
    # RocketMQ's own examples: two groups of controllers, of which only one is ever run.
    ("controller-examples --version 5.3.2", EXIT_OK, [], ["replica-count", "store-in-tmp"]),
    # Each pod has its own ports and files, but these two files do not say that they are for pods.
    ("one-address-for-two-pods", EXIT_USAGE, [], ["same-address"]),
    (
        "peers-named-after-other-containers/docker-compose.yml",
        EXIT_FAILED,
        ["peer-in-another-container"],
        ["master-at-start", "queue-ends-cut"],
    ),
    ("settings-after-p/docker-compose.yml", EXIT_FAILED, ["prints-and-exits"], []),
    ("nameserver-at-loopback/docker-compose.yml", EXIT_FAILED, ["namesrv-nowhere"], ["broker-ip-missing"]),
    # The second NameServer is published at 9877, but containers reach it at 9876.
    ("nameserver-at-its-published-port/docker-compose.yml", EXIT_OK, [], ["namesrv-not-run"]),
    # The broker's file overrides NAMESRV_ADDR, and names a host that is none of the containers.
    ("nameserver-of-another-name", EXIT_OK, [], ["namesrv-not-run"]),
    # A script fills in the address.
    ("placeholder", EXIT_USAGE, [], ["broker-not-read"]),
    ("config-map-in-another-file", EXIT_OK, [], []),
    ("roles-of-an-entrypoint", EXIT_USAGE, [], ["broker-not-read"]),
    ("missing-file-below-conf", EXIT_USAGE, [], ["broker-not-read"]),
    ("mounted-file-without-c", EXIT_OK, [], ["mounted-file-unused", "broker-ip-missing"]),
    # With a proxy, mqbroker reads conf/broker.conf if there is no -c.
    ("proxy-without-c", EXIT_OK, [], []),
    ("host-docker-internal --version 4.7.0", EXIT_OK, [], ["broker-ip-local"]),
    ("acl-changed-on-the-leader-alone --version 4.5.2", EXIT_FAILED, ["acl-accounts-differ"], []),
    # A working setup of three brokers on one machine.
    ("the-tutorials-own-files --version 4.9.8", EXIT_OK, [], ["master-at-start", "store-in-tmp"]),
    ("saved-by-notepad/gbk-crlf", EXIT_OK, [], []),
    ("saved-by-notepad/utf8-bom-crlf", EXIT_FAILED, ["invisible-character"], []),
    ("saved-by-notepad/utf16", EXIT_FAILED, ["unreadable"], []),
    ("operator-without-heap", EXIT_USAGE, [], ["operator-resource", "heap-not-set", "store-in-empty-dir"]),
    ("proxy-on-another-port/bad", EXIT_FAILED, ["grpc-port-not-published"], ["remoting-port-not-published"]),
    ("proxy-on-another-port/good/docker-compose.yml", EXIT_OK, [], []),
    ("proxy-on-another-port/good/rmq-proxy.json", EXIT_OK, [], []),
    ("access-key-too-short/docker-compose.yml", EXIT_FAILED, ["acl-file-invalid"], []),
    ("access-key-too-short/plain_acl.yml", EXIT_FAILED, ["acl-file-invalid"], ["no-brokers"]),
    ("acl-on-550/old-switch --version 5.5.0", EXIT_FAILED, ["acl-ignored"], []),
    ("acl-on-550/old-switch --version 5.3.2", EXIT_OK, [], []),
    ("acl-on-550/no-provider --version 5.5.0", EXIT_FAILED, ["acl-incomplete"], []),
    ("acl-on-550/working --version 5.5.0", EXIT_OK, [], []),
    ("acl-on-550/working --version 4.9.8", EXIT_FAILED, ["acl-ignored"], ["key-of-another-release"]),
    ("slave-on-the-ha-port", EXIT_USAGE, [], ["same-address", "broker-ip-missing", "unknown-key", "store-default"]),
    (
        "store-owned-by-root/docker-compose.yml",
        EXIT_FAILED,
        ["listen-port-not-published"],
        ["broker-ip-missing", "folder-not-writable"],
    ),
    ("doctor-bombs/bomb-compose.yml", EXIT_FAILED, ["unreadable"], []),
    ("doctor-bombs/bomb.env", EXIT_FAILED, ["unreadable"], []),
    ("doctor-bombs/deep.yaml", EXIT_FAILED, ["spec-invalid"], []),
]


@pytest.mark.parametrize(("arguments", "exit_code", "errors", "others"), CASES, ids=[case[0] for case in CASES])
def test_the_doctor_judges_the_files_of_users_correctly(
    arguments: str,
    exit_code: int,
    errors: list[str],
    others: list[str],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    shutil.copytree(USER_FILES, tmp_path / "files")
    for secret in tmp_path.rglob("plain_acl.yml"):
        secret.chmod(0o600)
    path, *options = arguments.split()
    code = main(["doctor", str(tmp_path / "files" / path), "--json", *options])
    output = capsys.readouterr().out
    found = {(finding["severity"] == "error", finding["check"]) for finding in json.loads(output)["findings"]}
    assert found - {(False, "vulnerable-version")} == {(True, name) for name in errors} | {
        (False, name) for name in others
    }
    assert code == exit_code
    assert "a-secret-of" not in output


# ---- arbitrary input gives findings, never a traceback


few = settings(deadline=None, max_examples=25)
text = st.text(max_size=60)
odd = st.sampled_from(
    ["", " ", "0", "-1", "²", "1e9", "99999", "n0", "true ", "10.0.0.1", "::1", "a:b:c", ";;", "${", "$$"]
)
values = text | odd
keys = (
    st.sampled_from(["dLegerPeers", "dLegerSelfId", "brokerIP1", "listenPort", "namesrvAddr", *list(KEYS)[:20]]) | text
)
scalars = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | values
trees: st.SearchStrategy[Any] = st.recursive(
    scalars, lambda inner: st.lists(inner, max_size=3) | st.dictionaries(text, inner, max_size=3), max_leaves=8
)
service = st.fixed_dictionaries(
    {"command": st.sampled_from([["broker"], "broker", ["namesrv"], [], None, 5]) | trees},
    optional=dict.fromkeys(
        ("environment", "labels", "deploy", "ulimits", "volumes", "user", "mem_limit", "restart", "scale"), trees
    ),
)


def judged(kind: FileKind, content: str) -> None:
    for finding in diagnose(build_snapshot([Document("f", kind, content, siblings=("x",), readable_by_all=True)])):
        assert finding.where
        assert finding.detail


@given(content=text)
@few
def test_arbitrary_text_does_not_crash_the_doctor(content: str) -> None:
    for kind in FileKind:
        judged(kind, content)


@given(lines=st.dictionaries(keys, values, max_size=12))
@example(lines={"listenPort": "²", "dLegerPeers": "n0-h:²", "sendMessageThreadPoolNums": "²"})
@few
def test_arbitrary_values_in_a_broker_conf_do_not_crash_the_doctor(lines: dict[str, str]) -> None:
    judged(FileKind.BROKER, "".join(f"{key}={value}\n" for key, value in lines.items()))


@given(services=st.dictionaries(st.sampled_from(["n0", "namesrv0", "x"]), service | trees, max_size=3))
@example(
    services={"n0": {"command": ["broker"], "volumes": ["²"], "mem_limit": "²g", "ulimits": {"nofile": {"soft": "²"}}}}
)
@example(services={"n0": {"command": ["broker"], "environment": {"RMQ_TIMING": "9" * 5000 + "ms"}}})
@few
def test_arbitrary_values_in_a_compose_file_do_not_crash_the_doctor(services: dict[str, Any]) -> None:
    judged(FileKind.COMPOSE, yaml.safe_dump({"services": services}))


@given(
    tree=st.dictionaries(st.sampled_from(["name", "version", "hosts", "groups", "nameservers", "ports"]) | text, trees)
)
@few
def test_arbitrary_values_in_a_specification_do_not_crash_the_doctor(tree: dict[str, Any]) -> None:
    parsed = parse_deployment(yaml.safe_dump(tree))
    assert (parsed.plan is None) == bool(parsed.problems)
    judged(FileKind.SPEC, yaml.safe_dump(tree))
