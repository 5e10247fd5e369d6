"""After an upgrade of rmqkit, its programs are built again, and RocketMQ is not."""

from __future__ import annotations

import secrets
import shutil
import subprocess
import zipfile
from dataclasses import replace
from pathlib import Path

import pytest

from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.choice import build_if_missing, process_backend
from rmqkit.cluster.backends.distribution import compile_program, find_distribution
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import image_name
from rmqkit.errors import DistributionError
from rmqkit.resources import images_dir
from rmqkit.settings import Settings

pytestmark = [pytest.mark.cluster, pytest.mark.one_version]


def upgrade(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Switch to an rmqkit with another entrypoint and launcher, which can neither fetch nor compile RocketMQ."""
    files = shutil.copytree(images_dir() / "rocketmq", folder / "rocketmq", ignore=shutil.ignore_patterns("target"))
    (files / "runtime/rmq").write_text("#!/bin/sh\ngrep -ao Upgraded.class /usr/local/lib/rmq/launcher.jar\n")
    (files / "java/launcher/Upgraded.java").write_text("class Upgraded {}")
    for script in ("fetch.sh", "compile.sh"):  # Docker's cache has no result of these either
        (files / "build" / script).write_text("exit 1")
    for module in ("build", "backends.docker", "backends.distribution_build"):
        monkeypatch.setattr(f"rmqkit.cluster.{module}.images_dir", lambda: folder)
    return files


@pytest.mark.long
@pytest.mark.docker
def test_an_image_gets_the_new_programs_and_keeps_its_rocketmq(
    rmq_version: str,
    rmq_settings: Settings,
    rmq_backend: DockerBackend,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    build_if_missing(replace(rmq_settings, version=rmq_version), backend=rmq_backend)
    images = rmq_backend.client.images
    old = images.get(image_name(rmq_version))
    version = f"upgrade-{secrets.token_hex(4)}"
    image = image_name(version)
    upgrade(tmp_path, monkeypatch)
    old.tag(image)
    try:
        build_if_missing(replace(rmq_settings, version=version, build="never"), backend=rmq_backend)
        assert images.get(image) == old

        build_if_missing(replace(rmq_settings, version=version, build="missing"), backend=rmq_backend)
        assert b"Upgraded.class" in subprocess.check_output(["docker", "run", "--rm", image], timeout=60)
        assert rmq_backend.is_built(version)
        assert rmq_backend.build_info(version) == rmq_backend.build_info(rmq_version)
        assert len(images.get(image).attrs["RootFS"]["Layers"]) <= len(old.attrs["RootFS"]["Layers"])
        assert caplog.text.count("another version of rmqkit built") == 1
    finally:
        images.remove(image)


def test_a_distribution_gets_the_new_launcher(
    rmq_settings: Settings, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = process_backend(rmq_settings)
    build_if_missing(replace(rmq_settings, version="4.9.7"), backend=machine)
    shared = find_distribution(machine.cache, "4.9.7")
    cache = Cache(tmp_path / "cache")
    own = replace(shared, folder=cache.distributions / "own")
    own.folder.mkdir(parents=True)
    own.home.symlink_to(shared.home)
    cache.downloads.symlink_to(machine.cache.downloads)

    def launcher() -> list[str]:
        with zipfile.ZipFile(compile_program("launcher", own, cache=cache, java=machine.java_for(own))) as jar:
            return jar.namelist()

    assert "Upgraded.class" not in launcher()
    files = upgrade(tmp_path, monkeypatch)
    assert "Upgraded.class" in launcher()
    (files / "java/launcher/Upgraded.java").write_text("not Java")
    with pytest.raises(DistributionError, match=r"(?s)cannot compile rmqkit's launcher.*Upgraded\.java"):
        launcher()
