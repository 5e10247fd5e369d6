"""Finds what the tests leave behind on the machine. It removes nothing."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from scripts.runner.machine import IS_LINUX
from scripts.runner.processes import VENV

DOCKER_LISTS = (
    ("ps", "-a", "--format", 'container {{.Names}} ({{.Image}}) {{.Label "rmqkit.run"}}'),
    ("network", "ls", "--format", "network {{.Name}}"),
    ("volume", "ls", "--format", "volume {{.Name}}"),
)


def resources(*, docker: bool) -> set[str]:
    """Return everything that rmqkit or its tests create outside this checkout.

    Raises ``CalledProcessError`` if Docker does not answer, because an empty list would look like a clean machine.
    """
    temporary = Path(os.environ.get("TMPDIR") or "/tmp")  # noqa: S108 - only listed
    found = {f"folder {path}" for path in temporary.glob("rmqkit-*") if not path.name.startswith("rmqkit-engine.")}
    found |= {f"run {path}" for path in _runs_folder().glob("*")}
    found.update(_processes())
    if IS_LINUX:
        found.update(_in_the_kernel())
    if docker:
        found.update(_in_docker())
    return found


def belongs_to_another_run(resource: str) -> bool:
    """Names contain their owner's pid. Our tests have exited, so an owner that still runs is not one of them."""
    owner = re.search(r"rmqkit-(?:[a-z]+-)?([0-9]+)[@-]", resource)
    if owner is None or f"rmqkit-kubernetes-{os.getpid()}-" in resource:
        return False
    return int(owner[1]) in psutil.pids()


def _runs_folder() -> Path:
    """The folder of the process backend's clusters (rmqkit/cluster/backends/distribution.py)."""
    base = Path(os.environ.get("XDG_CACHE_HOME", ""))
    if not base.is_absolute():
        base = Path(os.environ.get("HOME") or "/", ".cache")
    return Path(os.environ.get("RMQKIT_CACHE") or base / "rmqkit", "v1/runs")


def _processes() -> Iterator[str]:
    for process in psutil.process_iter(["cmdline"]):
        command = " ".join(process.info["cmdline"] or ())
        is_ours = command.startswith(f"{VENV}/") if IS_LINUX else str(_runs_folder()) in command
        if is_ours:
            yield f"process {process.pid} {command}"


def _in_the_kernel() -> Iterator[str]:
    for path in Path("/run/netns").glob("rmqkit-*"):
        yield f"namespace {path}"
    for mount in Path("/proc/self/mounts").read_text(errors="replace").splitlines():
        target = mount.split(" ")[1]
        if "rmqkit" in target:
            yield f"mount {target}"
    # The namespaces and mounts of scripts/kubernetes have no names on the host. They last as long as these processes.
    cgroups = Path("/sys/fs/cgroup")
    for path in (*cgroups.glob("rmqkit-*"), *cgroups.glob("*/rmqkit-*")):
        yield f"cgroup {path}"
    for pid in psutil.pids():
        with suppress(OSError):  # the process has ended
            for cgroup in re.findall(r":pids:/(rmqkit-[^/\n]*)", Path(f"/proc/{pid}/cgroup").read_text()):
                yield f"process {pid} in {cgroup}"


def _in_docker() -> Iterator[str]:
    for condition in ("label=rmqkit.run", "name=rmqkit"):
        for arguments in DOCKER_LISTS:
            yield from subprocess.check_output(["docker", *arguments, "--filter", condition], text=True).splitlines()
