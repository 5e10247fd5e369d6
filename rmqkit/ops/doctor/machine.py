"""Checks of processes, machines and networks: ports, memory, disks, limits, clocks."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Final

from rmqkit.errors import SpecError
from rmqkit.ops.doctor.model import (
    PROXY_PORTS,
    Checks,
    ConfigSnapshot,
    HostSize,
    MachineFacts,
    Occurrence,
    ProcessConfig,
    Role,
    Setting,
    Source,
    StoreFacts,
    group_by,
    is_loopback,
    wrong_value,
)
from rmqkit.spec.layout import HA_OFFSET, VIP_OFFSET
from rmqkit.spec.security import raft_connects_with_tls
from rmqkit.timing import STOCK, heartbeat_ms

checks: Final = Checks()
_VOLATILE_FOLDERS = ("/dev/shm", "/run", "/var/run")  # noqa: S108 - looked for, not used
_TEMPORARY_FOLDERS = ("/tmp", "/var/tmp")  # noqa: S108 - looked for, not used


def claimed_ports(process: ProcessConfig) -> dict[int, list[str]]:
    """Return the ports that a process uses, each with its purposes."""
    listen = process.listen_port
    peer = process.own_peer
    claims = [(peer.port, "the Raft port")] if peer is not None else []
    if process.role is Role.BROKER:
        claims += [(listen - VIP_OFFSET, f"listenPort-{VIP_OFFSET}"), _ha_port(process)]
    if process.role is Role.PROXY:
        claims = [(process.number(key, default), key) for key, default in PROXY_PORTS.items()]
    elif listen and (process.role is not Role.CONTROLLER or process.flag("enableControllerInNamesrv")):
        claims.insert(0, (listen, "listenPort"))
    return {port: [purpose for other, purpose in claims if other == port] for port, _ in claims}


def _ha_port(broker: ProcessConfig) -> tuple[int, str]:
    """Return the port from which slaves copy, and its purpose. BrokerStartup of 4.x overwrites haListenPort."""
    if (port := broker.number("haListenPort", 0)) > 0 and (broker.release or (0,)) >= (5,):
        return port, "haListenPort"
    return broker.listen_port + HA_OFFSET, f"listenPort+{HA_OFFSET}"


@checks.error(
    "port-clash",
    what="two processes on one machine use the same port",
    why="the process that starts second exits with a BindException. A broker uses listenPort, listenPort-2, "
    "listenPort+1 and its Raft port, and a controller the port in controllerDLegerPeers",
    fix="space listen ports 10 apart, and keep Raft and controller ports away from them",
)
def _port_clash(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    claims: dict[tuple[str, str, int], str] = {}
    for process in snapshot.processes:
        where = process.where("controllerDLegerPeers" if process.role is Role.CONTROLLER else "listenPort")
        for port, purposes in claimed_ports(process).items():
            if len(purposes) > 1:
                yield where, f"port {port} is {' and '.join(purposes)}"
            elif (machine := snapshot.machine_of(process)) is not None:
                claim = f"{process.name} ({purposes[0]})"
                first = claims.setdefault((process.source, machine, port), claim)
                if first != claim:
                    yield where, f"port {port} ({purposes[0]}) is also used by {first}"


@checks.unchecked(
    "same-address",
    what="two broker.conf files that may be for one machine have ports or a store in common",
    why="on one machine, the second broker exits when it starts (BindException, «Lock failed,MQ already started»). In "
    "containers, or if only one of the files is used, there is no problem",
    fix="give each broker its own ports and storePathRootDir, or also pass the Compose file that runs them; if "
    "they run here, add --machine",
)
def _same_address(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    first: dict[tuple[str, str], tuple[ProcessConfig, str]] = {}
    for broker in snapshot.brokers:
        if snapshot.machine_of(broker) is not None:
            continue
        uses = {f"port {port}": purposes[0] for port, purposes in claimed_ports(broker).items()}
        uses |= {f"store {store.value}": key for key, store in _store_folders(broker).items()}
        for resource, purpose in uses.items():
            other, its_purpose = first.setdefault((broker.address, resource), (broker, purpose))
            # Without an address, only different listen ports suggest that the files are for one machine.
            if other is not broker and (broker.address or other.listen_port != broker.listen_port):
                yield broker.where("listenPort"), f"{resource} ({purpose}) is also {its_purpose} of {other.filename}"


def _store_folders(broker: ProcessConfig) -> dict[str, Setting]:
    """Return the folders on the host that only this broker may use, by their keys."""
    if broker.source is Source.CONTAINER or broker.own_network:
        return {"storePathRootDir": broker.store} if broker.store else {}
    folders = {"storePathRootDir": broker.store or Setting("~/store", broker.where("storePathRootDir"))}
    log = broker.settings.get("storePathCommitLog")
    if log and not log.value.startswith(f"{folders['storePathRootDir'].value.rstrip('/')}/"):
        folders["storePathCommitLog"] = log
    return folders


@checks.error(
    "port-invalid",
    what="listenPort is out of range, or leaves no room for the ports next to it",
    why="listenPort-2 and listenPort+1 are also used: the broker exits when it starts",
    fix="use 3 to 65534, such as 30911",
)
@wrong_value("listenPort")
def _port_invalid(broker: ProcessConfig) -> bool:
    return not VIP_OFFSET < broker.listen_port < 65535


@checks.error(
    "store-shared",
    what="two brokers on one machine use the same store",
    why="the second broker exits with «Lock failed,MQ already started» (DefaultMessageStore.start)",
    fix="give each broker its own storePathRootDir (a volume)",
)
def _store_shared(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    owners: dict[tuple[str, str, str], str] = {}
    for broker in snapshot.brokers:
        machine = broker.host if "@store" in broker.runtime else snapshot.machine_of(broker)
        if machine is None:
            continue
        for store in _store_folders(broker).values():
            path = store.value.rstrip("/")
            owner = owners.setdefault((broker.source, machine, path), broker.name)
            if owner != broker.name:  # the same name in another file: an alternative
                yield store.where, f"{owner} and {broker.name}: {path}"


@checks.warning(
    "store-default",
    what="storePathRootDir is not set",
    why="the store is then ~/store of the user who starts the broker: with another user, or sudo, it is empty",
    fix="set storePathRootDir to a directory that only this broker uses",
)
@wrong_value("storePathRootDir")
def _store_default(broker: ProcessConfig) -> bool:
    return not broker.get("storePathRootDir") and broker.source is Source.FILE and not broker.own_network


@checks.warning(
    "store-relative",
    what="storePathRootDir is not an absolute path",
    why="the path is relative even with ~ or $HOME: a broker started in another directory has no messages",
    fix="use an absolute path, such as /srv/rocketmq/n0/store",
)
@wrong_value("storePathRootDir")
def _store_relative(broker: ProcessConfig) -> bool:
    path = broker.get("storePathRootDir")
    # A path in quotation marks is the finding quoted-value.
    return re.match(r"""$|/|["']|[A-Za-z]:|\\\\""", path) is None


@checks.error(
    "store-volatile",
    what="the store is in memory (/dev/shm, /run, a tmpfs)",
    why="a reboot empties the store, and a peer without its votes can help elect a leader that lacks acknowledged "
    "messages (MemberState.loadTerm)",
    fix="move it to a disk",
)
def _store_volatile(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    yield from _stores_below(snapshot, _VOLATILE_FOLDERS)
    for store, disk in _local_stores(snapshot):
        if disk.fstype in _MEMORY_FILE_SYSTEMS:
            yield store.where, f"{store.value} is on {disk.fstype}"


@checks.warning(
    "store-in-tmp",
    what="the store is below /tmp",
    why="reboots and cleanup jobs delete old files there. The tutorial's store is there, too",
    fix="use a directory such as /srv/rocketmq/n0",
)
def _store_in_tmp(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    yield from _stores_below(snapshot, _TEMPORARY_FOLDERS)


checks.warning(
    "store-in-empty-dir",
    what="a pod keeps its store in an emptyDir",
    why="all messages of the broker are deleted when the pod is evicted, moved or replaced",
    fix="use a persistent volume; for the RocketMQ operator, set storageMode to StorageClass",
)


@checks.warning(
    "folder-not-writable",
    what="a container cannot write to the host folder for its store or its logs",
    why="the official images run as user 3000, and Docker on Linux creates missing folders for root. The broker then "
    "exits with code 253 and no message (rocketmq-docker #17)",
    fix="run `mkdir -p FOLDER && sudo chown -R 3000:3000 FOLDER`, or use a named volume that this user owns",
)
def _folder_not_writable(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for folder in snapshot.folders:
        path = folder.path.value
        if path not in snapshot.owners:
            continue
        if (owner := snapshot.owners[path]) is None:
            yield folder.path.where, f"{path} does not exist"
            continue
        if owner.uid == folder.uid:
            permissions = owner.mode >> 6
        elif owner.gid == folder.uid:
            permissions = owner.mode >> 3
        else:
            permissions = owner.mode
        if permissions & 0o3 != 0o3:
            detail = f"{path} belongs to user {owner.uid}, with mode {owner.mode:o}; the container is user {folder.uid}"
            yield folder.path.where, detail


@checks.error(
    "replication-off",
    what="the peers or controllers of a group are set, but its mode is not switched on",
    why="the broker runs alone, as an independent master; a NameServer starts without its controller",
    fix="for dLegerPeers, set enableDLegerCommitLog=true; for controllerAddr, enableControllerMode=true; for "
    "controllerDLegerPeers in the file of a NameServer, enableControllerInNamesrv=true",
)
def _replication_off(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        keys = {key.lower().replace("dledger", "dleger") for key in broker.settings}
        for key, switch in (("dlegerpeers", "enableDLegerCommitLog"), ("controlleraddr", "enableControllerMode")):
            value = broker.get(switch) or "not set"
            if key in keys and not broker.flag(switch) and value.lower() != "false":
                yield broker.where(switch), f"{switch}: {value}"


def _stores_below(snapshot: ConfigSnapshot, folders: tuple[str, ...]) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        store = broker.store
        if store and any(f"{store.value}/".startswith(f"{folder}/") for folder in folders):
            yield store.where, store.value


_SIZE = re.compile(r"([0-9]{1,18}(?:\.[0-9]{1,9})?) ?([kmgt]?)i?b?", re.IGNORECASE | re.ASCII)
_JVM_SIZE = re.compile(r"[0-9]{1,18}[kmg]?", re.IGNORECASE | re.ASCII)
_RESTART = re.compile(r"no|false|always|unless-stopped|on-failure(:[0-9]+)?|", re.IGNORECASE)
_DURATION = re.compile(r"([0-9]{1,9}(?:\.[0-9]{1,9})?)(ms|s|m|h)")
_SECONDS: Final = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0}
_UNITS: Final = {"": 1, "k": 2**10, "m": 2**20, "g": 2**30, "t": 2**40}
MIN_HEAP_BYTES: Final = 16 * 2**20
"""The smallest heap that the image's entrypoint accepts."""
SCRIPT_HEAP_BYTES: Final = 8 * 2**30
"""The largest heap that runbroker.sh chooses by itself."""
MIN_STOP_GRACE_S: Final = 15
MIN_OPEN_FILES: Final = 16384
MIN_HEARTBEAT_MS: Final = 500
"""For production; docs/timing.md has the measurements."""
PAGE_CACHE_SHARE: Final = 0.25
_TLS_FILE_OPTIONS: Final = r"tls\.config\.file|tls\.server\.(?:certPath|keyPath|trustCertPath)"


def parse_bytes(text: str) -> int | None:
    """Convert a size such as ``512m``, ``1.5GiB`` or ``1024`` to bytes, as Docker does; None if it is invalid."""
    match = _SIZE.fullmatch(text.strip())
    return int(float(match[1]) * _UNITS[match[2].lower()]) if match else None


def parse_seconds(text: str) -> float | None:
    """Convert a duration such as ``30s`` or ``1m30s`` to seconds; None if it is invalid."""
    parts = _DURATION.findall(text)
    if not parts or "".join(number + unit for number, unit in parts) != text:
        return None
    return sum(float(number) * _SECONDS[unit] for number, unit in parts)


def parse_int(text: str) -> int | None:
    return int(text) if text.isascii() and text.isdigit() else None


def requested_bytes(runtime: Mapping[str, Setting]) -> int:
    """Return the heap and direct memory of a process. Direct memory defaults to the heap size."""
    heap = _bytes_of(runtime, "@heap")
    return heap + (_bytes_of(runtime, "@direct") or heap)


def _bytes_of(runtime: Mapping[str, Setting], key: str) -> int:
    return (parse_bytes(runtime[key].value) or 0) if key in runtime else 0


def _runtime_values(snapshot: ConfigSnapshot, key: str) -> Iterator[tuple[str, Setting]]:
    """Return one setting of every container that has it, with the name of its process."""
    return ((item.name, item.runtime[key]) for item in snapshot.brokers_and_nameservers if key in item.runtime)


@checks.error(
    "heap-unreadable",
    what="heap or direct memory is not a valid JVM size",
    why="the container keeps exiting with code 64; only `docker compose logs` shows the reason",
    fix="write it as 512m or 8g",
)
def _heap_unreadable(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for name, setting in (*_runtime_values(snapshot, "@heap"), *_runtime_values(snapshot, "@direct")):
        valid = _JVM_SIZE.fullmatch(setting.value) and (parse_bytes(setting.value) or 0) >= MIN_HEAP_BYTES
        if setting.value and not valid:
            yield setting.where, f"{name}: {setting.value}"


@checks.error(
    "compose-refuses",
    what="a value that Docker rejects",
    why="`docker compose up` rejects the whole file",
    fix="write open files as a number, a time with its unit (30s), memory as a size (28g), a restart policy as "
    "unless-stopped, always, on-failure or no, a store as a path, or as a volume that the Compose file declares",
)
def _compose_refuses(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    readers: dict[str, Callable[[str], object]] = {
        "@nofile": re.compile("-?[0-9]+").fullmatch,
        "@grace": parse_seconds,
        "@memory": parse_bytes,
        "@restart": _RESTART.fullmatch,
    }
    for key, read in readers.items():
        for name, setting in _runtime_values(snapshot, key):
            if read(setting.value) is None:
                yield setting.where, f"{name}: {setting.value}"


@checks.error(
    "heap-over-limit",
    what="the heap is at least as large as the memory limit of its process",
    why="the kernel kills the process under load, not at the start (exit code 137)",
    fix="raise the memory limit, or lower the heap",
)
def _heap_over_limit(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in (*snapshot.brokers_and_nameservers, *snapshot.containers):
        limit = _bytes_of(process.runtime, "@memory")
        heap = _bytes_of(process.runtime, "@heap")
        if limit and heap >= limit:
            yield process.runtime["@heap"].where, f"{process.name}: {_mb(heap)} of heap in {_mb(limit)}"


@checks.warning(
    "heap-not-set",
    what="a broker's container has a memory limit, but no heap size",
    why="the start scripts choose up to 8 GB, whatever the limit is, and the kernel then kills the broker (OOMKilled, "
    "exit code 137; rocketmq-operator #36)",
    fix="set JAVA_OPT_EXT, or BROKER_MEM for the RocketMQ operator, to a value such as `-Xms2g -Xmx2g -Xmn1g`",
)
def _heap_not_set(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for container in snapshot.containers:
        limit = _bytes_of(container.runtime, "@memory")
        if container.role is Role.BROKER and 0 < limit <= SCRIPT_HEAP_BYTES and "@heap" not in container.runtime:
            yield container.runtime["@memory"].where, f"{container.name}: a limit of {_mb(limit)}"


@checks.error(
    "heap-over-memory",
    what="the heaps of all processes are together at least as large as the host's memory",
    why="the machine swaps, and a JVM that swaps misses heartbeats, which causes needless elections",
    fix="reduce the heaps, or put fewer brokers on the host",
)
def _heap_over_memory(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for host, heap, _ in _memory_by_host(snapshot):
        if heap >= host.memory_mb * 2**20:
            yield host.where, f"host {host.name}: {_mb(heap)} of {host.memory_mb} MB"
    local = [broker for broker in snapshot.local_brokers if "@heap" in broker.runtime]
    heap = sum(_bytes_of(broker.runtime, "@heap") for broker in local)
    if snapshot.machine and local and heap >= snapshot.machine.memory_mb * 2**20:
        yield local[0].runtime["@heap"].where, f"this machine: {_mb(heap)} of {snapshot.machine.memory_mb} MB"


@checks.warning(
    "no-page-cache",
    what="heap and direct memory leave less than a quarter of the memory for page cache",
    why="messages are read from mapped files: without cache, consumers that lag behind get 8 messages at a time instead"
    " of 32 (DefaultMessageStore.checkInDiskByCommitOffset)",
    fix="reduce the heap: 8g is enough for any broker",
)
def _no_page_cache(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers:
        limit = _bytes_of(process.runtime, "@memory")
        requested = requested_bytes(process.runtime)
        if limit * (1 - PAGE_CACHE_SHARE) < requested and 0 < _bytes_of(process.runtime, "@heap") < limit:
            yield process.runtime["@heap"].where, f"{process.name}: {_mb(requested)} of {_mb(limit)}"
    for host, heap, requested in _memory_by_host(snapshot):
        total = host.memory_mb * 2**20
        if total * (1 - PAGE_CACHE_SHARE) < requested and heap < total:
            yield host.where, f"host {host.name}: {_mb(requested)} of {host.memory_mb} MB"


def _memory_by_host(snapshot: ConfigSnapshot) -> Iterator[tuple[HostSize, int, int]]:
    """Yield each host of known size with the total heap and the total requested memory of its processes, in bytes."""
    for host in snapshot.hosts:
        on_host = [process for process in snapshot.brokers_and_nameservers if process.host == host.name]
        for processes in group_by(on_host, lambda process: process.source):
            if heap := sum(_bytes_of(process.runtime, "@heap") for process in processes):
                yield host, heap, sum(requested_bytes(process.runtime) for process in processes)


@checks.warning(
    "few-open-files",
    what="the limit of open files is low",
    why="every store file and connection needs a descriptor: at the limit, the broker refuses connections",
    fix="set RMQ_NOFILE=655350, or for a broker without Docker, nofile in /etc/security/limits.conf",
)
def _few_open_files(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for name, setting in _runtime_values(snapshot, "@nofile"):
        limit = parse_int(setting.value)
        if limit is not None and limit < MIN_OPEN_FILES:
            yield setting.where, f"{name}: {setting.value}"
    for broker, machine in _local_brokers(snapshot):
        if "@nofile" not in broker.runtime and machine.nofile_hard < MIN_OPEN_FILES:
            yield f"{broker.filename}:1", f"{machine.nofile_hard} is the limit of this shell"


@checks.warning(
    "short-stop",
    what="the stop grace period is shorter than a clean stop",
    why="a broker needs up to 14 s to stop. If Docker kills it sooner, the next start has to repair the store "
    "(DefaultMessageStore.isTempFileExist)",
    fix="set RMQ_STOP_GRACE=30s",
)
def _short_stop(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        setting = broker.runtime.get("@grace")
        grace_s = parse_seconds(setting.value) if setting else None
        if setting and grace_s is not None and grace_s < MIN_STOP_GRACE_S:
            yield setting.where, f"{broker.name}: {setting.value}"


@checks.error(
    "timing-refused",
    what="the image refuses this timing profile",
    why="the container keeps exiting with code 64; only `docker compose logs` shows the reason",
    fix="use stock, fast, or an interval from 100ms to 10000ms; leave it out for a group without elections",
)
def _timing_refused(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        timing = _timing_of(broker)
        if _heartbeat_ms(broker) is None:
            yield broker.runtime["@timing"].where, f"{broker.name}: {timing}"
        elif timing != STOCK and "true" not in map(broker.get, ("enableDLegerCommitLog", "enableControllerMode")):
            yield broker.runtime["@timing"].where, f"{broker.name}: {timing}, without DLedger or Controller mode"


@checks.warning(
    "timing-differs",
    what="replicas of one group have different timing profiles",
    why="a follower that expects heartbeats more often than its leader sends them starts one election after another "
    "(DLedgerLeaderElector.maintainAsFollower)",
    fix="set the same RMQ_TIMING on every host (`brokers.timing` in cluster.yaml)",
)
def _timing_differs(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.groups():
        with_raft = [broker for broker in brokers if broker.get("enableControllerMode") != "true"]
        valid = [broker for broker in with_raft if _heartbeat_ms(broker) is not None]
        for broker in valid[1:]:
            if _heartbeat_ms(broker) != _heartbeat_ms(valid[0]):
                where = broker.runtime["@timing"].where if "@timing" in broker.runtime else f"{broker.filename}:1"
                yield where, f"{broker.name}: {_timing_of(broker)}; {valid[0].name}: {_timing_of(valid[0])}"


@checks.warning(
    "short-heartbeats",
    what="a production group has a heartbeat interval below 500 ms",
    why="a garbage collection or a short freeze of the leader is enough for an election",
    fix="use 500ms or more; docs/timing.md compares the intervals",
)
def _short_heartbeats(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers if not snapshot.staging else ():
        interval = _heartbeat_ms(broker)
        if interval is not None and interval < MIN_HEARTBEAT_MS and broker.spans_hosts:
            yield broker.runtime["@timing"].where, f"{_timing_of(broker)}: a heartbeat every {interval} ms"


def _timing_of(broker: ProcessConfig) -> str:
    setting = broker.runtime.get("@timing")
    return (setting.value if setting else "") or STOCK


def _heartbeat_ms(broker: ProcessConfig) -> int | None:
    """Return the heartbeat interval of a broker; None if its timing profile does not exist."""
    try:
        return heartbeat_ms(_timing_of(broker))
    except SpecError:
        return None


@checks.warning(
    "versions-differ",
    what="replicas of one group run different versions",
    why="this is only intended during an upgrade: an older leader refuses requests that a newer one accepts",
    fix="set the same RMQ_VERSION on every host",
)
def _versions_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for brokers in snapshot.groups():
        first = brokers[0]
        for broker in brokers[1:]:
            if first.version and broker.version and broker.version != first.version:
                yield f"{broker.filename}:1", f"{broker.name}: {broker.version}; {first.name}: {first.version}"


@checks.warning(
    "no-restart",
    what="processes do not restart after a reboot or a failure",
    why="if a peer stays down unnoticed, the next failure stops the group",
    fix="set RMQ_RESTART=unless-stopped; `no` is for failover drills",
)
def _no_restart(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for name, setting in _runtime_values(snapshot, "@restart"):
        if setting.value in ("no", "false", "") and not snapshot.staging:
            yield setting.where, f"{name}: restart {setting.value or 'not set'}"


checks.warning(
    "unknown-variable",
    what="an RMQ_ variable in .env that the Compose file does not read",
    why="Compose ignores it, and uses the default",
    fix="see compose/.env.example for the correct name",
)

checks.error(
    "not-a-switch",
    what="a variable that switches a process on or off is neither 0 nor 1",
    why="the value is a replica count: with 2, two processes use one host's ports and store",
    fix="set it to 1 on the host that runs the process, and to 0 on the other hosts",
)

checks.error(
    "runs-nowhere",
    what="a peer is in the group, but no host runs it",
    why="one vote is missing from the start, so the next failure leaves no majority",
    fix="set its variable to 1 on its host",
)

checks.error(
    "runs-twice",
    what="two hosts run the same peer",
    why="both vote and store under one id, but their peers reach only one of them (DLedgerServer)",
    fix="set its variable to 1 on only one host",
)

checks.warning(
    "secret-readable",
    what="a file with secrets can be read by everyone",
    why="every user of the host can read passwords or private keys",
    fix="run chmod 600, or 640 with the broker's group",
)

checks.warning(
    "nothing-runs",
    what="a .env that switches every process off",
    why="`docker compose up` starts nothing there, without a warning",
    fix="set the variables of the processes on this host to 1",
)


@checks.error(
    "tls-file-missing",
    what="JVM options name a TLS file that does not exist",
    why="RocketMQ only logs this. Without its certificate, a server refuses clients with TLS (TlsHelper)",
    fix="mount the file at the path in the option",
)
def _tls_file_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for process in snapshot.brokers_and_nameservers:
        options = process.runtime.get("@java-opts", Setting("", ""))
        for name, path in re.findall(rf"-D({_TLS_FILE_OPTIONS})=(\S+)", options.value):
            if not any(f"{path}/".startswith(f"{mount}/") for mount in process.files):
                yield options.where, f"-D{name}={path}"


@checks.error(
    "tls-enforcing-raft",
    what="brokers of 4.x with tls.server.mode=enforcing",
    why="DLedger connects in plain text, which the brokers then refuse: no leader is ever elected "
    "(DLedgerRpcNettyService)",
    fix="use permissive for brokers, with -Dtls.enable=true; enforce TLS on NameServers, or use 5.3.2",
)
def _tls_enforcing_raft(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        options = broker.runtime.get("@java-opts") or broker.runtime.get("@script-opts")
        if options is None or "-Dtls.server.mode=enforcing" not in options.value.split():
            continue
        if broker.flag("enableDLegerCommitLog") and not raft_connects_with_tls(broker.version or ""):
            yield options.where, "-Dtls.server.mode=enforcing"


def _mb(size: int) -> str:
    return f"{size // 2**20} MB"


def _local_brokers(snapshot: ConfigSnapshot) -> Iterator[tuple[ProcessConfig, MachineFacts]]:
    """Return each broker on the examined machine, with the facts about it."""
    if snapshot.machine is not None:
        yield from ((broker, snapshot.machine) for broker in snapshot.local_brokers)


_MEMORY_FILE_SYSTEMS: Final = ("tmpfs", "ramfs", "devtmpfs", "hugetlbfs")
MIN_STORE_BYTES: Final = 4 * 2**30
"""Room for two log files of 1 GiB, two index files of 160 MB, the message index, consume queues and offsets."""
DISK_CLEANUP_RATIO: Final = 0.85
MAX_CLOCK_OFFSET_S: Final = 2.0


@checks.warning(
    "broker-ip-not-here",
    what="brokerIP1 is not an address of this machine",
    why="clients and followers connect to another host. That only works until this broker becomes the leader",
    fix="set brokerIP1 to an address that `ip addr` shows here",
)
def _broker_ip_not_here(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker, machine in _local_brokers(snapshot):
        address = broker.get("brokerIP1")
        numeric = address.replace(".", "").isdigit()
        if numeric and address not in machine.addresses and not is_loopback(address):
            yield broker.where("brokerIP1"), f"{address}; this machine has {', '.join(sorted(machine.addresses))}"


@checks.error(
    "port-in-use",
    what="something else listens on a port that the broker needs",
    why="the broker exits with a BindException",
    fix="find the process with `ss -tlnp`, and stop it or move the broker",
)
def _port_in_use(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker, machine in _local_brokers(snapshot):
        claims = claimed_ports(broker)
        claims.pop(_ha_port(broker)[0], None)
        open_ports = [port for port in claims if port in machine.listening_ports]
        if open_ports and len(open_ports) < len(claims):
            ports = ", ".join(f"{port} ({' and '.join(claims[port])})" for port in open_ports)
            yield broker.where("listenPort"), f"in use: {ports}"


@checks.warning(
    "ephemeral-port",
    what="a port is in the range that the kernel uses for outgoing connections",
    why="if such a connection has the port, the broker exits with a BindException. The tutorial's 40911 to 40913 are in"
    " the default range on Linux",
    fix="run sysctl -w net.ipv4.ip_local_reserved_ports=40911-40913 (and add it to /etc/sysctl.d), or use other ports",
)
def _ephemeral_port(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker, machine in _local_brokers(snapshot):
        low, high = machine.ephemeral_ports
        ports = [p for p in claimed_ports(broker) if low <= p <= high and p not in machine.reserved_ports]
        if ports:
            yield broker.where("dLegerPeers"), f"{', '.join(map(str, ports))} in {low}-{high}"


@checks.error(
    "store-full",
    what="the store's disk is more than 85 % full",
    why="DLedger deletes its oldest files, even if their messages were not consumed, and refuses new ones above 90 % "
    "(DLedgerMmapFileStore.CleanSpaceService)",
    fix="free some space, or move the store; docs/scaling.md explains how much disk it needs",
)
def _store_full(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for store, disk in _local_stores(snapshot):
        if disk.total_bytes and (used := 1 - disk.free_bytes / disk.total_bytes) > DISK_CLEANUP_RATIO:
            yield store.where, f"{store.value}: {100 * used:.0f} % used"


@checks.warning(
    "store-small",
    what="less than 4 GiB is free for the store",
    why="files of 1 GiB are created as sparse files: the disk fills up unexpectedly, which kills the JVM with SIGBUS",
    fix="use a separate disk; docs/scaling.md explains how much it needs",
)
def _store_small(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for store, disk in _local_stores(snapshot):
        if disk.free_bytes < MIN_STORE_BYTES:
            yield store.where, f"{store.value}: {_mb(disk.free_bytes)} free"


def _local_stores(snapshot: ConfigSnapshot) -> Iterator[tuple[Setting, StoreFacts]]:
    for broker, machine in _local_brokers(snapshot):
        if broker.store and (disk := machine.stores.get(broker.store.value)):
            yield broker.store, disk


@checks.error(
    "file-limit",
    what="the engine's limit of open files is lower than requested",
    why="a container that requests more than the engine allows does not start",
    fix="raise LimitNOFILE of docker.service, or lower RMQ_NOFILE",
)
def _file_limit(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker, machine in _local_brokers(snapshot):
        setting = broker.runtime.get("@nofile")
        limit = machine.engine_nofile
        requested = parse_int(setting.value) if setting else None
        if setting and requested and limit is not None and limit < requested:
            yield setting.where, f"{requested} requested, but the engine's limit is {limit}"


@checks.warning(
    "clock-free-running",
    what="this machine's clock is not synchronised",
    why="elections, delayed messages and retention use the wall clock (DLedgerUtils.elapsed)",
    fix="run chrony or another NTP client on every host",
)
def _clock_free_running(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    if snapshot.machine and snapshot.machine.clock_synchronised is False:
        yield snapshot.machine.name, "not synchronised"


@checks.error(
    "peer-unreachable",
    what="a peer's Raft address cannot be reached from here",
    why="a firewall, a wrong address, or a peer that is down. If two of three peers are missing, there is no leader",
    fix="try `nc -vz HOST PORT`; open the Raft port between the hosts, and start the peer",
)
def _peer_unreachable(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for peer in broker.peers or ():
            if peer.address in snapshot.network.failures:
                reason = snapshot.network.failures[peer.address]
                yield broker.where("dLegerPeers"), f"{peer.id} at {peer.address}: {reason}"


@checks.error(
    "namesrv-unreachable",
    what="a NameServer cannot be reached from here",
    why="brokers cannot register there, and clients that ask it get no route",
    fix="try `nc -vz HOST 9876`; open the port, and start the NameServer",
)
def _namesrv_unreachable(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        for address in broker.nameservers:
            if address in snapshot.network.failures:
                yield broker.where("namesrvAddr"), f"{address}: {snapshot.network.failures[address]}"


@checks.warning(
    "clock-offset",
    what="the clocks of two hosts are more than 2 s apart",
    why="store times, delayed messages and retention jump by this difference after a failover",
    fix="synchronise all hosts with the same NTP source",
)
def _clock_offset(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    # The offsets are relative to our clock, which may itself be wrong. So compare the brokers with each other.
    offsets = snapshot.network.clock_offsets
    slowest = min(offsets, key=lambda address: offsets[address][1], default="")
    for broker in snapshot.brokers:
        address = f"{broker.get('brokerIP1')}:{broker.listen_port}"
        if address in offsets and (ahead := offsets[address][0] - offsets[slowest][1]) > MAX_CLOCK_OFFSET_S:
            yield broker.where("brokerIP1"), f"{address} is at least {ahead:.1f} s ahead of {slowest}"
