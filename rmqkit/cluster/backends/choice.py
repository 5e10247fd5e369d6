"""Choose the backend of a new cluster, and find existing clusters in all backends."""

from __future__ import annotations

import logging
import os
import shutil
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final, NamedTuple

from rmqkit.cluster.backends import docker_command, features, java, process
from rmqkit.cluster.backends.backend import AUTO, DOCKER, PROCESS, Builder, Launcher, RunningCluster
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.distribution_build import jar_list
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.build import BuildRequest
from rmqkit.errors import BackendError, EngineError, MachineError
from rmqkit.settings import BUILD_NEVER, DEFAULT_VERSION, SERVICE_VERSION, Settings
from rmqkit.system.signals import sigterm_as_exception

if TYPE_CHECKING:
    from rmqkit.cluster.backends.docker import DockerBackend

logger = logging.getLogger(__name__)


def docker_backend(_settings: Settings | None = None) -> DockerBackend:
    """Connect to the Docker engine. Raises EngineError."""
    from rmqkit.cluster.backends.docker import DockerBackend  # noqa: PLC0415 - costs 0.25 s

    return DockerBackend.connect()


def docker_gateway() -> str:
    """Return the address at which containers reach this machine. Raises EngineError."""
    with docker_backend() as backend:
        return backend.gateway()


def process_backend(settings: Settings) -> ProcessBackend:
    """Return the backend for plain processes, even if no Java is suitable. Raises JavaError for a wrong RMQKIT_JAVA."""
    return ProcessBackend(cache=Cache.at(settings.cache), javas=java.find_javas(settings.java))


def _processes_without_java(settings: Settings) -> ProcessBackend:
    return ProcessBackend(cache=Cache.at(settings.cache), javas=())


class _Kind(NamedTuple):
    """How to reach a backend. ``connect_to_search`` may return one that can only find and remove clusters."""

    connect: Callable[[Settings], Launcher]
    connect_to_search: Callable[[Settings], Launcher]
    running: Callable[[Settings], Iterable[RunningCluster]]


_KINDS: Final[Mapping[str, _Kind]] = {
    PROCESS: _Kind(process_backend, _processes_without_java, process.running_clusters),
    DOCKER: _Kind(docker_backend, docker_backend, docker_command.running_clusters),
}
"""The backends in the order in which they are searched. Docker is last, because its engine may not answer."""


def _kinds(settings: Settings) -> list[_Kind]:
    return [kind for name, kind in _KINDS.items() if settings.backend in (name, AUTO)]


def list_running(settings: Settings) -> list[RunningCluster]:
    """Return the running clusters of all backends that the settings allow, ordered by name. Raises EngineError."""
    clusters: dict[str, RunningCluster] = {}
    for kind in _kinds(settings):
        try:
            clusters |= {cluster.name: cluster for cluster in kind.running(settings)}
        except EngineError:
            if not clusters and (settings.backend != AUTO or shutil.which("docker")):
                raise
    return [clusters[name] for name in sorted(clusters)]


@contextmanager
def open_backends(settings: Settings) -> Iterator[list[Launcher]]:
    """Open all available backends that the settings allow, to find and remove clusters. Raises EngineError."""
    with ExitStack() as stack:
        backends = []
        for kind in _kinds(settings):
            try:
                backends.append(stack.enter_context(kind.connect_to_search(settings)))
            except EngineError:
                has_run_processes = Cache.at(settings.cache).clusters.is_dir()
                if settings.backend != AUTO or (shutil.which("docker") and not has_run_processes):
                    raise
        yield backends


def backend_of_cluster(settings: Settings, cluster_name: str) -> Launcher:
    """Return the backend that has rmqkit's cluster of this name, or else the last one. Close it with ``with``."""
    *others, last = _kinds(settings)
    for kind in others:
        with kind.connect_to_search(settings) as backend:
            if any(cluster.name == cluster_name for cluster in backend.owned_clusters()):
                return kind.connect(settings)
    return last.connect(settings)


def connect_backend(settings: Settings, version: str) -> Launcher:
    """Return the backend for a new cluster of ``version``. Close it with ``with``.

    ``auto`` is Docker if its engine answers, otherwise plain processes if a suitable Java is installed. On Windows and
    macOS, plain processes come first, for the versions that have published jars.
    Raises EngineError (docker), JavaError (process) or BackendError (auto, if neither is available).
    """
    if settings.backend == PROCESS:
        return _processes_for(settings, version)
    if settings.backend != AUTO:
        return _KINDS[settings.backend].connect(settings)
    if sys.platform != "linux":
        if not jar_list(version).is_file():
            return _docker_for_sources(version)
        with suppress(MachineError):
            return _processes_for(settings, version)
    return _docker_first(settings, version)


def _docker_first(settings: Settings, version: str) -> Launcher:
    # Do not fall back to processes if the user chose an engine.
    if os.environ.get("DOCKER_HOST") or os.environ.get("DOCKER_CONTEXT"):
        return docker_backend()
    try:
        docker = docker_backend()
    except EngineError as error:
        return _fall_back(settings, version, error)
    if shutil.which("docker"):  # Compose and builds need the command, too
        return docker
    docker.close()
    return _fall_back(settings, version, docker_command.missing_command())


def _docker_for_sources(version: str) -> DockerBackend:
    try:
        return docker_backend()
    except EngineError as error:
        raise EngineError(
            f"version {version} needs Linux or Docker",
            details=[error.what],
            hint=f"use version {DEFAULT_VERSION} or {SERVICE_VERSION}, or {error.hint}",
        ) from error


def _processes_for(settings: Settings, version: str, *, suggest_docker: bool = True) -> ProcessBackend:
    processes = process_backend(settings)
    java.pick_java(processes.javas, java.required_java(version), suggest_docker=suggest_docker)
    return processes


def _fall_back(settings: Settings, version: str, no_engine: EngineError) -> ProcessBackend:
    try:
        return _processes_for(settings, version, suggest_docker=False)
    except MachineError as no_java:
        maven = ""
        if sys.platform == "linux" and not shutil.which("mvn"):
            maven = "; most versions also need Maven (apt-get install maven)"
        raise BackendError(
            f"this machine cannot run a cluster of version {version}: it has neither Docker nor a suitable Java",
            details=[f"Docker: {no_engine.what}", f"processes: {no_java.what}", *no_java.details],
            hint=f"install one of these\n  Docker: {no_engine.hint}\n  processes: {no_java.hint}{maven}",
        ) from no_engine


def build_if_missing(settings: Settings, *, backend: Builder) -> None:
    """Build the version that the settings name, unless it is built already or the settings forbid it.

    Raises UsageError for a version that does not exist, and the errors of :meth:`Builder.build`.
    """
    version = settings.version
    if backend.is_built(version):
        return
    outdated = backend.is_outdated(version)
    if settings.build == BUILD_NEVER:
        if outdated:
            logger.warning(
                "another version of rmqkit built RocketMQ %s; to update it, set RMQKIT_BUILD=missing", version
            )
        return
    request = BuildRequest(
        version=version,
        fallback=settings.fallback,
        ca_bundle=settings.ca_bundle,
        maven_settings=settings.maven_settings,
    )
    if not backend.unsupported_reason(features.CONTAINERS):
        request = replace(request, build_image=settings.build_image, runtime_image=settings.runtime_image)
    if outdated:
        logger.warning("updating rmqkit's programs in %s (RMQKIT_BUILD=never skips this)", backend.describe(version))
    else:
        logger.warning("RocketMQ %s is not built yet: this can take a few minutes", version)
    started = time.monotonic()
    with sigterm_as_exception():
        info = backend.build(request, only_if_missing=True)
    logger.info("RocketMQ %s was built in %.0f s", info.rocketmq_version, time.monotonic() - started)
    if info.note:
        logger.warning("note: %s", info.note)
