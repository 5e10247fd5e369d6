"""The backend for a cluster in a Kubernetes namespace: find its pods, reach their ports, break them, and undo that."""

from __future__ import annotations

import copy
import io
import json
import os
import re
import select
import shlex
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from http import HTTPStatus
from pathlib import Path, PurePosixPath
from typing import IO, Any, ClassVar, Final, NamedTuple
from urllib.parse import quote, unquote, urlencode, urlsplit
from urllib.request import proxy_bypass

from cachetools.func import ttl_cache

from rmqkit.client.access import access_of
from rmqkit.client.broker import BrokerClient
from rmqkit.client.nameserver import NameServerClient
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
from rmqkit.resources import program, remove_stale_files
from rmqkit.settings import Settings
from rmqkit.signals import signals_deferred, sigterm_as_exception
from rmqkit.spec.broker_conf import DATA_DIR
from rmqkit.spec.layout import LABEL_ENVIRONMENT, LABEL_HOST, LABEL_STARTED_FROM
from rmqkit.transport.connect import ClientSecurity, dial, parse_address
from rmqkit.transport.pool import ChannelPool
from rmqkit.waiting import Pending, wait_until

Object = dict[str, Any]
"""A Kubernetes object as JSON."""

_TIMEOUT_S: Final = 15.0
_ROLE_HINT: Final = "docs/kubernetes.md#permissions has the Role that rmqkit needs"

# ---- the API server --------------------------------------------------------------------------------------------------

_METHODS: Final = {"get": "GET", "list": "GET", "create": "POST", "patch": "PATCH", "delete": "DELETE"}
_PATCH_TYPE: Final = "application/merge-patch+json"


class _ApiError(EngineError):
    """``status`` is that of HTTP: 0 without an answer, and 200 if a command failed in a pod."""

    def __init__(self, what: str, *, status: int = 0, hint: str = "") -> None:
        super().__init__(what, hint=hint)
        self.status = status


class _Api:
    """Requests for one namespace, in the terms of RBAC: a verb, and a resource such as ``pods/log``.

    The official client provides the settings and the credentials. Its generated methods are not used, because their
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
            is_safe = isinstance(error, config.ConfigException | OSError)  # others may quote a secret
            what = f"{source} cannot be used: {error if is_safe else 'it is not valid'}"
            raise MachineError(what, hint="see `kubectl config get-contexts`") from None
        self.place = f"namespace {namespace} of context {context or 'in-cluster'}"
        self.kubectl = shlex.join(["kubectl", *(["--context", context] if context else [])])
        """The beginning of a command in a hint."""
        self.server = self._config.host.rstrip("/")
        self._config.proxy = _proxy_for(self.server, self._config.proxy)
        self._http = client.ApiClient(self._config).rest_client.pool_manager
        self._headers = ttl_cache(ttl=30.0)(self._authorization)

    def close(self) -> None:
        self._http.clear()

    def call(self, verb: str, resource: str, name: str = "", body: object = None, **query: object) -> Any:
        """Return the answer as JSON, or else as text. Raises EngineError."""
        import urllib3  # noqa: PLC0415 - it comes with the extra

        busy = (429, 500, 502, 503, 504)
        try:
            answer = self._http.request(
                _METHODS[verb],
                self._url(resource, name, query),
                body=None if body is None else json.dumps(body),
                headers=self._headers() | {"content-type": _PATCH_TYPE if verb == "patch" else "application/json"},
                timeout=urllib3.Timeout(connect=5.0, read=_TIMEOUT_S),
                retries=urllib3.Retry(
                    3,
                    read=1,
                    allowed_methods=("GET", "PATCH"),
                    status_forcelist=busy,
                    backoff_factor=0.5,
                    raise_on_status=False,
                ),
                redirect=False,
            )
        except urllib3.exceptions.HTTPError as error:
            cause = getattr(error, "reason", error)
            what = f"the API server {self.server} does not answer: {cause.__cause__ or cause}"
            raise _ApiError(what, hint=f"check the connection with `{self.kubectl} cluster-info`") from error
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
        """Open a WebSocket. The first byte of each message is its channel."""
        import websocket  # noqa: PLC0415 - it comes with the extra

        config, proxy = self._config, urlsplit(self._config.proxy or "")
        tls = {"ca_certs": config.ssl_ca_cert, "certfile": config.cert_file, "keyfile": config.key_file}
        tls["server_hostname"] = config.tls_server_name
        tls["cert_reqs"] = ssl.CERT_REQUIRED if config.verify_ssl else ssl.CERT_NONE
        try:
            stream: Any = websocket.create_connection(
                self._url(resource, pod, query).replace("http", "ws", 1),
                _TIMEOUT_S,
                header=self._headers(),
                subprotocols=["v4.channel.k8s.io"],
                sslopt=tls,
                redirect_limit=0,
                http_proxy_host=proxy.hostname,
                http_proxy_port=proxy.port or 80,
                http_no_proxy=None if proxy.hostname else ["*"],
                http_proxy_auth=proxy.username and (unquote(proxy.username), unquote(proxy.password or "")),
            )
            try:
                yield stream
            finally:
                stream.shutdown()
        except websocket.WebSocketBadStatusException as error:
            raise self._error("get and create", resource, error.status_code, error.resp_body or b"") from error
        except (websocket.WebSocketException, OSError) as error:
            raise _ApiError(f"the connection to pod {pod} failed: {error}") from error

    def execute(self, process_id: str, *command: str) -> bytes:
        """Run a command in a container, and return its output. Raises EngineError if there is none."""
        pod, _, container = process_id.partition("/")
        _, output, errors, status = channels = [bytearray() for _ in range(4)]
        with self.stream("pods/exec", pod, container=container, command=command, stdout=1, stderr=1) as stream:
            while not status and (message := stream.recv()):
                channels[message[0]].extend(message[1:])
        if not output:
            raise _ApiError(f"a command failed in pod {pod}: {_message(errors or status)}", status=HTTPStatus.OK)
        return bytes(output)

    def _authorization(self) -> dict[str, str]:
        """Return the header with the token. This may run a credential plugin."""
        return {item["key"]: " ".join(item["value"].split()) for item in self._config.auth_settings().values()}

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
        if status == HTTPStatus.UNAUTHORIZED or "system:anonymous" in message:
            hint = f"log in again; `{self.kubectl} auth whoami` shows whether a credential plugin fails"
            return _ApiError(f"{self.server} does not accept your credentials", hint=hint)
        # Quotas and admission policies use this status, too.
        if status == HTTPStatus.FORBIDDEN and (not body or " cannot " in message):
            what = {"nodes": "nodes", "namespaces": self.place}.get(resource, f"{resource} in {self.place}")
            return _ApiError(f"you lack permission to {verb} {what}", status=status, hint=_ROLE_HINT)
        return _ApiError(f"could not {verb} {resource} in {self.place}: {message}", status=status)


def _proxy_for(server: str, proxy: str | None) -> str | None:
    """Return the URL of the proxy as kubectl reads it. Raises MachineError unless WebSockets can use it."""
    host = urlsplit(server).hostname or ""
    if not proxy or host in ("127.0.0.1", "localhost", "::1") or proxy_bypass(host):
        return None
    scheme, _, address = proxy.rpartition("://")
    if scheme not in ("", "http"):
        raise MachineError(f"rmqkit cannot reach {server} through a {scheme}:// proxy", hint="use an http:// proxy")
    return f"http://{address}"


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


def _in_background(function: Callable[..., None], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=function, args=arguments, name="rmqkit-kubernetes", daemon=True)
    thread.start()
    return thread


# ---- addresses -------------------------------------------------------------------------------------------------------

_NAMESERVER: Final = re.compile(r"name-?(srv|serv)")
_NAMESERVER_PORT: Final = 9876
_BINARY, _CLOSE = 2, 8  # opcodes of RFC 6455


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
        """Return the most stable address of each NameServer: the pods with port 9876, or else by container name."""
        found = [(pod, _NAMESERVER_PORT) for pod in self.pods if _NAMESERVER_PORT in _ports(pod).values()] or [
            (pod, container["ports"][0]["containerPort"] if container.get("ports") else _NAMESERVER_PORT)
            for pod in self.pods
            for container in pod["spec"]["containers"]
            if _NAMESERVER.search(container["name"])
        ]
        return [address for pod, port in found if (address := self._own_address(pod, port))]

    def _own_address(self, pod: Object, port: int) -> str:
        names = [f"{name}.{self.namespace}.svc" for name in (*map(_name, self.services), _dns_name(pod)) if name]
        ip = pod["status"].get("podIP", "")
        for host in [ip] if pod["spec"].get("hostNetwork") else [*names, ip]:
            address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            if host and self.resolve(address) == [(pod, port)]:
                return address
        return ""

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
                attempt = Future()
                _in_background(self._forward, address, attempt)
            try:
                return attempt.result(timeout_s)
            except RmqkitError as error:
                reason = error.what
            except TimeoutError:
                reason = "no answer to the connection request"
                if self._late.setdefault(address, attempt) is not attempt:
                    attempt.add_done_callback(_discard)
        what = f"cannot connect to {address} ({reason})"
        hint = f"see `{self._api.kubectl} -n {self._api.namespace} get pods`"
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


# ---- the lease -------------------------------------------------------------------------------------------------------


class _Lease:
    """Lets one process at a time break a namespace, and lists what has to be undone if that process is killed."""

    NAME: Final = "rmqkit"
    UNDO: Final = "rmqkit.undo"
    RENEW_S: Final = 2.0
    DURATION_S: Final = 20

    def __init__(self, api: _Api, say: Callable[[str], None]) -> None:
        self._api, self._say = api, say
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
                details=[f"started from {lease['metadata'].get('annotations', {}).get(LABEL_STARTED_FROM)}"],
                hint="wait until it has ended, or use another namespace",
            )
        for verb in ("patch", "delete"):
            self._api.require(verb, "leases", self.NAME)
        metadata = {"name": self.NAME, "annotations": {LABEL_STARTED_FROM: me.started_from}}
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

    def check(self) -> Object:
        """Return the lease. Raises ReadOnlyClusterError or FaultError unless this process holds it."""
        if not self._holder:
            raise ReadOnlyClusterError(f"faults are not allowed in {self._api.place}")
        lease = self._api.find("leases", self.NAME)
        if lease.get("spec", {}).get("holderIdentity") != self._holder:
            hint = "this happens if a run is suspended or loses its connection; start it again"
            raise FaultError(f"another command has undone the faults of this run in {self._api.place}", hint=hint)
        return lease

    def renew(self) -> Object:
        with self._lock:
            lease = self.check()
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
        if host in ("", Owner.current().host):
            return bool(host) and Owner(pid, host).alive
        self._say(f"checking whether another run is still injecting faults; this takes up to {self.DURATION_S} s")
        return _becomes_true(lambda: self._api.find("leases", self.NAME) != lease, timeout_s=self.DURATION_S)


def _becomes_true(condition: Callable[[], object], *, timeout_s: float = _TIMEOUT_S) -> bool:
    with suppress(WaitTimeoutError):
        return bool(wait_until(lambda: condition() or Pending("no"), label="", timeout_s=timeout_s, interval_s=0.2))
    return False


# ---- the backend -----------------------------------------------------------------------------------------------------

_CORDONED_FOR: Final = "rmqkit.cordoned-for"
_PERMISSIONS: Final = {
    "delete": [("delete", "pods")],
    "drain": [("create", "pods/eviction"), ("get", "nodes"), ("patch", "nodes")],
}
_MAX_BACK_OFF_S: Final = 300.0
_TAIL_LOGS: Final = (
    f'cd {DATA_DIR}/logs || cd "$HOME/logs" || exit; for file in *.log */*.log; do '
    r"""[ -s "$file" ] && printf '\0%s\n' "$file" && tail -c 2000000 "$file" | tr -d '\0'; done"""
)


class Obstacles(NamedTuple):
    """Why a container must not be restarted, and why its pod must not be replaced; "" if it may."""

    restart: str = ""
    replacement: str = ""


@dataclass(frozen=True, slots=True)
class _Hold:
    """Keeps a process down. ``jvm`` identifies the JVM that received the signal."""

    jvm: str
    ending: threading.Event
    watcher: threading.Thread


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
        self._lease = _Lease(self._api, self._say)
        self._holds: dict[str, _Hold] = {}
        self._removed: set[str] = set()
        """The uid of each pod that was deleted or evicted."""
        self._obstacles: dict[str, Obstacles] = {}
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
        instances = sorted({_labels(inventory.resolve(address)[0][0]).get(key, "") for address in addresses})
        if len(instances) > 1:
            what = f"there are several clusters in {self._api.place}: {', '.join(instances)}"
            raise NotFoundError(what, hint=f"choose one: --selector {key}={instances[-1]} (--rmq-selector)")
        return addresses

    def adopt(self, address: str, *, stores: Sequence[str] = ()) -> str:
        """Return the id of the process at an address; "" unless it leads to exactly one container.

        ``stores`` are the folders whose data must not be lost.
        """
        if len(found := self._inventory().resolve(address)) != 1:
            return ""
        pod, port = found[0]
        containers = pod["spec"]["containers"]
        containers = (
            [item for item in containers if any(port == each["containerPort"] for each in item.get("ports", ()))]
            or [item for item in containers if "broker" in item["name"] or _NAMESERVER.search(item["name"])]
            or containers
        )
        if len(containers) != 1:
            return ""
        process_id = f"{_name(pod)}/{containers[0]['name']}"
        self._obstacles[process_id] = find_obstacles(pod, containers[0], address=address, stores=stores)
        return process_id

    def check_consent(self, addresses: Iterable[str]) -> None:
        """Raise ReadOnlyClusterError unless each pod or its namespace is labelled as staging, and neither otherwise."""
        namespace, place, label = self._api.namespace, self._api.place, f"{LABEL_ENVIRONMENT}=staging"
        of_namespace = self._api.call("get", "namespaces", namespace)
        for address in addresses:
            if len(found := self._inventory().resolve(address)) != 1:
                what = f"the server at {address} is not one of the pods in {place}, so the cluster is read-only"
                raise ReadOnlyClusterError(what, hint="the namespace and the selector must cover the whole cluster")
            pod = found[0][0]
            environments = {_labels(item).get(LABEL_ENVIRONMENT) for item in (pod, of_namespace)} - {None}
            if not environments:
                hint = f"if tests may break this cluster: {self._api.kubectl} label namespace {namespace} {label}"
                raise ReadOnlyClusterError(f"{place} is not labelled as staging, so it is read-only", hint=hint)
            if others := environments - {"staging"}:
                what = f"pod {_name(pod)} in {place} is labelled as {others.pop()}, so it is read-only"
                raise ReadOnlyClusterError(what, hint=f"use a cluster that has the label {label}")

    def allow_faults(self) -> None:
        """Reserve the namespace for the faults of this process. Raises FaultError if another run is using it."""
        self._api.require("get", "pods")  # without it, a fault could be injected, but not checked
        self._lease.acquire(only_if_abandoned=False)
        self._undo(announce=True)

    def undo_abandoned(self) -> None:
        """Undo the faults of a run that was killed, if the user has the permissions, and remove its files."""
        remove_stale_files()
        with _ignoring(HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT), suppress(FaultError):
            self._lease.acquire(only_if_abandoned=True)
        if self._lease.is_held:
            try:
                self._undo(announce=True)
            except RmqkitError as error:
                self._say(f"warning: {error}")
            self._lease.release()
            self._lease = _Lease(self._api, self._say)

    def _undo(self, *, announce: bool = False) -> None:
        errors = []
        for entry in sorted(self._lease.entries):
            change, _, name = entry.partition("/")
            undo = self.uncordon if change == "cordoned" else self.unpause
            try:
                undo(name)
            except RmqkitError as error:
                errors.append(f"{name} may still be {change}: {error.what}")
            else:
                if announce:
                    self._say(f"reverted a fault that a killed run had left: {name} was {change}")
        if errors:
            hint = "the next command for this namespace, such as `rmqkit status`, tries again"
            raise FaultError(f"a fault in {self._api.place} could not be undone", details=errors, hint=hint)

    def _list(self) -> Inventory:
        pods = self._api.call("list", "pods", labelSelector=self._selector)["items"]
        active = [pod for pod in pods if pod["status"].get("phase") not in ("Succeeded", "Failed")]
        return Inventory(self._api.namespace, active, self._api.call("list", "services")["items"])

    # ---- what is possible -------------------------------------------------------------------------------

    def unsupported_reason(self, feature: Feature, cluster_name: str = "") -> str:  # noqa: ARG002
        return "this cluster runs on Kubernetes: rmqkit can only signal its processes and remove their pods"

    def obstacle(self, action: str, process_id: str) -> str:
        if action == "transfer":  # the other actions check the lease when they begin
            return "" if self._lease.is_held else _NO_CONSENT
        obstacles = self._obstacles[process_id]
        try:
            for verb, resource in _PERMISSIONS.get(action, ()):
                self._api.require(verb, resource)
            if action in _PERMISSIONS:
                return obstacles.replacement
            pid_1 = self._signal_obstacle(process_id)
        except _ApiError as error:
            if error.status not in (HTTPStatus.FORBIDDEN, HTTPStatus.OK):  # a lost connection is not a reason
                raise
            return "; ".join(filter(None, (error.what, error.hint)))
        return {"kill": obstacles.restart or pid_1, "stop": obstacles.restart, "pause": pid_1}[action]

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
            self._holds[process_id] = _Hold(jvm, ending, _in_background(self._hold, process_id, jvm, ending))
        if signal == "SIGKILL":
            self._verify(signal, process_id, lambda state: not state.running)

    def _hold(self, process_id: str, old_jvm: str, ending: threading.Event) -> None:
        """Freeze every JVM that replaces the old one. It takes seconds to open its ports."""
        is_frozen = False
        while not self._signal_obstacle(process_id) and not ending.wait(2.0 if is_frozen else 0.2):
            is_frozen = False
            with suppress(RmqkitError):  # the container is not running yet, or another command has undone the fault
                self._lease.check()
                is_frozen = self._signal(process_id, "STOP", old_jvm)[1]

    def start(self, process_id: str) -> None:
        """Resume the new JVM. After repeated exits, Kubernetes waits up to five minutes; a new pod starts at once."""
        if f"frozen/{process_id}" not in self._lease.entries:
            return
        self.unpause(process_id)
        if _becomes_true(lambda: self.state(process_id).running, timeout_s=4.0):
            return
        status = self._container_status(process_id)
        is_delayed = status.get("restartCount") and "running" not in status["state"]
        if is_delayed and not self.obstacle("delete", process_id):
            self._say(f"deleting pod {_pod_of(process_id)}, because Kubernetes delays the restart of its container")
            self.delete_pod(process_id)
        else:
            self._say(f"waiting until Kubernetes restarts {process_id}")
            self.restart_delay_s = _MAX_BACK_OFF_S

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
            hold.watcher.join()
        try:
            wait_until(resume, label="it is resumed", timeout_s=_TIMEOUT_S, interval_s=0.2, tolerate=(EngineError,))
        except WaitTimeoutError as error:
            hint = "check its node; the next command for this namespace tries again"
            raise FaultError(f"{process_id} could not be resumed: {error.last_seen}", hint=hint) from error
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
        for part in self._api.execute(process_id, "sh", "-c", _TAIL_LOGS).split(b"\0")[1:]:
            name, _, content = part.partition(b"\n")
            yield PurePosixPath(name.decode(errors="replace")).name, io.BytesIO(content)

    def _begin(self, action: str, process_id: str) -> None:
        if reason := self.obstacle(action, process_id):
            raise EngineError(f"cannot {action} {process_id}: {reason}")
        self._lease.add(f"frozen/{process_id}")

    def _signal(self, process_id: str, signal: str, spared_jvm: str = "") -> tuple[str, bool]:
        """Signal the JVM of a container. Returns its identity, or "" if there is none, and whether it was frozen."""
        output = self._api.execute(process_id, "sh", "-c", program("signal-jvm.sh"), "sh", signal, spared_jvm)
        jvm, _, state = output.decode(errors="replace").strip().partition(" ")
        return "" if jvm == "none" else jvm, state == "T"

    def _verify(self, signal: str, process_id: str, check: Callable[[ProcessState], bool]) -> None:
        if not _becomes_true(lambda: check(self.state(process_id))):
            what = f"{signal} had no effect on {process_id} within {_TIMEOUT_S:g} s"
            raise EngineError(what, hint="the JVM may be waiting for its disk, or its node may be down")

    def _container_status(self, process_id: str) -> Object:
        pod, _, container = process_id.partition("/")
        statuses = self._api.find("pods", pod).get("status", {}).get("containerStatuses", ())
        return next((status for status in statuses if status["name"] == container), {})

    # ---- pods and nodes ---------------------------------------------------------------------------------

    def delete_pod(self, process_id: str) -> None:
        """Delete a pod with its grace period, and return at once."""
        self._lease.check()
        self._removed.add(self._api.call("delete", "pods", _pod_of(process_id))["metadata"]["uid"])

    def evict_pod(self, process_id: str, *, timeout_s: float) -> None:
        """Evict a pod. Raises FaultError if its disruption budget does not allow that within ``timeout_s``."""
        pod = _pod_of(process_id)

        def evict() -> bool | Pending:
            self._lease.check()
            with _ignoring(HTTPStatus.TOO_MANY_REQUESTS):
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
        """Wait until the pods that were deleted or evicted are gone. Raises WaitTimeoutError."""

        def probe() -> bool | Pending:
            left = [_name(pod) for pod in self._list().pods if pod["metadata"]["uid"] in self._removed]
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


def find_obstacles(pod: Object, container: Object, *, address: str, stores: Sequence[str]) -> Obstacles:
    """Check that a process would come back at its address, and with the data in the folders ``stores``."""
    name, spec = f"pod {_name(pod)}", pod["spec"]
    is_pinned = bool(spec.get("nodeSelector", {}).keys() & {"kubernetes.io/hostname", LABEL_HOST})
    restart = replacement = ""
    if parse_address(address)[0] == pod["status"].get("podIP") and not (spec.get("hostNetwork") and is_pinned):
        replacement = f"{name} would come back at a different address; set brokerIP1 to its DNS name"
    if not any(owner["kind"] == "StatefulSet" for owner in pod["metadata"].get("ownerReferences", ())):
        replacement = f"{name} would not come back under its name, because it does not belong to a StatefulSet"
    if spec["restartPolicy"] != "Always":
        restart = f"{name} would stay down, because its restartPolicy is {spec['restartPolicy']}"
    for store in stores:
        mounts = [item for item in container.get("volumeMounts", ()) if Path(store).is_relative_to(item["mountPath"])]
        mount: Object = max(mounts, key=lambda item: len(item["mountPath"]), default={})
        volume: Object = next((item for item in spec.get("volumes", ()) if item["name"] == mount.get("name")), {})
        if not volume:
            restart = f"{name} would lose its data, because {store} is not on a volume"
        elif "persistentVolumeClaim" not in volume and not ("hostPath" in volume and is_pinned):
            replacement = f"{name} would lose its data, because {store} is not on a persistent volume"
    return Obstacles(restart, restart or replacement)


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
    """Attach to the cluster in a Kubernetes namespace. Faults left by a killed run are undone first.

    ``context`` names a context of the kubeconfig; without a kubeconfig, a pod uses its service account. ``selector``
    selects pods by label. With ``allow_faults``, the cluster must be labelled as staging; the block begins when it is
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
        if allow_faults:
            backend.check_consent(nameservers)  # before the lease is written
            backend.allow_faults()
            peer_set, stores = _wait_for_servers(pool, nameservers, timeout_s=settings.timeout_s)
            backend.check_consent(stores)
        else:
            peer_set, stores = discover(pool, nameservers), {}
        process_ids = [backend.adopt(address, stores=stores.get(address, ())) for address in nameservers]
        peers = []
        for peer in peer_set.peers:
            address = peer.address or peer.leadership_address
            process_ids.append(process_id := backend.adopt(address, stores=stores.get(address, ())))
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
            cluster.wait_ready()
        yield cluster
        cluster.wait_recovered()


def _wait_for_servers(
    pool: ChannelPool, nameservers: Sequence[str], *, timeout_s: float
) -> tuple[PeerSet, dict[str, list[str]]]:
    """Wait until every broker and NameServer answers. Returns the brokers, and the stores at each address."""

    def probe() -> tuple[PeerSet, dict[str, list[str]]] | Pending:
        peer_set, stores = discover(pool, nameservers), {}
        for peer in peer_set.peers:
            if peer.address is None:
                return Pending(f"{peer.group}/{peer.id} is not registered, or does not answer")
            config = BrokerClient(pool, peer.address).config()
            log = "storePathDLedgerCommitLog" if peer_set.replication.has_raft else "storePathCommitLog"
            stores[peer.address] = [config[key] for key in ("storePathRootDir", log) if config.get(key)]
        for address in nameservers:
            nameserver = NameServerClient(pool, address)
            for broker in nameserver.cluster_info().brokers.values():
                if silent := set(broker.addresses.values()) - stores.keys():
                    return Pending(f"{min(silent)} is registered, but does not answer")
            if (config := nameserver.config()).get("enableControllerInNamesrv") == "true":
                home = PurePosixPath(config["kvConfigPath"]).parent.parent
                stores[address] = [config.get("controllerStorePath") or f"{home}/DLedgerController"]
        return peer_set, stores

    tolerate = (ClusterError, TransportError)
    return wait_until(probe, label="every server answers", timeout_s=timeout_s, interval_s=1.0, tolerate=tolerate)
