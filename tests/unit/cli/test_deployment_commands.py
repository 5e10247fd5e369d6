"""Tests of ``rmqkit upgrade``, ``rmqkit down`` and ``rmqkit render`` that need no Docker engine."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from rmqkit.cli.deployments import render
from rmqkit.errors import UsageError
from rmqkit.ops.upgrade import Upgrade
from rmqkit.resources import start_time
from rmqkit.waiting import Pending, wait_until

SPEC = """\
name: orders
version: 4.5.1
environment: staging
hosts:
  - {name: a, address: 10.0.0.1, cores: 4, memory: 8g}
  - {name: b, address: 10.0.0.2, cores: 4, memory: 8g}
  - {name: c, address: 10.0.0.3, cores: 4, memory: 8g}
groups: 1
"""


@pytest.fixture
def spec(tmp_path: Path) -> Path:
    path = tmp_path / "cluster.yaml"
    path.write_text(SPEC, encoding="utf-8")
    return path


def test_the_file_names_the_new_version_only_at_the_end(spec: Path) -> None:
    upgrade = Upgrade(spec, "4.9.8", allow_untested=False, engines=())
    assert upgrade.deployment_plan.spec.image_ref == "rmqkit/rocketmq:4.9.8"
    assert spec.read_text(encoding="utf-8") == SPEC
    assert upgrade.save_version()
    assert spec.read_text(encoding="utf-8") == SPEC.replace("4.5.1", "4.9.8  # before: 4.5.1")


def test_concurrent_changes_of_the_file_are_kept(spec: Path) -> None:
    upgrade = Upgrade(spec, "4.9.8", allow_untested=False, engines=())
    spec.write_text(SPEC + "share_hosts: false\n", encoding="utf-8")
    upgrade.save_version()
    assert spec.read_text(encoding="utf-8").endswith("share_hosts: false\n")


def test_the_new_version_is_written_through_a_link(spec: Path) -> None:
    link = spec.with_name("current.yaml")
    link.symlink_to(spec)
    Upgrade(link, "4.9.8", allow_untested=False, engines=()).save_version()
    assert link.is_symlink()
    assert "version: 4.9.8" in spec.read_text(encoding="utf-8")


@pytest.mark.parametrize("command", ["deploy", "upgrade"])
@pytest.mark.parametrize("timeout", ["-1", "nan"])
def test_an_invalid_timeout_is_refused_before_any_change(
    spec: Path, run_rmqkit: Callable[..., tuple[int, str, str]], command: str, timeout: str
) -> None:
    engines = [f"--engine={host}=unix:///nonexistent/docker.sock" for host in "abc"]
    code, _, err = run_rmqkit(command, spec, f"--timeout={timeout}", *engines)
    assert code == 2, err
    assert "Input should be" in err


def test_a_custom_image_is_not_changed_by_a_version(spec: Path) -> None:
    spec.write_text(SPEC + "image: ours/rocketmq:7\n", encoding="utf-8")
    with pytest.raises(UsageError, match=r"names an image, ours/rocketmq:7"):
        Upgrade(spec, "4.9.8", allow_untested=False, engines=())


@pytest.mark.parametrize("read_only", [Path.is_file, Path.is_dir], ids=["file", "folder"])
def test_a_read_only_file_is_reported_before_the_upgrade(
    spec: Path, monkeypatch: pytest.MonkeyPatch, read_only: Callable[[Path], bool]
) -> None:
    monkeypatch.setattr("os.access", lambda path, _mode: not read_only(path))
    with pytest.raises(UsageError, match="cannot be written, but the upgrade must save the new version in it"):
        Upgrade(spec, "4.9.8", allow_untested=False, engines=())


def test_an_unreachable_engine_stops_the_upgrade_before_any_change(
    spec: Path, run_rmqkit: Callable[..., tuple[int, str, str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    # Reading the rendered folders needs no engine, but it needs Compose.
    monkeypatch.setattr("rmqkit.ops.site.read_desired_processes", lambda *_, **__: ())
    engines = [word for host in "abc" for word in ("--engine", f"{host}=unix:///nonexistent/docker.sock")]
    code, _, err = run_rmqkit("upgrade", str(spec), "--version", "4.9.8", *engines)
    assert code == 4, err
    assert "the Docker engines of a, b, c cannot be reached" in err
    assert spec.read_text(encoding="utf-8") == SPEC


def test_without_an_option_the_version_of_the_file_is_used(spec: Path) -> None:
    upgrade = Upgrade(spec, None, allow_untested=False, engines=())
    assert upgrade.deployment_plan.spec.image_ref == "rmqkit/rocketmq:4.5.1"
    assert not upgrade.save_version()
    assert spec.read_text(encoding="utf-8") == SPEC


# ---- down


@pytest.mark.parametrize(
    ("version", "settings"),
    [
        ("5.3.3", "groups: 1\nacl: {file: /etc/plain_acl.yml}"),
        ("5.5.1", "groups: 1\nbrokers: {config: {aclEnable: true}}"),
        ("5.5.1", "groups: [{name: Orders, config: {aclEnable: true}}]"),
        ("4.9.8", "groups: 1\ntls: {certificate: /etc/a.pem, key: /etc/a.key, mode: enforcing}"),
    ],
)
def test_a_deployment_is_stopped_although_its_version_rejects_its_settings(
    spec: Path,
    run_rmqkit: Callable[..., tuple[int, str, str]],
    monkeypatch: pytest.MonkeyPatch,
    version: str,
    settings: str,
) -> None:
    spec.write_text(SPEC.replace("4.5.1", version).replace("groups: 1", settings), encoding="utf-8")
    monkeypatch.setattr("rmqkit.cli.clusters.take_down", lambda site, **_: list(site.engines))
    code, _, err = run_rmqkit("deploy", spec)
    assert (code, version in err) == (2, True), err
    assert run_rmqkit("down", spec)[:2] == (0, "removed orders from a, b, c\n")


def test_ctrl_c_does_not_wait_for_engines_that_do_not_answer(spec: Path, tmp_path: Path) -> None:
    docker = tmp_path / "docker"
    docker.write_text('#!/bin/sh\n: > "$0.$$"\nexec sleep 60\n', encoding="utf-8")
    docker.chmod(0o755)

    def commands() -> list[int] | Pending:
        pids = [int(path.suffix[1:]) for path in tmp_path.glob("docker.*")]
        return pids if len(pids) == 3 else Pending(f"only {pids}")

    variables = os.environ | {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    with subprocess.Popen([sys.executable, "-m", "rmqkit", "down", spec], env=variables) as down:
        try:
            pids = wait_until(commands, label="every engine is asked", timeout_s=60)
            down.send_signal(signal.SIGINT)
            assert down.wait(timeout=15) == 130
        finally:
            down.kill()
    assert not any(map(start_time, pids))


# ---- render


RENDERED_SPEC = """\
name: orders
version: 4.9.8
environment: staging
image: images.example/rocketmq:4.9.8
hosts: [{name: a, address: 10.0.0.1, cores: 4, memory: 8g}]
groups: [{name: Orders, replicas: 1}]
"""


@pytest.mark.parametrize(
    ("target", "file", "expected"),
    [
        ("hosts", "a/docker-compose.yml", "10.0.0.1, namesrv0, orders-n0"),
        ("kubernetes", "kubernetes/group-orders.yaml", "NameServers, for clients: namesrv0.orders.svc:9876"),
    ],
)
def test_render_writes_the_files_and_says_how_to_use_them(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], target: str, file: str, expected: str
) -> None:
    spec = tmp_path / "cluster.yaml"
    spec.write_text(RENDERED_SPEC, encoding="utf-8")
    assert render(spec, output=tmp_path / "out", target=target, force=False) == 0
    assert (tmp_path / "out" / file).is_file()
    assert expected in capsys.readouterr().out


def test_an_unknown_target_is_refused(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="--for nomad") as caught:
        render(tmp_path / "cluster.yaml", output=tmp_path / "out", target="nomad", force=False)
    assert "hosts, kubernetes" in caught.value.hint
    assert not (tmp_path / "out").exists()
