"""Render the ``.env`` files with which a deployment's hosts run the files in ``compose/``, and write a folder."""

import hashlib
import json
import os
import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from rmqkit.cluster.replication import MODES
from rmqkit.cluster.spec.broker_conf import broker_config, nameserver_config
from rmqkit.cluster.spec.layout import KEY_VARIABLES
from rmqkit.cluster.spec.security import TlsMode
from rmqkit.cluster.spec.spec import ClusterSpec, GroupSpec
from rmqkit.deployments.deployment import AUTO, DeploymentPlan, HostSpec
from rmqkit.errors import SpecError, UsageError, plural
from rmqkit.resources import compose_dir, replacing
from rmqkit.timing import STOCK
from rmqkit.user_files import SETTINGS_MB, parse_json, read_text

ENV_NAME: Final = ".env"
_BROKERS: Final = ("n0", "n1", "n2")
_NAMESERVERS: Final = ("namesrv0", "namesrv1", "namesrv2")
_NEEDS_NO_QUOTES = re.compile(r"[A-Za-z0-9_./:;,@-]*")


def deployment_files(plan: DeploymentPlan) -> dict[str, str]:
    """Return the text of ``HOST/GROUP/.env`` for each Compose project. Same input, same bytes.

    Raises :class:`SpecError` if the Compose files cannot express the deployment.
    """
    if obstacles := [*_nameserver_obstacles(plan.spec), *_group_obstacles(plan), *_security_obstacles(plan.spec)]:
        raise SpecError(
            f"the files in compose/ cannot express the deployment {plan.deployment.name}",
            details=obstacles,
            hint="change these settings in cluster.yaml; docs/production.md lists the limits",
        )
    return {
        f"{host.name}/{group.name}/{ENV_NAME}": _env_text(plan, host, group)
        for host in plan.deployment.hosts
        for group in plan.spec.groups
        if _services(plan, host, group)
    }


def host_compose_files(plan: DeploymentPlan) -> dict[str, str]:
    """Return each host's copy of the Compose files, in which the names and addresses have no defaults.

    Without its ``.env``, Compose then stops. With the defaults, it would start another cluster on 127.0.0.1.
    """
    names = "|".join(_address_variables(plan.spec, plan.spec.groups[0]))
    with_default = re.compile(rf"\$\{{({names}):-[^${{}}]*\}}")
    required = r"${\1:?run docker compose in the folder of a group and without -f}"
    return {
        f"{host.name}/{name}": with_default.sub(required, (compose_dir() / name).read_text(encoding="utf-8"))
        for host in plan.deployment.hosts
        if plan.services_on(host)
        for name in compose_files(plan.spec)
    }


def compose_files(spec: ClusterSpec) -> list[str]:
    """Return the names of the files in ``compose/`` that a deployment needs."""
    secure = ["docker-compose.secure.yml"] if spec.acl is not None else []
    return [f"docker-compose.{spec.mode}.yml", *secure]


def _nameserver_obstacles(spec: ClusterSpec) -> list[str]:
    obstacles = []
    if len(spec.nameservers) > len(_NAMESERVERS):
        obstacles.append(f"nameservers.on names {len(spec.nameservers)} hosts, but the files have three NameServers")
    if MODES[spec.mode].has_controllers and any(server.controller_port is None for server in spec.nameservers):
        obstacles.append("every NameServer runs a controller, so Controller mode needs one NameServer or three")
    first = spec.nameservers[0]
    if spec.nameserver_config:
        obstacles.append("nameservers.config: the files have no variable for the keys of namesrv.conf")
    elif nameserver_config(spec, first) != nameserver_config(spec.replace(timing=STOCK), first):
        obstacles.append(f"brokers.timing: {spec.timing} changes a key of the controllers that has no variable")
    return obstacles


def _group_obstacles(plan: DeploymentPlan) -> list[str]:
    obstacles = []
    for group in plan.spec.groups:
        if len(group.peers) != len(_BROKERS):
            obstacles.append(f"group {group.name} has {plural(len(group.peers), 'replica')}, but the files have three")
        fixed = _fixed_config(plan.spec, group)
        for key, value in _extra_config(plan.spec, group).items():
            if key in fixed and key != "enablePropertyFilter":
                obstacles.append(f"config of group {group.name}: the files always set {key}={fixed[key]}")
            elif ";" in value or "=" in value:
                obstacles.append(f"config of group {group.name}: RMQ_BROKER_CONFIG cannot hold ';' or '=' in {key}")
    return obstacles


def _security_obstacles(spec: ClusterSpec) -> list[str]:
    if spec.acl is None and spec.tls is None:
        return []
    if spec.acl is None or spec.tls is None or not spec.tls.ca:
        return ["docker-compose.secure.yml turns on accounts and TLS together, so it needs acl, tls and tls.ca"]
    obstacles = []
    if spec.tls.mode is not TlsMode.PERMISSIVE:
        obstacles.append("tls.mode: with docker-compose.secure.yml, brokers are always permissive")
    if spec.tls.client_auth:
        obstacles.append("tls.client_auth: docker-compose.secure.yml does not ask for the certificates of clients")
    return obstacles


def _fixed_config(spec: ClusterSpec, group: GroupSpec) -> dict[str, str]:
    """Return the keys of broker.conf that the Compose files set without any ``config``."""
    return broker_config(spec.replace(config={}), group, replace(group.peers[0], config={}))


def _extra_config(spec: ClusterSpec, group: GroupSpec) -> dict[str, str]:
    """Return the keys of a group's ``config`` that change something, and have no variable of their own."""
    fixed = _fixed_config(spec, group)
    config = {**spec.config, **group.peers[0].config}
    return {key: value for key, value in config.items() if key not in KEY_VARIABLES and value != fixed.get(key)}


def _services(plan: DeploymentPlan, host: HostSpec, group: GroupSpec) -> dict[str, str]:
    """Return the Compose services that a group's project runs on a host, each with the name of its process.

    NameServers run in the project of the first group.
    """
    services = {peer.id: plan.spec.service_of(group, peer) for peer in group.peers}
    if group == plan.spec.groups[0]:
        services |= {server.name: server.name for server in plan.spec.nameservers}
    return {service: process for service, process in services.items() if plan.host_of[process] == host.name}


def _env_text(plan: DeploymentPlan, host: HostSpec, group: GroupSpec) -> str:
    project = {
        "COMPOSE_PROJECT_NAME": plan.deployment.project_of(group.name),
        "COMPOSE_FILE": ":".join(f"../{name}" for name in compose_files(plan.spec)),
    }
    sections = (
        project,
        _service_variables(plan, host, group),
        _address_variables(plan.spec, group),
        plan.deployment.admission_variables(),
        _process_variables(plan, host, group),
        _security_variables(plan.spec),
    )
    lines = [
        f"# Group {group.name} on host {host.name} ({host.address}). compose/.env.example explains the variables.",
        "# Generated by `rmqkit render`. Do not edit this file: change cluster.yaml and render again.",
    ]
    for variables in filter(None, sections):
        lines += ["", *(f"{name}={_quoted(value)}" for name, value in variables.items())]
    return "\n".join(lines) + "\n"


def _service_variables(plan: DeploymentPlan, host: HostSpec, group: GroupSpec) -> dict[str, str]:
    services = _services(plan, host, group)
    variables = {f"RMQ_{name.upper()}": str(int(name in services)) for name in (*_NAMESERVERS, *_BROKERS)}
    if host.store != "volume":
        variables |= {f"RMQ_{name.upper()}_STORE": f"{host.store}/{process}" for name, process in services.items()}
    return variables


def _address_variables(spec: ClusterSpec, group: GroupSpec) -> dict[str, str]:
    variables = {
        "RMQ_CLUSTER_NAME": spec.broker_cluster_name,
        "RMQ_GROUP": group.name,
        "RMQ_NAMESRV_ADDR": spec.namesrv_addr,
        **{f"RMQ_{server.name.upper()}_PORT": str(server.port) for server in spec.nameservers},
    }
    if MODES[spec.mode].has_controllers:
        variables["RMQ_CONTROLLER_ADDR"] = _fixed_config(spec, group)["controllerAddr"]
        variables["RMQ_CONTROLLER_PEERS"] = nameserver_config(spec, spec.nameservers[0])["controllerDLegerPeers"]
    for peer in group.peers:
        prefix = f"RMQ_{peer.id.upper()}"
        variables[f"{prefix}_HOST"] = peer.host
        variables[f"{prefix}_PORT"] = str(peer.listen_port)
        if peer.raft_port is not None:
            variables[f"{prefix}_RAFT_PORT"] = str(peer.raft_port)
        variables[f"{prefix}_UID"] = str(peer.uid)
    return variables


def _process_variables(plan: DeploymentPlan, host: HostSpec, group: GroupSpec) -> dict[str, str]:
    brokers = plan.deployment.brokers
    nameservers = plan.deployment.nameservers
    config = plan.broker_config(host, group, group.peers[0])
    return {
        "RMQ_VERSION": plan.spec.version,
        "RMQ_IMAGE": plan.spec.image_ref,
        "RMQ_ALLOW_VULNERABLE": str(plan.deployment.allow_vulnerable).lower(),
        "RMQ_ALLOW_QUEUE_DAMAGE": str(plan.deployment.allow_queue_damage).lower(),
        "RMQ_ALLOW_MESSAGE_LOSS": str(plan.deployment.allow_message_loss).lower(),
        "RMQ_NOFILE": str(brokers.nofile),
        "RMQ_NAMESRV_HEAP": f"{plan.nameserver_heap_mb(host)}m",
        "RMQ_NAMESRV_MEMORY": nameservers.memory_limit or "0",
        "RMQ_NAMESRV_JAVA_OPTS": nameservers.java_opts,
        "RMQ_BROKER_HEAP": f"{plan.broker_heap_mb(host)}m",
        "RMQ_BROKER_DIRECT": f"{plan.broker_direct_mb(host)}m",
        "RMQ_BROKER_MEMORY": brokers.memory_limit or "0",
        "RMQ_BROKER_JAVA_OPTS": brokers.java_opts,
        "RMQ_TIMING": "" if brokers.timing == AUTO else brokers.timing,
        **{variable: config[key] for key, variable in KEY_VARIABLES.items()},
        **brokers.durability_variables(group.peers[0]),
        "RMQ_BROKER_CONFIG": ";".join(f"{key}={value}" for key, value in _extra_config(plan.spec, group).items()),
    }


def _security_variables(spec: ClusterSpec) -> dict[str, str]:
    if spec.acl is None or spec.tls is None:
        return {}
    return {
        "RMQ_ACL_FILE": spec.acl.file,
        "RMQ_TLS_CERTIFICATE": spec.tls.certificate,
        "RMQ_TLS_KEY": spec.tls.key,
        "RMQ_TLS_CA": spec.tls.ca,
        "RMQ_NAMESRV_TLS_MODE": spec.tls.nameserver_tls_mode.value,
    }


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
    ``.env`` files, which may contain passwords. Links are replaced, never followed.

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
                os.removedirs((folder / stale).parent)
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
        checksums = parse_json(read_text(path, limit_mb=SETTINGS_MB, hint=""))
    except ValueError, UsageError:
        return {}
    return checksums if isinstance(checksums, dict) else {}


def _checksum(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def _write(path: Path, text: str) -> None:
    """Write a file atomically. Only its owner can read a ``.env``."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path, mode=0o600) as new:
        new.write_text(text, encoding="utf-8", newline="\n")
        if path.name != ENV_NAME:
            new.chmod(0o644)
