"""Finds what the tests of this run leave behind on the machine. It removes nothing, and ignores other runs."""

import os
import re
import subprocess
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from scripts.runner.machine import IS_LINUX

OWNER = re.compile(r"rmqkit-(?:[a-z]+-)*([0-9]+)[@-]")
"""rmqkit and its tests put the id of the owning process into the name of each thing that they create."""
MARK = "_RMQKIT_TEST_RUN"
"""This variable identifies a process whose parent has exited before anybody saw it."""
LOOK_EVERY_S = 0.1
"""Python needs longer than this to import rmqkit, so no owner goes unseen."""
EXIT_WITHIN_S = 10
DOCKER_LISTS = (
    ("ps", "-a", "--format", 'container {{.Names}} ({{.Image}}) {{.Label "rmqkit.run"}}'),
    ("network", "ls", "--format", "network {{.Name}}"),
    ("volume", "ls", "--format", "volume {{.Name}}"),
)


class Leftovers:
    """From its creation on, it notes which processes descend from this one."""

    def __init__(self, *, docker: bool) -> None:
        self._docker = docker
        self._before = _resources(docker=docker)
        self._running = set(psutil.pids())
        self._ours: dict[int, psutil.Process] = {}
        self._owners = {os.getpid()}
        self._stop = threading.Event()
        os.environ[MARK] = str(os.getpid())
        self._watcher = threading.Thread(target=self._watch, daemon=True)
        self._watcher.start()

    def find(self) -> list[str]:
        """Describe the processes of this run that still exist, and the things that its processes have created."""
        self._stop.set()
        self._watcher.join()
        self._look()
        _, alive = psutil.wait_procs(list(self._ours.values()), timeout=EXIT_WITHIN_S)
        left = [f"process {process.pid} {command}" for process in alive if (command := _command_of(process))]
        # Ids are reused, so one that was ours may belong to another run by now.
        owners = self._owners - (set(psutil.pids()) - {os.getpid(), *self._ours})
        new = _resources(docker=self._docker) - self._before
        left += [resource for resource in new if owners & set(map(int, OWNER.findall(resource)))]
        return sorted(left)

    def _watch(self) -> None:
        while not self._stop.wait(LOOK_EVERY_S):
            self._look()

    def _look(self) -> None:
        running = set(psutil.pids())
        self._ours = {pid: process for pid, process in self._ours.items() if pid in running}
        for pid in sorted(running - self._running):
            with suppress(psutil.Error):  # it has ended, or belongs to another user
                process = psutil.Process(pid)
                if process.ppid() in {os.getpid(), *self._ours} or process.environ().get(MARK) == os.environ[MARK]:
                    self._ours[pid] = process
                    self._owners.add(pid)
        self._running = running


def _command_of(process: psutil.Process) -> str:
    """Return "" for a process that has ended."""
    try:
        return " ".join(process.cmdline())
    except psutil.Error:
        return ""


def _resources(*, docker: bool) -> set[str]:
    """Return everything that rmqkit or its tests create outside this checkout.

    Raises ``CalledProcessError`` if Docker does not answer, because an empty list would look like a clean machine.
    """
    temporary = Path(os.environ.get("TMPDIR") or "/tmp")  # noqa: S108 - only listed
    found = {f"folder {path}" for path in temporary.glob("rmqkit-*")}
    found |= {f"run {path}" for path in _runs_folder().glob("*")}
    if IS_LINUX:
        found.update(_in_the_kernel())
    if docker:
        found.update(_in_docker())
    return found


def _runs_folder() -> Path:
    """The folder of the process backend's clusters (rmqkit/cluster/backends/cache.py)."""
    base = Path(os.environ.get("XDG_CACHE_HOME", ""))
    if not base.is_absolute():
        base = Path(os.environ.get("HOME") or "/", ".cache")
    return Path(os.environ.get("RMQKIT_CACHE") or base / "rmqkit", "v1/runs")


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
