"""The backend for a cluster in a Kubernetes namespace: find its pods, reach their ports, break them, and undo that."""

from __future__ import annotations

import copy
import io
import json
import os
import re
import select
import socket
import tarfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from typing import IO, Any, ClassVar, Final, TypeVar
from urllib.parse import quote, urlencode

from cachetools.func import ttl_cache

from rmqkit.client.access import access_of
from rmqkit.client.broker import BrokerClient
from rmqkit.cluster.backends.backend import Backend, Feature, ProcessState
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.interception import intercept
from rmqkit.cluster.ownership import Owner
from rmqkit.cluster.peers import PeerSet, discover
from rmqkit.cluster.start import print_to_stderr
from rmqkit.errors import (
    ClusterError,
    ConnectFailedError,
    EngineError,
    FaultError,
    MachineError,
    NotFoundError,
    ReadOnlyClusterError,
    RmqkitError,
    TransportError,
    UsageError,
    WaitTimeoutError,
)
from rmqkit.resources import program
from rmqkit.settings import Settings
from rmqkit.signals import signals_deferred, sigterm_as_exception
from rmqkit.spec.broker_conf import DATA_DIR
from rmqkit.spec.layout import LABEL_ENVIRONMENT
from rmqkit.transport.connect import ClientSecurity, dial, parse_address
from rmqkit.transport.pool import ChannelPool
from rmqkit.waiting import Pending, wait_until

T = TypeVar("T")
Object = dict[str, Any]
"""A Kubernetes object as JSON."""

_TIMEOUT_S: Final = 15.0
_ROLE_HINT: Final = "docs/kubernetes.md#permissions has the Role that rmqkit needs"

# ---- the API server --------------------------------------------------------------------------------------------------

_METHODS: Final = {"get": "GET", "list": "GET", "create": "POST", "patch": "PATCH", "delete": "DELETE"}


class _ApiError(EngineError):
    def __init__(self, what: str, *, status: int = 0, hint: str = "") -> None:
        super().__init__(what, hint=hint)
        self.status = status


class _Api:
    """Requests for one namespace, in the terms of RBAC: a verb, and a resource such as ``pods/log``.

    The official client provides the credentials and the connections. Its generated methods are not used, because their
    streams are not thread-safe, have no time limit, and swallow Ctrl-C.
    """

    def __init__(self, namespace: str, context: str | None) -> None:
        try:
            from kubernetes import client, config  # noqa: PLC0415 - an extra
        except ImportError as error:
            hint = "pip install 'rmqkit[kubernetes]'"
            raise MachineError("the Python client for Kubernetes is not installed", hint=hint) from error
        if not re.fullmatch(r"[a-z0-9][a-z0-9-]*", namespace):
            raise UsageError(f"{namespace!r} is not the name of a namespace", hint="see `kubectl get namespaces`")
        self.namespace = namespace
        self._config: Any = client.Configuration()
        self._config.connection_pool_maxsize = 64
        default = Path("~/.kube/config").expanduser()
        files = os.environ.get("KUBECONFIG") or str(default)
        has_kubeconfig = context or os.environ.get("KUBECONFIG") or os.access(default, os.F_OK)
        self.is_inside = "KUBERNETES_SERVICE_HOST" in os.environ and not has_kubeconfig
        try:
            if self.is_inside:
                config.load_incluster_config(self._config)
            else:
                config.load_kube_config(files, context, self._config, persist_config=False)
                context = context or config.list_kube_config_contexts(files)[1]["name"]
        except Exception as error:  # noqa: BLE001 - the client raises whatever a damaged file causes
            source = "the service account of this pod" if self.is_inside else f"the kubeconfig {files}"
            reason = error if isinstance(error, config.ConfigException | OSError) else "it is not valid"
            raise MachineError(f"{source} cannot be used: {reason}", hint="see `kubectl config get-contexts`") from None
        self.place = f"namespace {namespace} of context {context or 'in-cluster'}"
        self.server = self._config.host.rstrip("/")
        self._http = client.ApiClient(self._config).rest_client.pool_manager

    def close(self) -> None:
        self._http.clear()

    def call(self, verb: str, resource: str, name: str = "", body: object = None, **query: object) -> Any:
        """Return the answer as JSON, or else as text. Raises EngineError."""
        from urllib3.exceptions import HTTPError  # noqa: PLC0415 - it comes with the extra

        headers = self._headers() | {"content-type": f"application/{'merge-patch+' if verb == 'patch' else ''}json"}
        url, data = self._url(resource, name, query), None if body is None else json.dumps(body)
        try:
            answer = self._http.request(
                _METHODS[verb], url, body=data, headers=headers, timeout=_TIMEOUT_S, retries=False
            )
        except HTTPError as error:
            what = f"the API server {self.server} does not answer: {error.__cause__ or error}"
            raise _ApiError(what, hint="check the connection with `kubectl cluster-info`") from error
        if answer.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._error(verb, resource, answer.status, answer.data)
        is_json = "json" in answer.headers.get("content-type", "")
        return json.loads(answer.data) if is_json else answer.data.decode(errors="replace")

    def find(self, resource: str, name: str) -> Object:
        """Return an object; an empty one if it does not exist."""
        with _ignoring(HTTPStatus.NOT_FOUND):
            return dict(self.call("get", resource, name))
        return {}

    def require(self, verb: str, resource: str, name: str = "") -> None:
        """Raise EngineError unless the user has a permission."""
        kind, _, part = resource.partition("/")
        attributes = {"verb": verb, "resource": kind, "subresource": part, "name": name}
        attributes["group"] = "coordination.k8s.io" if kind == "leases" else ""
        attributes["namespace"] = "" if kind == "nodes" else self.namespace
        review = self.call("create", "selfsubjectaccessreviews", body={"spec": {"resourceAttributes": attributes}})
        if not review["status"]["allowed"]:
            raise self._error(verb, resource, HTTPStatus.FORBIDDEN, b"")

    @contextmanager
    def stream(self, resource: str, pod: str, **query: object) -> Iterator[Any]:
        """Open a WebSocket. The first byte of each message is its channel. Connecting has no time limit."""
        from kubernetes.stream.ws_client import create_websocket  # noqa: PLC0415
        from websocket import WebSocketBadStatusException, WebSocketException  # noqa: PLC0415

        headers = self._headers() | {"sec-websocket-protocol": "v4.channel.k8s.io"}
        try:
            stream = create_websocket(self._config, self._url(resource, pod, query).replace("http", "ws", 1), headers)
            try:
                stream.settimeout(_TIMEOUT_S)
                yield stream
            finally:
                stream.shutdown()
        except WebSocketBadStatusException as error:
            raise self._error("get and create", resource, error.status_code, error.resp_body or b"") from error
        except (WebSocketException, OSError) as error:
            raise _ApiError(f"the connection to pod {pod} failed: {error}") from error

    def execute(self, pod: str, container: str, *command: str) -> bytes:
        """Return the output of a command. Raises EngineError if there is none."""

        def run() -> bytes:
            channels = [bytearray() for _ in range(4)]  # stdin, stdout, stderr, status
            with self.stream("pods/exec", pod, container=container, command=command, stdout=1, stderr=1) as stream:
                while not channels[3] and (message := stream.recv()):
                    channels[message[0]] += message[1:]
            if not channels[1]:
                raise _ApiError(f"a command failed in pod {pod}: {_message(channels[2] or channels[3])}")
            return bytes(channels[1])

        try:
            return _in_background(run).result(_TIMEOUT_S)
        except TimeoutError:
            raise _ApiError(f"pod {pod} did not answer within {_TIMEOUT_S:g} s", hint="is its node down?") from None

    def _headers(self) -> dict[str, str]:
        return {item["key"]: item["value"] for item in self._config.auth_settings().values()}  # renews a token

    def _url(self, resource: str, name: str, query: Mapping[str, object]) -> str:
        kind, _, part = resource.partition("/")
        root = {
            "namespaces": "api/v1",
            "nodes": "api/v1",
            "selfsubjectaccessreviews": "apis/authorization.k8s.io/v1",
            "leases": f"apis/coordination.k8s.io/v1/namespaces/{self.namespace}",
        }.get(kind, f"api/v1/namespaces/{self.namespace}")
        path = "/".join(filter(None, (self.server, root, kind, quote(name, safe=""), part)))
        return f"{path}?{urlencode({key: value for key, value in query.items() if value is not None}, doseq=True)}"

    def _error(self, verb: str, resource: str, status: int, body: bytes) -> _ApiError:
        message = _message(body) or f"HTTP {status}"
        if status == HTTPStatus.UNAUTHORIZED:
            return _ApiError(f"{self.server} does not accept your credentials", status=status, hint="log in again")
        # Quotas and admission policies use this status, too.
        if status == HTTPStatus.FORBIDDEN and (not body or " cannot " in message):
            where = "" if resource == "nodes" else f" in {self.place}"
            return _ApiError(f"you may not {verb} {resource}{where}", status=status, hint=_ROLE_HINT)
        return _ApiError(f"could not {verb} {resource} in {self.place}: {message}", status=status)


def _message(body: bytes | bytearray) -> str:
    with suppress(ValueError, KeyError, TypeError):
        return str(json.loads(body)["message"])
    return body.decode(errors="replace").strip()[:300]


@contextmanager
def _ignoring(*statuses: int) -> Iterator[None]:
    try:
        yield
    except _ApiError as error:
        if error.status not in statuses:
            raise


def _in_background(function: Callable[[], T]) -> Future[T]:
    """Call a function in a thread that does not delay the end of the program, as that of an executor would."""
    future: Future[T] = Future()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:  # noqa: BLE001 - the future raises it
            future.set_exception(error)

    threading.Thread(target=run, name="rmqkit-kubernetes", daemon=True).start()
    return future


# ---- addresses -------------------------------------------------------------------------------------------------------

_NAMESERVER: Final = re.compile(r"name-?(srv|serv)")
_NAMESERVER_PORT: Final = 9876


@dataclass(frozen=True, slots=True)
class Inventory:
    """The pods and Services of a namespace."""

    namespace: str
    pods: Sequence[Object]
    services: Sequence[Object]

    def resolve(self, address: str) -> list[tuple[Object, int]]:
        """Return each pod and port that an address may lead to, as the cluster's DNS and Services would."""
        host, port = parse_address(address)
        name = re.sub(rf"\.{self.namespace}(\.svc(\..*)?)?$", "", host)
        found = [
            (pod, port)
            for pod in self.pods
            if _dns_name(pod) in (name, host) or host in (_name(pod), pod["status"].get("podIP"))
            if not pod["spec"].get("hostNetwork") or port in _ports(pod).values()
        ]
        nodes = {pod["status"].get("hostIP") for pod in self.pods}
        for service in self.services:
            spec, balancers = service["spec"], service["status"].get("loadBalancer", {}).get("ingress", ())
            hosts = [spec.get("clusterIP"), *(item.get("ip") or item.get("hostname") for item in balancers)]
            is_named = name == _name(service) or host in hosts
            targets = [
                item["targetPort"]
                for item in spec.get("ports", ())
                if (is_named and item["port"] == port) or (host in nodes and item.get("nodePort") == port)
            ]
            for target in [port] if is_named and spec.get("clusterIP") == "None" else targets[:1]:
                found += [(pod, _ports(pod).get(str(target), target)) for pod in self._selected(service)]
        return list({_name(pod): (pod, port) for pod, port in found}.values())

    def nameservers(self) -> list[str]:
        """Return the most stable address of each NameServer. They are recognized by their names or their port."""
        addresses = []
        for pod in self.pods:
            ports = [n for key, n in _ports(pod).items() if n == _NAMESERVER_PORT or _NAMESERVER.search(key)]
            if not ports and not any(_NAMESERVER.search(item["name"]) for item in pod["spec"]["containers"]):
                continue
            port = (*ports, *_ports(pod).values(), _NAMESERVER_PORT)[0]
            hosts = [f"{name}.{self.namespace}.svc" for name in (*map(_name, self.services), _dns_name(pod)) if name]
            hosts.insert(0 if pod["spec"].get("hostNetwork") else len(hosts), pod["status"].get("podIP", ""))
            options = (f"[{host}]:{port}" if ":" in host else f"{host}:{port}" for host in hosts if host)
            addresses += [address for address in options if self.resolve(address) == [(pod, port)]][:1]
        return addresses

    def _selected(self, service: Object) -> list[Object]:
        selector = service["spec"].get("selector")
        return [pod for pod in self.pods if selector and selector.items() <= _labels(pod).items()]


def _name(item: Object) -> str:
    return str(item["metadata"]["name"])


def _labels(item: Object) -> Mapping[str, str]:
    return item["metadata"].get("labels") or {}


def _dns_name(pod: Object) -> str:
    return "{hostname}.{subdomain}".format_map(pod["spec"]) if {"hostname", "subdomain"} <= pod["spec"].keys() else ""


def _ports(pod: Object) -> dict[str, int]:
    ports = (port for container in pod["spec"]["containers"] for port in container.get("ports", ()))
    return {port.get("name", str(port["containerPort"])): port["containerPort"] for port in ports}


class _PortForwarding:
    """Connects to pods through the API server, with one WebSocket for each connection. It listens on no port."""

    RETRY_S: Final = 0.5
    """How long a failure is repeated without asking the API server: a failover polls a dead broker very often."""

    def __init__(self, api: _Api, inventory: Callable[[], Inventory]) -> None:
        self._api = api
        self._inventory = inventory
        self._failures: dict[str, tuple[float, str]] = {}
        self._late: dict[str, Future[socket.socket]] = {}
        """Attempts that outlasted their caller. The next caller gets them, or a slow link would never connect."""

    def __call__(self, address: str, *, timeout_s: float) -> socket.socket:
        if address.startswith("127."):  # an interceptor
            return dial(address, timeout_s=timeout_s)
        until, reason = self._failures.get(address, (0.0, ""))
        if time.monotonic() >= until:
            if (attempt := self._late.pop(address, None)) is None:
                _in_background(partial(self._forward, address, attempt := Future()))
            try:
                return attempt.result(timeout_s)
            except RmqkitError as error:
                reason = error.what
            except TimeoutError:
                reason = "no answer to the connection request"
                if self._late.setdefault(address, attempt) is not attempt:
                    attempt.add_done_callback(_discard)
        what, hint = f"cannot connect to {address} ({reason})", f"see `kubectl -n {self._api.namespace} get pods`"
        raise ConnectFailedError(what, address=address, request_sent=False, reason=reason, hint=hint)

    def close(self) -> None:
        for attempt in list(self._late.values()):
            attempt.add_done_callback(_discard)

    def _forward(self, address: str, attempt: Future[socket.socket]) -> None:
        try:
            if not (found := self._inventory().resolve(address)):
                if not re.fullmatch(r"[\d.:]+", address):
                    raise NotFoundError(f"no pod in {self._api.place} has this address")
                attempt.set_result(dial(address, timeout_s=_TIMEOUT_S))  # such as an interceptor on Docker's bridge
                return
            with self._api.stream("pods/portforward", _name(found[0][0]), ports=found[0][1]) as stream:
                for _channel in ("data", "error"):
                    stream.recv()  # each begins with the port's number
                near, far = socket.socketpair()
                attempt.set_result(near)
                with far, suppress(ConnectionError):
                    _relay(far, stream)
        except RmqkitError as error:
            if not attempt.done() or "refused" in error.what:
                self._failures[address] = time.monotonic() + self.RETRY_S, error.what
            if not attempt.done():
                attempt.set_exception(error)


def _discard(attempt: Future[socket.socket]) -> None:
    if attempt.exception() is None:
        attempt.result().close()


def _relay(local: socket.socket, stream: Any) -> None:
    """Copy bytes in both directions until one side closes. Raises EngineError if the pod refuses the connection."""
    poll = select.poll()
    poll.register(stream.sock, select.POLLIN)
    waiting = bytearray()  # a client may finish a large request before it reads an answer
    is_open = True
    while is_open or waiting:
        poll.register(local, select.POLLIN | (select.POLLOUT if waiting else 0))
        is_buffered = is_open and hasattr(stream.sock, "pending") and stream.sock.pending()
        events = dict(poll.poll(0 if is_buffered else None))
        if events.get(local.fileno(), 0) & select.POLLOUT:
            del waiting[: local.send(waiting, socket.MSG_DONTWAIT)]
        elif local.fileno() in events:
            if not (data := local.recv(1 << 16)):
                return
            stream.send_binary(b"\0" + data)
        if is_buffered or stream.sock.fileno() in events:
            opcode, data = stream.recv_data(control_frame=True)
            if opcode == _BINARY and data[:1] == b"\0":
                waiting += data[1:]
            elif opcode == _BINARY and b"refused" in data:
                raise EngineError("connection refused")
            elif opcode in (_BINARY, _CLOSE):
                is_open = False
                poll.unregister(stream.sock)


_BINARY, _CLOSE = 2, 8  # opcodes of RFC 6455

# ---- the lease -------------------------------------------------------------------------------------------------------


class _Lease:
    """Lets one process at a time break a namespace, and lists what has to be undone if that process is killed."""

    NAME: Final = "rmqkit"
    UNDO: Final = "rmqkit.undo"
    RENEW_S: Final = 2.0
    DURATION_S: Final = 20

    def __init__(self, api: _Api) -> None:
        self._api = api
        self._lock = threading.Lock()
        self._released = threading.Event()
        self._holder = ""
        self.entries: set[str] = set()
        """``frozen/POD/CONTAINER`` and ``cordoned/NODE``."""

    @property
    def is_held(self) -> bool:
        return bool(self._holder)

    def acquire(self, *, only_if_abandoned: bool) -> None:
        """Take the lease, with the entries of a dead holder. Raises FaultError if its holder is alive."""
        lease, me = self._api.find("leases", self.NAME), Owner.current()
        if not lease and only_if_abandoned:
            return
        if lease and self._is_alive(lease):
            raise FaultError(
                f"another run is injecting faults into {self._api.place}",
                details=[f"started from {lease['metadata'].get('annotations', {}).get('rmqkit.started-from')}"],
                hint="wait until it has ended, or use another namespace",
            )
        for verb in ("patch", "delete"):
            self._api.require(verb, "leases", self.NAME)
        metadata = {"name": self.NAME, "annotations": {"rmqkit.started-from": me.started_from}}
        metadata["resourceVersion"] = lease["metadata"]["resourceVersion"] if lease else ""
        body = {"metadata": metadata, "spec": {"holderIdentity": me.creator, "leaseDurationSeconds": self.DURATION_S}}
        with signals_deferred():
            lease = self._api.call("patch" if lease else "create", "leases", self.NAME if lease else "", body)
            self._holder, self.entries = me.creator, set(lease["metadata"]["annotations"].get(self.UNDO, "").split())
        _in_background(self._keep_renewing)

    def add(self, entry: str) -> None:
        """Record a change before it is made. Raises an error unless this process holds the lease."""
        self.entries.add(entry)
        self.renew()

    def remove(self, entry: str) -> None:
        self.entries.discard(entry)
        self.renew()

    def renew(self) -> Object:
        with self._lock:
            if not self._holder:
                raise ReadOnlyClusterError(f"faults are not allowed in {self._api.place}")
            lease = self._api.find("leases", self.NAME)
            if lease.get("spec", {}).get("holderIdentity") != self._holder:
                hint = "this happens if a run is suspended or loses its connection; start it again"
                raise FaultError(f"another command has undone the faults of this run in {self._api.place}", hint=hint)
            notes = {self.UNDO: " ".join(sorted(self.entries)), "rmqkit.renewal": str(time.monotonic_ns())}
            metadata = {"resourceVersion": lease["metadata"]["resourceVersion"], "annotations": notes}
            return dict(self._api.call("patch", "leases", self.NAME, {"metadata": metadata}))

    def release(self) -> None:
        """Delete the lease. If something is left to undo, it stays for the next command."""
        self._released.set()
        try:
            uid = self.renew()["metadata"]["uid"]
            if self.entries:
                self._api.call("patch", "leases", self.NAME, {"spec": {"holderIdentity": None}})
            else:
                self._api.call("delete", "leases", self.NAME, {"preconditions": {"uid": uid}})
        finally:
            self._holder = ""

    def _keep_renewing(self) -> None:
        while not self._released.wait(self.RENEW_S):
            with suppress(RmqkitError):
                self.renew()

    def _is_alive(self, lease: Object) -> bool:
        """A holder on another machine is alive if it renews the lease. Clocks are not compared: they may differ."""
        pid, _, host = lease["spec"].get("holderIdentity", "").partition(" ")
        if host in ("", Owner.current().host):
            return bool(host) and Owner(pid, host).alive
        with suppress(WaitTimeoutError):
            return wait_until(
                lambda: self._api.find("leases", self.NAME) != lease or Pending("unchanged"),
                label="the lease is renewed",
                timeout_s=self.DURATION_S,
                interval_s=0.5,
            )
        return False


# ---- the backend -----------------------------------------------------------------------------------------------------

_CORDONED_FOR: Final = "rmqkit.cordoned-for"
_MAX_BACK_OFF_S: Final = 300.0
_PACK_LOGS: Final = (
    f'cd {DATA_DIR}/logs || cd "$HOME/logs" || exit; find . -name "*.log" -size -32768k | tar -czf - -T -'
)


@dataclass(frozen=True, slots=True)
class _Hold:
    """Keeps a process down. ``jvm`` is the one that was told to end."""

    jvm: str
    ending: threading.Event
    watcher: Future[None]


class KubernetesBackend(Backend):
    """Acts on the pods of one namespace. The id of a process is ``POD/CONTAINER``.

    Kubernetes restarts a container at once. To keep a broker down, this backend freezes the new JVM as soon as it
    appears. Unlike scaling, that works for any pod, keeps its address and volumes, and is not reverted by an operator.
    """

    name: ClassVar[str] = "kubernetes"
    restarts_processes: ClassVar[bool] = True

    def __init__(
        self, namespace: str, *, context: str | None, selector: str | None, say: Callable[[str], None]
    ) -> None:
        super().__init__()
        self._api, self._selector, self._say = _Api(namespace, context), selector, say
        self._inventory = ttl_cache(ttl=2.0)(self._list)
        self._signal_obstacle = cache(self._find_signal_obstacle)
        self._forwarding = _PortForwarding(self._api, self._inventory)
        self._lease = _Lease(self._api)
        self._holds: dict[str, _Hold] = {}
        self._removed: dict[str, str] = {}
        """The uid of each pod that was deleted or evicted."""
        self._obstacles: dict[str, tuple[str, str]] = {}
        """For each process, why its container must not be restarted, and why its pod must not be replaced."""
        say(f"Kubernetes: {self._api.place} ({self._api.server})")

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
        self._api.require("get", "pods/portforward")
        return replace(access_of(settings), tunnel=self._forwarding)

    def nameservers(self) -> list[str]:
        """Return the addresses of the NameServers. Raises NotFoundError unless they are those of one cluster."""
        inventory = self._inventory()
        addresses = inventory.nameservers()
        if not addresses:
            raise NotFoundError(
                f"no NameServer was found among the {len(inventory.pods)} pods in {self._api.place}",
                hint="check the namespace and the selector; a NameServer has port 9876, or is named namesrv",
            )
        key = "app.kubernetes.io/instance"
        instances = sorted({_labels(inventory.resolve(address)[0][0]).get(key, "") for address in addresses})
        if len(instances) > 1:
            what = f"there are several clusters in {self._api.place}: {', '.join(instances)}"
            raise NotFoundError(what, hint=f"choose one: --selector {key}={instances[-1]} (--rmq-selector)")
        return addresses

    def adopt(self, address: str, *, store: str = "") -> str:
        """Return the id of the process at an address; "" unless it leads to exactly one pod.

        ``store`` is the folder of a broker's messages.
        """
        if len(found := self._inventory().resolve(address)) != 1:
            return ""
        pod, port = found[0]
        containers = pod["spec"]["containers"]
        owners = (item for item in containers if any(port == each["containerPort"] for each in item.get("ports", ())))
        container = next(owners, containers[0])
        process_id = f"{_name(pod)}/{container['name']}"
        self._obstacles[process_id] = find_obstacles(pod, container, address=address, store=store)
        return process_id

    def check_consent(self) -> None:
        """Raise ReadOnlyClusterError unless every adopted pod, or else the namespace, is labelled as staging."""
        for process_id in self._obstacles:
            environment = _labels(self._api.call("get", "pods", _pod_of(process_id))).get(LABEL_ENVIRONMENT)
            namespace = self._api.namespace
            environment = environment or _labels(self._api.call("get", "namespaces", namespace)).get(LABEL_ENVIRONMENT)
            if environment != "staging":
                label = f"{LABEL_ENVIRONMENT}=staging"
                raise ReadOnlyClusterError(
                    f"pod {_pod_of(process_id)} in {self._api.place} is "
                    f"{f'labelled as {environment}' if environment else 'not labelled as staging'}, so it is read-only",
                    hint=f"faults need the label {label}; rmqkit's manifests take it from `environment`"
                    if environment
                    else f"if tests may break this cluster: kubectl label namespace {namespace} {label}",
                )

    def allow_faults(self) -> None:
        """Reserve the namespace for the faults of this process. Raises FaultError if another run is using it."""
        self._lease.acquire(only_if_abandoned=False)
        self._undo(announce=True)

    def undo_abandoned(self) -> None:
        """Undo the faults of a run that was killed, if the user has the permissions."""
        with _ignoring(HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT), suppress(FaultError):
            self._lease.acquire(only_if_abandoned=True)
        if self._lease.is_held:
            try:
                self._undo(announce=True)
            except RmqkitError as error:
                self._say(f"warning: {error}")
            self._lease.release()
            self._lease = _Lease(self._api)

    def _undo(self, *, announce: bool = False) -> None:
        errors = []
        for entry in sorted(self._lease.entries):
            change, _, name = entry.partition("/")
            try:
                self.uncordon(name) if change == "cordoned" else self.unpause(name)
            except EngineError as error:
                errors.append(f"{name} may still be {change}: {error.what}")
            else:
                if announce:
                    self._say(f"reverted a fault that a killed run had left: {name} was {change}")
        if errors:
            hint = f"to try again: rmqkit status --namespace {self._api.namespace}"
            raise FaultError(f"a fault in {self._api.place} could not be undone", details=errors, hint=hint)

    def _list(self) -> Inventory:
        pods = self._api.call("list", "pods", labelSelector=self._selector)["items"]
        active = [pod for pod in pods if pod["status"].get("phase") not in ("Succeeded", "Failed")]
        return Inventory(self._api.namespace, active, self._api.call("list", "services")["items"])

    # ---- what is possible -------------------------------------------------------------------------------

    def unsupported_reason(self, feature: Feature, cluster_name: str = "") -> str:  # noqa: ARG002
        return "this cluster runs on Kubernetes: rmqkit can only signal its processes and remove their pods"

    def obstacle(self, action: str, process_id: str) -> str:
        restart, replacement = self._obstacles[process_id]
        try:
            if action == "delete":
                self._api.require("delete", "pods")
            elif action == "drain":
                for verb, resource in (("create", "pods/eviction"), ("get", "nodes"), ("patch", "nodes")):
                    self._api.require(verb, resource)
            else:
                is_init = self._signal_obstacle(process_id)
                return (action != "pause" and restart) or (is_init if action != "stop" else "")
        except EngineError as error:
            return "; ".join(filter(None, (error.what, error.hint)))
        return replacement

    def _find_signal_obstacle(self, process_id: str) -> str:
        if not (jvm := self._signal(process_id, "0")[0]):
            raise EngineError(f"no JVM runs in {process_id}")
        if not jvm.startswith("1@"):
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
        now, ended = status.get("state", {}), status.get("lastState", {}).get("terminated", {})
        running, paused, ended = "running" in now, False, now.get("terminated", ended)
        if running:  # Kubernetes notices an exit late, and a pause never
            with suppress(EngineError):
                jvm, paused = self._signal(process_id, "0")
                running = jvm == hold.jvm if (hold := self._holds.get(process_id)) else bool(jvm)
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
        self._begin("kill" if signal == "SIGKILL" else "stop", process_id)
        if not (jvm := self._signal(process_id, signal.removeprefix("SIG"))[0]):
            raise EngineError(f"no JVM runs in {process_id}")
        if process_id not in self._holds:
            ending = threading.Event()
            self._holds[process_id] = _Hold(jvm, ending, _in_background(lambda: self._hold(process_id, jvm, ending)))
        if signal == "SIGKILL":
            self._verify(signal, process_id, lambda state: not state.running)

    def _hold(self, process_id: str, old_jvm: str, ending: threading.Event) -> None:
        """Freeze every JVM that replaces the old one. It takes seconds to open its ports."""
        is_frozen = False
        while not ending.wait(2.0 if is_frozen else 0.2):
            is_frozen = False
            with suppress(EngineError):  # the container is not running yet
                is_frozen = self._signal(process_id, "STOP", old_jvm)[1]

    def start(self, process_id: str) -> None:
        """Resume the new JVM. After repeated exits, Kubernetes waits up to five minutes; a new pod starts at once."""
        if f"frozen/{process_id}" not in self._lease.entries:
            return
        self.unpause(process_id)
        with suppress(EngineError):
            self._verify("a restart", process_id, lambda state: state.running, timeout_s=4.0)
            return
        if self.obstacle("delete", process_id):
            self._say(f"waiting until Kubernetes restarts {process_id}; this may take five minutes")
            self.restart_delay_s = _MAX_BACK_OFF_S
        else:
            self.delete_pod(process_id)

    def pause(self, process_id: str) -> None:
        self._begin("pause", process_id)
        self._signal(process_id, "STOP")
        self._verify("SIGSTOP", process_id, lambda state: state.paused)

    def unpause(self, process_id: str) -> None:
        def resume() -> bool | Pending:
            try:
                return Pending("it is still frozen") if self._signal(process_id, "CONT")[1] else True
            except EngineError as error:
                if "running" not in self._container_status(process_id).get("state", {}):
                    return True
                return Pending(error.what)

        if hold := self._holds.pop(process_id, None):
            hold.ending.set()
            wait([hold.watcher])
        try:
            wait_until(resume, label="it is resumed", timeout_s=_TIMEOUT_S, interval_s=0.2, tolerate=(EngineError,))
        except WaitTimeoutError as error:
            raise EngineError(f"{process_id} could not be resumed: {error.last_seen}") from error
        self._lease.remove(f"frozen/{process_id}")

    def logs(self, process_id: str, *, tail: int | None = 40) -> list[str]:
        """Return the output of the container, after that of the one before it."""
        pod, _, container = process_id.partition("/")
        texts = {}
        for previous in ("true", "false"):
            with _ignoring(HTTPStatus.BAD_REQUEST):  # there is no such container
                text = self._api.call("get", "pods/log", pod, container=container, previous=previous, tailLines=tail)
                texts[text] = text.splitlines()  # both are the same until a container is restarted
        lines = [line for part in texts.values() for line in part]
        return lines[-tail:] if tail else lines

    def log_files(self, process_id: str) -> Iterator[tuple[str, IO[bytes]]]:
        packed = self._api.execute(*process_id.split("/"), "sh", "-c", _PACK_LOGS)
        with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
            for member in archive:
                if member.isfile() and (source := archive.extractfile(member)):
                    yield PurePosixPath(member.name).name, source

    def _begin(self, action: str, process_id: str) -> None:
        if reason := self.obstacle(action, process_id):
            raise EngineError(f"cannot {action} {process_id}: {reason}")
        self._lease.add(f"frozen/{process_id}")

    def _signal(self, process_id: str, signal: str, spared_jvm: str = "") -> tuple[str, bool]:
        """Signal the JVM of a container. Returns its identity, or "" if there is none, and whether it was frozen."""
        pod, _, container = process_id.partition("/")
        output = self._api.execute(pod, container, "sh", "-c", program("signal-jvm.sh"), "sh", signal, spared_jvm)
        jvm, _, state = output.decode(errors="replace").strip().partition(" ")
        return "" if jvm == "none" else jvm, state == "T"

    def _verify(
        self, cause: str, process_id: str, check: Callable[[ProcessState], bool], *, timeout_s: float = _TIMEOUT_S
    ) -> None:
        try:
            wait_until(lambda: check(self.state(process_id)) or Pending(""), label=cause, timeout_s=timeout_s)
        except WaitTimeoutError as error:
            hint = "check that commands in the container run as the user of its JVM"
            raise EngineError(f"{cause} had no effect on {process_id} within {timeout_s:g} s", hint=hint) from error

    def _container_status(self, process_id: str) -> Object:
        pod, _, container = process_id.partition("/")
        statuses = self._api.find("pods", pod).get("status", {}).get("containerStatuses", ())
        return next((status for status in statuses if status["name"] == container), {})

    # ---- pods and nodes ---------------------------------------------------------------------------------

    def delete_pod(self, process_id: str) -> None:
        """Delete a pod with its grace period, and return at once."""
        self._lease.renew()
        self._removed[process_id] = self._api.call("delete", "pods", _pod_of(process_id))["metadata"]["uid"]

    def evict_pod(self, process_id: str, *, timeout_s: float) -> None:
        """Evict a pod. Raises FaultError if its disruption budget does not allow that within ``timeout_s``."""
        pod = _pod_of(process_id)

        def evict() -> bool | Pending:
            self._lease.renew()
            with _ignoring(HTTPStatus.TOO_MANY_REQUESTS):
                eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
                return bool(self._api.call("create", "pods/eviction", pod, eviction))
            return Pending("it is not allowed")

        self._removed[process_id] = self._api.call("get", "pods", pod)["metadata"]["uid"]
        try:
            wait_until(evict, label=f"{pod} is evicted", timeout_s=timeout_s, interval_s=1.0)
        except WaitTimeoutError as error:
            what = f"the disruption budget did not allow the eviction of pod {pod} within {timeout_s:g} s"
            raise FaultError(what, hint=f"see `kubectl -n {self._api.namespace} get pdb,pods`") from error

    def wait_removed(self, *, timeout_s: float) -> None:
        """Wait until the pods that were deleted or evicted are gone. Raises WaitTimeoutError."""

        def probe() -> bool | Pending:
            left = [_name(pod) for pod in self._list().pods if pod["metadata"]["uid"] in self._removed.values()]
            return Pending(f"still there: {', '.join(left)}") if left else True

        wait_until(probe, label="the old pods are gone", timeout_s=timeout_s, interval_s=0.5)

    def cordon(self, node: str) -> None:
        """Make a node unschedulable, unless it is already."""
        if not self._api.call("get", "nodes", node)["spec"].get("unschedulable"):
            self._lease.add(f"cordoned/{node}")
            self._set_cordoned(node, self._api.namespace)

    def uncordon(self, node: str) -> None:
        """Undo :meth:`cordon`. A node that somebody else has cordoned stays so."""
        notes = self._api.find("nodes", node).get("metadata", {}).get("annotations", {})
        if notes.get(_CORDONED_FOR) == self._api.namespace:
            self._set_cordoned(node, None)
        self._lease.remove(f"cordoned/{node}")

    def _set_cordoned(self, node: str, namespace: str | None) -> None:
        body = {"metadata": {"annotations": {_CORDONED_FOR: namespace}}, "spec": {"unschedulable": bool(namespace)}}
        self._api.call("patch", "nodes", node, body)


def _pod_of(process_id: str) -> str:
    return process_id.partition("/")[0]


def find_obstacles(pod: Object, container: Object, *, address: str, store: str) -> tuple[str, str]:
    """Return why a container must not be restarted, and why its pod must not be replaced; "" if it may."""
    name, spec = f"pod {_name(pod)}", pod["spec"]
    mounts = [item for item in container.get("volumeMounts", ()) if Path(store).is_relative_to(item["mountPath"])]
    mount: Object = max(mounts, key=lambda item: len(item["mountPath"]), default={})
    volume: Object = next((item for item in spec.get("volumes", ()) if item["name"] == mount.get("name")), {})
    if store and not volume:
        return (f"{name} would lose its data, because {store} is not on a volume",) * 2
    if spec["restartPolicy"] != "Always":
        return (f"{name} would stay down, because its restartPolicy is {spec['restartPolicy']}",) * 2
    is_pinned = "hostPath" in volume and "nodeSelector" in spec
    if store and "persistentVolumeClaim" not in volume and not is_pinned:
        return "", f"{name} would lose its data, because {store} is not on a persistent volume"
    if not any(owner["kind"] == "StatefulSet" for owner in pod["metadata"].get("ownerReferences", ())):
        return "", f"{name} would not come back under its name, because it does not belong to a StatefulSet"
    if parse_address(address)[0] == pod["status"].get("podIP") and not spec.get("hostNetwork"):
        return "", f"{name} would come back under another address; set brokerIP1 to its DNS name"
    return "", ""


# ---- attaching -------------------------------------------------------------------------------------------------------

_NO_CONSENT: Final = "a namespace is read-only without --allow-faults (--rmq-allow-faults)"


@contextmanager
def attach_namespace(
    namespace: str,
    *,
    context: str | None = None,
    selector: str | None = None,
    allow_faults: bool = False,
    for_logs: bool = False,
    settings: Settings | None = None,
    say: Callable[[str], None] = print_to_stderr,
) -> Iterator[Cluster]:
    """Attach to the cluster in a Kubernetes namespace, after undoing the faults that a killed run has left there.

    ``context`` is one of the kubeconfig; without a kubeconfig, a pod uses its service account. ``selector`` is a label
    selector for the pods. With ``allow_faults``, the cluster must be labelled as staging; the block begins when it is
    healthy, and ends when it has recovered. ``for_logs`` gives access to the logs of a read-only cluster. ``settings``
    replaces the ``RMQKIT_*`` variables for the timeout, credentials and TLS. ``say`` is called with the context and the
    namespace first, and with warnings.

    Raises MachineError (no client, kubeconfig, connection or permission), NotFoundError, ClusterError,
    ReadOnlyClusterError (not staging), or FaultError (another run is injecting faults).
    """
    settings = settings or Settings.read(environ=os.environ)
    with sigterm_as_exception(), ExitStack() as stack:
        backend = stack.enter_context(KubernetesBackend(namespace, context=context, selector=selector, say=say))
        backend.undo_abandoned()
        nameservers = backend.nameservers()
        pool = stack.enter_context(ChannelPool(security=backend.access(settings)))
        process_ids = [backend.adopt(address) for address in nameservers]
        if allow_faults:
            backend.check_consent()  # before the lease is written; the brokers are not known yet
            backend.allow_faults()
            peer_set, stores = _wait_for_brokers(pool, nameservers, timeout_s=settings.timeout_s)
        else:
            peer_set, stores = discover(pool, nameservers), {}
        peers = []
        for peer in peer_set.peers:
            address = peer.address or peer.leadership_address
            process_ids.append(process_id := backend.adopt(address, store=stores.get(address, "")))
            peers.append(replace(peer, service=process_id.replace("/", ".")))
        cluster = Cluster(
            peer_set=replace(peer_set, peers=tuple(peers)),
            nameservers=nameservers,
            pool=pool,
            backend=backend,
            name=namespace,
            process_ids={each.replace("/", "."): each for each in process_ids if each and (allow_faults or for_logs)},
            timeout_s=settings.timeout_s,
            read_only_reason="" if allow_faults else _NO_CONSENT,
        )
        if pool.security.tunnel is not None:
            # An interceptor of its own, so that message faults do not hit these clients.
            relay = partial(intercept, copy.copy(cluster), stable_address=False, say=say)
            cluster.forward = cache(lambda: stack.enter_context(relay()).namesrv_addr)
        if allow_faults:
            backend.check_consent()
            cluster.wait_ready()
        yield cluster
        cluster.wait_recovered()


def _wait_for_brokers(
    pool: ChannelPool, nameservers: Sequence[str], *, timeout_s: float
) -> tuple[PeerSet, dict[str, str]]:
    """Wait until every broker answers. Returns them, and the folder of the store at each address."""

    def probe() -> tuple[PeerSet, dict[str, str]] | Pending:
        peer_set, stores = discover(pool, nameservers), {}
        for peer in peer_set.peers:
            if peer.address is None:
                return Pending(f"{peer.group}/{peer.id} is not registered, or does not answer")
            stores[peer.address] = BrokerClient(pool, peer.address).config()["storePathRootDir"]
        return peer_set, stores

    tolerate = (ClusterError, TransportError)
    return wait_until(probe, label="every broker answers", timeout_s=timeout_s, interval_s=1.0, tolerate=tolerate)
