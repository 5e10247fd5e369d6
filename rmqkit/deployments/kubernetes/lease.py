"""The Lease that reserves a namespace for the faults of one process."""

import logging
import threading
import time
from contextlib import suppress
from typing import Final

from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.spec.layout import LABEL_STARTED_FROM
from rmqkit.deployments.kubernetes.api import Api, Object, becomes_true
from rmqkit.errors import (
    FaultError,
    ReadOnlyClusterError,
    RmqkitError,
)
from rmqkit.system.signals import signals_deferred

logger = logging.getLogger(__name__)


class Lease:
    """Lets one process at a time break a namespace, and lists what has to be undone if that process is killed."""

    NAME: Final = "rmqkit"
    UNDO: Final = "rmqkit.undo"
    RENEW_S: Final = 2.0
    DURATION_S: Final = 20

    def __init__(self, api: Api) -> None:
        self._api = api
        self._lock = threading.Lock()
        self._released = threading.Event()
        self._holder = ""
        self.entries: set[str] = set()
        """``frozen/POD/CONTAINER`` and ``tainted/NODE``."""

    @property
    def is_held(self) -> bool:
        return bool(self._holder)

    def acquire(self, *, only_if_abandoned: bool) -> None:
        """Take the lease, with the entries of a dead holder. Raises FaultError if its holder is alive."""
        lease = self._api.find("leases", self.NAME)
        if not lease and only_if_abandoned:
            return
        if lease and self._is_alive(lease):
            raise FaultError(
                f"another run is injecting faults into {self._api.place}",
                details=[f"started from {lease['metadata'].get('annotations', {}).get(LABEL_STARTED_FROM)}"],
                hint="wait until it has ended, or use another namespace",
            )
        for verb in ("patch", "delete"):
            self._api.require(verb, "leases", self.NAME)
        me = Owner.current()
        metadata = {"name": self.NAME, "annotations": {LABEL_STARTED_FROM: me.started_from}}
        body = {"metadata": metadata, "spec": {"holderIdentity": me.creator, "leaseDurationSeconds": self.DURATION_S}}
        with signals_deferred():
            if lease:
                metadata["resourceVersion"] = lease["metadata"]["resourceVersion"]  # only one of two takers succeeds
                lease = self._api.call("patch", "leases", self.NAME, body)
            else:
                lease = self._api.call("create", "leases", body=body)
            self._holder = me.creator
            self.entries = set(lease["metadata"]["annotations"].get(self.UNDO, "").split())
        threading.Thread(target=self._keep_renewing, name="rmqkit-lease", daemon=True).start()

    def add(self, entry: str) -> None:
        """Record a change before it is made. Raises an error unless this process holds the lease."""
        self.renew(adding=entry)

    def remove(self, entry: str) -> None:
        self.entries.discard(entry)
        self.renew()

    def check(self) -> Object:
        """Return the lease. Raises ReadOnlyClusterError or FaultError unless this process holds it."""
        if not self._holder:
            raise ReadOnlyClusterError(f"faults are not allowed in {self._api.place}")
        lease = self._api.find("leases", self.NAME)
        if lease.get("spec", {}).get("holderIdentity") != self._holder:
            hint = "this happens if a run is suspended or loses its connection; start it again"
            raise FaultError(f"another command has undone the faults of this run in {self._api.place}", hint=hint)
        return lease

    def renew(self, *, adding: str = "") -> Object:
        with self._lock:
            lease = self.check()
            if adding:
                self.entries.add(adding)
            notes = {self.UNDO: " ".join(sorted(self.entries)), "rmqkit.renewal": str(time.monotonic_ns())}
            metadata = {"resourceVersion": lease["metadata"]["resourceVersion"], "annotations": notes}
            return dict(self._api.call("patch", "leases", self.NAME, {"metadata": metadata}))

    def release(self) -> None:
        """Delete the lease. If something is left to undo, it stays for the next command."""
        self._released.set()
        with suppress(RmqkitError):  # the next command finds the lease abandoned
            uid = self.renew()["metadata"]["uid"]
            if self.entries:
                self._api.call("patch", "leases", self.NAME, {"spec": {"holderIdentity": None}})
            else:
                self._api.call("delete", "leases", self.NAME, {"preconditions": {"uid": uid}})
        self._holder = ""

    def _keep_renewing(self) -> None:
        while not self._released.wait(self.RENEW_S):
            with suppress(RmqkitError):
                self.renew()

    def _is_alive(self, lease: Object) -> bool:
        """A holder on another machine is alive if it renews the lease. Clocks are not compared: they may differ."""
        pid, _, host = lease["spec"].get("holderIdentity", "").partition(" ")
        if not host:
            return False
        if host == Owner.current().host:
            return Owner(pid, host).alive
        logger.info("checking whether another run is still injecting faults; this takes up to %d s", self.DURATION_S)
        return becomes_true(lambda: self._api.find("leases", self.NAME) != lease, timeout_s=self.DURATION_S)
