"""Run the doctor: read files, ask this machine and the network, and report findings."""

from __future__ import annotations

import ctypes
import json
import os
import platform
import re
import shutil
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from rmqkit.client.broker import BrokerClient
from rmqkit.errors import MachineError, RmqkitError, UsageError
from rmqkit.ops.doctor import Document, FileKind, build_snapshot, diagnose
from rmqkit.ops.doctor.keys import KEYS
from rmqkit.ops.doctor.model import (
    ConfigFinding,
    Level,
    MachineFacts,
    NetworkFacts,
    Omission,
    Ownership,
    ProcessConfig,
    StoreFacts,
    without_invisible,
)
from rmqkit.ops.doctor.omissions import omissions
from rmqkit.ops.doctor.parsers import BROKER_CONF_LINE, CONTROLLER_CONF_LINE
from rmqkit.ops.text_files import MAX_FILE_BYTES, read_text, read_with_encoding
from rmqkit.transport.connect import NO_SECURITY, ClientSecurity, parse_address
from rmqkit.transport.pool import ChannelPool

MAX_FOLDER_DEPTH: Final = 8
_KNOWN_SUFFIXES: Final = (".env", ".yaml", ".yml", ".conf", ".properties", "proxy.json", ".key", ".pem", ".p12", ".jks")
_SECRET_NAMES: Final = re.compile(r".*\.key|.*key\.pem|.*\.p12|.*\.jks")


def read_documents(paths: Sequence[Path]) -> list[Document]:
    """Read every configuration file that ``paths`` name or contain. Raises :class:`UsageError` if there is none."""
    kinds: dict[Path, FileKind] = {}
    for path in paths:
        if not path.exists():
            raise UsageError(
                f"{path} does not exist", hint="name a cluster.yaml, a rendered folder, a broker.conf or a .env"
            )
        if path.is_dir():
            kinds |= _kinds_in(path)
        elif kind := _kind(path, explicit=True):
            kinds[path] = kind
        else:
            raise UsageError(
                f"{path} is not a file type that the doctor knows",
                hint="give a cluster.yaml, a Compose file, a .env, or a broker.conf (with brokerName or dLeger keys)",
            )
    documents = [_document(file, kind) for file, kind in kinds.items()]
    if not any(document.kind is not FileKind.SECRET for document in documents):
        names = ", ".join(map(str, paths))
        raise UsageError(
            f"nothing to check in {names}", hint="expected a cluster.yaml, .env, Compose file or broker.conf"
        )
    # Each `.env` is a host, but in clones of rmqkit their folders all have the name "compose".
    counts = Counter(document.host for document in documents if document.kind is FileKind.ENV)
    for index, document in enumerate(documents):
        if document.kind is FileKind.ENV and counts[document.host] > 1:
            documents[index] = replace(document, host=document.path)
    # To check a `.env` file on its own, read the Compose file in the same folder.
    composes = [_compose_beside(Path(env.path).parent, env.text) for env in documents if env.kind is FileKind.ENV]
    unread = dict.fromkeys(file for file in composes if file and file not in kinds)
    return documents + [_document(file, FileKind.COMPOSE) for file in unread]


def _kinds_in(folder: Path) -> dict[Path, FileKind]:
    kinds = {}
    for file in _files_below(folder, MAX_FOLDER_DEPTH):
        if file.is_symlink() or _is_unused_compose(file):
            continue
        kind = _kind(file, explicit=False)
        if kind is not None:
            kinds[file] = kind
    return kinds


def _document(file: Path, kind: FileKind) -> Document:
    text, encoding = ("", "utf-8") if kind is FileKind.SECRET else read_with_encoding(file)
    if encoding == "latin-1":
        # Chinese Windows saves files as GB2312. Decode them, so that findings can name full-width characters.
        with suppress(UnicodeDecodeError):
            text = text.encode("latin-1").decode("gb2312")
    return Document(
        path=file.as_posix(),
        kind=kind,
        text=text,
        host=_host_of(file, kind),
        siblings=tuple(sorted(sibling.name for sibling in file.parent.iterdir())),
        readable_by_all=sys.platform != "win32" and bool(file.stat().st_mode & 0o004),
        encoding=encoding,
    )


def _host_of(file: Path, kind: FileKind) -> str | None:
    """Return the host of a file.

    A folder with a `.env` belongs to one host, and so do the broker.conf files in it and one level below.
    """
    if kind in (FileKind.ENV, FileKind.COMPOSE):
        return file.resolve().parent.name
    for folder in (file.parent, file.parent.parent):
        if (folder / ".env").is_file():
            return folder.resolve().name
    return None


def _kind(file: Path, *, explicit: bool) -> FileKind | None:
    """Return the kind of a file, by its name or else by its content; None if it is not recognised.

    ``explicit`` means that the user named the file itself. It may then have an unusual name.
    """
    name = file.name
    if not explicit and (not name.endswith(_KNOWN_SUFFIXES) or file.stat().st_size > MAX_FILE_BYTES):
        return None
    if name.endswith(".env") or (explicit and name.startswith(".env")):
        return FileKind.ENV
    if name == "plain_acl.yml" or _SECRET_NAMES.fullmatch(name):
        return FileKind.ACL if name == "plain_acl.yml" and os.access(file, os.R_OK) else FileKind.SECRET
    if name.endswith((".yaml", ".yml")):
        return _kind_of_yaml(file, explicit=explicit)
    if name.endswith("proxy.json"):
        return FileKind.PROXY if explicit or name.startswith("rmq") else None
    properties = explicit or name.endswith((".conf", ".properties"))
    return _kind_of_properties(name, without_invisible(read_text(file))) if properties else None


def _kind_of_properties(name: str, text: str) -> FileKind | None:
    if name.startswith("namesrv") and name.endswith((".conf", ".properties")):
        return FileKind.NAMESERVER
    if BROKER_CONF_LINE.search(text):
        return FileKind.BROKER
    if CONTROLLER_CONF_LINE.search(text):
        return FileKind.NAMESERVER if "enableControllerInNamesrv" in text else FileKind.CONTROLLER
    has_keys = not KEYS.keys().isdisjoint(re.findall(r"^[ \t]*(\w+)", text, re.MULTILINE))
    return FileKind.BROKER if name.startswith("broker") and has_keys else None


def _kind_of_yaml(file: Path, *, explicit: bool) -> FileKind | None:
    text = read_text(file).removeprefix("\ufeff")
    if re.search(r"^services:", text, re.MULTILINE):
        return FileKind.COMPOSE
    if re.search(r"^kind:", text, re.MULTILINE) and re.search(r"^apiVersion:", text, re.MULTILINE):
        return FileKind.MANIFEST
    spec = explicit or file.name == "cluster.yaml" or re.search(r"^hosts:", text, re.MULTILINE)
    return FileKind.SPEC if spec else None


_OWN_COMPOSES: Final = ("docker-compose.dledger.yml", "docker-compose.controller.yml")


def _compose_beside(folder: Path, env: str) -> Path | None:
    """Return the Compose file of a folder. If both of rmqkit's own are there, the text of its `.env` decides."""
    stock = list(_OWN_COMPOSES)
    if re.search(r"^RMQ_CONTROLLER_", env, re.MULTILINE):
        stock.reverse()
    names = (*stock, "docker-compose.yml", "docker-compose.yaml", "compose.yaml", "compose.yml")
    return next((folder / name for name in names if (folder / name).is_file()), None)


def _is_unused_compose(file: Path) -> bool:
    """Return whether this is one of rmqkit's own Compose files, but its folder is set up for the other."""
    env = file.parent / ".env"
    return file.name in _OWN_COMPOSES and file != _compose_beside(file.parent, read_text(env) if env.is_file() else "")


def _files_below(folder: Path, depth: int) -> Iterator[Path]:
    for entry in sorted(folder.iterdir()):
        if entry.is_symlink():
            yield entry
        elif entry.is_dir() and depth > 1 and not entry.name.startswith(".git"):
            yield from _files_below(entry, depth - 1)
        elif entry.is_file():
            yield entry


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The findings, and what was examined."""

    findings: tuple[ConfigFinding, ...]
    files: tuple[str, ...]
    brokers: int
    nameservers: int
    advice: tuple[ConfigFinding, ...] = ()
    """Findings about settings that are not wrong."""
    omissions: tuple[Omission, ...] = ()
    """What was not looked at, apart from the findings of the level "not checked"."""

    def has(self, severity: Level) -> bool:
        return any(finding.check.severity is severity for finding in self.findings)

    @property
    def healthy(self) -> bool:
        """Whether the configuration of every process was read, and no error was found."""
        return not self.has(Level.ERROR) and not self.has(Level.UNCHECKED)


def examine_paths(
    paths: Sequence[Path],
    *,
    version: str | None = None,
    machine: Callable[[Sequence[ProcessConfig]], MachineFacts] | None = None,
    network: Callable[[Sequence[ProcessConfig]], NetworkFacts] | None = None,
    host: str | None = None,
) -> Diagnosis:
    """Run all checks on the files below ``paths``.

    ``machine`` and ``network`` collect further facts about the brokers, if they are given. ``host`` is this machine's
    name in the files. Raises :class:`UsageError` if there is nothing to examine, or if no broker is for this machine.
    """
    documents = read_documents(paths)
    mounted: dict[str, Document] = {}

    def open_file(path: str) -> Document | None:
        # Containers also mount large files, such as JARs, and files that only root can read.
        with suppress(UsageError, OSError):
            if path not in mounted and Path(path).is_file():
                mounted[path] = _document(Path(path), FileKind.BROKER)
        return mounted.get(path)

    snapshot = build_snapshot(documents, version=version, open_file=open_file)
    if machine is not None:
        facts = machine(snapshot.brokers)
        local = brokers_on_this_machine(snapshot.brokers, host=host, addresses=facts.addresses)
        if not local and snapshot.brokers:
            hosts = ", ".join(sorted({broker.host or broker.address or "?" for broker in snapshot.brokers}))
            raise UsageError(
                "none of these brokers is meant for this machine" if host is None else f"no broker is on host {host!r}",
                hint=f"name this machine with --host; the hosts in the files are {hosts}",
            )
        snapshot = replace(snapshot, machine=facts, local_brokers=[item for item in local if not item.own_network])
    if network is not None:
        snapshot = replace(snapshot, network=network([broker for broker in snapshot.brokers if not broker.own_network]))
    folders = [folder.path.value for folder in snapshot.folders if folder.relative or machine is not None]
    snapshot.owners = dict(_owners(folders))
    files = tuple(dict.fromkeys((*(document.path for document in documents), *mounted)))
    snapshot.omissions += (Omission("other files", str(file)) for file in _unread_files(paths, files))
    findings = diagnose(snapshot)
    return Diagnosis(
        tuple(finding for finding in findings if finding.check.severity is not Level.ADVICE),
        files,
        _count_once(snapshot.brokers),
        _count_once(snapshot.nameservers),
        tuple(finding for finding in findings if finding.check.severity is Level.ADVICE),
        tuple(omissions(snapshot, network=network is not None)),
    )


def _owners(folders: Iterable[str]) -> Iterator[tuple[str, Ownership | None]]:
    """Yield the owner of each folder that can be examined; None if it does not exist."""
    if sys.platform == "win32":  # its files have neither numeric owners nor modes
        return
    for folder in folders:
        try:
            status = Path(folder).stat()
        except FileNotFoundError:
            yield folder, None
        except (OSError, ValueError):
            continue
        else:
            yield folder, Ownership(status.st_uid, status.st_gid, status.st_mode & 0o777)


def _unread_files(paths: Sequence[Path], read: Collection[str]) -> Iterator[Path]:
    """Yield the links and configuration files in these folders that were not recognised."""
    for folder in filter(Path.is_dir, paths):
        for file in _files_below(folder, MAX_FOLDER_DEPTH):
            if (file.is_symlink() or file.name.endswith(_KNOWN_SUFFIXES)) and file.as_posix() not in read:
                yield file


def _count_once(processes: Sequence[ProcessConfig]) -> int:
    """Count each process once: a rendered folder describes it twice, for Docker and in a plain file."""
    return max(Counter(process.source for process in processes).values(), default=0)


def brokers_on_this_machine(
    brokers: Sequence[ProcessConfig], *, host: str | None, addresses: Collection[str]
) -> list[ProcessConfig]:
    """Return the brokers that run on this machine.

    These are the brokers on ``host``, if it is given. Otherwise they are all brokers if the files describe only one
    machine, else those whose address is in ``addresses``.
    """
    if host is not None:
        return [broker for broker in brokers if host in (broker.host, broker.address)]
    machines = {(broker.source, broker.host or broker.machine_id or broker.address) for broker in brokers}
    if len(machines) == len({source for source, _ in machines}):
        return list(brokers)
    return [broker for broker in brokers if broker.address in addresses]


_TIME_ERROR: Final = 5
"""The return value of adjtimex(2) while the clock is not synchronised."""
_CAP_SYS_RESOURCE: Final = 24


def local_facts(
    brokers: Sequence[ProcessConfig], *, proc: Path = Path("/proc"), engine_pid: Path = Path("/var/run/docker.pid")
) -> MachineFacts:
    """Examine this machine. Raises :class:`MachineError` if it is not Linux."""
    if sys.platform != "linux" or not (proc / "meminfo").is_file():
        raise MachineError("--machine needs Linux with /proc", hint="run the doctor on the brokers' host itself")
    import resource  # noqa: PLC0415 - Windows lacks it

    def read(name: str) -> str:
        with suppress(OSError):
            return (proc / name).read_text(encoding="ascii", errors="replace")
        return ""

    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    paths = sorted({broker.store.value for broker in brokers if broker.store})
    stores = {path: _local_store(path, read("self/mountinfo")) for path in paths}
    return MachineFacts(
        name=platform.node() or "this machine",
        nofile_hard=2**31 - 1 if hard == resource.RLIM_INFINITY else hard,
        engine_nofile=_engine_file_limit(read, engine_pid),
        stores={path: facts for path, facts in stores.items() if facts is not None},
        clock_synchronised=_clock_synchronised(),
        **_proc_facts(read),
    )


def _proc_facts(read: Callable[[str], str]) -> dict[str, Any]:
    """Return the facts in the kernel's files. ``read`` returns the text of a file below /proc, or ""."""
    addresses = set()
    last = ""
    for line in read("net/fib_trie").splitlines():
        if match := re.search(r"\|-- ([0-9.]+)", line):
            last = match[1]
        elif "/32 host LOCAL" in line:
            addresses.add(last)
    reserved: set[int] = set()
    for part in filter(None, read("sys/net/ipv4/ip_local_reserved_ports").strip().split(",")):
        low, _, high = part.partition("-")
        reserved.update(range(int(low), int(high or low) + 1))
    sockets = [line.split() for table in ("net/tcp", "net/tcp6") for line in read(table).splitlines()[1:]]
    memory = re.search(r"^MemTotal:\s+(\d+) kB", read("meminfo"), re.MULTILINE)
    ephemeral = read("sys/net/ipv4/ip_local_port_range").split() or (32768, 60999)
    return {
        "addresses": frozenset(addresses),
        "memory_mb": int(memory[1]) // 1024 if memory else 0,
        "ephemeral_ports": (int(ephemeral[0]), int(ephemeral[1])),
        "reserved_ports": frozenset(reserved),
        "listening_ports": frozenset(int(row[1].rpartition(":")[2], 16) for row in sockets if row[3:4] == ["0A"]),
    }


def _engine_file_limit(read: Callable[[str], str], engine_pid: Path) -> int | None:
    """Return how many open files the Docker engine can allow a container; None without an engine.

    This is the engine's own hard limit. An engine with CAP_SYS_RESOURCE can go up to the kernel's ``fs.nr_open``.
    """
    try:
        pid = engine_pid.read_text(encoding="ascii").strip()
    except OSError:
        return None
    limit = re.search(r"^Max open files\s+\S+\s+(\d+)", read(f"{pid}/limits"), re.MULTILINE)
    if limit is None:
        return None
    capabilities = re.search(r"^CapEff:\s*([0-9a-f]+)", read(f"{pid}/status"), re.MULTILINE)
    privileged = capabilities is not None and bool(int(capabilities[1], 16) & (1 << _CAP_SYS_RESOURCE))
    return max(int(limit[1]), int(read("sys/fs/nr_open") or 0) if privileged else 0)


def _local_store(store: str, mountinfo: str) -> StoreFacts | None:
    """Return the file system of a store, which need not exist yet; None if it cannot be examined."""
    folder = Path(store)
    if not store.startswith("/"):  # a volume
        folder = Path("/var/lib/docker/volumes")
        with suppress(OSError, ValueError, AttributeError):
            settings = json.loads(Path("/etc/docker/daemon.json").read_text(encoding="utf-8"))
            folder = Path(settings.get("data-root") or "/var/lib/docker") / "volumes"
    try:
        real = next(ancestor for ancestor in (folder, *folder.parents) if ancestor.exists()).resolve()
        stats = shutil.disk_usage(real)
    except OSError:
        return None
    best = ""
    fstype = "unknown"
    for line in mountinfo.splitlines():
        left, _, right = line.partition(" - ")
        mount = left.split()[4].encode().decode("unicode_escape")
        if real.is_relative_to(mount) and len(mount) >= len(best):  # a later mount hides earlier ones there
            best = mount
            fstype = right.split()[0]
    return StoreFacts(fstype, stats.total, stats.free)


def _clock_synchronised() -> bool | None:
    """Return whether the kernel reports a synchronised clock; None if it cannot be asked."""
    try:
        adjtimex = ctypes.CDLL(None, use_errno=True).adjtimex
    except (OSError, AttributeError):
        return None
    buffer = ctypes.create_string_buffer(512)  # struct timex is 208 bytes on 64-bit Linux; modes 0 only reads
    state = adjtimex(buffer)
    return None if state < 0 else state != _TIME_ERROR


def network_facts(
    brokers: Sequence[ProcessConfig], *, timeout_s: float = 3.0, security: ClientSecurity = NO_SECURITY
) -> NetworkFacts:
    """Connect to every Raft address, NameServer and listen port of ``brokers``, and ask the brokers for their time."""
    listen = _valid_addresses({f"{broker.get('brokerIP1')}:{broker.listen_port}" for broker in brokers})
    others = {peer.address for broker in brokers for peer in broker.peers or ()}
    others |= {address for broker in brokers for address in broker.nameservers}
    with ChannelPool(connect_timeout_s=timeout_s, security=security) as pool:
        failed = pool.connect_all(sorted(_valid_addresses(others) | listen), timeout_s=timeout_s)
        offsets = {}
        for address in sorted(listen - set(failed)):
            offset = clock_offset(pool, address, timeout_s=timeout_s)
            if offset is not None:
                offsets[address] = offset
    return NetworkFacts({address: error.reason for address, error in failed.items()}, offsets)


def clock_offset(pool: ChannelPool, address: str, *, timeout_s: float) -> tuple[float, float] | None:
    """Return how far a broker's clock is ahead of ours, at least and at most, in seconds; None if it is unknown.

    The broker's time is bootTimestamp plus runtime, which has whole seconds (StoreStatsService.getFormatRuntime).
    """
    before = time.time()
    try:
        info = BrokerClient(pool, address, timeout_s=timeout_s).runtime_info()
        after = time.time()
        match = re.search(r"(\d+) days, (\d+) hours, (\d+) minutes, (\d+) seconds", info.table.get("runtime", ""))
        if match is None:
            return None
        days, hours, minutes, seconds = map(int, match.groups())
        now = info.boot_ms / 1000 + ((days * 24 + hours) * 60 + minutes) * 60 + seconds
    except RmqkitError:
        return None
    return now - after, now + 1 - before


def _valid_addresses(addresses: Iterable[str]) -> set[str]:
    valid = set()
    for address in addresses:
        with suppress(RmqkitError):
            parse_address(address)
            valid.add(address)
    return valid
