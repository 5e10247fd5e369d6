"""Parse the files that configure RocketMQ: broker.conf, .env, Compose files and Kubernetes manifests."""

from __future__ import annotations

import json
import posixpath
import re
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import dropwhile, groupby, takewhile
from typing import Any, Final, Self

import yaml

from rmqkit.errors import SpecError
from rmqkit.ops.cluster_yaml import describe_yaml_error
from rmqkit.ops.doctor.model import (
    DEFAULT_LISTEN_PORT,
    PROXY_PORTS,
    ConfigSnapshot,
    ContainerNetwork,
    Omission,
    ParseNote,
    ProcessConfig,
    Role,
    Setting,
    Source,
    WritableFolder,
    is_invisible,
    without_invisible,
)
from rmqkit.protocol.bodies import property_entries
from rmqkit.spec.broker_conf import CONF, DATA_DIR
from rmqkit.spec.versions import DLEDGER_BRANCH
from rmqkit.spec.yaml_text import YAML_LOADER, bounded_yaml

# ---- broker.conf and .env --------------------------------------------------------------------------------------------

_VARIABLE_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_ENV_LINE = re.compile(r"\s*(?:export\s+)?([A-Za-z_][A-Za-z0-9_.]*)\s*=\s*(.*)$")
_REFERENCE = re.compile(rf"\$([${{]|{_VARIABLE_NAME.pattern})")
_OPERATORS: Final = (":-", ":+", ":?", "-", "+", "?")
MAX_VALUE_LENGTH: Final = 128 * 1024
"""Linux starts no process with a longer argument or variable (MAX_ARG_STRLEN)."""
MAX_TOTAL_LENGTH: Final = 32 * MAX_VALUE_LENGTH
MAX_NESTING: Final = 20


_PLACEHOLDER: Final = re.compile(
    r"^[^#\n]*(\{\{|\$\{\w+\}|=[ \t]*([%$@<{\[]+[\w'.-]+( [\w'.-]+)*[%@>}\]]*|your[_-][\w-]+|x(\.?x){2,})[ \t\r]*$)",
    re.MULTILINE | re.IGNORECASE,
)


def is_template(text: str) -> bool:
    """Return whether a file has placeholders: ``{{ … }}``, ``${A}``, or a value such as ``@A@`` or ``YOUR_IP``."""
    return _PLACEHOLDER.search(text) is not None


def read_properties(text: str, filename: str, *, first_line: int = 1) -> tuple[dict[str, Setting], list[ParseNote]]:
    """Read a file as java.util.Properties.load does, which keeps trailing spaces in a value.

    Also return notes about keys that are set twice, and about backslashes. ``first_line`` is the number of the first
    line in ``filename``.
    """
    settings: dict[str, Setting] = {}
    notes: list[ParseNote] = []
    for number, match in property_entries(text, first_line=first_line):
        line = match[0]
        key = _unescape(match[1])
        value = _unescape(match[2])
        where = f"{filename}:{number}"
        if without_invisible(line).lstrip()[:1] in ("", "#", "!"):
            continue  # a byte order mark before a comment makes a key that does no harm
        if any(not each.isascii() and not is_invisible(each) for each in set(match[2])):
            notes.append(ParseNote("not-ascii", where, f"the value of {key}"))
        if key in settings:
            notes.append(ParseNote("key-twice", where, f"{key}, also at {settings[key].where}"))
        settings[key] = Setting(value, where)
        if re.search(r"(?<!\\)(\\\\)*\\u(?![0-9A-Fa-f]{4})", line):
            detail = rf"{line[:60]}: Java reads \u as the start of a character's code"
            notes.append(ParseNote("unreadable", where, detail))
        elif re.match(r"[A-Za-z]:\\[^\\]", match[2]):
            detail = f"{key}={match[2]} is read as {value!r}: write / or \\\\ instead of \\"
            notes.append(ParseNote("backslashes-lost" if value.isprintable() else "unreadable", where, detail))
    return settings, notes


def read_proxy(proxy: ProcessConfig, text: str, *, first_line: int = 1) -> ConfigSnapshot:
    """Read the rmq-proxy.json of a proxy, which is in ``proxy.filename``."""
    try:
        data = json.loads(text.removeprefix("\ufeff"))
    except (ValueError, RecursionError):
        data = None
    if not isinstance(data, dict):
        return ConfigSnapshot(
            notes=[ParseNote("proxy-not-read", f"{proxy.filename}:{first_line}", "not a JSON object")]
        )
    settings = {}
    for key in data.keys() & {*PROXY_PORTS, "useEndpointPortFromRequest"}:
        line = first_line + text.partition(f'"{key}"')[0].count("\n")
        settings[key] = Setting(str(data[key]), f"{proxy.filename}:{line}")
    return ConfigSnapshot(proxies=[replace(proxy, settings=settings, role=Role.PROXY)])


def _unescape(text: str) -> str:
    escapes = {"t": "\t", "n": "\n", "r": "\r", "f": "\f"}
    return re.sub(
        r"\\(?:u([0-9A-Fa-f]{4})|(.))", lambda m: chr(int(m[1], 16)) if m[1] else escapes.get(m[2], m[2]), text
    )


@dataclass(frozen=True, slots=True)
class EnvFile:
    """The variables of a `.env`, and notes about its lines."""

    filename: str
    variables: Mapping[str, Setting]
    notes: tuple[ParseNote, ...] = ()

    def where(self, name: str) -> str:
        """Return the location of a variable, or the beginning of the file if it is not set."""
        return self.variables[name].where if name in self.variables else f"{self.filename}:1"


def read_env(text: str, filename: str) -> EnvFile:
    """Read a `.env` as Compose does: quotes, comments after a space, references to earlier variables."""
    variables: dict[str, Setting] = {}
    values: dict[str, str] = {}
    notes: list[ParseNote] = []
    budget = MAX_TOTAL_LENGTH
    for number, line in enumerate(text.removeprefix("\ufeff").splitlines(), 1):
        where = f"{filename}:{number}"
        if not line.strip() or line.lstrip().startswith("#"):
            continue
        match = _ENV_LINE.match(line)
        if match is None:
            notes.append(ParseNote("unreadable", where, f"not NAME=value: {line.strip()[:60]}"))
            continue
        name = match[1]
        try:
            value = _env_value(match[2], values)
        except SpecError as error:
            notes.append(ParseNote("unreadable", where, f"{name}: {error.what}"))
            break
        budget -= len(value)
        if budget < 0:
            notes.append(ParseNote("unreadable", where, f"the variables have more than {MAX_TOTAL_LENGTH} characters"))
            break
        if name in variables:
            notes.append(ParseNote("key-twice", where, f"{name}, also at {variables[name].where}"))
        variables[name] = Setting(value, where)
        values[name] = value
    return EnvFile(filename, variables, tuple(notes))


def _env_value(text: str, variables: Mapping[str, str]) -> str:
    if quoted := re.fullmatch(r"'(.*)'\s*", text):
        return quoted[1].replace("\\'", "'")
    if quoted := re.fullmatch(r'"(.*)"\s*', text):
        return substitute(re.sub(r'\\([\\"$])', lambda match: match[1].replace("$", "$$"), quoted[1]), variables)[0]
    return substitute(re.sub(r"(^|\s)#.*$", "", text).strip(), variables)[0]


def substitute(text: str, variables: Mapping[str, str], *, depth: int = 0) -> tuple[str, list[str]]:
    """Substitute variables in ``text`` as Compose does.

    Also return the names of the variables that it reads, outer ones first. Raises :class:`SpecError` if the result is
    too long, or references are nested too deeply.
    """
    if depth > MAX_NESTING:
        raise SpecError(f"variables nested more than {MAX_NESTING} levels deep", hint="write the value itself")
    result = ""
    used: list[str] = []
    index = 0
    while len(result) <= MAX_VALUE_LENGTH and (match := _REFERENCE.search(text, index)):
        result += text[index : match.start()]
        index = match.end()
        if match[1] == "{":
            end = _find_closing_brace(text, index)
            value, names = _expand(text[index:end], variables, depth)
            index = end + 1
        else:
            value, names = ("$", []) if match[1] == "$" else (variables.get(match[1], ""), [match[1]])
        result += value
        used += names
    result += text[index:]
    if len(result) > MAX_VALUE_LENGTH:
        raise SpecError(f"a value of more than {MAX_VALUE_LENGTH} characters", hint="shorten it")
    return result, used


def _find_closing_brace(text: str, index: int) -> int:
    depth = 1
    for brace in re.compile(r"\$\{|\}").finditer(text, index):
        depth += -1 if brace[0] == "}" else 1
        if not depth:
            return brace.start()
    return len(text)


def _expand(inner: str, variables: Mapping[str, str], depth: int) -> tuple[str, list[str]]:
    match = _VARIABLE_NAME.match(inner)
    if match is None:
        return "", []
    name = match[0]
    rest = inner[match.end() :]
    operator = next((prefix for prefix in _OPERATORS if rest.startswith(prefix)), "")
    word, names = substitute(rest[len(operator) :], variables, depth=depth + 1)
    value = variables.get(name)
    is_set = value is not None and (value != "" or not operator.startswith(":"))
    if operator.endswith("-"):
        return (value or "" if is_set else word), [name, *names]
    if operator.endswith("+"):
        return (word if is_set else ""), [name, *names]
    return value or "", [name]


# ---- Compose files and Kubernetes manifests --------------------------------------------------------------------------

BROKER_CONF_LINE: Final = re.compile(
    r"^[ \t]*(broker(Name|ClusterName|Id|Role|IP[12])|enable(DL\w+|ControllerMode)|dL\w*(Group|Peers|SelfId))\s*[=:]",
    re.IGNORECASE | re.MULTILINE,
)
"""A line that only a broker.conf has."""
CONTROLLER_CONF_LINE: Final = re.compile(r"^[ \t]*(controllerDLeger|jRaft)\w+\s*[=:]", re.MULTILINE)
"""A line that only the configuration of a controller has."""

MAX_SERVICES: Final = 1000
MAX_PATH_LENGTH: Final = 4096


class YamlText(str):
    """A scalar of a YAML file. ``line`` is the line on which its content begins."""

    __slots__ = ("line",)
    line: int

    @classmethod
    def at(cls, value: str, line: int) -> Self:
        """Return ``value`` with its line."""
        text = cls(value)
        text.line = line
        return text


class _Loader(YAML_LOADER):  # type: ignore[misc]
    """Loads every scalar except null as :class:`YamlText`, and refuses duplicate keys, as Compose does."""

    def construct_mapping(self, node: Any, deep: bool = False) -> Any:  # noqa: FBT001, FBT002 - as in PyYAML
        """Return a mapping. Keys that ``<<`` merges may be repeated."""
        names = set()
        for key, _ in node.value if isinstance(node, yaml.MappingNode) else ():
            if isinstance(key, yaml.ScalarNode) and key.value in names:
                raise yaml.MarkedYAMLError(problem=f"the key {key.value} occurs twice", problem_mark=key.start_mark)
            names.add(key.value if isinstance(key, yaml.ScalarNode) else None)
        return super().construct_mapping(node, deep=deep)


def _construct_yaml_text(_: Any, node: yaml.ScalarNode) -> YamlText:
    return YamlText.at(node.value, node.start_mark.line + (2 if node.style in ("|", ">") else 1))


for _tag in ("str", "int", "float", "bool", "timestamp", "binary"):
    _Loader.add_constructor(f"tag:yaml.org,2002:{_tag}", _construct_yaml_text)


def controllers_in(process: ProcessConfig, notes: list[ParseNote], *, standalone: bool) -> list[ProcessConfig]:
    """Return the controller that a process runs, if any. Unless it is ``standalone``, the process is a NameServer."""
    switch = "enableControllerInNamesrv"
    if not standalone and not process.flag(switch):
        value = process.get(switch) or "not set"
        if "controllerDLegerPeers" in process.settings and value.lower() != "false":
            notes.append(ParseNote("replication-off", process.where(switch), f"{switch}: {value}"))
        return []
    if process.get("controllerType").lower() == "jraft":
        notes.append(ParseNote("controller-not-read", process.where("controllerType"), "a JRaft controller"))
        return []
    return [replace(process, role=Role.CONTROLLER)]


Locate = Callable[[str, str], str]
"""Returns the location of a value, given its service and its key."""
OpenText = Callable[[str], str | None]
"""Returns the text of a mounted file, given its path; None if the file does not exist."""


def read_compose(
    text: str,
    *,
    filename: str,
    env: EnvFile,
    host: str | None,
    where: Locate | None = None,
    version: str | None = None,
    open_file: OpenText = lambda _: None,
) -> ServiceReader:
    """Read the services of a Compose file with the variables of ``env``. ``host`` is the machine of both files."""
    reader = ServiceReader(filename=filename, env=env, host=host, where=where, version=version, open_file=open_file)
    try:
        tree = yaml.load(bounded_yaml(text), Loader=_Loader)  # noqa: S506 - derived from the safe loader
    except yaml.YAMLError as error:
        reader.notes.append(_not_yaml(error, filename))
        return reader
    services = tree.get("services") if isinstance(tree, dict) else None
    if not isinstance(services, dict):
        reader.notes.append(ParseNote("unreadable", f"{filename}:1", "a Compose file without services"))
        return reader
    reader.volumes = _as_dict(tree.get("volumes"))
    reader.configs = _as_dict(tree.get("configs"))
    if "include" in tree:
        reader.omissions.append(Omission("other files", f"those that {filename} includes"))
    referenced = set(re.findall(r"\$\{?(RMQ_\w+)", text))
    reader.notes += [
        ParseNote("unknown-variable", setting.where, name)
        for name, setting in env.variables.items()
        if name.startswith("RMQ_") and name not in referenced
    ]
    reader.read(services)
    if re.search(r"^[^#\n]*\bch(own|mod) ", text, re.MULTILINE):  # a container prepares the folders
        reader.folders.clear()
    return reader


def read_manifests(texts: Mapping[str, str], *, version: str | None = None) -> ServiceReader:
    """Read the containers of Kubernetes manifests, which may mount each other's ConfigMaps.

    ``texts`` maps the path of each file to its text, which may have several documents.
    """
    reader = ServiceReader(filename="", env=EnvFile("", {}), version=version)
    objects: list[tuple[str, Mapping[str, Any]]] = []
    for filename, text in texts.items():
        try:
            loaded = list(yaml.load_all(bounded_yaml(text), Loader=_Loader))
        except yaml.YAMLError as error:
            template = ParseNote("broker-not-read", f"{filename}:1", "a template")
            reader.notes.append(template if "{{" in text else _not_yaml(error, filename))
            continue
        objects += [
            (filename, _as_dict(item))
            for manifest in loaded
            for item in (_as_list(_as_dict(manifest).get("items")) or [manifest])
        ]
    files = [
        (filename, _name(manifest), str(key), _File(filename, content, content.line))
        for filename, manifest in objects
        if manifest.get("kind") == "ConfigMap"
        for key, content in _as_dict(manifest.get("data")).items()
        if isinstance(content, YamlText)
    ]
    for path in texts:
        # If two files have a ConfigMap of one name, each uses its own.
        configs: dict[str, dict[str, _File]] = {}
        for _, config, key, file in sorted(files, key=lambda entry: entry[0] == path):
            configs.setdefault(config, {})[key] = file
        reader.filename = path
        manifests = [manifest for filename, manifest in objects if filename == path]
        reader.read(_pod_services(manifests, configs))
        for manifest in manifests:
            if str(manifest.get("apiVersion")).startswith("rocketmq.apache.org/"):
                reader.add_operator_resource(manifest, configs)
    may_be_copied = reader.has_unread_container
    for filename, config, key, file in files:
        if file in reader.inline_files_read or not _may_be_properties(key) or not BROKER_CONF_LINE.search(file.text):
            continue
        reader.filename = filename
        if may_be_copied:
            reader.add_fragment(key, file, version=version)
        else:  # the pods that mount it are in other files
            mount = _Mount(f"/{key}", Setting("", ""), file)
            service = {"command": ["mqbroker", "-c", mount.target], "env_file": "?", "@mounts": [mount]}
            reader.read({YamlText.at(f"{config}-{key}", file.line): service})
    return reader


def _pod_services(objects: Sequence[Mapping[str, Any]], configs: Mapping[str, Mapping[str, _File]]) -> dict[str, Any]:
    """Translate every container of the pods in ``objects`` to a service of a Compose file."""
    services: dict[str, Any] = {}
    for manifest in objects:
        spec = _as_dict(manifest.get("spec"))
        spec = _as_dict(_as_dict(spec.get("template")).get("spec")) or spec
        volumes = {volume.get("name"): volume for volume in map(_as_dict, _as_list(spec.get("volumes")))}
        for container in map(_as_dict, _as_list(spec.get("containers"))):
            name = YamlText.at(f"{_name(manifest)}/{container.get('name')}", getattr(container.get("name"), "line", 1))
            services[name] = _as_service(container, configs) | {
                "@mounts": list(_pod_mounts(container, volumes, configs)),
                "@empty-dirs": [
                    mount.get("mountPath")
                    for mount in map(_as_dict, _as_list(container.get("volumeMounts")))
                    if "emptyDir" in volumes.get(mount.get("name"), {})
                ],
            }
            if spec.get("hostNetwork") == "true":
                services[name]["network_mode"] = "host"
    return services


def _not_yaml(error: yaml.YAMLError, filename: str) -> ParseNote:
    line, what = describe_yaml_error(error)
    return ParseNote("unreadable", f"{filename}:{line}", what)


def _name(manifest: Mapping[str, Any]) -> str:
    return str(_as_dict(manifest.get("metadata")).get("name", "?"))


def _as_service(container: Mapping[str, Any], configs: Mapping[str, Mapping[str, _File]]) -> dict[str, Any]:
    """Translate a container of a pod to a service of a Compose file."""
    variables = [variable for variable in map(_as_dict, _as_list(container.get("env"))) if "name" in variable]
    elsewhere = "envFrom" in container or any(
        variable["name"] == "NAMESRV_ADDR" and "value" not in variable for variable in variables
    )
    return {
        "image": container.get("image"),
        "entrypoint": container.get("command"),
        "command": container.get("args"),
        "environment": {variable["name"]: _variable_value(variable, configs) for variable in variables},
        "mem_limit": _memory_limit(container),
        "env_file": "?" if elsewhere else None,
        "restart": "always",
    }


def _variable_value(variable: Mapping[str, Any], configs: Mapping[str, Mapping[str, _File]]) -> Any:
    """Return the value of a container's variable, which may be in a ConfigMap; None if it is unknown."""
    reference = _as_dict(_as_dict(variable.get("valueFrom")).get("configMapKeyRef"))
    file = configs.get(str(reference.get("name")), {}).get(str(reference.get("key")))
    return str(file.text).strip() if file else variable.get("value")


def _memory_limit(owner: Any) -> Any:
    """Return ``resources.limits.memory``, which Kubernetes and Compose's ``deploy`` write alike."""
    return _as_dict(_as_dict(_as_dict(owner).get("resources")).get("limits")).get("memory")


def _pod_mounts(
    container: Mapping[str, Any], volumes: Mapping[Any, Mapping[str, Any]], configs: Mapping[str, Mapping[str, _File]]
) -> Iterator[_Mount]:
    for mount in map(_as_dict, _as_list(container.get("volumeMounts"))):
        if "secret" in volumes.get(mount.get("name"), {}):  # its files exist, but their text is unknown
            yield _Mount(str(mount.get("mountPath", "")), Setting("", ""))
        volume = _as_dict(volumes.get(mount.get("name"), {}).get("configMap"))
        paths = {item.get("key"): item.get("path") for item in map(_as_dict, _as_list(volume.get("items")))}
        for key, file in configs.get(str(volume.get("name")), {}).items():
            path = str(paths.get(key, key))
            target = str(mount.get("mountPath", ""))
            if (not paths or key in paths) and mount.get("subPath", path) == path:
                yield _Mount(target if "subPath" in mount else f"{target}/{path}", Setting("", ""), file)


@dataclass(frozen=True, slots=True)
class _File:
    """The text of a configuration file. It begins at ``line`` of ``filename``, which may be a YAML file."""

    filename: str
    text: str
    line: int = 1


@dataclass(frozen=True, slots=True)
class _Mount:
    """A file or folder in a container. ``file`` is set if its text is part of the Compose file or manifest."""

    target: str
    source: Setting
    file: _File | None = None


_OFFICIAL_IMAGE: Final = re.compile(r"(?:.*/)?(?:apache|apacherocketmq|rocketmqinc|foxiswho)/rocketmq(?:[:@].*)?$")
_UID_3000_IMAGE: Final = re.compile(r"(?:.*/)?(?:apache|apacherocketmq)/rocketmq(?:[:@].*)?$")
_HEAP_VARIABLE: Final = re.compile(r"HEAP|XMX|_MEM$|RAMPercentage", re.IGNORECASE)
_MAX_HEAP: Final = re.compile(r"-Xmx(\w*)")
_DEFAULT_STORE: Final = "/store"
_OPERATOR_IMAGES: Final = {"Broker": "brokerImage", "NameService": "nameServiceImage", "Controller": "controllerImage"}
_NAMESERVER_IMAGE: Final = re.compile(r"rocketmq(-namesrv|:server)")
_PROGRAM_ROLES: Final = {
    "mqbroker": "broker",
    "org.apache.rocketmq.broker.BrokerStartup": "broker",
    "mqbrokercontainer": "unknown",
    "mqnamesrv": "namesrv",
    "org.apache.rocketmq.namesrv.NamesrvStartup": "namesrv",
    "mqproxy": "proxy",
    "org.apache.rocketmq.proxy.ProxyStartup": "proxy",
    "mqadmin": "other",
    "tools.sh": "other",
    "mqcontroller": "controller",
    "org.apache.rocketmq.controller.ControllerStartup": "controller",
}
_ENTRYPOINT: Final = {"broker": "mqbroker", "nameserver": "mqnamesrv", "namesrv": "mqnamesrv"}
"""The program that the entrypoint of some images runs for the first word of a command."""
_FLAGS: Final = {
    **dict.fromkeys(("-c", "--configFile", "-bc"), "conf"),
    **dict.fromkeys(("-pc", "--proxyConfigPath"), "proxy-conf"),
    **dict.fromkeys(("-n", "--namesrvAddr"), "namesrv"),
    **dict.fromkeys(("-p", "--printConfigItem", "-m", "--printImportantConfig"), "print"),
}
_SEPARATOR: Final = re.compile("[;&|]+")
_SHELLS: Final = ("sh", "bash", "ash")
_CONDITIONS: Final = frozenset({"if", "case", "test", "[", "[["})


@dataclass(frozen=True, slots=True)
class _Command:
    """A container's command. ``role`` and ``options`` are those of its broker, else of its first RocketMQ program."""

    role: str = ""
    options: Mapping[str, str] = field(default_factory=dict)
    programs: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """The options of every program by its role."""
    changes_conf: bool = False
    """Whether a script also does something else with the broker's configuration file, such as writing it."""
    has_choice: bool = False
    """Whether a script has conditions and several ways to start RocketMQ. Its ``role`` is then "unknown"."""
    words: Sequence[str] = ()

    @property
    def starts_java(self) -> bool:
        """Whether it starts the JVM without RocketMQ's scripts, which would choose a heap size."""
        return any(word.endswith("Startup") for word in self.words) and "java" in map(posixpath.basename, self.words)

    @classmethod
    def parse(cls, words: Sequence[str]) -> Self:
        """Parse the words of a command, which may be a script for a shell (``sh -c``)."""
        for shell, option, script in zip(words, words[1:], words[2:], strict=False):
            if posixpath.basename(shell) in _SHELLS and re.fullmatch("-[a-z]*c", option):
                words = _split(script.replace("\n", " ; "))
                break
        programs: list[tuple[str, dict[str, str]]] = []
        words = [_ENTRYPOINT.get(word, word) for word in words[:1]] + list(words[1:])
        for _, group in groupby(words, lambda word: bool(_SEPARATOR.fullmatch(word))):
            command = list(dropwhile(lambda word: posixpath.basename(word) not in _PROGRAM_ROLES, group))
            if not command:
                continue
            role = _PROGRAM_ROLES[posixpath.basename(command[0])]
            pairs = list(zip(command, [*command[1:], ""], strict=True))
            options = {_FLAGS[word]: value for word, value in pairs if word in _FLAGS}
            # A proxy in local mode has a broker in its process.
            local = any((word, value.lower()) == ("-pm", "local") for word, value in pairs)
            if local or "--enable-proxy" in command:
                options.setdefault("conf", "conf/broker.conf")  # ProxyConfig.brokerConfigPath
            programs.append(("broker" if local or "-bc" in command else role, options))
        servers = [program for program in programs if program[0] != "other"]
        if any(server != servers[0] for server in servers) and not _CONDITIONS.isdisjoint(words):
            return cls("unknown", has_choice=True, words=words)
        role, options = next(
            (program for program in programs if program[0] == "broker"), programs[0] if programs else ("", {})
        )
        if "--enable-proxy" in words or (role == "broker" and any(word.endswith("mqproxy") for word in words)):
            programs.insert(0, ("proxy", options))
        changes = sum(word.lstrip(">") == options.get("conf") for word in words) > 1
        return cls(role, options, dict(programs), changes, words=words)


def _words(command: Any) -> list[str]:
    """Return the words of a command. Compose splits a string at spaces, and ignores what follows an unquoted ``;``."""
    if not isinstance(command, str):
        return [str(word) for word in _as_list(command)]
    return list(takewhile(lambda word: not _SEPARATOR.fullmatch(word), _split(command)))


def _split(text: str) -> list[str]:
    """Split a text as a shell does; ``;``, ``&`` and ``|`` are words of their own."""
    lexer = shlex.shlex(text, posix=True, punctuation_chars=";&|")
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        return list(lexer)
    except ValueError:
        return text.split()


@dataclass(slots=True, kw_only=True)
class ServiceReader(ConfigSnapshot):
    """A snapshot that fills itself from the services of a Compose file, or from containers translated to services."""

    filename: str
    env: EnvFile
    host: str | None = None
    where: Locate | None = None
    version: str | None = None
    open_file: OpenText = lambda _: None
    volumes: Mapping[str, Any] = field(default_factory=dict)
    configs: Mapping[str, Any] = field(default_factory=dict)
    switched_off: list[str] = field(default_factory=list)
    switches: dict[str, str] = field(default_factory=dict)
    """Maps each broker service to the variable that switches it on or off."""
    inline_files_read: set[_File] = field(default_factory=set)
    variables: Mapping[str, str] = field(init=False)
    hostnames: set[str] = field(default_factory=set)
    characters_left: int = MAX_TOTAL_LENGTH
    line: int = 1

    def __post_init__(self) -> None:
        self.variables = {name: setting.value for name, setting in self.env.variables.items()}

    @property
    def location(self) -> str:
        """The location of the service that is being read."""
        return f"{self.filename}:{self.line}"

    def note(self, check_name: str, detail: str, where: str = "") -> None:
        """Note a problem, by default at the service that is being read."""
        self.notes.append(ParseNote(check_name, where or self.location, detail))

    def read(self, services: Mapping[Any, Any]) -> None:
        """Add the processes of these services."""
        if len(services) > MAX_SERVICES:
            self.note("unreadable", f"more than {MAX_SERVICES} services", f"{self.filename}:1")
            services = {}
        for name, service in services.items():
            self.line = getattr(name, "line", 1)
            try:
                if isinstance(service, dict):
                    self.add_service(str(name), service)
            except SpecError as error:
                self.note("unreadable", f"{name}: {error.what}")
                break
        for broker in self.brokers if self.nameservers else ():
            hosts = {address.rpartition(":")[0] for address in broker.nameservers}
            known = {"localhost", *self.hostnames, *(broker.own_network.extra_hosts if broker.own_network else hosts)}
            if self.hostnames and hosts and hosts.isdisjoint(known) and not re.search("[.:]", "".join(hosts)):
                detail = f"no container here has the name {' or '.join(sorted(hosts))}"
                self.note("namesrv-not-run", detail, broker.where("namesrvAddr"))

    def resolve(self, service: str, key: str, raw: Any) -> Setting:
        """Return one value with its variables substituted, and its location.

        The location is the `.env` line that sets the value, or else the line in this file.
        """
        text, used = substitute("" if raw is None else str(raw), self.variables)
        self.characters_left -= len(text)
        if self.characters_left < 0:
            raise SpecError(f"values of more than {MAX_TOTAL_LENGTH} characters", hint="shorten them")
        if self.where is not None:
            return Setting(text, self.where(service, key))
        from_env = next((self.env.variables[name].where for name in used if name in self.env.variables), None)
        return Setting(text, from_env or f"{self.filename}:{getattr(raw, 'line', self.line)}")

    def add_service(self, name: str, service: Mapping[str, Any]) -> None:
        """Add one service as broker, NameServer or switched off. Services of other images are ignored."""
        if reachable := self.network_of(name, service):
            self.hostnames |= reachable.hostnames
        words = [*_words(service.get("entrypoint")), *_words(service.get("command"))]
        if words not in (["broker"], ["namesrv"]) or _OFFICIAL_IMAGE.match(str(service.get("image"))):
            self.add_from_command(name, service, words)
            return
        role = words[0]
        raw = _as_dict(service.get("deploy")).get("replicas", service.get("scale", "1"))
        replicas, used = substitute(str(raw), self.variables)
        if role == "broker" and used:
            self.switches[name] = used[0]
        if replicas not in ("0", "1"):
            detail = f"{used[0] if used else name}: {replicas}"
            self.note("not-a-switch", detail, self.resolve(name, "@replicas", raw).where)
        if replicas == "0":
            self.switched_off.append(name)
            return
        environment = _key_values(service.get("environment"))
        conf = {
            key.removeprefix(CONF): self.resolve(name, key.removeprefix(CONF), raw)
            for key, raw in environment.items()
            if key.startswith(CONF)
        }
        mounts = self.mounts(name, service)
        runtime = self.runtime_settings(name, service, environment, mounts)
        label = str(_key_values(service.get("labels")).get("rmqkit.version", ""))
        image = self.resolve(name, "@version", service.get("image"))
        version = self.version or substitute(label, self.variables)[0] or _version_of(image.value)
        runtime["@version"] = image
        filename = self.env.filename if self.env.variables else self.filename
        title = f"{name} on {self.host}" if self.host else name
        pod = ContainerNetwork(self.filename, name) if "@mounts" in service else None
        files = tuple(mount.target for mount in mounts)
        process = ProcessConfig(title, filename, Source.CONTAINER, conf, runtime, self.host, version, pod, files=files)
        if role == "broker":
            self.brokers.append(replace(process, acl=self.acl_file(process, mounts)))
            self.check_empty_dirs(name, service, DATA_DIR)
        else:
            self.nameservers.append(replace(process, role=Role.NAMESERVER))
            self.controllers += controllers_in(process, self.notes, standalone=False)

    def runtime_settings(
        self, name: str, service: Mapping[str, Any], environment: Mapping[str, Any], mounts: Sequence[_Mount]
    ) -> dict[str, Setting]:
        """Return the settings of a container that the checks need, under keys that begin with ``@``."""
        nofile = _as_dict(service.get("ulimits")).get("nofile")
        raws = {
            "@heap": environment.get("RMQ_HEAP"),
            "@direct": environment.get("RMQ_DIRECT"),
            "@java-opts": environment.get("RMQ_JAVA_OPTS"),
            "@timing": environment.get("RMQ_TIMING"),
            "@memory": service.get("mem_limit"),
            "@nofile": nofile.get("soft") if isinstance(nofile, dict) else nofile,
            "@grace": service.get("stop_grace_period"),
            "@restart": service.get("restart", "no"),
        }
        settings = {key: self.resolve(name, key, raw) for key, raw in raws.items() if raw is not None}
        for mount in mounts:
            if mount.target == DATA_DIR:
                origin = mount.source.value
                settings["@store"] = mount.source
                if origin and origin[0] not in "/.~" and origin not in self.volumes:
                    detail = f"{name}: {origin} is neither a directory nor a volume of this file"
                    self.note("compose-refuses", detail, mount.source.where)
        return settings

    def mounts(self, name: str, service: Mapping[str, Any]) -> list[_Mount]:
        """Return the volumes and configs of a service."""
        mounts = list(service.get("@mounts", ()))
        for volume in _as_list(service.get("volumes")):
            if isinstance(volume, dict):
                source = self.resolve(name, "@store", volume.get("source"))
                mounts.append(_Mount(str(volume.get("target", "")), source))
            else:
                setting = self.resolve(name, "@store", volume)
                match = re.match(r"((?:[A-Za-z]:[\\/])?[^:]*):?([^:]*)", setting.value)
                assert match is not None
                mounts.append(_Mount(match[2], Setting(match[1], setting.where)))
        for config in _as_list(service.get("configs")):
            config_name = str(config.get("source") if isinstance(config, dict) else config)
            origin = _as_dict(self.configs.get(config_name))
            target = str(_as_dict(config).get("target", f"/{config_name}"))
            text = origin.get("content")
            file = self.resolve(name, "@config", origin.get("file"))
            inline = _File(self.filename, text, text.line) if isinstance(text, YamlText) else None
            mounts.append(_Mount(target, file, inline))
        return mounts

    def command_of(self, name: str, words: Sequence[str], mounts: Sequence[_Mount]) -> _Command:
        """Parse a container's command, or the mounted script that it runs."""
        command = _Command.parse([self.resolve(name, "@command", word).value for word in words])
        script = next((self.mounted_file(word, mounts) for word in words if word.endswith(".sh")), None)
        if script and not command.role:
            lines = (line for line in script.text.splitlines() if not line.lstrip().startswith("#"))
            command = _Command.parse(_split(" ; ".join(lines)))
        return command

    def add_from_command(self, name: str, service: Mapping[str, Any], words: Sequence[str]) -> None:
        """Add the broker or NameServer of a container that runs RocketMQ's own scripts, as in the official images."""
        image = self.resolve(name, "@image", service.get("image")).value
        mounts = self.mounts(name, service)
        command = self.command_of(name, words, mounts)
        role = command.role
        if not role and _hides_its_program(image, words):
            role = "namesrv" if not words and _NAMESERVER_IMAGE.search(image) else "unknown"
        base = ProcessConfig(name, self.filename, Source.CONTAINER, {}, host=self.host, line=self.line)
        base = replace(base, own_network=self.network_of(name, service), files=tuple(mount.target for mount in mounts))
        base = replace(base, version=self.version or _version_of(image))
        if role in ("", "other"):
            if not service.get("profiles"):
                self.omissions.append(Omission("other containers", name))
            return
        self.add_container(replace(base, role=Role.BROKER if role == "broker" else Role.NAMESERVER), service, command)
        self.add_folders(name, service, image, mounts)
        if "proxy" in command.programs:
            self.add_proxy(base, service, command.programs["proxy"].get("proxy-conf", ""), mounts)
        for program in ("namesrv", "controller"):
            if program in (role, *command.programs):
                path = command.programs.get(program, {"conf": ""}).get("conf")
                self.add_non_broker(base, program, path, self.mounted_file(path, mounts) if path else None)
        if role == "unknown":
            self.note("command-unknown", f"{name} runs {_describe_unknown(command, words)}")
            for store in self.add_fragments(base, mounts):
                self.check_empty_dirs(name, service, store)
        elif role == "broker":
            self.add_broker_if_readable(base, service, command, image, mounts)

    def add_broker_if_readable(
        self, base: ProcessConfig, service: Mapping[str, Any], command: _Command, image: str, mounts: list[_Mount]
    ) -> None:
        """Add the broker that a command starts, or report why its configuration is unknown."""
        conf = self.mounted_file(command.options.get("conf", ""), mounts)
        reason = _unreadable_reason(image, command, conf, mounts)
        if "print" in command.options:
            self.note("prints-and-exits", base.name)
        elif reason:
            self.note("broker-not-read", f"{base.name} {reason}", f"{conf.filename}:{conf.line}" if conf else "")
            stores = [_store_in(conf)] if conf else self.add_fragments(base, mounts)
            for store in stores or [_DEFAULT_STORE]:
                self.check_empty_dirs(base.name, service, store)
        else:
            self.add_broker(base, service, command, conf, mounts)

    def add_fragments(self, base: ProcessConfig, mounts: Sequence[_Mount]) -> list[str]:
        """Add the files that a container mounts for an unknown use. Return the stores of the brokers in them."""
        files = self.mounted_properties(mounts)
        for target, file in files.items():
            self.add_fragment(posixpath.basename(target), file, version=base.version, files=base.files)
        return [_store_in(file) for file in files.values() if BROKER_CONF_LINE.search(file.text)]

    def add_fragment(self, name: str, file: _File, *, version: str | None, files: tuple[str, ...] = ()) -> None:
        """Add a file that may be part of the configuration of a broker or a controller. Other files are ignored."""
        is_added = any((each.filename, each.line) == (file.filename, file.line) for each in self.fragments)
        if is_added or is_template(file.text):
            return
        if BROKER_CONF_LINE.search(file.text):
            role = Role.BROKER
        elif CONTROLLER_CONF_LINE.search(file.text):
            role = Role.CONTROLLER
        else:
            return
        settings, _ = read_properties(file.text, file.filename, first_line=file.line)
        network = ContainerNetwork(self.filename, f"{file.filename}:{file.line}")
        fragment = ProcessConfig(name, file.filename, Source.CONTAINER, settings, line=file.line, role=role)
        self.fragments.append(replace(fragment, version=version, own_network=network, files=files))

    def add_container(self, base: ProcessConfig, service: Mapping[str, Any], command: _Command) -> None:
        """Add the version and the memory settings of a container that does not run rmqkit's image."""
        runtime = {"@version": self.resolve(base.name, "@version", service.get("image"))}
        if limit := service.get("mem_limit") or _memory_limit(service.get("deploy")):
            runtime["@memory"] = self.resolve(base.name, "@memory", limit)
        heap = self.heap_of(base.name, service, command)
        if heap is not None:
            runtime["@heap"] = heap
        self.containers.append(replace(base, runtime=runtime))

    def heap_of(self, name: str, service: Mapping[str, Any], command: _Command) -> Setting | None:
        """Return a container's heap size, which is empty if it is unknown; None if RocketMQ's scripts choose it."""
        environment = _key_values(service.get("environment"))
        unknown = Setting("", self.location)
        script = " ".join(command.words)

        def sizes_in(keys: Iterable[str]) -> list[Setting]:
            values = (self.resolve(name, "@heap", environment.get(key)) for key in keys)
            return [Setting(size, value.where) for value in values for size in _MAX_HEAP.findall(value.value)]

        if command.starts_java:
            sizes = sizes_in(environment.keys() & set(re.findall(r"\$[{(]?(\w+)", script)))
            sizes += [Setting(size, self.location) for size in _MAX_HEAP.findall(script)]
            return sizes[0] if len(sizes) == 1 else unknown
        if _HEAP_VARIABLE.search(script):
            return unknown
        # The scripts put their own -Xmx after JAVA_OPT, and the last one counts.
        sizes = sizes_in(("BROKER_MEM", "JAVA_OPT_EXT"))
        if sizes:
            return sizes[-1]
        if service.get("env_file") or any(map(_HEAP_VARIABLE.search, map(str, (*environment, *environment.values())))):
            return unknown
        return None

    def add_operator_resource(self, manifest: Mapping[str, Any], configs: Mapping[str, Mapping[str, _File]]) -> None:
        """Add a resource of the RocketMQ operator: its version, its memory and its storage."""
        kind = str(manifest.get("kind"))
        spec = _as_dict(manifest.get("spec"))
        self.line = getattr(manifest.get("kind"), "line", 1)
        name = f"{kind} {_name(manifest)}"
        if kind not in _OPERATOR_IMAGES:
            self.omissions.append(Omission("other containers", name))
            return
        service = _as_service({**spec, "image": spec.get(_OPERATOR_IMAGES[kind])}, configs)
        version = self.version or _version_of(str(service["image"]))
        role = Role.BROKER if kind == "Broker" else Role.NAMESERVER
        base = ProcessConfig(name, self.filename, Source.CONTAINER, {}, version=version, line=self.line, role=role)
        self.note("operator-resource", name)
        try:
            self.add_container(base, service, _Command())
        except SpecError as error:
            self.note("unreadable", f"{name}: {error.what}")
        if role is Role.BROKER and (mode := spec.get("storageMode")) == "EmptyDir":
            self.note("store-in-empty-dir", f"{name}: storageMode is EmptyDir", f"{self.filename}:{mode.line}")

    def check_empty_dirs(self, name: str, service: Mapping[str, Any], store: str) -> None:
        """Report a pod whose store is in an emptyDir."""
        for path in _as_list(service.get("@empty-dirs")):
            if isinstance(path, YamlText) and _holds_store(path, store):
                self.note("store-in-empty-dir", f"{name}: {path}", f"{self.filename}:{path.line}")

    def add_folders(self, name: str, service: Mapping[str, Any], image: str, mounts: Sequence[_Mount]) -> None:
        """Add the host folders in which a container of an official image keeps its store and its logs."""
        default = "3000" if _UID_3000_IMAGE.match(image) else ""
        user = self.resolve(name, "@user", service.get("user", default)).value.partition(":")[0]
        for mount in mounts if re.fullmatch("[1-9][0-9]{0,9}", user) else ():
            source = mount.source.value
            if source.startswith(("/", ".")) and re.search(r"/(store|logs)(/|$)", mount.target):
                path = posixpath.normpath(posixpath.join(posixpath.dirname(self.filename), source))
                self.folders.append(WritableFolder(Setting(path, mount.source.where), int(user), source[0] == "."))

    def add_proxy(self, base: ProcessConfig, service: Mapping[str, Any], path: str, mounts: Sequence[_Mount]) -> None:
        """Add a proxy. ``path`` is its configuration file; "" for the one in RocketMQ's folder conf."""
        conf = self.mounted_file(path or "conf/rmq-proxy.json", mounts)
        if conf is None and path and (any(_mounts_of(path, mounts)) or not path.endswith("conf/rmq-proxy.json")):
            self.note("proxy-not-read", f"{base.name} reads {path}, which is not here")
            return
        if conf is None and any(_mounts_of("conf/rmq-proxy.json", mounts)):
            self.omissions.append(Omission("proxies", f"the rmq-proxy.json of {base.name} is not here"))
            return
        conf = conf or _File(self.filename, "{}", self.line)
        read = read_proxy(replace(base, filename=conf.filename, line=conf.line), conf.text, first_line=conf.line)
        self.notes += read.notes
        for proxy in read.proxies:
            runtime = {}
            for key, default in PROXY_PORTS.items():
                port = self.published_port(base.name, service, proxy.number(key, default), default)
                if port is not None:
                    runtime[f"@published-{key}"] = port
            self.proxies.append(replace(proxy, runtime=runtime))

    def acl_file(self, broker: ProcessConfig, mounts: Sequence[_Mount]) -> Setting | None:
        """Return the plain_acl.yml that the container of a broker with aclEnable mounts."""
        paths = [mount.target for mount in mounts if mount.target.endswith("/plain_acl.yml")]
        for path in (*paths, "conf/plain_acl.yml", "conf/acl/plain_acl.yml") if broker.flag("aclEnable") else ():
            if file := self.mounted_file(path, mounts):
                return Setting(file.text, f"{file.filename}:{file.line}")
        return None

    def add_non_broker(self, base: ProcessConfig, program: str, path: str | None, conf: _File | None) -> None:
        """Add a NameServer or a controller. ``path`` is its configuration file; None if it uses the defaults."""
        if program == "controller" and path and conf is None:
            self.note("controller-not-read", f"{base.name} reads {path}, which is not here")
            return
        settings = {"listenPort": Setting("0", self.location)} if path is not None and conf is None else {}
        process = replace(base, settings=settings, role=Role.NAMESERVER)
        if conf:
            settings, notes = read_properties(conf.text, conf.filename, first_line=conf.line)
            self.notes += notes
            process = replace(process, filename=conf.filename, line=conf.line, settings=settings)
        if program == "namesrv":
            self.nameservers.append(process)
        self.controllers += controllers_in(process, self.notes, standalone=program == "controller")

    def add_broker(
        self,
        base: ProcessConfig,
        service: Mapping[str, Any],
        command: _Command,
        conf: _File | None,
        mounts: list[_Mount],
    ) -> None:
        """Add a broker with the settings of ``conf``, its command and its environment."""
        settings: dict[str, Setting] = {}
        if conf:
            settings, notes = read_properties(conf.text, conf.filename, first_line=conf.line)
            self.notes += notes
        elif "conf" in command.options:
            settings["brokerName"] = Setting("broker-a", self.location)  # the image's own broker.conf
        if conf is None:
            self.note_unused_files(base.name, mounts)
        runtime = {"@env-file": Setting("", self.location)} if service.get("env_file") else {}
        address = self.namesrv_addr(base.name, service, command)
        if address and ("namesrv" in command.options or "namesrvAddr" not in settings):
            settings["namesrvAddr"] = address
        store = _store_in(conf) if conf else _DEFAULT_STORE
        for mount in mounts:
            if mount.source.value and _holds_store(mount.target, store):
                rest = store.removeprefix(mount.target) if store.startswith(mount.target) else ""
                runtime["@store"] = Setting(mount.source.value + rest, mount.source.where)
        self.check_empty_dirs(base.name, service, store)
        if base.release and (options := _key_values(service.get("environment")).get("JAVA_OPT_EXT")):
            runtime["@script-opts"] = self.resolve(base.name, "@script-opts", options)
        broker = replace(base, settings=settings, runtime=runtime)
        if conf:
            broker = replace(broker, filename=conf.filename, line=conf.line)
        by_name = broker.own_network is not None and broker.get("brokerIP1") in broker.own_network.hostnames
        if not by_name and (port := self.published_port(base.name, service, broker.listen_port, DEFAULT_LISTEN_PORT)):
            runtime["@published"] = port
        self.brokers.append(replace(broker, acl=self.acl_file(broker, mounts)))

    def note_unused_files(self, name: str, mounts: Sequence[_Mount]) -> None:
        """Report the mounted files that are meant for a broker, in a container whose broker reads none."""
        files = self.mounted_properties(mounts)
        for mount in mounts:
            file = files.get(mount.target)
            if mount.target.endswith("/broker.conf") or (file and BROKER_CONF_LINE.search(file.text)):
                self.note("mounted-file-unused", f"{name} mounts {mount.target}")

    def network_of(self, name: str, service: Mapping[str, Any]) -> ContainerNetwork | None:
        """Return the network of a service; None if it is that of the host."""
        mode = self.resolve(name, "@network", service.get("network_mode")).value
        if mode == "host":
            return None
        if "@mounts" in service:
            return ContainerNetwork(self.filename, name.partition("/")[0])
        if ":" in mode:
            name = mode.partition(":")[2]
        networks = [_as_dict(item) for item in _as_dict(service.get("networks")).values()]
        names = {name, str(service.get("container_name")), str(service.get("hostname"))}
        names |= {str(item.get("ipv4_address")) for item in networks}
        names |= {str(alias) for item in networks for alias in _as_list(item.get("aliases"))}
        hosts = service.get("extra_hosts")
        pairs = _key_values([str(item).replace(":", "=", 1) for item in _as_list(hosts)] or hosts)
        addresses = {key: str(pairs[key]) for key in pairs}
        for link in map(str, _as_list(service.get("links"))):
            addresses[link.rpartition(":")[2]] = link.partition(":")[0]
        return ContainerNetwork(self.filename, name, frozenset(names) - {"None"}, addresses)

    def namesrv_addr(self, name: str, service: Mapping[str, Any], command: _Command) -> Setting | None:
        """Return the NameServers in the command or the environment of a broker."""
        environment = _key_values(service.get("environment"))
        java = " ".join(str(value) for key, value in environment.items() if key.startswith("JAVA_"))
        option = re.search(r"-Drocketmq\.namesrv\.addr=(\S+)", java)
        address = command.options.get("namesrv") or (option[1] if option else environment.get("NAMESRV_ADDR"))
        return self.resolve(name, "namesrvAddr", address) if address else None

    def published_port(self, name: str, service: Mapping[str, Any], listen: int, default: int) -> Setting | None:
        """Return the host port under which the port ``listen`` is published; None if there is none.

        The value is empty if the service publishes the ``default`` port instead.
        """
        if "@mounts" in service or service.get("network_mode", "bridge") != "bridge":
            return None
        ports = _as_list(service.get("ports"))
        published = list(filter(None, (self.host_port(name, port, listen) for port in ports)))
        if published:
            return next((port for port in published if port.value == str(listen)), published[0])
        for port in ports:
            setting = self.host_port(name, port, default)
            if setting is not None:
                return Setting("", setting.where)
        return None

    def host_port(self, name: str, port: Any, listen: int) -> Setting | None:
        """Return the port of the host under which an entry of ``ports`` publishes ``listen``."""
        if isinstance(port, dict):
            port = YamlText.at(f"{port.get('published')}:{port.get('target')}", getattr(port.get("target"), "line", 1))
        setting = self.resolve(name, "@ports", port)
        match = re.search(r"(?:^|:)(\d{1,5})(?:-\d+)?:(\d{1,5})(?:-(\d{1,5}))?(?:/tcp)?$", setting.value)
        if match is None or not int(match[2]) <= listen <= int(match[3] or match[2]):
            return None
        return Setting(str(int(match[1]) + listen - int(match[2])), setting.where)

    def mounted_properties(self, mounts: Sequence[_Mount]) -> dict[str, _File]:
        """Return the mounted files that may have RocketMQ's keys, by their paths in the container."""
        files = {
            mount.target: self.mounted_file(mount.target, [mount])
            for mount in mounts
            if _may_be_properties(mount.target)
        }
        return {target: file for target, file in files.items() if file}

    def mounted_file(self, path: str, mounts: Sequence[_Mount]) -> _File | None:
        """Return a mounted file; None if it is not here."""
        for mount, rest in _mounts_of(path, mounts):
            if mount.file is not None and not rest:
                self.inline_files_read.add(mount.file)
                return mount.file
            filename = posixpath.join(posixpath.dirname(self.filename), mount.source.value, rest).rstrip("/")
            filename = posixpath.normpath(filename)
            text = self.open_file(filename) if mount.source.value else None
            if text is not None:
                return _File(filename, text)
        return None


def _mounts_of(path: str, mounts: Sequence[_Mount]) -> Iterator[tuple[_Mount, str]]:
    """Return the mounts that contain a path, the longest first, and the rest of the path.

    A relative path, or one that begins with a variable, is compared by its end.
    """
    absolute = path.startswith("/")
    parts = [part for part in path.split("/") if part not in ("", ".", "..") and not part.startswith("$")]
    for end in range(len(parts) if len(path) <= MAX_PATH_LENGTH else 0, 0, -1):
        head = "/" + "/".join(parts[:end])
        rest = "/".join(parts[end:])
        for mount in mounts:
            target = mount.target.rstrip("/")
            if target == head or (not absolute and target.endswith(head)):
                yield mount, rest


def _holds_store(target: str, store: str) -> bool:
    """Return whether a mount holds the store. The default ``/store`` stands for that folder in any home directory."""
    target = target.rstrip("/")
    return f"{store}/".startswith(f"{target}/") or target.endswith(store)


def _version_of(image: str) -> str | None:
    """Return the version in the tag of an image, such as 4.5.0 for ``10.0.0.9:5000/rocketmq:4.5.0-alpine``."""
    tag = image.partition("@")[0].rpartition("/")[2].partition(":")[2]
    match = re.search(rf"\d{{1,4}}\.\d{{1,4}}\.\d{{1,4}}|{DLEDGER_BRANCH}", tag)
    return match[0] if match else None


def _may_be_properties(path: str) -> bool:
    return not path.endswith((".sh", ".json", ".xml", ".yml", ".yaml", ".jar"))


def _store_in(file: _File) -> str:
    settings, _ = read_properties(file.text, file.filename)
    return settings["storePathRootDir"].value if "storePathRootDir" in settings else _DEFAULT_STORE


def _describe_unknown(command: _Command, words: Sequence[str]) -> str:
    if command.has_choice:
        return "a script that can start RocketMQ in several ways"
    return f"`{' '.join(words[:2])[:60]}`" if words else "the default command of its image"


def _hides_its_program(image: str, words: Sequence[str]) -> bool:
    """Return whether a RocketMQ image starts its default entrypoint or a script, so that the program is unknown."""
    program = image.partition("@")[0].rpartition("/")[2].partition(":")[0]
    shell = len(words) > 1 and posixpath.basename(words[0]) in _SHELLS and not words[1].startswith("-")
    hidden = not words or shell or any(word.endswith(".sh") for word in words)
    return hidden and program in ("rocketmq", "rocketmq-broker", "rocketmq-namesrv")


def _unreadable_reason(image: str, command: _Command, conf: _File | None, mounts: Sequence[_Mount]) -> str:
    """Return why the configuration of a broker is unknown; "" if it is known."""
    path = command.options.get("conf", "")
    if command.changes_conf:
        return f"has a command that changes {path}"
    if conf:
        return "reads a template" if is_template(conf.text) else ""
    in_image = path.endswith("conf/broker.conf") and _OFFICIAL_IMAGE.match(image) and not any(_mounts_of(path, mounts))
    return f"reads {path}, which is not here" if path and not in_image else ""


def _as_dict(value: Any) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []


def _key_values(value: Any) -> dict[str, Any]:
    """Read an ``environment`` or ``labels`` section in either of Compose's two forms."""
    if isinstance(value, dict):
        return {str(key): item for key, item in value.items()}
    pairs = ((item, *str(item).partition("=")) for item in _as_list(value))
    return {key: YamlText.at(value, getattr(item, "line", 1)) for item, key, _, value in pairs}
