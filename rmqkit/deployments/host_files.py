"""Render the files for each host of a deployment (``.env``, Compose file, broker.conf) and write them to a folder."""

from __future__ import annotations

import hashlib
import json
import re
import shlex
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final

from rmqkit.cluster.spec.broker_conf import DATA_DIR, nameserver_config
from rmqkit.cluster.spec.compose import Variable, compose_file, group_by_section, variable_prefix, with_tls
from rmqkit.cluster.spec.security import SECRET_NAME
from rmqkit.cluster.spec.spec import GroupSpec, NameServerSpec, PeerSpec
from rmqkit.deployments.deployment import DeploymentPlan, HostSpec
from rmqkit.errors import UsageError, plural, without_secrets
from rmqkit.resources import program, replacing
from rmqkit.timing import STOCK

COMPOSE_NAME: Final = "docker-compose.yml"
ENV_NAME: Final = ".env"
STORES_SCRIPT_NAME: Final = "create-stores.sh"
_NEEDS_NO_QUOTES = re.compile(r"[A-Za-z0-9_./:;,@-]*")
_SETTING = re.compile(r"^ *(\w+)[:=]", re.MULTILINE)

KEY_COMMENTS: Final[Mapping[str, str]] = {
    "brokerClusterName": "Name of the cluster. Must be the same on all brokers.",
    "brokerName": "Name of the broker group, as used in routes. Must be the same on all its replicas.",
    "listenPort": "Clients connect here. The broker also opens listenPort-2, and reserves listenPort+1.",
    "namesrvAddr": "All NameServers, separated by ';'. The broker registers with each.",
    "brokerIP1": "The address at which clients and other brokers reach this one. Without it, the broker guesses.",
    "storePathRootDir": "Folder for messages, offsets and topics. The broker's user must own it. Do not share it.",
    "storePathCommitLog": "Folder of the commit log. DLedger keeps its log in storePathRootDir instead.",
    "enableDLegerCommitLog": "Replicate the log with DLedger (Raft). RocketMQ's keys spell it DLeger.",
    "dLegerGroup": "Name of the Raft group. Use the same value as for brokerName.",
    "dLegerPeers": "All replicas as id-address:port, separated by ';'. Must be the same on all replicas.",
    "dLegerSelfId": "The id of this broker in dLegerPeers.",
    "recheckReputOffsetFromCq": "Without this, 5.2 and later never deliver messages stored just before a crash.",
    "brokerRole": "The role before the first election. Starting as a master can lose messages after a quick restart.",
    "brokerId": "Required for a slave: the number in dLegerSelfId plus 1. The leader switches to 0 by itself.",
    "enableControllerMode": "The controllers choose the master of the group.",
    "controllerAddr": "All controllers, separated by ';'. They run inside the NameServers.",
    "brokerIP2": "The other brokers of the group copy messages from this address, at listenPort+1.",
    "allAckInSyncStateSet": "A message is acknowledged when every broker in the SyncStateSet has it.",
    "minInSyncReplicas": "The master refuses messages if the SyncStateSet has fewer brokers than this.",
    "haSendHeartbeatInterval": "How soon a returning broker counts as in sync again (ms).",
    "registerNameServerPeriod": "How soon a slave finds a new master (ms). Sends fail until then.",
    "enableSplitMetadata": "Slaves copy all topics at once. With pages, they may miss one (rocketmq #11041).",
    "enableControllerInNamesrv": "A controller runs inside this NameServer.",
    "controllerDLegerGroup": "Name of the controllers' own Raft group.",
    "controllerDLegerPeers": "All controllers as id-address:port, separated by ';'. Must be the same on all of them.",
    "controllerDLegerSelfId": "The id of this controller in controllerDLegerPeers.",
    "mappedFileSize": "Size of the controller's files, which hold little data.",
    "aclEnable": "Requests need an account in conf/plain_acl.yml. Make that file readable only by this user.",
    "sendMessageThreadPoolNums": "Threads that handle sends: one per core of this machine.",
    "fileReservedTime": "Hours for which messages are kept, consumed or not.",
    "flushDiskType": "With SYNC_FLUSH, a send waits for the disk. Without rmqkit's image, DLedger ignores this key.",
    "autoCreateTopicEnable": "Whether a send creates its topic, even a misspelled one.",
    "cleanFileForciblyEnable": "Whether a disk that is 85% full loses its oldest messages, even unread ones.",
}


def deployment_files(plan: DeploymentPlan) -> dict[str, str]:
    """Return every file of the deployment: path below the output folder -> text. Same input, same bytes.

    Each host has ``HOST/.env``, ``HOST/create-stores.sh`` and ``HOST/docker-compose.yml`` (the same on all hosts).
    ``HOST/SERVICE/broker.conf`` and ``HOST/SERVICE/namesrv.conf`` are for processes that run without Docker.
    """
    compose = compose_file(plan.spec)
    files: dict[str, str] = {}
    for host in plan.deployment.hosts:
        files[f"{host.name}/{ENV_NAME}"] = host_env(plan, host, compose.variables)
        files[f"{host.name}/{COMPOSE_NAME}"] = compose.text
        files[f"{host.name}/{STORES_SCRIPT_NAME}"] = stores_script(plan, host)
        for server in plan.nameservers_on(host):
            files[f"{host.name}/{server.name}/namesrv.conf"] = namesrv_conf(plan, host, server)
        for group, peer in plan.brokers_on(host):
            service = plan.spec.service_of(group, peer)
            files[f"{host.name}/{service}/broker.conf"] = broker_conf(plan, host, group, peer)
    return files


def stores_script(plan: DeploymentPlan, host: HostSpec) -> str:
    """Return the script that creates a host's store directories. Docker would create them for root."""
    if host.store == "volume":
        return "# The stores of this host are volumes, which Compose creates.\n"
    users = {server.name: server.uid for server in plan.nameservers_on(host)}
    users |= {plan.spec.service_of(group, peer): peer.uid for group, peer in plan.brokers_on(host)}
    calls = [f"create_store {shlex.quote(_home(host, service))} {uid}" for service, uid in users.items()]
    return "\n".join([program(STORES_SCRIPT_NAME), *calls]) + "\n"


def host_env(plan: DeploymentPlan, host: HostSpec, variables: Mapping[str, Variable]) -> str:
    """Return the ``.env`` of a host for the Compose file that reads ``variables``."""
    services = plan.services_on(host)
    values = _host_values(plan, host)
    stores = {f"{variable_prefix(service)}_STORE" for service in services}
    lines = [
        f"# Host {host.name} ({host.address}) of deployment {plan.deployment.name} ({plan.deployment.environment}).",
        f"# Services: {', '.join(services) or 'none'}.",
        "# Generated by `rmqkit render`. Do not edit this file: change the specification and render again.",
    ]
    for section, rows in group_by_section(variables).items():
        entries = []
        for row in rows:
            if row.name.endswith("_STORE") and row.name not in stores:
                continue  # only the `.env` of its own host needs it
            if row.name.endswith("_RAFT_HOST"):
                continue  # defaults to the host's address, which clients use, too
            if row.name in values or row.meaning.section not in ("Names and users", "Image and build"):
                entries.append((row, values.get(row.name, row.default)))
        if not entries:
            continue
        lines += ["", f"# {section}"]
        previous = None
        for row, value in entries:
            if row.meaning != previous:
                lines.append(f"# {row.meaning.text}")
            previous = row.meaning
            lines.append(f"{row.name}={_quoted(value)}")
    return "\n".join(lines) + "\n"


def _host_values(plan: DeploymentPlan, host: HostSpec) -> dict[str, str]:
    """Return the variables that differ between hosts or are set by the specification."""
    values = {
        "RMQ_VERSION": plan.spec.version,
        "RMQ_IMAGE": plan.spec.image_ref,
        "RMQ_ALLOW_VULNERABLE": str(plan.deployment.allow_vulnerable).lower(),
        "RMQ_NAMESRV_HEAP": f"{plan.nameserver_heap_mb(host)}m",
        "RMQ_BROKER_HEAP": f"{plan.broker_heap_mb(host)}m",
        "RMQ_BROKER_DIRECT": f"{plan.broker_direct_mb(host)}m",
        "RMQ_SEND_THREADS": str(plan.send_threads(host)),
        "RMQ_NOFILE": str(plan.deployment.brokers.nofile),
        "RMQ_BROKER_MEMORY": plan.deployment.brokers.memory_limit or "0",
        "RMQ_NAMESRV_MEMORY": plan.deployment.nameservers.memory_limit or "0",
        "RMQ_BROKER_JAVA_OPTS": plan.deployment.brokers.java_opts,
        "RMQ_NAMESRV_JAVA_OPTS": plan.deployment.nameservers.java_opts,
        "RMQ_TIMING": plan.deployment.brokers.timing,
        **plan.deployment.brokers.repair_variables(),
    }
    for service, name in plan.host_of.items():
        values[variable_prefix(service)] = str(int(name == host.name))
        if name == host.name and host.store != "volume":
            values[f"{variable_prefix(service)}_STORE"] = f"{host.store}/{service}"
    return values


def broker_conf(plan: DeploymentPlan, host: HostSpec, group: GroupSpec, peer: PeerSpec) -> str:
    """Return the ``broker.conf`` for running a broker without Docker, with a comment for each key."""
    home = _home(host, plan.spec.service_of(group, peer))
    root = f"{home}/store"
    config = plan.broker_config(host, group, peer)
    config |= {"storePathRootDir": root, "storePathCommitLog": f"{root}/commitlog"}
    sizes = plan.broker_heap_mb(host), plan.broker_direct_mb(host)
    opts = _jvm_options(plan, sizes, home=home, broker=True)
    lines = [
        f"# Broker {peer.id} of {group.name} on host {host.name} (deployment {plan.deployment.name}). Start it with:",
        f"#     JAVA_OPT_EXT={shlex.quote(opts)} bin/mqbroker -c THIS-FILE",
    ]
    if (timing := plan.deployment.brokers.timing) != STOCK:
        lines += [
            f"# `timing: {timing}` does not apply to a broker started this way: RocketMQ has no key for it.",
            "# Do not put this broker in a group with brokers that run in Docker.",
        ]
    return "\n".join(lines + _with_comments(config)) + "\n"


def namesrv_conf(plan: DeploymentPlan, host: HostSpec, server: NameServerSpec) -> str:
    """Return the ``namesrv.conf`` for running a NameServer without Docker."""
    heap = plan.nameserver_heap_mb(host)
    opts = _jvm_options(plan, (heap, heap), home=_home(host, server.name), broker=False)
    lines = [
        f"# NameServer {server.name} (deployment {plan.deployment.name}). Start it with:",
        f"#     JAVA_OPT_EXT={shlex.quote(opts)} bin/mqnamesrv -c THIS-FILE",
    ]
    config = _with_comments(nameserver_config(plan.spec, server), listenPort="Brokers and clients connect here.")
    return "\n".join(lines + config) + "\n"


def _with_comments(config: Mapping[str, str], **comments: str) -> list[str]:
    """Return the lines of a properties file, each below a comment: one of ``comments``, or the usual one."""
    lines = []
    for key, value in config.items():
        comment = comments.get(key) or KEY_COMMENTS.get(key, "Set by the specification.")
        escaped = value.replace("\\", "\\\\")  # for Java's Properties.load
        lines += ["", f"# {comment}", f"{key}={escaped}"]
    return lines


def _home(host: HostSpec, service: str) -> str:
    """Return the directory for store and logs without Docker. By default, brokers of one user share both."""
    return f"{DATA_DIR if host.store == 'volume' else host.store}/{service}"


def _jvm_options(plan: DeploymentPlan, sizes_mb: tuple[int, int], *, home: str, broker: bool) -> str:
    """Return JAVA_OPT_EXT for RocketMQ's scripts, which otherwise give each broker 8 GB of heap."""
    heap, direct = sizes_mb
    extra = plan.deployment.brokers.java_opts if broker else plan.deployment.nameservers.java_opts
    sizes = f"-Xms{heap}m -Xmx{heap}m -XX:MaxDirectMemorySize={direct}m"
    young = "" if broker else f"-Xmn{heap // 2}m"  # runserver.sh sets 2g; runbroker.sh leaves the size to G1
    logs = "" if " " in home else f"-Duser.home={home}"  # the scripts split their options at spaces
    opts = with_tls(plan.spec, " ".join(filter(None, (sizes, young, logs, extra))), broker=broker)
    for container_path, file in plan.spec.tls.files().items() if plan.spec.tls is not None else ():
        opts = opts.replace(f"={container_path}", f"={file}")
    return without_secrets(opts)  # everyone can read these files; the password is in the `.env`


def _quoted(value: str) -> str:
    """Quote a value for Compose's `.env`: in single quotes, $ and # have no special meaning."""
    if _NEEDS_NO_QUOTES.fullmatch(value):
        return value
    if "'" in value or "\\" in value:  # only double quotes have an escape for the backslash
        return '"' + re.sub(r'([\\"$])', r"\\\1", value) + '"'
    return f"'{value}'"


CHECKSUM_FILE: Final = "rendered.json"
"""Checksums of the rendered files. They distinguish hand-edited files from outdated ones."""


def write_folder(folder: Path, files: Mapping[str, str], *, force: bool = False) -> None:
    """Write ``files`` and the record of their checksums into ``folder``.

    Files from an earlier rendering are replaced, or removed if they are no longer rendered. Only the owner can read
    ``.env`` files, and files with a password. Links are replaced, never followed.

    Raises :class:`UsageError` if the folder cannot be written, or if it contains files that were not rendered there or
    were changed since. ``force`` overwrites such files if they are in ``files``, and keeps all others.
    """
    sums = {path: _checksum(text.encode()) for path, text in sorted(files.items())}
    try:
        record = _read_checksums(folder)
        present = {
            path.relative_to(folder).as_posix(): "" if path.is_symlink() else _checksum(path.read_bytes())
            for path in folder.rglob("*")
            if path.is_symlink() or path.is_file()
        }
        present.pop(CHECKSUM_FILE, None)
        foreign = sorted(
            path for path, checksum in present.items() if checksum not in (record.get(path), sums.get(path))
        )
        if foreign and not force:
            raise UsageError(
                f"{folder} contains {plural(len(foreign), 'file')} that rmqkit did not render, or that changed since",
                details=[f"{path}{' (changed by hand)' if path in record else ''}" for path in foreign[:20]],
                hint="move your changes into the specification and remove those files, render into another folder, "
                "or use --force to overwrite them",
            )
        for stale in record.keys() & present.keys() - files.keys() - set(foreign):
            (folder / stale).unlink()
            with suppress(OSError):  # other files are left
                (folder / stale).parent.rmdir()
        for path, text in {**files, CHECKSUM_FILE: json.dumps(sums, indent=1) + "\n"}.items():
            for parent in reversed(Path(path).parents[:-1]):
                if (folder / parent).is_symlink():
                    (folder / parent).unlink()
            _write(folder / path, text)
    except OSError as error:
        raise UsageError(
            f"{folder} cannot be written to: {error.strerror or error}: {error.filename or folder}",
            hint="choose a folder that you can write to, on a disk with free space",
        ) from error


def _read_checksums(folder: Path) -> dict[str, object]:
    """Return the checksums of the last rendering; none if the file is missing or invalid."""
    path = folder / CHECKSUM_FILE
    if path.is_symlink() or not path.is_file():
        return {}
    try:
        checksums = json.loads(path.read_text(encoding="utf-8"))
    except (ValueError, RecursionError):
        return {}
    return checksums if isinstance(checksums, dict) else {}


def _checksum(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _write(path: Path, text: str) -> None:
    """Write a file atomically. Only its owner can read one that may contain passwords."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path, mode=0o600) as new:
        new.write_text(text, encoding="utf-8", newline="\n")
        secret = any(map(SECRET_NAME.search, _SETTING.findall(text))) or without_secrets(text) != text
        if path.name != ENV_NAME and not secret:
            new.chmod(0o644)  # each broker runs as its own user
