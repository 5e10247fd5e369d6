"""Start a cluster, or attach to one, as the commands and the fixtures do."""

import logging
import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from types import MappingProxyType
from typing import Any

from rmqkit.client.access import access_of
from rmqkit.client.transport.connect import NO_SECURITY
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import DOCKER, Launcher
from rmqkit.cluster.backends.choice import backend_of_cluster, build_if_missing, connect_backend, docker_gateway
from rmqkit.cluster.build import image_name
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ports import FIRST_PORT, exposure_warning
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.errors import RmqkitError, UsageError
from rmqkit.settings import Settings
from rmqkit.timing import FAST

logger = logging.getLogger(__name__)


@contextmanager
def start_cluster(
    spec: ClusterSpec | None = None,
    *,
    version: str | None = None,
    backend: str | Launcher | None = None,
    timeout_s: float | None = None,
    keep: bool = False,
    settings: Settings | None = None,
    if_supported: Mapping[str, Any] = MappingProxyType({}),
    on_failure: Callable[[Cluster, RmqkitError], None] | None = None,
    **spec_options: Any,
) -> Iterator[Cluster]:
    """Start a cluster, wait until it is ready, and remove it at the end of the block. A missing version is built.

    By default the cluster has one NameServer and three DLedger brokers with fast timing, on free ports.
    ``spec_options`` are arguments of ``ClusterSpec.local``, such as ``peers=5`` or ``mode="controller"``.
    With ``advertise="docker"``, containers can reach the cluster.
    ``if_supported`` has more such options, which are left out if the backend cannot provide them: a fault's
    ``spec_overrides``. Alternatively, ``spec`` describes the whole cluster, including its version and ports.

    ``backend`` is ``docker``, ``process``, ``auto`` (see docs/install.md) or an open backend.
    ``timeout_s`` limits each wait. With ``keep``, the cluster keeps running if the block ends without an error.
    If the cluster does not become ready, ``on_failure`` is called before its removal, for example to save its logs.
    Progress goes to the logger ``rmqkit``, and so does a warning if other machines can reach the cluster.

    The ``RMQKIT_*`` environment variables set the default version, mode, timing, backend and timeout, and configure
    builds and Java. Others, such as ``RMQKIT_REUSE``, ``RMQKIT_NAMESRV`` and the credentials, have no effect here.
    ``settings`` replaces the variables. ``version``, ``backend`` and ``timeout_s`` override both.

    Raises UsageError or SpecError (invalid arguments), MachineError (no backend, or a failed build), and the errors of
    ``Cluster.start``.
    """
    if spec is not None and (version or spec_options or if_supported):
        raise UsageError("version and other options do not apply to a spec", hint="use spec.replace(…) instead")
    opened = backend if isinstance(backend, Launcher) else None
    name = backend if isinstance(backend, str) else None
    settings = _read_settings(settings, version=version, backend=name, timeout_s=timeout_s)
    defaults = {"version": settings.version, "image": image_name(settings.version), "mode": settings.mode}
    options: dict[str, Any] = {**defaults, "timing": settings.timing or FAST, "fixes": settings.fixes, **spec_options}
    if options.get("advertise") == DOCKER:
        options["advertise"] = docker_gateway()
    # Reject an invalid cluster now, before a build that takes minutes. The ports are chosen afterwards.
    planned = spec or ClusterSpec.local(**{"base_port": FIRST_PORT, **options})
    with nullcontext(opened) if opened else connect_backend(settings, planned.version) as chosen:
        if planned.image_ref == image_name(planned.version):  # rmqkit cannot build any other image
            build_if_missing(replace(settings, version=planned.version), backend=chosen)
        for option, value in if_supported.items():
            feature = features.DISKS if option == "store" else features.CONTAINERS
            if not chosen.unsupported_reason(feature):
                options.setdefault(option, value)
        logger.info("starting a cluster of %s", chosen.describe(planned.version))
        with Cluster.start(
            spec,
            backend=chosen,
            timeout_s=settings.timeout_s,
            keep=keep,
            spec_overrides={} if spec else options,
            on_failure=on_failure,
        ) as cluster:
            if addresses := chosen.open_addresses(cluster.name):
                info = cluster.build_info()
                logger.warning(exposure_warning(addresses, info.rocketmq_version if info else planned.version))
            yield cluster


@contextmanager
def attach_cluster(name: str, *, timeout_s: float | None = None, settings: Settings | None = None) -> Iterator[Cluster]:
    """Attach to a running cluster of rmqkit (``rmqkit up``, ``keep=True``), in Docker or on plain processes.

    The cluster accepts faults, and keeps running after the block. Credentials and TLS settings come from the
    ``RMQKIT_*`` environment variables, or else from the cluster's specification. ``timeout_s`` and ``settings`` are as
    for ``start_cluster``. Raises NotFoundError or EngineError.
    """
    settings = _read_settings(settings, timeout_s=timeout_s)
    access = access_of(settings)
    security = None if access == NO_SECURITY else access
    with (
        backend_of_cluster(settings, name) as backend,
        Cluster.attach_by_name(name, backend=backend, timeout_s=settings.timeout_s, security=security) as cluster,
    ):
        yield cluster


def _read_settings(settings: Settings | None, **options: object) -> Settings:
    if settings is not None:
        return settings.with_options(**options)
    return Settings.read(environ=os.environ, options=options)
