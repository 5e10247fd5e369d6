"""How a backend is chosen, and the help text if none is available."""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from process_parts import fake_java

from rmqkit.cluster.backends import docker
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.choice import connect_backend
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.errors import BackendError, EngineError, MachineError
from rmqkit.settings import Settings


class NoEngine:
    @staticmethod
    def connect() -> AbstractContextManager[Any]:
        raise EngineError("no Docker engine answers at the default socket: refused", hint="install Docker Engine")


class AnEngine:
    @staticmethod
    def connect() -> AbstractContextManager[Any]:
        return nullcontext("the engine")


@pytest.fixture(autouse=True)
def machine(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(docker, "DockerBackend", NoEngine)
    monkeypatch.delenv("DOCKER_HOST", raising=False)


@pytest.fixture
def java_17(tmp_path: Path) -> Path:
    return fake_java(tmp_path / "17").home


def test_auto_uses_docker_when_the_engine_answers(monkeypatch: pytest.MonkeyPatch, java_17: Path) -> None:
    monkeypatch.setattr(docker, "DockerBackend", AnEngine)
    with connect_backend(Settings(java=java_17), "4.9.8") as ground:
        assert ground == "the engine"


def test_auto_uses_processes_when_the_engine_answers_but_its_command_is_missing(
    monkeypatch: pytest.MonkeyPatch, java_17: Path, tmp_path: Path
) -> None:
    engine = Mock(spec=["close"])
    monkeypatch.setattr(docker, "DockerBackend", Mock(connect=lambda: engine))
    monkeypatch.setenv("PATH", "/nowhere")
    with connect_backend(Settings(java=java_17, cache=tmp_path), "4.9.8") as ground:
        assert isinstance(ground, ProcessBackend)
    engine.close.assert_called_once_with()


@pytest.mark.parametrize("name", ["auto", "process"])
def test_auto_uses_processes_when_no_engine_answers(name: str, java_17: Path, tmp_path: Path) -> None:
    with connect_backend(Settings(backend=name, java=java_17, cache=tmp_path), "4.9.8") as ground:
        assert isinstance(ground, ProcessBackend)
        assert ground.cache.root == tmp_path
        assert [java.home for java in ground.javas] == [java_17]


def test_macos_prefers_processes_for_published_jars(monkeypatch: pytest.MonkeyPatch, java_17: Path) -> None:
    monkeypatch.setattr(docker, "DockerBackend", AnEngine)
    monkeypatch.setattr("sys.platform", "darwin")
    with connect_backend(Settings(java=java_17), "5.5.1") as backend:
        assert isinstance(backend, ProcessBackend)
    with connect_backend(Settings(java=java_17), "4.9.8") as backend:
        assert backend == "the engine"


def test_an_engine_named_by_the_user_must_answer(monkeypatch: pytest.MonkeyPatch, java_17: Path) -> None:
    monkeypatch.setenv("DOCKER_HOST", "unix:///dead.sock")
    with (
        pytest.raises(EngineError, match="no Docker engine answers"),
        connect_backend(Settings(java=java_17), "4.9.8"),
    ):
        pass


def test_an_explicit_docker_backend_is_never_replaced(java_17: Path) -> None:
    with pytest.raises(EngineError, match="no Docker engine answers"):
        connect_backend(Settings(backend="docker", java=java_17), "4.9.8")


def test_without_docker_and_java_the_error_explains_how_to_get_either(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    new = fake_java(tmp_path / "26", "26.0.1").home
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(BackendError) as raised, connect_backend(Settings(java=new), "4.9.8"):
        pass
    text = str(raised.value)
    for expected in (
        "version 4.9.8",
        "Docker: no Docker engine answers",
        "install Docker Engine",
        "Java 26.0.1",
        "too new for RocketMQ 4.9.8: it needs Java 8 to",
        "openjdk-25",
        "need Maven",
    ):
        assert expected in text
    assert "--backend docker" not in text, "it was tried"
    assert len(text.splitlines()) < 20


def test_a_user_without_a_home_directory_must_name_a_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    def homeless() -> Path:
        raise RuntimeError("Could not determine home directory.")

    monkeypatch.delenv("XDG_CACHE_HOME", raising=False)
    monkeypatch.setattr(Path, "home", homeless)
    with pytest.raises(MachineError, match="this user has no home"):
        Cache.at(None)


def test_the_cache_follows_xdg_cache_home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    assert Cache.at(None).root == tmp_path / "rmqkit"
    monkeypatch.setenv("XDG_CACHE_HOME", "relative")
    monkeypatch.setenv("HOME", str(tmp_path))
    assert Cache.at(None).root == tmp_path / ".cache" / "rmqkit"
