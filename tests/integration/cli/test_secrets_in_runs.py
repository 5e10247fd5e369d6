"""Saved runs are attached to bug reports, so they contain no secret of broker.conf or of the JVM options."""

from __future__ import annotations

import io
from collections.abc import Callable
from pathlib import Path

import pytest
from fake_runs import FAILED, FakeRuns

from rmqkit.drills.runs.start import run_plan
from rmqkit.settings import Settings

RunRmqkit = Callable[..., tuple[int, str, str]]
SECRET = "made-up-secret"
USER = f'initAuthenticationUser={{"username": "a", "password": "{SECRET}"}}'
JVM = f"-Djavax.net.ssl.keyStorePassword={SECRET}"


@pytest.fixture(autouse=True)
def failing(fake: FakeRuns, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let every run fail, with brokers that log their settings."""
    fake.verdict_of = lambda _run: FAILED
    log = f"INFO main - {USER}\nINFO main - brokerId=1\njava {JVM} -Xmx1g\n".encode()
    monkeypatch.setattr(fake.engine, "log_files", lambda _process: [("broker.log", io.BytesIO(log))])


def files_with_secret(folder: Path) -> list[str]:
    files = [path for path in folder.rglob("*") if path.is_file()]
    assert files
    return [path.name for path in files if SECRET.encode() in bytes(path) + path.read_bytes()]


def test_only_the_brokers_get_the_secrets_of_config(fake: FakeRuns, run_rmqkit: RunRmqkit, tmp_path: Path) -> None:
    config = ["--config", USER, f"--config=objectStoreSecretKey={SECRET}"]
    _, out, err = run_rmqkit("drill", *config, "--report", tmp_path / "run")
    assert fake.started[0].config["objectStoreSecretKey"] == SECRET
    assert files_with_secret(tmp_path / "run") == []
    assert SECRET not in out + err
    log = next(tmp_path.rglob("broker.log")).read_text()
    assert log.endswith("brokerId=1\njava -Djavax.net.ssl.keyStorePassword=*** -Xmx1g\n"), "the rest is kept"


def test_a_password_in_jvm_options_is_not_saved(fake: FakeRuns, tmp_path: Path) -> None:
    run_plan(cluster=fake.start_cluster(settings=Settings(), java_opts=JVM), folder=tmp_path)
    assert "***" in (tmp_path / "spec.json").read_text()
    assert files_with_secret(tmp_path) == []
