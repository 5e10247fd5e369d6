"""``rmqkit render`` refuses versions and changes that lose messages, until the operator accepts them."""

from __future__ import annotations

from pathlib import Path

import pytest

from rmqkit.cli import main

SPEC = """\
name: orders
version: 5.1.4
environment: production
client_networks: [10.0.1.0/24]
allow_message_loss: true
groups: [{name: A}, {name: B}]
hosts:
  - {name: a, address: 10.0.0.1, cores: 4, memory: 8g}
  - {name: b, address: 10.0.0.2, cores: 4, memory: 8g}
  - {name: c, address: 10.0.0.3, cores: 4, memory: 8g}
"""


def render(folder: Path, text: str, *options: str) -> int:
    (folder / "cluster.yaml").write_text(text, encoding="utf-8")
    return main(["render", str(folder / "cluster.yaml"), "-o", str(folder / "out"), *options])


def contents(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in (folder / "out").rglob("*") if path.is_file()}


@pytest.mark.parametrize(
    ("target", "old", "new", "seen"),
    [
        ("hosts", "name: orders", "name: sales", "name: was orders, now sales"),
        ("hosts", "hosts:", "mode: controller\nhosts:", "mode: was dledger, now controller"),
        ("hosts", "{name: a,", "{name: a, store: /srv,", "store of a-n0: was volume, now /srv"),
        ("hosts", "10.0.0.2", "10.0.0.9", "host of a-n1"),
        ("hosts", "hosts:", "hosts:\n  - {name: d, address: 10.0.0.4, cores: 4, memory: 8g}", "host of a-n0"),
        ("hosts", "[{name: A}, ", "[{name: C}, {name: A}, ", "ports of a-n0"),
        ("hosts", ", {name: B}", "", "group B: was 3 replicas, now removed"),
        ("kubernetes", "{name: B}", "{name: B, replicas: 1}", "group B: was 3 replicas, now 1 replica"),
        ("kubernetes", "hosts:", "kubernetes: {network: host}\nhosts:", "network: was"),
    ],
)
def test_a_move_needs_its_option(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], *, target: str, old: str, new: str, seen: str
) -> None:
    assert render(tmp_path, SPEC, "--for", target) == 0
    before = contents(tmp_path)
    changed = SPEC.replace(old, new)
    assert render(tmp_path, changed, "--for", target, "--force") == 2
    assert seen in capsys.readouterr().err
    assert contents(tmp_path) == before
    assert render(tmp_path, changed, "--for", target, "--allow-moves") == 0
    assert render(tmp_path, changed, "--for", target) == 0


@pytest.mark.parametrize("change", ["on: [c, b, a]", "controller_port: 9900"])
def test_controllers_stay_where_they_are(tmp_path: Path, capsys: pytest.CaptureFixture[str], change: str) -> None:
    assert render(tmp_path, f"{SPEC}mode: controller") == 0
    assert render(tmp_path, f"{SPEC}mode: controller\nnameservers: {{{change}}}") == 2
    assert "of namesrv0: was" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("target", "old", "new"),
    [
        ("hosts", "{name: B}", "{name: B}, {name: C}"),
        ("hosts", "5.1.4", "4.9.8"),
        ("hosts", "hosts:", "brokers: {heap: 1g, config: {fileReservedTime: 48}}\nhosts:"),
        ("kubernetes", "10.0.0.2", "10.0.0.9"),
    ],
)
def test_a_change_that_keeps_the_stores_needs_no_option(tmp_path: Path, target: str, old: str, new: str) -> None:
    assert render(tmp_path, SPEC, "--for", target) == 0
    assert render(tmp_path, SPEC.replace(old, new), "--for", target) == 0


@pytest.mark.parametrize(
    ("mode", "section", "key", "unsafe", "safe"),
    [
        ("controller", "brokers", "minInSyncReplicas", "1", "3"),
        ("controller", "brokers", "allAckInSyncStateSet", "False", "True"),
        ("controller", "nameservers", "enableElectUncleanMaster", "true", "false"),
        ("dledger", "brokers", "brokerRole", "ASYNC_MASTER", "SLAVE"),
        ("dledger", "brokers", "recheckReputOffsetFromCq", "false", "true"),
    ],
)
def test_manifests_keep_the_keys_that_protect_messages(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], *, mode: str, section: str, key: str, unsafe: str, safe: str
) -> None:
    text = f"{SPEC}mode: {mode}\n{section}: {{config: {{{key}: @}}}}"
    assert render(tmp_path, text.replace("@", unsafe), "--for", "kubernetes") == 2
    assert f"{key}=" in capsys.readouterr().err
    assert not contents(tmp_path)
    assert render(tmp_path, text.replace("@", safe), "--for", "kubernetes") == 0


@pytest.mark.parametrize("target", ["hosts", "kubernetes"])
def test_the_log_stays_in_the_store(tmp_path: Path, capsys: pytest.CaptureFixture[str], target: str) -> None:
    assert render(tmp_path, SPEC + "brokers: {config: {storePathDLedgerCommitLog: /log}}", "--for", target) == 2
    assert "storePathDLedgerCommitLog can lose messages" in capsys.readouterr().err


def test_a_missing_record_is_written_and_a_damaged_one_is_named(tmp_path: Path) -> None:
    assert render(tmp_path, SPEC) == 0
    record = tmp_path / "out" / "placement.json"
    record.unlink()
    assert render(tmp_path, SPEC) == 0
    assert record.exists()
    record.write_text("[1", encoding="utf-8")
    assert render(tmp_path, SPEC, "--force") == 2
    assert render(tmp_path, SPEC, "--force", "--allow-moves") == 0


@pytest.mark.parametrize(("more", "code"), [("", 2), ("allow_queue_damage: true", 0), ("mode: controller", 0)])
def test_dledger_needs_consent_from_5_2_on(tmp_path: Path, more: str, code: int) -> None:
    assert render(tmp_path, SPEC.replace("5.1.4", "5.2.0") + more) == code


@pytest.mark.parametrize("options", [(), ("--for", "kubernetes")])
@pytest.mark.parametrize(
    ("version", "more", "code"),
    [("5.1.4", "", 2), ("5.5.1", "mode: controller", 2), ("4.9.8", "", 0), ("5.1.4", "brokers: {fixes: false}", 0)],
)
def test_a_cluster_that_loses_messages_needs_consent(tmp_path, capsys, version, more, code, options):
    spec = SPEC.replace("5.1.4", version) + more
    assert render(tmp_path, spec.replace("allow_message_loss: true\n", ""), *options) == code
    assert ("allow_message_loss: true" in capsys.readouterr().err) == (code == 2)
    assert render(tmp_path, spec, "--force", *options) == 0


def test_a_vulnerable_version_is_rendered_for_loopback(tmp_path: Path) -> None:
    head = SPEC.replace("5.1.4", "4.9.6").partition("client_networks:")[0] + "groups: 1\n"
    assert (
        render(tmp_path, head + "share_hosts: true\nhosts: [{name: a, address: 127.0.0.1, cores: 4, memory: 8g}]") == 0
    )


@pytest.mark.parametrize("target", ["hosts", "kubernetes"])
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("", "client_networks: [10.0.1.0/24]"),
        ("client_networks: []", "does not say who may connect"),
        ("client_networks: {a: b}", "write it as client_networks: ["),
        ("client_networks: [app.example]", ":4: client_networks[0]: 'app.example' is not an IP address"),
        ("client_networks: [10.0.2.7, 10.0.1.5/24]", "write 10.0.1.0/24 for the whole range, or 10.0.1.5 for one"),
    ],
)
def test_client_networks_are_required_and_checked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], target: str, line: str, expected: str
) -> None:
    assert render(tmp_path, SPEC.replace("client_networks: [10.0.1.0/24]", line), "--for", target) == 2
    assert expected in " ".join(capsys.readouterr().err.split())
    assert not (tmp_path / "out").exists()
    assert render(tmp_path, SPEC.replace("10.0.1.0/24", "0.0.0.0/0"), "--for", target) == 0
