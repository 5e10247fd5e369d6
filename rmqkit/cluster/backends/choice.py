"""Choose the backend of a new cluster: Docker, or plain processes."""

from __future__ import annotations

import os
import shutil
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace

from rmqkit.cluster.backends.backend import DOCKER, PROCESS, Backend, Feature
from rmqkit.cluster.backends.distribution import Cache
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.docker_command import missing_command
from rmqkit.cluster.backends.java import OR_DOCKER, find_javas, fit_of, pick_java
from rmqkit.cluster.backends.process import ProcessBackend, check_linux, process_runs
from rmqkit.cluster.build import BuildRequest, build_progress
from rmqkit.cluster.ownership import sigterm_as_exception
from rmqkit.errors import BackendError, EngineError, MachineError
from rmqkit.settings import BUILD_NEVER, Settings


@dataclass(frozen=True, slots=True)
class BackendChoice:
    """The backend that the settings choose."""

    settings: Settings

    @property
    def processes_cache(self) -> Cache:
        """The cache for distributions and runs."""
        return Cache(self.settings.cache) if self.settings.cache is not None else Cache.default()

    def processes(self) -> ProcessBackend:
        """Return the backend for plain processes, even if no installed Java fits.

        Raises JavaError if the settings name a Java that is none.
        """
        return ProcessBackend(cache=self.processes_cache, javas=find_javas(self.settings.java))

    @contextmanager
    def connected(self, version: str) -> Iterator[Backend]:
        """Connect to the backend for a cluster of ``version``.

        ``auto`` is Docker if its engine answers, otherwise plain processes if a suitable Java is installed. Raises
        EngineError (docker), JavaError (process) or BackendError (auto, if neither is available).
        """
        with ExitStack() as stack:
            yield self._choose(version, stack)

    @contextmanager
    def connected_to(self, run: str) -> Iterator[Backend]:
        """Connect to the backend that runs rmqkit's cluster ``run``: plain processes, or else Docker.

        Raises EngineError if Docker does not answer.
        """
        processes = {record.name for _, record in process_runs(self.processes_cache)}
        if self.settings.backend == PROCESS or (self.settings.backend != DOCKER and run in processes):
            yield self.processes()
        else:
            with DockerBackend.connect() as engine:
                yield engine

    def _choose(self, version: str, stack: ExitStack) -> Backend:
        if self.settings.backend == PROCESS:
            return self._processes_for(version)
        # Do not fall back to processes if the user chose that engine, or if they need another system.
        named = os.environ.get("DOCKER_HOST") or os.environ.get("DOCKER_CONTEXT")
        fixed = bool(self.settings.backend == DOCKER or named or sys.platform != "linux")
        try:
            engine = stack.enter_context(DockerBackend.connect())
            if fixed or shutil.which("docker"):
                return engine
            raise missing_command()  # Compose and builds need it, too
        except EngineError as error:
            if fixed:
                raise
            return self._fall_back(version, error)

    def _processes_for(self, version: str) -> ProcessBackend:
        check_linux()
        processes = self.processes()
        pick_java(processes.javas, fit_of(version))
        return processes

    def _fall_back(self, version: str, no_engine: EngineError) -> ProcessBackend:
        try:
            return self._processes_for(version)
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

    ``say`` and ``bar`` are those of :func:`~rmqkit.cluster.build.build_progress`. Raises UsageError for a version that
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
