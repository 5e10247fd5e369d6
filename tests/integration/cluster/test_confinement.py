"""The files that plain processes share with other users, and their removal."""

from __future__ import annotations

from pathlib import Path

import pytest

from rmqkit.cluster.backends import compiler, download
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.confinement import readable_by_others
from rmqkit.cluster.backends.process import ClusterRecord, end_cluster
from rmqkit.cluster.ownership import Owner
from rmqkit.errors import DistributionError


@pytest.mark.parametrize(("mode", "expected"), [(0o755, {"java"}), (0o700, {"java", "other"})])
def test_a_copy_for_other_users_leaves_out_secrets(tmp_path: Path, mode: int, expected: set[str]) -> None:
    (home := tmp_path / "home").mkdir()
    for name in ("java", "other", "jmxremote.password", "server.jks"):
        (home / name).touch(0o600)
    (home / "java").chmod(mode)
    copy = readable_by_others(home, copy=tmp_path / "copy", program=home / "java")
    assert {path.name for path in copy.iterdir()} == expected


@pytest.mark.parametrize(("name", "removed"), [("c-0123abcd", True), ("documents", False), ("a/c-0123abcd", False)])
def test_only_the_public_folder_of_a_cluster_is_removed(tmp_path: Path, name: str, *, removed: bool) -> None:
    folder, public = tmp_path / "clusters" / "c", tmp_path / name
    for path in (folder, public):
        path.mkdir(parents=True)
    ClusterRecord("c", Owner.current(), False, "", "", "", "", {}, "", str(public)).write(folder)
    end_cluster(folder)
    assert (folder.exists(), public.exists()) == (False, not removed)


def test_maven_settings_are_read_only_if_the_compiler_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (broken := tmp_path / "broken.xml").write_text("<")
    monkeypatch.setenv("RMQKIT_MAVEN_SETTINGS", str(broken))
    cache = Cache(tmp_path)
    with pytest.raises(DistributionError, match=r"broken\.xml cannot be read"):
        compiler.fetch_compiler(cache)
    monkeypatch.setattr(download, "has_checksum", lambda *_: True)
    assert compiler.fetch_compiler(cache).suffix == ".jar"
