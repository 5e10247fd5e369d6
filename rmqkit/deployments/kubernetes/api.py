"""The client for the API server: requests, WebSockets, and their errors."""

import json
import os
import re
import shlex
import ssl
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from http import HTTPStatus
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote, urlencode, urlsplit
from urllib.request import proxy_bypass

from cachetools.func import ttl_cache

from rmqkit.errors import (
    EngineError,
    MachineError,
    UsageError,
    WaitTimeoutError,
)
from rmqkit.resources import install_extra_command
from rmqkit.waiting import Pending, wait_until

Object = dict[str, Any]
"""A Kubernetes object as JSON."""

TIMEOUT_S: Final = 15.0
_ROLE_HINT: Final = "docs/kubernetes.md#permissions has the Role that rmqkit needs"
_METHODS: Final = {"get": "GET", "list": "GET", "create": "POST", "patch": "PATCH", "delete": "DELETE"}
_PATCH_TYPE: Final = "application/merge-patch+json"


class ApiError(EngineError):
    """A request failed. ``status`` is that of HTTP, or 0 without an answer."""

    def __init__(self, what: str, *, status: int = 0, hint: str = "") -> None:
        super().__init__(what, hint=hint)
        self.status = status


class CommandError(EngineError):
    """A command failed in a container."""


class Api:
    """Requests for one namespace, in the terms of RBAC: a verb, and a resource such as ``pods/log``.

    The official client provides the settings and the credentials. Its generated methods are not used, because their
    streams are not thread-safe, have no time limit, and swallow Ctrl-C. kr8s forwards a port only by listening on a
    local one, through which every user of this machine could reach the brokers.
    """

    def __init__(self, namespace: str, context: str | None) -> None:
        try:
            from kubernetes import client, config  # noqa: PLC0415 - an extra
        except ImportError as error:
            hint = install_extra_command("kubernetes")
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
            reason = error if is_safe else "it is not valid"
            raise MachineError(f"{source} cannot be used: {reason}", hint="see `kubectl config get-contexts`") from None
        self.place = f"namespace {namespace} of context {context or 'in-cluster'}"
        self.kubectl = f"kubectl --context {shlex.quote(context)}" if context else "kubectl"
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

        retries = urllib3.Retry(
            3,
            read=1,
            allowed_methods=("GET", "PATCH"),
            status_forcelist=(429, 500, 502, 503, 504),
            backoff_factor=0.5,
            raise_on_status=False,
        )
        content_type = _PATCH_TYPE if verb == "patch" else "application/json"
        try:
            answer = self._http.request(
                _METHODS[verb],
                self._url(resource, name, query),
                body=None if body is None else json.dumps(body),
                headers=self._headers() | {"content-type": content_type},
                timeout=urllib3.Timeout(connect=5.0, read=TIMEOUT_S),
                retries=retries,
                redirect=False,
            )
        except urllib3.exceptions.HTTPError as error:
            cause = getattr(error, "reason", error)
            what = f"the API server {self.server} does not answer: {cause.__cause__ or cause}"
            raise ApiError(what, hint=f"check the connection with `{self.kubectl} cluster-info`") from error
        if answer.status >= HTTPStatus.MULTIPLE_CHOICES:
            raise self._error(verb, resource, answer.status, answer.data)
        if "json" in answer.headers.get("content-type", ""):
            return json.loads(answer.data)
        return answer.data.decode(errors="replace")

    def find(self, resource: str, name: str) -> Object:
        """Return an object; an empty one if it does not exist."""
        with ignoring(HTTPStatus.NOT_FOUND):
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

        tls = {
            "ca_certs": self._config.ssl_ca_cert,
            "certfile": self._config.cert_file,
            "keyfile": self._config.key_file,
            "server_hostname": self._config.tls_server_name,
            "cert_reqs": ssl.CERT_REQUIRED if self._config.verify_ssl else ssl.CERT_NONE,
        }
        try:
            stream: Any = websocket.create_connection(
                self._url(resource, pod, query).replace("http", "ws", 1),
                TIMEOUT_S,
                header=self._headers(),
                subprotocols=["v4.channel.k8s.io"],
                sslopt=tls,
                redirect_limit=0,
                **_websocket_proxy(self._config.proxy),
            )
            try:
                yield stream
            finally:
                stream.shutdown()
        except websocket.WebSocketBadStatusException as error:
            raise self._error("get and create", resource, error.status_code, error.resp_body or b"") from error
        except (websocket.WebSocketException, OSError) as error:
            raise ApiError(f"the connection to pod {pod} failed: {error}") from error

    def execute(self, process_id: str, *command: str) -> bytes:
        """Run a command in a container, and return its output. Raises EngineError if there is none."""
        pod, _, container = process_id.partition("/")
        channels = [bytearray() for _ in range(4)]
        _stdin, output, errors, status = channels
        with self.stream("pods/exec", pod, container=container, command=command, stdout=1, stderr=1) as stream:
            while not status:
                message = stream.recv()
                if not message:
                    break
                channels[message[0]].extend(message[1:])
        if not output:
            raise CommandError(f"a command failed in pod {pod}: {_message(errors or status)}")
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
        parameters = {key: value for key, value in query.items() if value is not None}
        return f"{path}?{urlencode(parameters, doseq=True)}"

    def _error(self, verb: str, resource: str, status: int, body: bytes) -> ApiError:
        message = _message(body) or f"HTTP {status}"
        if status == HTTPStatus.UNAUTHORIZED or "system:anonymous" in message:
            hint = f"log in again; `{self.kubectl} auth whoami` shows whether a credential plugin fails"
            return ApiError(f"{self.server} does not accept your credentials", hint=hint)
        # Quotas and admission policies use this status, too.
        if status == HTTPStatus.FORBIDDEN and (not body or " cannot " in message):
            what = {"nodes": "nodes", "namespaces": self.place}.get(resource, f"{resource} in {self.place}")
            return ApiError(f"you lack permission to {verb} {what}", status=status, hint=_ROLE_HINT)
        return ApiError(f"could not {verb} {resource} in {self.place}: {message}", status=status)


def _proxy_for(server: str, proxy: str | None) -> str | None:
    """Return the URL of the proxy as kubectl reads it. Raises MachineError unless WebSockets can use it."""
    host = urlsplit(server).hostname or ""
    if not proxy or host in ("127.0.0.1", "localhost", "::1") or proxy_bypass(host):
        return None
    scheme, _, address = proxy.rpartition("://")
    if scheme not in ("", "http"):
        raise MachineError(f"rmqkit cannot reach {server} through a {scheme}:// proxy", hint="use an http:// proxy")
    return f"http://{address}"


def _websocket_proxy(url: str | None) -> dict[str, Any]:
    """Return the proxy options of websocket-client."""
    if url is None:
        return {"http_no_proxy": ["*"]}
    proxy = urlsplit(url)
    options: dict[str, Any] = {"http_proxy_host": proxy.hostname, "http_proxy_port": proxy.port or 80}
    if proxy.username:
        options["http_proxy_auth"] = (unquote(proxy.username), unquote(proxy.password or ""))
    return options


def _message(body: bytes | bytearray) -> str:
    with suppress(ValueError, KeyError, TypeError):
        return str(json.loads(body)["message"])
    return body.decode(errors="replace").strip()[:300]


@contextmanager
def ignoring(*statuses: int) -> Iterator[None]:
    """Suppress an ApiError with one of these HTTP statuses."""
    try:
        yield
    except ApiError as error:
        if error.status not in statuses:
            raise


def becomes_true(condition: Callable[[], object], *, timeout_s: float = TIMEOUT_S) -> bool:
    """Poll a condition at a rate that suits an API server, and return whether it became true in time."""
    with suppress(WaitTimeoutError):
        wait_until(lambda: True if condition() else Pending("no"), label="", timeout_s=timeout_s, interval_s=0.2)
        return True
    return False
