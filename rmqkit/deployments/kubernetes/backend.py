"""The Kubernetes backend: break the processes, pods and nodes of a namespace, and undo that."""

import io
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import cache
from http import HTTPStatus
from pathlib import PurePosixPath
from typing import IO, ClassVar, Final

from cachetools.func import ttl_cache

from rmqkit.client.access import access_of
from rmqkit.client.transport.connect import ClientSecurity
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Backend, Feature, Pods, ProcessState
from rmqkit.cluster.spec.broker_conf import DATA_DIR
from rmqkit.deployments.kubernetes.api import (
    TIMEOUT_S,
    Api,
    ApiError,
    CommandError,
    Object,
    becomes_true,
    ignoring,
)
from rmqkit.deployments.kubernetes.inventory import Inventory, labels_of, name_of
from rmqkit.deployments.kubernetes.jvm import Hold, find_jvm, signal_jvm
from rmqkit.deployments.kubernetes.lease import Lease
from rmqkit.deployments.kubernetes.safety import NO_CONSENT, Obstacles, check_staging, find_obstacles
from rmqkit.deployments.kubernetes.tunnel import PortForwarding
from rmqkit.errors import (
    EngineError,
    FaultError,
    NotFoundError,
    NotSupportedError,
    RmqkitError,
    WaitTimeoutError,
)
from rmqkit.resources import remove_stale_files
from rmqkit.settings import Settings
from rmqkit.system.signals import signals_deferred
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)

_PERMISSIONS: Final[Mapping[Feature[Backend], Sequence[tuple[str, str]]]] = {
    features.DELETE_POD: [("delete", "pods")],
    features.DRAIN: [("create", "pods/eviction"), ("get", "nodes"), ("patch", "nodes")],
}
_RESTART_S: Final = 4.0
"""Without a back-off, Kubernetes restarts a container within this time."""
_MAX_BACK_OFF_S: Final = 300.0
_TAIL_LOGS: Final = (
    f'cd {DATA_DIR}/logs || cd "$HOME/logs" || exit; for file in *.log */*.log; do '
    r"""[ -s "$file" ] && printf '\0%s\n' "$file" && tail -c 2000000 "$file" | tr -d '\0'; done"""
)


class KubernetesBackend(Pods):
    """Acts on the pods of one namespace. The id of a process is ``POD/CONTAINER``."""

    name: ClassVar[str] = "kubernetes"
    runs: ClassVar[str] = "on Kubernetes"
    restarts_processes: ClassVar[bool] = True

    def __init__(self, namespace: str, *, context: str | None, selector: str | None) -> None:
        self._api = Api(namespace, context)
        self._selector = selector
        self._inventory = ttl_cache(ttl=2.0)(self._list)
        self._signal_obstacle = cache(self._find_signal_obstacle)
        self._forwarding = PortForwarding(self._api, self._inventory)
        self._lease = Lease(self._api)
        self._holds: dict[str, Hold] = {}
        self._removed: set[str] = set()
        """The uid of each pod that was deleted or evicted."""
        self._obstacles: dict[str, Obstacles] = {}
        logger.warning("Kubernetes: %s (%s)", self._api.place, self._api.server)

    def close(self) -> None:
        """Undo what is left of any fault."""
        with signals_deferred(), ExitStack() as stack:
            stack.callback(self._api.close)
            stack.callback(self._forwarding.close)
            if self._lease.is_held:
                stack.callback(self._lease.release)
                self._undo()

    # ---- attaching --------------------------------------------------------------------------------------

    def access(self, settings: Settings) -> ClientSecurity:
        """Return how to reach the pods: directly from inside the cluster, otherwise through the API server."""
        if self._api.is_inside:
            return access_of(settings)
        for verb in ("get", "create"):  # which of them a WebSocket needs depends on the version of Kubernetes
            self._api.require(verb, "pods/portforward")
        return replace(access_of(settings), tunnel=self._forwarding)

    def nameservers(self) -> list[str]:
        """Return the addresses of the NameServers. Raises NotFoundError unless they are those of one cluster."""
        inventory = self._inventory()
        addresses = inventory.nameservers()
        if not addresses:
            raise NotFoundError(
                f"no NameServer was found among the {len(inventory.pods)} pods in {self._api.place}",
                hint="check the namespace and the selector; a NameServer has port 9876, or a container named namesrv",
            )
        key = "app.kubernetes.io/instance"
        pods = [pod for address in addresses for pod, _port in inventory.resolve(address)]
        instances = sorted({labels_of(pod).get(key, "") for pod in pods})
        if len(instances) > 1:
            what = f"there are several clusters in {self._api.place}: {', '.join(instances)}"
            raise NotFoundError(what, hint=f"choose one: --selector {key}={instances[-1]} (--rmq-selector)")
        return addresses

    def adopt(self, address: str, *, stores: Sequence[str] = ()) -> str:
        """Return the id of the process at an address; "" unless it leads to exactly one container.

        ``stores`` are the folders whose data must not be lost.
        """
        found = self._inventory().container_at(address)
        if found is None:
            return ""
        pod, container = found
        process_id = f"{name_of(pod)}/{container['name']}"
        self._obstacles[process_id] = find_obstacles(pod, container, address=address, stores=stores)
        return process_id

    def check_consent(self, addresses: Iterable[str]) -> None:
        """Raise ReadOnlyClusterError unless the servers at these addresses are staging pods of this namespace."""
        check_staging(self._api, self._inventory(), addresses)

    def allow_faults(self) -> None:
        """Reserve the namespace for the faults of this process. Raises FaultError if another run is using it."""
        self._api.require("get", "pods")  # without it, a fault could be injected, but not checked
        self._lease.acquire(only_if_abandoned=False)
        self._undo(announce=True)

    def undo_abandoned(self) -> None:
        """Undo the faults of a run that was killed, if the user has the permissions, and remove its files."""
        remove_stale_files()
        with ignoring(HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT), suppress(FaultError):
            self._lease.acquire(only_if_abandoned=True)
        if self._lease.is_held:
            try:
                self._undo(announce=True)
            except RmqkitError as error:
                logger.warning("%s", error)
            self._lease.release()
            self._lease = Lease(self._api)

    def _undo(self, *, announce: bool = False) -> None:
        errors = []
        for entry in sorted(self._lease.entries):
            change, _, name = entry.partition("/")
            undo = self.untaint if change == "tainted" else self.unpause
            try:
                undo(name)
            except RmqkitError as error:
                errors.append(f"{name} may still be {change}: {error.what}")
            else:
                if announce:
                    logger.warning("reverted a fault that a killed run had left: %s was %s", name, change)
        if errors:
            hint = "the next command for this namespace, such as `rmqkit status`, tries again"
            raise FaultError(f"a fault in {self._api.place} could not be undone", details=errors, hint=hint)

    def _list(self) -> Inventory:
        pods = self._api.call("list", "pods", labelSelector=self._selector)["items"]
        active = [pod for pod in pods if pod["status"].get("phase") not in ("Succeeded", "Failed")]
        return Inventory(self._api.namespace, active, self._api.call("list", "services")["items"])

    # ---- what is possible -------------------------------------------------------------------------------

    def unsupported_reason(self, feature: Feature[Backend], cluster_name: str = "", *process_ids: str) -> str:
        if reason := super().unsupported_reason(feature, cluster_name, *process_ids):
            return reason
        if not self._lease.is_held:
            return NO_CONSENT
        try:
            for verb, resource in _PERMISSIONS.get(feature, ()):
                self._api.require(verb, resource)
            for process_id in process_ids:
                if reason := self._obstacle(feature, process_id):
                    return reason
        except CommandError as error:
            return error.what
        except ApiError as error:
            if error.status != HTTPStatus.FORBIDDEN:  # a lost connection is not a reason
                raise
            return f"{error.what}; {error.hint}" if error.hint else error.what
        return ""

    def _obstacle(self, feature: Feature[Backend], process_id: str) -> str:
        if feature in (features.DELETE_POD, features.DRAIN):
            return self._obstacles[process_id].replacement
        if feature is features.KILL:
            return self._obstacles[process_id].restart or self._signal_obstacle(process_id)
        if feature is features.PAUSE:
            return self._signal_obstacle(process_id)
        if feature is features.STOP:
            self._signal_obstacle(process_id)  # SIGTERM reaches PID 1, too, but the command must be able to run
            return self._obstacles[process_id].restart
        return ""

    def _require(self, feature: Feature[Backend], process_id: str) -> None:
        """Faults ask before they begin, but a direct call of ``Cluster.kill`` must not erase a store either."""
        if reason := self.unsupported_reason(feature, self._api.namespace, process_id):
            raise NotSupportedError(f"cannot act on {process_id}: {reason}")

    def _find_signal_obstacle(self, process_id: str) -> str:
        jvm = find_jvm(self._api, process_id)
        if not jvm.identity:
            raise EngineError(f"no JVM runs in {process_id}")
        if not jvm.is_pid_1:
            return ""
        return (
            f"the JVM of pod {_pod_of(process_id)} is PID 1, which ignores SIGKILL and SIGSTOP; set "
            "`shareProcessNamespace: true` in the pod, or use the faults stop, delete-pod and drain"
        )

    # ---- one process ------------------------------------------------------------------------------------

    def host_of(self, process_id: str) -> str:
        return str(self._api.find("pods", _pod_of(process_id)).get("spec", {}).get("nodeName", ""))

    def state(self, process_id: str) -> ProcessState:
        status = self._container_status(process_id)
        now = status.get("state", {})
        ended = now.get("terminated") or status.get("lastState", {}).get("terminated", {})
        running = "running" in now
        paused = False
        if running:  # Kubernetes notices an exit late, and a pause never
            with suppress(EngineError):
                jvm = find_jvm(self._api, process_id)
                hold = self._holds.get(process_id)
                is_replaced = hold is not None and jvm.identity != hold.old_jvm.identity
                running = bool(jvm.identity) and not is_replaced
                paused = jvm.is_frozen
        return ProcessState(
            running=running,
            paused=running and paused,
            exit_code=ended.get("exitCode", 0),
            oom_killed=ended.get("reason") == "OOMKilled",
            started_at=now.get("running", {}).get("startedAt", ""),
            finished_at=ended.get("finishedAt") or "",
            labels={},
        )

    def kill(self, process_id: str, *, signal: str = "SIGKILL") -> None:
        self._require(features.KILL if signal == "SIGKILL" else features.STOP, process_id)
        self._lease.add(f"frozen/{process_id}")
        jvm = signal_jvm(self._api, process_id, signal.removeprefix("SIG"))
        if not jvm.identity:
            raise EngineError(f"no JVM runs in {process_id}")
        if process_id not in self._holds:
            self._holds[process_id] = Hold(self._api, self._lease, process_id, jvm)
        if signal == "SIGKILL":
            self._verify(signal, process_id, lambda state: not state.running)

    def start(self, process_id: str) -> None:
        """Resume the new JVM. After repeated exits, Kubernetes waits up to five minutes; a new pod starts at once."""
        if f"frozen/{process_id}" not in self._lease.entries:
            return
        self.unpause(process_id)
        if becomes_true(lambda: self.state(process_id).running, timeout_s=_RESTART_S):
            return
        status = self._container_status(process_id)
        is_delayed = status.get("restartCount", 0) > 0 and "running" not in status["state"]
        if is_delayed and not self.unsupported_reason(features.DELETE_POD, self._api.namespace, process_id):
            logger.warning(
                "deleting pod %s, because Kubernetes delays the restart of its container", _pod_of(process_id)
            )
            self.delete_pod(process_id)
        else:
            logger.info("waiting until Kubernetes restarts %s", process_id)
            self.restart_delay_s = _MAX_BACK_OFF_S

    def pause(self, process_id: str) -> None:
        self._require(features.PAUSE, process_id)
        self._lease.add(f"frozen/{process_id}")
        signal_jvm(self._api, process_id, "STOP")
        self._verify("SIGSTOP", process_id, lambda state: state.paused)

    def unpause(self, process_id: str) -> None:
        def resume() -> bool | Pending:
            try:
                jvm = signal_jvm(self._api, process_id, "CONT")
            except EngineError as error:
                if "running" not in self._container_status(process_id).get("state", {}):
                    return True
                return Pending(error.what)
            return Pending("it is still frozen") if jvm.is_frozen else True

        self._require(features.FAULTS, process_id)
        if f"frozen/{process_id}" not in self._lease.entries:  # another run may have frozen it
            return
        if process_id in self._holds:
            self._holds.pop(process_id).end()
        try:
            wait_until(resume, label="it is resumed", timeout_s=TIMEOUT_S, interval_s=0.2, tolerate=(EngineError,))
        except WaitTimeoutError as error:
            hint = "check its node; the next command for this namespace tries again"
            raise FaultError(f"{process_id} could not be resumed: {error.last_seen}", hint=hint) from error
        self._lease.remove(f"frozen/{process_id}")

    def logs(self, process_id: str, *, tail: int | None = 40) -> list[str]:
        """Return the output of the container, after that of the one before it."""
        pod, _, container = process_id.partition("/")
        texts = {}
        for previous in ("true", "false"):
            with ignoring(HTTPStatus.BAD_REQUEST):  # there is no such container
                text = self._api.call("get", "pods/log", pod, container=container, previous=previous, tailLines=tail)
                texts[text] = text.splitlines()  # both are the same until a container is restarted
        lines = [line for part in texts.values() for line in part]
        return lines[-tail:] if tail else lines

    def log_files(self, process_id: str) -> Iterator[tuple[str, IO[bytes]]]:
        for part in self._api.execute(process_id, "sh", "-c", _TAIL_LOGS).split(b"\0")[1:]:
            name, _, content = part.partition(b"\n")
            yield PurePosixPath(name.decode(errors="replace")).name, io.BytesIO(content)

    def _verify(self, signal: str, process_id: str, check: Callable[[ProcessState], bool]) -> None:
        if not becomes_true(lambda: check(self.state(process_id))):
            what = f"{signal} had no effect on {process_id} within {TIMEOUT_S:g} s"
            raise EngineError(what, hint="the JVM may be waiting for its disk, or its node may be down")

    def _container_status(self, process_id: str) -> Object:
        pod, _, container = process_id.partition("/")
        statuses = self._api.find("pods", pod).get("status", {}).get("containerStatuses", ())
        return next((status for status in statuses if status["name"] == container), {})

    # ---- pods and nodes ---------------------------------------------------------------------------------

    def delete_pod(self, process_id: str) -> None:
        self._require(features.DELETE_POD, process_id)
        self._lease.check()
        deleted = self._api.call("delete", "pods", _pod_of(process_id))
        self._removed.add(deleted["metadata"]["uid"])

    def evict_pod(self, process_id: str, *, timeout_s: float) -> None:
        self._require(features.DRAIN, process_id)
        pod = _pod_of(process_id)

        def evict() -> bool | Pending:
            self._lease.check()
            with ignoring(HTTPStatus.TOO_MANY_REQUESTS):
                eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
                return bool(self._api.call("create", "pods/eviction", pod, eviction))
            return Pending("it is not allowed")

        uid = self._api.call("get", "pods", pod)["metadata"]["uid"]
        try:
            wait_until(evict, label=f"{pod} is evicted", timeout_s=timeout_s, interval_s=1.0)
        except WaitTimeoutError as error:
            what = f"the disruption budget did not allow the eviction of pod {pod} within {timeout_s:g} s"
            raise FaultError(what, hint=f"see `{self._api.kubectl} -n {self._api.namespace} get pdb,pods`") from error
        self._removed.add(uid)

    def wait_removed(self, *, timeout_s: float) -> None:
        def probe() -> bool | Pending:
            left = [name_of(pod) for pod in self._list().pods if pod["metadata"]["uid"] in self._removed]
            return Pending(f"still there: {', '.join(left)}") if left else True

        wait_until(probe, label="the old pods are gone", timeout_s=timeout_s, interval_s=0.5)

    def taint(self, node: str) -> None:
        self._lease.add(f"tainted/{node}")
        self._set_taint(node, present=True)

    def untaint(self, node: str) -> None:
        if f"tainted/{node}" not in self._lease.entries:
            return
        with ignoring(HTTPStatus.NOT_FOUND):
            self._set_taint(node, present=False)
        self._lease.remove(f"tainted/{node}")

    def _set_taint(self, name: str, *, present: bool) -> None:
        """A cordon has the same effect, but is one flag for everybody: lifting it could end an operator's drain."""
        key = f"drain.rmqkit/{self._api.namespace}"

        def update() -> bool | Pending:
            node = self._api.call("get", "nodes", name)
            taints = [taint for taint in node["spec"].get("taints", ()) if taint["key"] != key]
            if present:
                taints.append({"key": key, "effect": "NoSchedule"})
            # The patch replaces the whole list, so it must fail if somebody has changed the node meanwhile.
            body = {"metadata": {"resourceVersion": node["metadata"]["resourceVersion"]}, "spec": {"taints": taints}}
            with ignoring(HTTPStatus.CONFLICT):
                self._api.call("patch", "nodes", name, body)
                return True
            return Pending("others keep changing the node")

        wait_until(update, label=f"the taints of node {name} are updated", timeout_s=TIMEOUT_S, interval_s=0.2)


def _pod_of(process_id: str) -> str:
    return process_id.partition("/")[0]
