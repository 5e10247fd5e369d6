"""Who owns a cluster, and whether it can be removed.

rmqkit only removes what it started itself, and only if the owner has exited and did not ask to keep it. Labels on
every container, network and volume name the cluster, its owner and the machine.
"""

import os
import socket
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from rmqkit.cluster.spec.layout import LABEL_CLUSTER, LABEL_HOST, LABEL_KEPT, LABEL_OWNER_PID, LABEL_STARTED_FROM
from rmqkit.resources import pid_namespace, start_time, this_process

OWNER_LABELS = (LABEL_CLUSTER, LABEL_OWNER_PID, LABEL_HOST, LABEL_STARTED_FROM, LABEL_KEPT)
"""The labels of :meth:`Owner.labels`. Every container of a cluster has the same values."""


@dataclass(frozen=True, slots=True)
class Owner:
    """A process on the machine ``host``. ``pid`` includes the start time, because process ids are reused.

    ``started_from`` is the result of :func:`started_from`; empty if it was not recorded.
    """

    pid: str
    host: str
    started_from: str = ""

    @classmethod
    def current(cls) -> Owner:
        return cls(this_process(), machine_id(), started_from())

    @classmethod
    def of_creator(cls, text: str) -> Owner:
        """Return the process that :attr:`creator` describes."""
        return cls(*text.split(" ", 1))

    @property
    def creator(self) -> str:
        """The process and its host in one string."""
        return f"{self.pid} {self.host}"

    @property
    def alive(self) -> bool:
        """Whether the process still runs. Owners on other machines count as alive."""
        if self.host != machine_id():
            return True
        number, _, started = self.pid.partition("@")
        return number.isdigit() and start_time(int(number)) == started

    @property
    def before_reboot(self) -> bool:
        """Whether the process seems to have run on this machine before the last boot."""
        this_host = machine_id()
        return self.host != this_host and self.host.rpartition("-")[0] == this_host.rpartition("-")[0]

    def labels(self, cluster_name: str, *, kept: bool) -> dict[str, str]:
        """Return the labels for every container, network and volume of a cluster."""
        return {
            LABEL_CLUSTER: cluster_name,
            LABEL_OWNER_PID: self.pid,
            LABEL_HOST: self.host,
            LABEL_STARTED_FROM: self.started_from,
            LABEL_KEPT: "yes" if kept else "no",
        }


def started_from() -> str:
    """Return the current user and folder as ``user@host:/folder``."""
    if sys.platform == "win32":
        user = os.environ.get("USERNAME", "?")
    else:
        import pwd  # noqa: PLC0415

        user = str(os.getuid())
        with suppress(KeyError):  # a container may run as a user without an entry in /etc/passwd
            user = pwd.getpwuid(os.getuid()).pw_name
    folder = "?"
    with suppress(FileNotFoundError):  # the folder may have been removed
        folder = str(Path.cwd())
    return f"{user}@{socket.gethostname()}:{folder}"


def machine_id() -> str:
    """Return an identifier of this machine and boot that differs between containers with the same host name."""
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()[:8]
    except OSError:
        boot = "0"
    return f"{socket.gethostname()}-{pid_namespace()}-{boot}"


@dataclass(frozen=True, slots=True)
class OwnedCluster:
    """A cluster that was found on the engine."""

    name: str
    owner: Owner
    kept: bool
