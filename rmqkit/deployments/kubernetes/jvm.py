"""Signals for the JVM of a container."""

import threading
from contextlib import suppress
from typing import NamedTuple

from rmqkit.deployments.kubernetes.api import Api
from rmqkit.deployments.kubernetes.lease import Lease
from rmqkit.errors import (
    RmqkitError,
)
from rmqkit.resources import program


class Jvm(NamedTuple):
    """``identity`` is ``PID@START_TIME``, or "" if the container runs no JVM."""

    identity: str
    is_frozen: bool

    @property
    def is_pid_1(self) -> bool:
        return self.identity.startswith("1@")


def signal_jvm(api: Api, process_id: str, signal: str, *, spare: str = "") -> Jvm:
    """Send a signal such as ``STOP``, unless the JVM has the identity ``spare``. Returns the JVM as it was before."""
    output = api.execute(process_id, "sh", "-c", program("signal-jvm.sh"), "sh", signal, spare)
    identity, _, state = output.decode(errors="replace").strip().partition(" ")
    if identity == "none":
        return Jvm("", is_frozen=False)
    return Jvm(identity, is_frozen=state == "T")


def find_jvm(api: Api, process_id: str) -> Jvm:
    return signal_jvm(api, process_id, "0")


class Hold:
    """Keeps a process down: freezes every JVM that replaces ``old_jvm``, in the seconds before it opens its ports.

    Kubernetes restarts a container at once. Unlike scaling, freezing works for any pod, keeps its address and volumes,
    and is not reverted by an operator.
    """

    def __init__(self, api: Api, lease: Lease, process_id: str, old_jvm: Jvm) -> None:
        self.old_jvm = old_jvm
        self._ending = threading.Event()
        self._thread = threading.Thread(
            target=self._keep_frozen, args=(api, lease, process_id), name="rmqkit-hold", daemon=True
        )
        self._thread.start()

    def end(self) -> None:
        """Stop watching. A JVM that is frozen stays so."""
        self._ending.set()
        self._thread.join()

    def _keep_frozen(self, api: Api, lease: Lease, process_id: str) -> None:
        if self.old_jvm.is_pid_1:  # it ignores SIGSTOP
            return
        interval_s = 0.2
        while not self._ending.wait(interval_s):
            interval_s = 0.2
            with suppress(RmqkitError):  # the container is not running yet, or another command has undone the fault
                lease.check()
                jvm = signal_jvm(api, process_id, "STOP", spare=self.old_jvm.identity)
                if jvm.is_frozen:
                    interval_s = 2.0
