"""Choose the backend of a new cluster: Docker, or plain processes."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Callable
from dataclasses import replace

from rmqkit.cluster.backends.backend import DOCKER, PROCESS, Backend, Feature
from rmqkit.cluster.backends.distribution import Cache
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.docker_command import missing_command
from rmqkit.cluster.backends.java import OR_DOCKER, find_javas, pick_java, required_java
from rmqkit.cluster.backends.process import ProcessBackend, check_linux, cluster_records
from rmqkit.cluster.build import BuildRequest, build_progress
from rmqkit.cluster.ownership import sigterm_as_exception
from rmqkit.errors import BackendError, EngineError, MachineError
from rmqkit.settings import BUILD_NEVER, Settings


def connect_backend(settings: Settings, version: str) -> Backend:
    """Return the backend for a new cluster of ``version``. Close it with ``with``.

    ``auto`` is Docker if its engine answers, otherwise plain processes if a suitable Java is installed. Raises
    EngineError (docker), JavaError (process) or BackendError (auto, if neither is available).
    """
    if settings.backend == PROCESS:
        return _processes_for(settings, version)
    # Do not fall back to processes if the user chose an engine, or if this system cannot run them.
    engine_chosen = os.environ.get("DOCKER_HOST") or os.environ.get("DOCKER_CONTEXT")
    if settings.backend == DOCKER or engine_chosen or sys.platform != "linux":
        return DockerBackend.connect()
    try:
        docker = DockerBackend.connect()
    except EngineError as error:
        return _fall_back(settings, version, error)
    if shutil.which("docker"):  # Compose and builds need the command, too
        return docker
    docker.close()
    return _fall_back(settings, version, missing_command())


def backend_of_cluster(settings: Settings, cluster_name: str) -> Backend:
    """Return the backend of rmqkit's cluster of this name: plain processes, or else Docker. Close it with ``with``."""
    processes = {record.name for _, record in cluster_records(Cache.at(settings.cache))}
    if settings.backend == PROCESS or (settings.backend != DOCKER and cluster_name in processes):
        return process_backend(settings)
    return DockerBackend.connect()


def process_backend(settings: Settings) -> ProcessBackend:
    """Return the backend for plain processes, even if no Java is suitable. Raises JavaError for a wrong RMQKIT_JAVA."""
    return ProcessBackend(cache=Cache.at(settings.cache), javas=find_javas(settings.java))


def _processes_for(settings: Settings, version: str) -> ProcessBackend:
    check_linux()
    processes = process_backend(settings)
    pick_java(processes.javas, required_java(version))
    return processes


def _fall_back(settings: Settings, version: str, no_engine: EngineError) -> ProcessBackend:
    try:
        return _processes_for(settings, version)
    except MachineError as no_java:
        java = no_java.hint.removesuffix(OR_DOCKER)
        maven = "" if shutil.which("mvn") else "; most versions also need Maven (apt-get install maven)"
        raise BackendError(
            f"this machine cannot run a cluster of version {version}: it has neither Docker nor a suitable Java",
            details=[f"Docker: {no_engine.what}", f"processes: {no_java.what}", *no_java.details],
            hint=f"install one of these\n  Docker: {no_engine.hint}\n  processes: {java}{maven}",
        ) from no_engine


def build_if_missing(settings: Settings, *, backend: Backend, say: Callable[[str], None], bar: bool = True) -> None:
    """Build the version that the settings name, unless it is built already or the settings forbid it.

    ``say`` and ``bar`` are passed to :func:`~rmqkit.cluster.build.build_progress`. Raises UsageError for a version that
    does not exist, and the errors of :meth:`Backend.build`.
    """
    version = settings.version
    if settings.build == BUILD_NEVER or backend.is_built(version):
        return
    request = BuildRequest(version=version, ca_bundle=settings.ca_bundle, maven_settings=settings.maven_settings)
    if not backend.unsupported_reason(Feature.CONTAINERS):
        request = replace(request, build_image=settings.build_image, runtime_image=settings.runtime_image)
    say(f"RocketMQ {version} is not built yet: this takes up to three minutes")
    started = time.monotonic()
    with sigterm_as_exception(), build_progress(say, bar=bar) as on_line:
        info = backend.build(request, on_line=on_line, only_if_missing=True)
    say(f"{info} (built in {time.monotonic() - started:.0f} s)")
    if info.note:
        say(f"note: {info.note}")
