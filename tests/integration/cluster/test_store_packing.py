"""Archiving the store of a running broker tolerates files that come and go, but fails on unreadable ones."""

from __future__ import annotations

import io
import os
import shutil
import subprocess
import tarfile
from pathlib import Path

import pytest

from rmqkit.cluster.backends.packing import pack_store
from rmqkit.cluster.sidecar import unpack
from rmqkit.resources import program

PACK = ["sh", "-c", program("pack-store.sh"), "sh"]


@pytest.fixture
def store(tmp_path: Path) -> Path:
    folder = tmp_path / "store"
    (folder / "dledger-n0" / "data").mkdir(parents=True)
    for name in ("checkpoint", "checkpoint.tmp", "data/00000000000000000000"):
        (folder / "dledger-n0" / name).write_text(name, encoding="utf-8")
    return folder


def packed(store: Path, *, before_tar: str = "") -> subprocess.CompletedProcess[bytes]:
    """Run the container's packing script. ``before_tar`` simulates a broker's changes after the files are listed."""
    real = shutil.which("tar")
    assert real is not None
    tools = store.parent / "tools"
    tools.mkdir()
    (tools / "tar").write_text(
        f'#!/bin/sh\nnames=$(cat)\n{before_tar}\nprintf "%s\\n" "$names" | {real} "$@"\n', "utf-8"
    )
    (tools / "tar").chmod(0o755)
    environment = {**os.environ, "PATH": f"{tools}:{os.environ['PATH']}"}
    return subprocess.run([*PACK, store], capture_output=True, check=False, env=environment, timeout=30)


def names_in(archive: bytes) -> set[str]:
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        return {member.name for member in tar.getmembers() if member.isfile()}


def test_a_file_renamed_between_listing_and_reading_is_not_a_failure(store: Path) -> None:
    done = packed(store, before_tar="mv dledger-n0/checkpoint.tmp dledger-n0/checkpoint")
    assert done.returncode == 0, done.stderr
    assert b"Cannot stat" in done.stderr, "nothing was missed: this proves nothing"
    assert names_in(done.stdout) == {"dledger-n0/checkpoint", "dledger-n0/data/00000000000000000000"}


def test_a_log_that_disappears_while_it_is_packed_is_a_failure(store: Path) -> None:
    """An archive without the log would make every message look lost on this replica."""
    done = packed(store, before_tar="rm -r dledger-n0/data")
    assert done.returncode != 0
    assert b"data: Cannot stat" in done.stderr


def test_a_broker_without_a_store_has_an_empty_archive(tmp_path: Path) -> None:
    (tmp_path / "tools").mkdir()
    done = subprocess.run([*PACK, tmp_path / "gone"], capture_output=True, check=False, timeout=30)
    assert done.returncode == 0
    assert names_in(done.stdout) == set()


def test_unpacking_writes_nothing_outside_its_folder(tmp_path: Path) -> None:
    link = tarfile.TarInfo("link")
    link.type, link.linkname = tarfile.SYMTYPE, str(tmp_path)
    with tarfile.open(tmp_path / "store.tar", "w") as archive:
        for member in (link, tarfile.TarInfo("link/file"), tarfile.TarInfo("../file")):
            archive.addfile(member)
    with tarfile.open(tmp_path / "store.tar") as archive, pytest.raises(tarfile.TarError, match="outside"):
        unpack(archive, tmp_path / "copy")
    assert [str(path.relative_to(tmp_path)) for path in tmp_path.rglob("file")] == ["copy/link/file"]


def test_without_gnu_tar_the_same_files_are_packed_without_their_holes(store: Path) -> None:
    for name in ("dledger-n0/index/0", "commitlog/0", "consumequeue/t/0/0", "config/a.json", "index/left-out"):
        (store / name).parent.mkdir(parents=True)
        with (store / name).open("wb") as file:
            file.seek(1_000_000)
            file.write(name.encode())
            file.truncate(4 << 20)
    (store / "abort").touch()

    def files(data: bytes) -> list[tuple[str, bytes]]:
        with tarfile.open(fileobj=io.BytesIO(data)) as archive:
            return [(each.name, archive.extractfile(each).read()) for each in archive if each.isfile()]

    output = io.BytesIO()
    pack_store(store, output)
    assert files(output.getvalue()) == files(packed(store).stdout)
    assert output.tell() < 1 << 20
