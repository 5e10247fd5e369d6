"""Compare the containers on a deployment's hosts with its ``cluster.yaml``."""

import json
import tempfile
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from posixpath import normpath
from typing import Any

from rmqkit.cluster.backends.docker_command import LOCAL, compose_error, docker_environment
from rmqkit.cluster.spec.broker_conf import CONF
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.deployments.deployment import DeploymentPlan
from rmqkit.deployments.engine import Container, ContainerSettings, HostState, engines_of, fetch_hosts, process_name
from rmqkit.deployments.host_files import ENV_NAME, compose_files, deployment_files, write_folder
from rmqkit.errors import EngineError
from rmqkit.resources import compose_dir, temp_prefix
from rmqkit.system.signals import sigterm_as_exception


@dataclass(frozen=True, slots=True)
class Process:
    """A NameServer or broker that runs on a host, or should run there."""

    host: str
    service: str
    container: Container | None
    expected: ContainerSettings | None
    """None if the ``cluster.yaml`` does not place the process on this host."""
    error: EngineError | None = None

    @property
    def differences(self) -> list[str]:
        """The names of the settings that differ from the ``cluster.yaml``. Their values may be secret.

        Compose's own hash of the settings is not used, because it depends on the version of Compose.
        """
        if self.container is None or self.expected is None:
            return []
        actual = self.container.settings
        expected = self.expected
        names = [
            name
            for name in ("image", "user", "mounts", "memory_limit", "nofile")
            if getattr(actual, name) != getattr(expected, name)
        ]
        # A container also has the variables of its image.
        keys = {key for key in actual.environment if key.startswith(CONF)} | expected.environment.keys()
        changed = [key for key in keys if actual.environment.get(key, "") != expected.environment.get(key, "")]
        return names + sorted(key.removeprefix(CONF) for key in changed)

    @property
    def healthy(self) -> bool:
        """Whether the process runs as the ``cluster.yaml`` defines it."""
        if self.container is None or self.expected is None:
            return False
        return self.container.up and not self.differences

    @property
    def state(self) -> str:
        """The state for output, such as ``running, healthy``."""
        if self.error:
            return self.error.what
        if self.container is None:
            return "not there"
        if self.container.status != "running":
            return f"{self.container.status}, exit code {self.container.exit_code}"
        return f"running, {self.container.health}" if self.container.health else "running"

    def as_dict(self) -> dict[str, Any]:
        """Return plain values for ``--json``."""
        return {
            "host": self.host,
            "service": self.service,
            "state": self.state,
            "healthy": self.healthy,
            "started_at": self.container.started_at if self.container else None,
            "image_id": self.container.image_id if self.container else None,
            "expected": self.expected is not None,
            "differences": self.differences,
        }


def fetch_processes(plan: DeploymentPlan, engines: Mapping[str, str]) -> list[Process]:
    """Return the processes of every host. ``engines`` overrides engines of the ``cluster.yaml``.

    Raises UsageError if it names an unknown host, SpecError if the Compose files cannot express the deployment, and
    ComposeError if this machine has no Compose.
    """
    processes = []
    with sigterm_as_exception(), tempfile.TemporaryDirectory(prefix=temp_prefix()) as folder:
        write_folder(Path(folder), deployment_files(plan))
        for host in fetch_hosts(engines_of(plan.deployment, engines).values(), plan.deployment):
            expected: dict[str, ContainerSettings] = {}
            for env_file in Path(folder, host.engine.host).glob(f"*/{ENV_NAME}"):
                expected |= _read_settings(plan.spec, env_file)
            processes += _processes_on(host, expected)
    return processes


def _processes_on(host: HostState, expected: Mapping[str, ContainerSettings]) -> list[Process]:
    containers = {container.service: container for container in host.containers}
    return [
        Process(host.engine.host, service, containers.get(service), expected.get(service), host.error)
        for service in sorted(expected.keys() | containers.keys())
    ]


def _read_settings(spec: ClusterSpec, env_file: Path) -> dict[str, ContainerSettings]:
    """Return the settings of each process that Compose would start with a rendered ``.env``."""
    files = [f"--file={compose_dir() / name}" for name in compose_files(spec)]
    command = ("compose", *files, f"--env-file={env_file}", "config", "--format", "json")
    result = LOCAL.try_run(*command, environment=docker_environment())
    if result.returncode != 0:
        raise compose_error(LOCAL, "Compose rejects a rendered .env", result.stderr)
    config = json.loads(result.stdout.replace("$$", "$"))  # Compose doubles each dollar sign
    volumes = {key: volume["name"] for key, volume in config.get("volumes", {}).items()}
    return {
        process_name(name, service["labels"]): _settings_of(service, volumes)
        for name, service in config["services"].items()
        if service.get("deploy", {}).get("replicas") == 1
    }


def _settings_of(service: Mapping[str, Any], volumes: Mapping[str, str]) -> ContainerSettings:
    # The engine reports normalized paths.
    sources = {mount["target"]: normpath(mount["source"]) for mount in service["volumes"]}
    return ContainerSettings(
        image=service["image"],
        user=service["user"],
        environment=service["environment"],
        mounts={target: volumes.get(source, source) for target, source in sources.items()},
        memory_limit=int(service.get("mem_limit", 0)),
        nofile=service.get("ulimits", {}).get("nofile", {}).get("hard"),
    )
