"""Parse a ``cluster.yaml``, and report every mistake with its line."""

import difflib
import re
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, fields
from functools import cache
from pathlib import Path
from typing import Annotated, Any, Final

import yaml
from pydantic import (
    AfterValidator,
    BeforeValidator,
    ConfigDict,
    Field,
    TypeAdapter,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WrapValidator,
    with_config,
)

from rmqkit.cluster.replication import DLEDGER
from rmqkit.cluster.spec.security import AclSpec, TlsMode, TlsSpec
from rmqkit.cluster.spec.yaml_text import YAML_LOADER, bounded_yaml
from rmqkit.deployments.deployment import (
    BrokerSettings,
    Deployment,
    DeploymentPlan,
    Environment,
    GroupSettings,
    HostSpec,
    KubernetesSettings,
    NameServerSettings,
    Ports,
    check_network,
    place_processes,
)
from rmqkit.errors import SpecError, plural
from rmqkit.user_files import SETTINGS_MB, read_bytes

_EMPTY: Final = object()
"""The value of a key with nothing after its colon. No type accepts it."""

Location = Sequence[str | int]
"""The keys and list indexes that lead to a value."""


@dataclass(frozen=True, slots=True)
class SpecProblem:
    """One mistake: its line (from 1), its path such as ``hosts[1].address``, what is wrong and how to fix it."""

    line: int
    path: str
    what: str
    fix: str

    def __str__(self) -> str:
        return f"{self.path}: {self.what}" if self.path else self.what


@dataclass(slots=True)
class ParsedDeployment:
    """A plan, or the problems that prevent one. ``lines`` maps each path of the file to its line."""

    plan: DeploymentPlan | None = None
    problems: list[SpecProblem] = field(default_factory=list)
    lines: dict[str, int] = field(default_factory=dict)

    def report(self, location: Location, what: str, fix: str) -> None:
        """Record a problem. A missing key gets the line of its section."""
        path = _path(location)
        line = self.lines.get(path) or self.lines.get(_path(location[:-1]), 1)
        self.problems.append(SpecProblem(line, path, what.removeprefix(f"{path}: "), fix))


def read_deployment(path: Path) -> DeploymentPlan:
    """Read a ``cluster.yaml`` and place its processes. Raises :class:`UsageError` if it is unreadable or invalid."""
    content = read_bytes(path, limit_mb=SETTINGS_MB, hint="name a cluster.yaml that exists and can be read")
    return load_deployment(content, source=str(path))


def load_deployment(text: str | bytes, *, source: str) -> DeploymentPlan:
    """Parse a ``cluster.yaml`` and place its processes. ``source`` is the name of the file, for errors.

    Raises :class:`SpecError` that lists every mistake with its line, its path and how to fix it.
    """
    parsed = parse_deployment(text)
    if parsed.plan is not None:
        return parsed.plan
    details = [f"{source}:{problem.line}: {problem}: {problem.fix}" for problem in parsed.problems]
    raise SpecError(
        f"{source} has {plural(len(details), 'mistake')}",
        details=details,
        hint="fix what each line says; docs/production.md describes every key",
    )


def parse_deployment(text: str | bytes) -> ParsedDeployment:
    """Parse a ``cluster.yaml`` and place its processes. Mistakes are returned as problems, never raised."""
    result = ParsedDeployment()
    try:
        node = yaml.compose(bounded_yaml(text), Loader=YAML_LOADER)
    except yaml.reader.ReaderError as error:
        line = len(text[: error.position + 1].splitlines())
        fix = "remove this character, or save the file as UTF-8"
        return ParsedDeployment(problems=[SpecProblem(line, "", f"not text: {error.reason}", fix)])
    except yaml.YAMLError as error:
        line, what = _describe_yaml_error(error)
        return ParsedDeployment(problems=[SpecProblem(line, "", what, "fix the line's indentation or quoting")])
    if not isinstance(node, yaml.MappingNode):
        fix = "begin with `name:`, `version:` and `hosts:`"
        return ParsedDeployment(problems=[SpecProblem(1, "", "not a mapping of keys", fix)])
    try:
        file = _adapter().validate_python(_plain_value(node, (), result))
        if not result.problems:
            result.plan = place_processes(file.to_deployment())
    except ValidationError as invalid:
        # Missing keys come last, because a misspelled key is their usual cause.
        for details in sorted(invalid.errors(), key=lambda details: details["type"] == "missing"):
            _report_validation_error(details, result)
    except SpecError as error:
        _report_spec_error(error, (), result)
    return result


def _describe_yaml_error(error: yaml.YAMLError) -> tuple[int, str]:
    """Return the line of the error, from 1, and what is wrong there."""
    mark = getattr(error, "problem_mark", None)
    return mark.line + 1 if mark else 1, f"not YAML: {getattr(error, 'problem', None) or error}"


def _plain_value(node: yaml.Node, location: Location, result: ParsedDeployment) -> object:
    """Convert a node to lists, dicts and text, and record its lines and duplicate keys in ``result``.

    Scalars stay text, because YAML would read the key ``on`` as true, and the version 5.10 as 5.1.
    """
    if isinstance(node, yaml.ScalarNode):
        # Not None, which optional keys accept: an empty `acl:` must not turn access control off silently.
        return _EMPTY if node.tag == "tag:yaml.org,2002:null" else _usual_spelling(location[-1], node.value)
    if isinstance(node, yaml.SequenceNode):
        items = []
        for index, item in enumerate(node.value):
            result.lines[_path((*location, index))] = item.start_mark.line + 1
            items.append(_plain_value(item, (*location, index), result))
        return items
    entries = {}
    for key_node, value in node.value:
        key = str(key_node.value)
        result.lines[_path((*location, key))] = key_node.start_mark.line + 1
        if key in entries:
            result.report((*location, key), "occurs twice; YAML would silently use the last one", "keep one of them")
        entries[key] = _plain_value(value, (*location, key), result)
    return entries


def _usual_spelling(key: str | int, text: str) -> str | list[str]:
    """Return a list without brackets as a list, and a size such as 8Gi or 8 GB as 8g."""
    if key in ("client_networks", "cluster_hosts", "on", "runs"):
        return text.replace(",", " ").split()
    size = re.fullmatch(r"([0-9]+) ?([mg])i?b?", text.lower())
    if size and key in ("memory", "memory_limit", "heap", "direct", "store_size"):
        return size[1] + size[2]
    return text


def _path(location: Location) -> str:
    return "".join(f"[{part}]" if isinstance(part, int) else f".{part}" for part in location).removeprefix(".")


# ---- the schema ------------------------------------------------------------------------------------------------------


def _wrap_spec_error(value: object, validate: ValidatorFunctionWrapHandler) -> object:
    """Let pydantic collect the errors of a section's own checks. It catches only ValueError."""
    try:
        return validate(value)
    except SpecError as error:
        raise ValueError(error.what) from error


_CHECKED: Final = WrapValidator(_wrap_spec_error)
_Network = Annotated[str, AfterValidator(check_network), _CHECKED]


def _expand_group_count(value: object) -> object:
    if not isinstance(value, str):
        return value
    if not (value.isascii() and value.isdigit()):
        raise SpecError(f"is {value!r}, not a whole number", hint="write digits only, or list the groups by name")
    if not 1 <= int(value) <= 99:
        raise SpecError(f"is {value}", hint="give 1 to 99 groups, or list them by name")
    return [{"name": f"RaftNode{number:02d}"} for number in range(int(value))]


@dataclass(frozen=True, kw_only=True)
class _Acl:
    """The fields of :class:`AclSpec` that apply on hosts."""

    file: str


@dataclass(frozen=True, kw_only=True)
class _Tls:
    """The fields of :class:`TlsSpec` that apply on hosts."""

    certificate: str
    key: str
    ca: str = ""
    mode: TlsMode = TlsMode.PERMISSIVE
    nameserver_mode: str = ""
    client_auth: bool = False


@with_config(ConfigDict(extra="forbid"))
@dataclass(frozen=True, kw_only=True)
class _File:
    """The keys of a ``cluster.yaml``, and their defaults."""

    name: str
    cluster: str = "RaftCluster"
    version: str
    mode: str = DLEDGER.name
    environment: Environment
    image: str | None = None
    hosts: Annotated[list[Annotated[HostSpec, _CHECKED]], Field(min_length=1)]
    nameservers: Annotated[NameServerSettings, _CHECKED] = field(default_factory=NameServerSettings)
    groups: Annotated[
        list[Annotated[GroupSettings, _CHECKED]], Field(min_length=1), BeforeValidator(_expand_group_count), _CHECKED
    ]
    brokers: Annotated[BrokerSettings, _CHECKED] = field(default_factory=BrokerSettings)
    ports: Annotated[Ports, _CHECKED] = field(default_factory=Ports)
    client_networks: tuple[_Network, ...] = ()
    cluster_hosts: tuple[_Network, ...] = ()
    share_hosts: bool = False
    allow_vulnerable: bool = False
    allow_queue_damage: bool = False
    allow_message_loss: bool = False
    acl: _Acl | None = None
    tls: _Tls | None = None
    kubernetes: Annotated[KubernetesSettings, _CHECKED] = field(default_factory=KubernetesSettings)

    def to_deployment(self) -> Deployment:
        values: dict[str, Any] = vars(self) | {
            "hosts": tuple(self.hosts),
            "groups": tuple(self.groups),
            "acl": AclSpec(**asdict(self.acl)) if self.acl else None,
            "tls": TlsSpec(**asdict(self.tls)) if self.tls else None,
        }
        return Deployment(**values)


@cache
def _adapter() -> TypeAdapter[_File]:
    return TypeAdapter(_File)


# ---- errors ----------------------------------------------------------------------------------------------------------

_SECTIONS: Final[Mapping[str | int, type]] = {
    "hosts": HostSpec,
    "nameservers": NameServerSettings,
    "groups": GroupSettings,
    "brokers": BrokerSettings,
    "ports": Ports,
    "acl": _Acl,
    "tls": _Tls,
    "kubernetes": KubernetesSettings,
}
_TEXTS: Final[Mapping[str, tuple[str, str]]] = {
    "missing": ("is missing", "add `{key}:`"),
    "string_type": ("is not a single value", "write one word or number after the colon"),
    "int_parsing": ("is {value!r}, not a whole number", "write digits only"),
    "bool_parsing": ("is {value!r}", "write true or false"),
    "enum": ("is {value!r}", "write {choices}"),
    "tuple_type": ("is not a list of words", "write it as {key}: [a, b, c]"),
    "list_type": ("is not a list of entries", "write each entry after a dash"),
    "too_short": ("is not a list of entries", "write each entry after a dash"),
    "dict_type": ("is not a mapping", "write key: value"),
}
"""The mistake and its fix, by pydantic's error type."""


def _report_validation_error(error: Mapping[str, Any], result: ParsedDeployment) -> None:
    location = error["loc"]
    kind = error["type"]
    context = error.get("ctx", {})
    if kind == "value_error" and isinstance(context["error"].__cause__, SpecError):
        _report_spec_error(context["error"].__cause__, location, result)
    elif kind == "unexpected_keyword_argument":
        keys = _keys_of(location[:-1])
        matches = difflib.get_close_matches(location[-1], keys, n=1)
        suggestion = f"did you mean {matches[0]!r}? " if matches else ""
        result.report(location, "unknown key", f"{suggestion}keys here are {', '.join(keys)}")
    elif error["input"] is _EMPTY:
        result.report(location, "is empty", "write a value, or remove the key")
    elif kind == "dataclass_type":
        result.report(location, "is not a mapping", f"its keys are {', '.join(_keys_of(location))}")
    elif kind in _TEXTS:
        what, fix = _TEXTS[kind]
        choices = context.get("expected", "").replace("'", "")
        result.report(location, what.format(value=error["input"]), fix.format(key=location[-1], choices=choices))
    else:
        result.report(location, "is invalid", error["msg"])


def _keys_of(section: Location) -> list[str]:
    schema = _SECTIONS[section[0]] if section else _File
    return [attribute.name for attribute in fields(schema)]


def _report_spec_error(error: SpecError, section: Location, result: ParsedDeployment) -> None:
    """Record the error at its field, or at the section if the file does not set that field."""
    location = (*section, error.field)
    result.report(location if _path(location) in result.lines else section, error.what, error.hint)
