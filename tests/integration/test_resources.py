"""The files shipped with the package are found, and a missing one gives a clear error."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from rmqkit import resources
from rmqkit.errors import MachineError
from rmqkit.resources import replacing


def test_resources_in_the_wheel_take_precedence(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    package = tmp_path / "site-packages" / "rmqkit"
    (package.parent / "images").mkdir(parents=True)
    (package / "data" / "images").mkdir(parents=True)
    monkeypatch.setattr(resources, "_PACKAGE", package)
    assert resources.images_dir() == package / "data" / "images"


def test_a_missing_resource_lists_the_searched_places(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resources, "_PACKAGE", tmp_path / "rmqkit")
    with pytest.raises(MachineError, match="rmqkit's folder 'images' is missing") as caught:
        resources.images_dir()
    assert caught.value.details == (
        f"looked at {tmp_path / 'rmqkit' / 'data' / 'images'}",
        f"looked at {tmp_path / 'images'}",
    )


def test_a_file_is_replaced_only_by_a_complete_one(tmp_path: Path) -> None:
    path = tmp_path / "cluster.yaml"

    def write(text: str, *, interrupted: bool = False) -> None:
        with replacing(path) as unfinished:
            unfinished.write_text(text)
            if interrupted:
                raise KeyboardInterrupt

    write("old")
    with pytest.raises(KeyboardInterrupt):
        write("ne", interrupted=True)
    assert {file: file.read_text() for file in tmp_path.iterdir()} == {path: "old"}
    write("new")
    assert {file: file.read_text() for file in tmp_path.iterdir()} == {path: "new"}


def test_a_temporary_file_is_never_one_that_existed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("secrets.token_hex", lambda _size: "guessed")
    (tmp_path / "page.guessed.unfinished").symlink_to(tmp_path / "victim")
    with pytest.raises(FileExistsError), replacing(tmp_path / "page") as unfinished:
        unfinished.write_text("new")
    assert not (tmp_path / "victim").exists()


def test_the_perl_programs_compile_without_warnings() -> None:
    programs = sorted((Path(resources.__file__).parent / "cluster" / "programs").glob("*.pl"))
    assert programs
    for path in programs:
        result = subprocess.run(["perl", "-wc", path], capture_output=True, text=True, check=False)
        assert result.stderr.splitlines()[-1:] == [f"{path} syntax OK"]
        assert f"{path} line" not in result.stderr
