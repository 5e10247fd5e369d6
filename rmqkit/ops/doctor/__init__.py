"""The doctor: combine configuration files into one snapshot, and run all checks on it.

It does no I/O: :mod:`rmqkit.ops.diagnosis` reads the files and examines the machine.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import StrEnum
from functools import partial
from pathlib import PurePath
from typing import Final

from rmqkit.errors import plural
from rmqkit.ops.cluster_yaml import parse_deployment
from rmqkit.ops.deployment import Environment
from rmqkit.ops.doctor import keys, machine, peers, security
from rmqkit.ops.doctor.model import (
    Check,
    Checks,
    ConfigFinding,
    ConfigSnapshot,
    ContainerNetwork,
    HostSize,
    Level,
    Omission,
    ParseNote,
    ProcessConfig,
    Role,
    Setting,
    Source,
    group_by,
    reveal,
)
from rmqkit.ops.doctor.parsers import (
    EnvFile,
    OpenText,
    ServiceReader,
    controllers_in,
    is_template,
    read_compose,
    read_env,
    read_manifests,
    read_properties,
    read_proxy,
)
from rmqkit.ops.host_files import host_env
from rmqkit.resources import stock_compose_file
from rmqkit.spec.compose import compose_file
from rmqkit.spec.security import SECRET_NAME
from rmqkit.spec.spec import ClusterSpec

checks: Final = Checks()
checks.error(
    "spec-invalid",
    what="a mistake in cluster.yaml",
    why="no files can be rendered from the specification, and an unknown key would have no effect",
    fix="fix the line; docs/production.md describes every key",
)
checks.error(
    "unreadable",
    what="a file that cannot be understood",
    why="Compose and RocketMQ would reject it or misread it",
    fix="fix the line",
)
checks.unchecked(
    "broker-not-read",
    what="a broker whose configuration is not in the files",
    why="the configuration is in the image, in a template, or in a file that was not passed",
    fix="pass every file that the container mounts; render templates first, and write the result of scripts to a file",
)
checks.unchecked(
    "command-unknown",
    what="a container whose command does not show what it starts",
    why="the doctor runs no scripts and does not look into images. The command may start anything, or may not exist",
    fix="check that the command exists: RocketMQ's own are mqnamesrv, mqbroker, mqcontroller and mqproxy. Then copy "
    "the configuration files from the running containers, and pass these",
)
checks.unchecked(
    "operator-resource",
    what="a resource of the RocketMQ operator, of which only the version, memory and storage are checked",
    why="the operator writes the configuration files when it starts the pods",
    fix="copy broker.conf from each running pod with `kubectl cp`, and pass these files",
)
checks.unchecked(
    "no-brokers",
    what="the files describe no broker",
    why="there was nothing to check",
    fix="pass the broker.conf files, or the Compose file or Kubernetes manifest that runs the brokers",
)
checks.warning(
    "mounted-file-unused",
    what="a container mounts a broker.conf that the broker does not read",
    why="mqbroker reads only the file passed with -c. Settings in the mounted file, such as brokerIP1, have no effect",
    fix="start the broker with `mqbroker -c FILE`, where FILE is the path at which the file is mounted",
)
checks.error(
    "prints-and-exits",
    what="mqbroker with -p or -m",
    why="these options print the configuration. The broker then exits instead of starting (BrokerStartup)",
    fix="remove the option, and put settings such as brokerIP1 into the file passed with -c",
)

CHECKS: Final[Mapping[str, Check]] = {**checks, **peers.checks, **keys.checks, **machine.checks, **security.checks}
"""Every check by name."""


def diagnose(snapshot: ConfigSnapshot) -> list[ConfigFinding]:
    """Run all checks. Errors come first and advice last; duplicates are removed."""
    findings = []
    for check in CHECKS.values():
        occurrences = [(note.where, note.detail) for note in snapshot.notes if note.check_name == check.name]
        occurrences += (occurrence for detect in check.detectors for occurrence in detect(snapshot))
        findings += [ConfigFinding(check, where, reveal(detail)) for where, detail in dict.fromkeys(occurrences)]
    findings += _diagnose_fragments(snapshot.fragments)
    return sorted(findings, key=lambda finding: list(Level).index(finding.check.severity))


def _diagnose_fragments(fragments: Sequence[ProcessConfig]) -> Iterator[ConfigFinding]:
    """Judge only the lines that fragments have. A script may change even these, so no finding is an error."""
    if not fragments:
        return
    # A missing key is reported at the line of its process, which must not be the line of another key.
    processes = [replace(fragment, line=0) for fragment in fragments]
    snapshot = ConfigSnapshot(
        brokers=[process for process in processes if process.role is Role.BROKER],
        controllers=[process for process in processes if process.role is Role.CONTROLLER],
    )
    lines = {setting.where for fragment in fragments for setting in fragment.settings.values()}
    for check, places in group_by_check(each for each in diagnose(snapshot) if each.where in lines).items():
        severity = Level.WARNING if check.severity is Level.ERROR else check.severity
        uncertain = replace(
            check, severity=severity, what=f"{check.what}, unless the container changes or ignores this file"
        )
        yield from (replace(place, check=uncertain) for place in places)


def group_by_check(findings: Iterable[ConfigFinding]) -> dict[Check, list[ConfigFinding]]:
    """Group findings by their check, so that each explanation is needed only once."""
    return {places[0].check: places for places in group_by(findings, lambda finding: finding.check)}


class FileKind(StrEnum):
    BROKER = "broker.conf"
    NAMESERVER = "namesrv.conf"
    CONTROLLER = "controller.conf"
    PROXY = "rmq-proxy.json"
    ACL = "plain_acl.yml"
    ENV = ".env"
    COMPOSE = "Compose file"
    MANIFEST = "Kubernetes manifest"
    SPEC = "specification"
    SECRET = "file with secrets"  # noqa: S105 - a kind of file


@dataclass(frozen=True, slots=True)
class Document:
    """One file. ``host`` is the machine to which its folder belongs; ``siblings`` are the names in that folder."""

    path: str
    kind: FileKind
    text: str = field(repr=False)
    host: str | None = None
    siblings: tuple[str, ...] = ()
    readable_by_all: bool = False
    encoding: str = "utf-8"


OpenDocument = Callable[[str], Document | None]


def build_snapshot(
    documents: Sequence[Document], *, version: str | None = None, open_file: OpenDocument = lambda _: None
) -> ConfigSnapshot:
    """Read all ``documents`` into the input of the checks.

    ``version`` is what the brokers run. It overrides the label in a Compose file, but not the version in a
    specification. ``open_file`` reads a file that a container mounts and that is not one of ``documents``.
    """
    snapshot = ConfigSnapshot(notes=list(_readable_secrets(documents)), given_version=version)
    mounted: dict[str, Document] = {}
    files = {posixpath.normpath(file.path): file for file in documents if file.kind is FileKind.BROKER}

    def read_mounted(path: str) -> str | None:
        document = files.get(path) or open_file(path)
        if document is None:
            return None
        mounted[path] = document
        return document.text

    switched_off = False
    for services in _read_containers(documents, version, snapshot.notes, read_mounted):
        snapshot.add(services)
        switched_off |= bool(services.switched_off)
    # If the broker.conf of a container is unknown, any file that is not mounted may be the one in its image.
    in_container = snapshot.has_unread_container
    others = [file for file in documents if posixpath.normpath(file.path) not in mounted]
    for document in others:
        snapshot.add(_read(document, version, in_container=in_container))
    for document in (*others, *mounted.values()):
        if reason := _WRONG_ENCODING.get((document.encoding, document.kind)):
            snapshot.notes.append(ParseNote("unreadable", f"{document.path}:1", reason))
    _add_acl_files(snapshot, [document for document in documents if document.kind is FileKind.ACL])
    explained = switched_off or not _WHY_NO_BROKER.isdisjoint(note.check_name for note in snapshot.notes)
    if not snapshot.brokers and not snapshot.controllers and not snapshot.proxies and not explained:
        detail = f"{plural(len(snapshot.nameservers), 'NameServer')}, no broker"
        snapshot.notes.append(ParseNote("no-brokers", f"{documents[0].path}:1", detail))
    return snapshot


_WRONG_ENCODING: Final = {
    **{
        ("utf-16", kind): "encoded as UTF-16; Java reads Latin-1, and finds none of these keys"
        for kind in (FileKind.BROKER, FileKind.NAMESERVER, FileKind.CONTROLLER)
    },
    ("utf-16", FileKind.ENV): "not encoded as UTF-8, which Compose needs",
    ("utf-16", FileKind.PROXY): "not encoded as UTF-8, which the proxy needs",
    ("latin-1", FileKind.COMPOSE): "not encoded as UTF-8, which Compose needs",
    ("latin-1", FileKind.MANIFEST): "not encoded as UTF-8, which Kubernetes needs",
}
_WHY_NO_BROKER: Final = frozenset(
    ("spec-invalid", "unreadable", "broker-not-read", "controller-not-read", "nothing-runs", "prints-and-exits")
) | {"operator-resource", "proxy-not-read", "command-unknown"}


def _read(document: Document, version: str | None, *, in_container: bool) -> ConfigSnapshot:
    """Read a specification, or the file of a broker, a NameServer or a controller.

    With ``in_container``, a broker is assumed to run in a container, so its ports and store cannot clash with others.
    """
    path = document.path
    if document.kind is FileKind.SPEC:
        return _read_spec(document)
    if document.kind is FileKind.PROXY:
        snapshot = read_proxy(ProcessConfig(path, path, Source.FILE, {}, version=version), document.text)
        snapshot.omissions.append(Omission("published ports", f"no Compose file here mounts {path}"))
        return snapshot
    if document.kind not in (FileKind.BROKER, FileKind.NAMESERVER, FileKind.CONTROLLER):
        return ConfigSnapshot()
    if is_template(document.text):
        return ConfigSnapshot(notes=[ParseNote("broker-not-read", f"{path}:1", "a template")])
    settings, notes = read_properties(document.text, path)
    process = ProcessConfig(path, path, Source.FILE, settings, host=document.host, version=version)
    if document.kind is not FileKind.BROKER:
        process = replace(process, role=Role.NAMESERVER)
        # `mqcontroller -c namesrv.conf` is possible, too.
        standalone = document.kind is FileKind.CONTROLLER
        used = "controllerDLegerPeers" in settings and "enableControllerInNamesrv" not in settings
        controllers = controllers_in(process, notes, standalone=standalone or used)
        return ConfigSnapshot(nameservers=[] if standalone else [process], notes=notes, controllers=controllers)
    network = ContainerNetwork("", path) if in_container else None
    return ConfigSnapshot([replace(process, own_network=network, files=document.siblings)], notes=notes)


def _read_containers(
    documents: Sequence[Document], version: str | None, notes: list[ParseNote], open_file: OpenText
) -> Iterator[ServiceReader]:
    """Read the Kubernetes manifests, and the Compose files with the `.env` in their folder.

    A `.env` with variables of rmqkit and no Compose file belongs to rmqkit's own Compose file.
    """
    envs, composes, manifests = (
        [document for document in documents if document.kind is kind]
        for kind in (FileKind.ENV, FileKind.COMPOSE, FileKind.MANIFEST)
    )
    read = partial(read_compose, version=version, open_file=open_file)
    hosts: list[tuple[EnvFile, ServiceReader]] = []
    for document in envs:
        env = read_env(document.text, document.path)
        notes += env.notes
        beside = [(file.text, file.path) for file in composes if _folder(file.path) == _folder(document.path)]
        if not beside and "RMQ_" in document.text:
            beside = [(stock_compose_file(), "docker-compose.dledger.yml")]
        for text, filename in beside:
            services = read(text, filename=filename, env=env, host=document.host or "this host")
            if services.switched_off and not services.brokers and not services.nameservers:
                notes.append(ParseNote("nothing-runs", f"{document.path}:1", "every process is switched off"))
            hosts.append((env, services))
            yield services
    yield read_manifests({file.path: file.text for file in manifests}, version=version)
    folders_with_env = {_folder(file.path) for file in envs}
    for file in composes:
        if _folder(file.path) not in folders_with_env:
            yield read(file.text, filename=file.path, env=EnvFile(file.path, {}), host=file.host or "this host")
    if len(hosts) > 1:
        notes += _misplaced_peers(hosts)


def _misplaced_peers(hosts: Sequence[tuple[EnvFile, ServiceReader]]) -> Iterator[ParseNote]:
    """Report peers that run on no host, or on more than one."""
    names = dict.fromkeys(name for _, services in hosts for name in services.switches)
    for name in names:
        running = [env for env, services in hosts if name in services.switches and name not in services.switched_off]
        variable = next(services.switches[name] for _, services in hosts if name in services.switches)
        if not running:
            yield ParseNote("runs-nowhere", hosts[0][0].where(variable), f"{variable} is 0 on all {len(hosts)} hosts")
        for env in running[1:]:
            yield ParseNote("runs-twice", env.where(variable), f"{variable}=1, as in {running[0].filename}")


def _readable_secrets(documents: Sequence[Document]) -> Iterator[ParseNote]:
    for document in documents:
        if not document.readable_by_all:
            continue
        if document.kind in (FileKind.SECRET, FileKind.ACL):
            yield ParseNote("secret-readable", f"{document.path}:1", "readable by everyone")
        elif document.kind is FileKind.ENV:
            for name, setting in read_env(document.text, document.path).variables.items():
                if SECRET_NAME.search(name) and setting.value:
                    yield ParseNote("secret-readable", setting.where, f"{name}, in a file readable by everyone")


def _add_acl_files(snapshot: ConfigSnapshot, documents: Sequence[Document]) -> None:
    """Give each broker that mounts no plain_acl.yml the one in its folder, and check the files that no broker got."""
    files = {_folder(document.path): Setting(document.text, f"{document.path}:1") for document in documents}
    snapshot.brokers = [
        replace(broker, acl=broker.acl or files.get(_folder(broker.filename))) for broker in snapshot.brokers
    ]
    readers = [broker for broker in snapshot.brokers if security.reads_acl_file(broker)]
    for file in files.values():
        if any(broker.acl and broker.acl.value == file.value for broker in readers):
            continue
        if snapshot.brokers and all(broker.acl for broker in readers):
            snapshot.omissions.append(Omission("accounts", f"no broker reads {file.where.rpartition(':')[0]}"))
        else:
            snapshot.notes += (ParseNote("acl-file-invalid", *each) for each in security.acl_file_problems(file))


def _read_spec(document: Document) -> ConfigSnapshot:
    parsed = parse_deployment(document.text)
    snapshot = ConfigSnapshot()
    for problem in parsed.problems:
        detail = f"{problem} ({problem.fix})"
        snapshot.notes.append(ParseNote("spec-invalid", f"{document.path}:{problem.line}", detail))
    plan = parsed.plan
    if plan is None:
        return snapshot
    snapshot.staging = plan.deployment.environment is Environment.STAGING

    def first_of(*paths: str) -> str:
        return f"{document.path}:{next((parsed.lines[path] for path in paths if path in parsed.lines), 1)}"

    def where(host: int, service: str, key: str) -> str:
        return first_of(*_deciding_paths(plan.spec, host, service, key))

    compose = compose_file(plan.spec)
    for n, host in enumerate(plan.deployment.hosts):
        env = read_env(host_env(plan, host, compose.variables), document.path)
        services = read_compose(compose.text, filename=env.filename, env=env, host=host.name, where=partial(where, n))
        snapshot.add(services)
        snapshot.hosts.append(HostSize(host.name, host.memory_mb, first_of(f"hosts[{n}].memory")))
    return snapshot


def _deciding_paths(spec: ClusterSpec, host: int, service: str, key: str) -> tuple[str, ...]:
    """Return the keys of cluster.yaml from which a service's value may come, the most specific first."""
    groups = {spec.service_of(entry, peer): n for n, entry in enumerate(spec.groups) for peer in entry.peers}
    group = groups.get(service, 0)
    paths = {
        "brokerIP1": (f"hosts[{host}].address",),
        "@store": (f"hosts[{host}].store", f"hosts[{host}].name"),
        "@version": ("version",),
        "@heap": ("brokers.heap", f"hosts[{host}].memory"),
        "@nofile": ("brokers.nofile",),
        "@memory": ("brokers.memory_limit",),
        "@timing": ("brokers.timing",),
        "listenPort": ("ports.listen",),
        "dLegerPeers": (f"groups[{group}].replicas", f"groups[{group}].on", "share_hosts"),
        "namesrvAddr": ("nameservers.on",),
        "sendMessageThreadPoolNums": ("brokers.threads", f"hosts[{host}].cores"),
    }.get(key, (f"groups[{group}].config.{key}", f"brokers.config.{key}"))
    return *paths, f"groups[{group}].name", "groups"


def _folder(path: str) -> str:
    return str(PurePath(path).parent)
