"""Fields of a dataclass as options of the command line. ``cli/options.py`` reads them, and this module writes them."""

from __future__ import annotations

import re
from collections.abc import Container, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Final, get_args, get_type_hints

from rmqkit.cluster.spec.keys import check_keys, checked_value
from rmqkit.cluster.spec.security import hide_secrets
from rmqkit.errors import UsageError
from rmqkit.system.platforms import join_command

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from rmqkit.cluster.cluster import Cluster


@dataclass(frozen=True, slots=True)
class Option:
    """Makes a field an option: ``rate: Annotated[float, Option("messages per second")] = 200.0`` is ``--rate``.

    The field is a ``str``, ``int``, ``float`` or ``bool``, which may be optional, or a ``tuple[str, ...]`` for a
    repeatable option. A name that ends in ``_s`` takes a duration such as ``2m``. An option for a ``new_cluster``
    cannot be used with a running one. Without ``in_file``, rmqkit.toml cannot set it: it gives consent, opens a port to
    others, or writes to a path.
    """

    help: str
    short: str = ""
    metavar: str | None = None
    new_cluster: bool = False
    in_file: bool = True


BACKEND: Final = Option("docker, process (plain Java), or auto (default): on Linux, Docker if it runs")
FIXES = Option("run the brokers with rmqkit's fixes, as the Compose file does (4.9.7 and 4.9.8)", new_cluster=True)
CONFIG: Final = Option("set a key of broker.conf; repeatable", metavar="KEY=VALUE", new_cluster=True)
GROUP: Final = Option("broker group (brokerName), such as RaftNode00, if there are several", short="-g")


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespaceOptions:
    """The options that name a cluster on Kubernetes. No variable sets them, so that nobody uses one by accident."""

    namespace: Annotated[
        str | None, Option("use the cluster in this Kubernetes namespace (docs/kubernetes.md)", in_file=False)
    ] = None
    kube_context: Annotated[
        str | None, Option("with --namespace: the context (default: the current one)", in_file=False)
    ] = None
    selector: Annotated[
        str | None, Option("with --namespace: the labels of the pods, if there are several clusters", in_file=False)
    ] = None

    def __post_init__(self) -> None:
        for name in ("kube_context", "selector", "allow_faults"):
            if getattr(self, name, None) and self.namespace is None:
                raise UsageError(f"{option_name(name)} needs --namespace", hint="see docs/kubernetes.md")
        if "" in (self.namespace, self.kube_context, self.selector):  # an unset variable must not mean the default
            raise UsageError("--namespace, --kube-context and --selector cannot be empty", hint="is a variable unset?")

    def attach(self, **options: Any) -> AbstractContextManager[Cluster]:
        """Attach to the namespace. ``options`` are further arguments of ``attach_namespace``."""
        from rmqkit.deployments.kubernetes.attach import attach_namespace  # noqa: PLC0415 - rarely needed

        assert self.namespace is not None
        return attach_namespace(self.namespace, context=self.kube_context, selector=self.selector, **options)


ALLOW_FAULTS: Final = Option(
    "with --namespace: allow faults; the cluster must also be labelled as staging", in_file=False
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespaceFaultOptions(NamespaceOptions):
    """The same options for a command that injects faults."""

    allow_faults: Annotated[bool, ALLOW_FAULTS] = False

    def require_consent(self) -> None:
        """Raise UsageError if a namespace is named, but faults are not allowed."""
        if self.namespace is not None and not self.allow_faults:
            what = f"this command would inject faults into namespace {self.namespace}"
            raise UsageError(what, hint="if that is intended, add --allow-faults")


def declared_options(kind: type) -> dict[str, tuple[Any, Option]]:
    """Return the type and the :class:`Option` of each field of a dataclass that has one, by name."""
    hints = {name: get_args(hint) for name, hint in get_type_hints(kind, include_extras=True).items()}
    return {name: (hint[0], hint[1]) for name, hint in hints.items() if hint and isinstance(hint[-1], Option)}


def option_name(field: str) -> str:
    """Return the option for a field, such as ``--max-outage`` for ``max_outage_s``."""
    return f"--{field.removesuffix('_s').replace('_', '-')}"


def reject_cluster_options(kind: type, names: Container[str], reason: str) -> None:
    """Raise UsageError if one of these fields is only for a new cluster. ``reason`` completes the message."""
    for name, (_, option) in declared_options(kind).items():
        if option.new_cluster and name in names:
            raise UsageError(f"{option_name(name)} is for a new cluster, but {reason}", hint="leave it out")


def option_words(name: str, value: object) -> list[str]:
    """Return the arguments that set a field. None has none, a boolean is a flag, and a tuple is repeated."""
    if isinstance(value, tuple):
        return [word for item in value for word in option_words(name, item)]
    if isinstance(value, bool):
        return [option_name(name if value else f"no_{name}")]
    if value is None:
        return []
    text = f"{value:.15g}" if isinstance(value, float) else str(value)
    return [option_name(name), text]


def command_line(*words: object, **options: object) -> str:
    """Return an rmqkit command for a shell, without secrets."""
    arguments = (word for name, value in options.items() for word in option_words(name, value))
    return join_command(["rmqkit", *map(str, words), *map(hide_secrets, arguments)])


def check_duration(option: str, seconds: float) -> float:
    """Return ``seconds``. Raises UsageError unless it is positive and not absurdly long."""
    if not 0 < seconds < 1e6:
        raise UsageError(f"{option} {seconds:g} is not between 0 and 1000000 seconds", hint="for example 15s or 2m")
    return seconds


def check_namesrv_env(names: Iterable[str]) -> None:
    """Raise UsageError unless each ``--namesrv-env`` is the name of an environment variable."""
    for name in names:
        if not re.fullmatch(r"[^=,\s]+", name):
            hint = "for example MQ_ADDRESS; repeat the option for each variable"
            raise UsageError(f"--namesrv-env {name!r} is not the name of a variable", hint=hint)


def broker_keys(options: Iterable[str] | None, *, version: str = "") -> dict[str, str]:
    """Parse ``--config`` options into keys of broker.conf. Raises UsageError for an option without ``=``.

    Values that RocketMQ would ignore are refused too, and so are unknown keys, unless ``version`` may have added keys.
    """
    keys = {}
    for option in options or ():
        key, equals, value = option.partition("=")
        name = re.split(r"[\s:]", key.strip())[0]  # the rest may be a secret
        if not equals or name != key.strip():
            raise UsageError(f"--config {name!r} has no value", hint="for example --config minInSyncReplicas=1")
        keys[name] = checked_value("--config", name, value.strip())
    check_keys("--config", keys, version=version)
    return keys
