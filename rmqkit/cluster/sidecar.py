"""Sidecars, which run beside a cluster: changes that revert themselves, and copies of store files.

A sidecar makes one change to the cluster and reverts it when it is stopped. It outlives rmqkit: if rmqkit is killed,
the sidecar reverts the change when its time is up. It runs the cluster's own image and has the cluster's labels, so it
is removed with the cluster. On a cluster of plain processes it is a child of their supervisor.
"""

from __future__ import annotations

import math
import tarfile
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TYPE_CHECKING

from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import PROXY_PURPOSE, Backend, SidecarSpec
from rmqkit.cluster.locks import locked_on_this_machine
from rmqkit.errors import EngineError, FaultError, RmqkitError, WaitTimeoutError
from rmqkit.resources import program
from rmqkit.system.signals import signals_deferred
from rmqkit.waiting import Pending, wait_until

if TYPE_CHECKING:
    from rmqkit.cluster.cluster import Cluster
    from rmqkit.cluster.peers import Peer


EXIT_NOT_REVERTED = 3
"""Exit code of a sidecar that could not revert its change."""
CHANGE_TIMEOUT_S = 60.0
CHANGED_PREFIX = "the change ended with exit code "
_EFFECTS_PREFIX = "effects: "


@dataclass(frozen=True, slots=True, kw_only=True)
class SidecarTask(SidecarSpec):
    """A change to a running cluster, and how to revert it. ``do``, ``undo`` and ``verify_undo`` are shell commands.

    ``undo`` must be harmless if nothing was done. ``verify_undo`` succeeds if and only if the change is fully undone.
    ``count_effects``, if given, prints a number, such as that of the dropped packets; it runs before ``undo``.
    With ``network`` the sidecar joins the cluster's network.
    """

    do: str
    undo: str
    verify_undo: str
    count_effects: str = ""
    network: bool = False

    def script(self, auto_revert_s: float) -> str:
        """Return the sidecar's script: make the change, wait for SIGTERM or the deadline, revert it and verify that."""
        return (
            "over() {\n"
            "trap '' TERM INT\n"
            # $! is the timer. It would miss SIGTERM just after its fork, while it still has this shell's handler.
            "kill -KILL $! 2>/dev/null\n"
            f"{self._echo_count()}{self.undo}\n"
            f"if ( {self.verify_undo}\n); then exit 0; fi\n"
            f"exit {EXIT_NOT_REVERTED}\n"
            "}\n"
            "trap over TERM INT\n"
            # Short sleeps, because they outlive a killed shell, and keep its mounts in use.
            f"( left={math.ceil(auto_revert_s)}\n"
            "while [ $left -gt 0 ] && kill -0 $$; do sleep 1; left=$((left - 1)); done ) &\n"
            f"( set -e\n{self.do}\n)\n"
            f'echo "{CHANGED_PREFIX}$?"\n'
            "wait $!\n"
            'echo "reverted by its timer"\n'
            "over\n"
        )

    def revert_script(self) -> str:
        """Return the script of a second sidecar, which reverts the change if the first one was killed."""
        return f"{self._echo_count()}{self.undo}\n{self.verify_undo}\n"

    def _echo_count(self) -> str:
        return f'echo "{_EFFECTS_PREFIX}$({self.count_effects})"\n' if self.count_effects else ""


class Sidecar:
    """A running sidecar. :meth:`start` makes its change, :meth:`stop` reverts it."""

    def __init__(self, cluster: Cluster, task: SidecarTask, *, auto_revert_s: float) -> None:
        self.cluster = cluster
        self.task = task
        self.auto_revert_s = auto_revert_s
        self.since = time.monotonic()
        self.backend = cluster.require(features.NETWORK, to="start a sidecar")
        self.container = _start(cluster, task, task.script(auto_revert_s))

    @classmethod
    def start(cls, cluster: Cluster, task: SidecarTask, *, auto_revert_s: float) -> Sidecar:
        """Start a sidecar and wait until it has made its change.

        After ``auto_revert_s`` seconds the sidecar reverts the change by itself. Raises FaultError with the command's
        output if the command fails; nothing of the change is left then.
        """
        with ExitStack() as undo:
            # A signal between the creation of the sidecar and the registration of its clean-up would leave it behind.
            with signals_deferred():
                sidecar = cls(cluster, task, auto_revert_s=auto_revert_s)
                undo.push(sidecar._stop_after_error)
            sidecar._wait_for_change()
            undo.pop_all()
        return sidecar

    def _wait_for_change(self) -> None:
        def probe() -> list[str] | Pending:
            running = self._running()
            lines = self.backend.logs(self.container, tail=None)
            ended = not running or any(line.startswith(CHANGED_PREFIX) for line in lines)
            return lines if ended else Pending("the command is still running")

        lines = wait_until(probe, label=self.task.purpose, timeout_s=CHANGE_TIMEOUT_S, interval_s=0.01)
        if f"{CHANGED_PREFIX}0" not in lines:
            raise FaultError(f"{self.task.purpose}: the sidecar's command failed", details=lines[-12:])

    def _stop_after_error(self, _type: object, error: BaseException | None, _trace: object) -> None:
        """Stop the sidecar after ``error``. If that fails too, the second error becomes a note on the first."""
        with signals_deferred():
            try:
                self.stop()
            except RmqkitError as second:
                if error is None:
                    raise
                error.add_note(f"Reverting the change also failed: {second}")

    def stop(self, *, timeout_s: float = 10.0) -> int | None:
        """Revert the change, verify that nothing of it is left, and remove the sidecar.

        Returns the result of ``count_effects``, or None if the task counts nothing. Raises FaultError if something
        is left, or if the sidecar had already reverted the change: then the fault was shorter than the caller expects.
        """
        ended = not self._running()
        code, lines = _stop_and_wait(self.backend, self.container, self.task.purpose, timeout_s=timeout_s)
        # A sidecar that was killed did not revert its change, so the change lasted until now.
        early = ended and code == 0
        # If the cluster's network is gone, the change is gone with it.
        if code != 0 and self.backend.network_is_up(self.cluster.name, _network_of(self.cluster, self.task)):
            lines = self._revert_with_second_sidecar(timeout_s=timeout_s)
        self.backend.remove_sidecar(self.container)
        if early:
            raise FaultError(
                f"{self.task.purpose}: reverted too early: the sidecar's timer expires after {self.auto_revert_s:g} s, "
                f"and {time.monotonic() - self.since:.0f} s have passed",
                details=lines,
                hint="give the fault more time than the test takes",
            )
        counts = [line.removeprefix(_EFFECTS_PREFIX) for line in lines if line.startswith(_EFFECTS_PREFIX)]
        return int(counts[-1]) if counts and counts[-1].isdecimal() else None

    def _running(self) -> bool:
        try:
            return self.backend.state(self.container).running
        except EngineError:
            return False

    def _revert_with_second_sidecar(self, *, timeout_s: float) -> list[str]:
        """Revert the change with a second sidecar, because the first one was killed or hangs. Returns the output.

        If that fails and the first sidecar still runs, it is kept, because its timer may still revert the change.
        """
        try:
            code, lines = run_sidecar(self.cluster, self.task, self.task.revert_script(), timeout_s=timeout_s)
        except RmqkitError as error:
            code = EXIT_NOT_REVERTED
            lines = str(error).splitlines()
        if code == 0:
            return lines
        if not self._running():
            self.backend.remove_sidecar(self.container)
        raise FaultError(
            f"{self.task.purpose}: could not be reverted (exit code {code})",
            details=lines,
            hint=f"to clear the fault, remove the cluster: rmqkit down {self.cluster.name}",
        )


def _stop_and_wait(backend: Backend, sidecar: str, what: str, *, timeout_s: float) -> tuple[int, list[str]]:
    """Send SIGTERM to a sidecar; return its exit code and output. The code is not 0 if it is gone or hangs."""
    try:
        with suppress(EngineError):  # it may have exited a moment ago
            backend.kill(sidecar, signal="SIGTERM")
        return _exit_code(backend, sidecar, f"{what}: reverted", timeout_s=timeout_s), backend.logs(sidecar)
    except (EngineError, WaitTimeoutError) as error:
        return EXIT_NOT_REVERTED, str(error).splitlines()


def _exit_code(backend: Backend, sidecar: str, label: str, *, timeout_s: float) -> int:
    def probe() -> int | Pending:
        state = backend.state(sidecar)
        return Pending("it still runs") if state.running else state.exit_code

    return wait_until(probe, label=label, timeout_s=timeout_s, interval_s=0.01)


def run_sidecar(cluster: Cluster, task: SidecarTask, script: str, *, timeout_s: float = 10.0) -> tuple[int, list[str]]:
    """Run ``script`` with the permissions of ``task``; return its exit code and output. Raises WaitTimeoutError."""
    backend = cluster.require(features.NETWORK, to="start a sidecar")
    with ExitStack() as undo:
        # A signal must not arrive before the clean-up is registered, as in Sidecar.start.
        with signals_deferred():
            container = _start(cluster, task, script)
            undo.callback(backend.remove_sidecar, container)
        code = _exit_code(backend, container, f"{task.purpose}: the command has ended", timeout_s=timeout_s)
        return code, backend.logs(container, tail=None)


def revert_orphaned(cluster: Cluster) -> list[str]:
    """Revert the changes of sidecars whose creator was killed, and describe them. Raises FaultError if that fails."""
    backend = cluster.require(features.SIDECARS, to="revert the faults of a killed run")
    # Workers of pytest-xdist attach to a cluster at the same time and would find the same sidecars.
    with locked_on_this_machine(f"orphaned sidecars of {cluster.name}"):
        orphaned = backend.orphaned_sidecars(cluster.name)
        for sidecar, purpose in list(orphaned.items()):
            if purpose == PROXY_PURPOSE:  # it has changed nothing
                backend.remove_sidecar(sidecar)
                del orphaned[sidecar]
                continue
            code, lines = _stop_and_wait(backend, sidecar, purpose, timeout_s=10)
            if code != 0:
                raise FaultError(
                    f"{purpose}: could not revert this fault, which a killed run left behind (exit code {code})",
                    details=lines,
                    hint=f"remove the cluster: rmqkit down {cluster.name}",
                )
            backend.remove_sidecar(sidecar)
    return list(orphaned.values())


def sidecar_unsupported_reason(cluster: Cluster, task: SidecarTask, script: str, *, to: str) -> str:
    """Run ``script`` to check whether sidecars like ``task`` can do something (``to``); return why not, or "".

    A success is remembered for the cluster's image, because each check needs a container. A failure is not: a kernel
    module may be loaded in the meantime.
    """
    assert cluster.spec is not None
    backend = cluster.require(features.NETWORK, to="start a sidecar")
    known = (cluster.spec.image_ref, to)
    if known in backend.verified:
        return ""
    code, lines = run_sidecar(cluster, task, script)
    if code == 0:
        backend.verified.add(known)
        return ""
    return " ".join(lines) or f"exit code {code}"


def store_of(cluster: Cluster, peer: Peer) -> str:
    """Return what a sidecar mounts to access a peer's store: the name of a volume, or a folder on the engine's host."""
    return cluster.require(features.CONTAINERS, to="mount a store").store_volume(cluster.process_id_of(peer))


def _start(cluster: Cluster, task: SidecarTask, script: str) -> str:
    """Start ``script`` with the permissions of ``task``; return the sidecar's id. Call this with signals deferred."""
    backend = cluster.require(features.NETWORK, to="start a sidecar")
    return backend.start_sidecar(
        task, script, beside=cluster.process_id_of(cluster.peers[0]), network=_network_of(cluster, task)
    )


def _network_of(cluster: Cluster, task: SidecarTask) -> str:
    return cluster.network_mode if task.network else "none"


def copy_store(cluster: Cluster, peer: Peer, folder: Path) -> Path:
    """Copy the store files of ``peer`` into the new or empty ``folder``, preserving holes; return ``folder``.

    The files of a running broker are copied while it writes, in this order: checkpoint, index, data, consume queues.
    Raises ReadOnlyClusterError if the cluster is read-only, and EngineError if the engine or the copying fails.
    """
    folder.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryFile(dir=folder) as packed:
        container = cluster.process_id_of(peer)
        backend = cluster.require(features.STORE_FILES, to=f"copy the store of {peer}")
        lines = backend.pack_store(container, program("pack-store.sh"), output=packed)
        if lines is not None:
            raise EngineError(f"packing the store of {peer} failed", details=lines, hint="is the disk full?")
        packed.seek(0)
        try:
            with tarfile.open(fileobj=packed) as archive:
                unpack(archive, folder)
        except (tarfile.TarError, OSError) as error:
            raise EngineError(
                f"the store of {peer} could not be unpacked into {folder}: {error}", hint="is the disk full?"
            ) from error
    return folder


def unpack(archive: tarfile.TarFile, folder: Path) -> None:
    """Extract only files and folders, without their owners and modes. Raises TarError for a path outside ``folder``."""
    for member in archive:
        if not (folder / member.name).resolve().is_relative_to(folder.resolve()):
            raise tarfile.TarError(f"{member.name} is outside the folder")
        if member.isfile() or member.isdir():
            archive.extract(member, folder, set_attrs=False)


def run_beside(
    cluster: Cluster, peer: Peer, command: Sequence[str], *, output: IO[bytes] | None = None, writable: bool = False
) -> None:
    """Run ``command`` in a new container with the volumes of a peer, as the broker's user and without a network.

    Its standard output goes to ``output``. With ``writable`` it can change the volumes; use that only while the peer is
    down. Raises EngineError with the last lines of output if it fails, and NotSupportedError on plain processes.
    """
    backend = cluster.require(features.CONTAINERS, to=f"run a command beside {peer}")
    if lines := backend.run_beside(cluster.process_id_of(peer), command, output=output, writable=writable):
        raise EngineError(f"`{command[0]}` beside {peer} failed", details=lines)
