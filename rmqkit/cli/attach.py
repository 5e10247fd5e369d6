"""Choose one of the running clusters for a command, and attach to it."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import TYPE_CHECKING

import typer

from rmqkit.cli.options import ClusterOptions, read_settings
from rmqkit.client.access import access_of
from rmqkit.cluster.ownership import started_from
from rmqkit.errors import NotFoundError, StoppedError
from rmqkit.settings import Settings

if TYPE_CHECKING:
    from rmqkit.cluster.backends.backend import RunningCluster
    from rmqkit.cluster.cluster import Cluster

logger = logging.getLogger(__name__)


def running_clusters(settings: Settings | None = None) -> list[RunningCluster]:
    """Return rmqkit's running clusters, ordered by name."""
    from rmqkit.cluster.backends.choice import list_running  # noqa: PLC0415 - not needed with --namesrv

    return list_running(settings or read_settings())


def choose_cluster(cluster_name: str | None, settings: Settings | None = None, *, question: str = "") -> RunningCluster:
    """Return the running cluster of that name, or else the only one that the user started from this folder.

    A cluster that was not named is announced, with ``question`` on a terminal. Raises NotFoundError, which lists the
    running clusters.
    """
    clusters = {cluster.name: cluster for cluster in running_clusters(settings)}
    if cluster_name in clusters:
        return clusters[cluster_name]
    if cluster_name is not None:
        names = ", ".join(clusters)
        hint = f"running clusters: {names}" if names else "no cluster is running: start one with `rmqkit up`"
        raise NotFoundError(f"there is no running cluster {cluster_name!r}", hint=hint)
    candidates = started_here((name, cluster.started_from, cluster.kept) for name, cluster in clusters.items())
    if len(candidates) == 1:
        announce(candidates[0], question=question)
        return clusters[candidates[0]]
    if not clusters:
        raise NotFoundError(
            "no rmqkit cluster is running",
            hint="start one with `rmqkit up`, or name another cluster with --namesrv host:port (status, kill-leader, "
            "load and locate have this option)",
        )
    count = f"{len(candidates)} running clusters were" if candidates else "none of the running clusters was"
    raise NotFoundError(
        f"{count} started by you from this folder",
        details=[str(clusters[name]) for name in candidates or clusters],
        hint="name one: --cluster NAME, or rmqkit down NAME",
    )


def started_here(clusters: Iterable[tuple[str, str, bool]]) -> list[str]:
    """Return the names of the clusters (name, started from, kept) that this user started from this folder.

    If some of them are kept, only those are returned: the others belong to running tests or drills.
    """
    this_folder = started_from()
    candidates = [(cluster, kept) for cluster, origin, kept in clusters if origin == this_folder]
    return [cluster for cluster, kept in candidates if kept] or [cluster for cluster, _ in candidates]


def announce(cluster_name: str, *, question: str = "") -> None:
    """Print the name of an automatically chosen cluster. On a terminal, also ask ``question``, if given.

    Raises StoppedError if the answer is no.
    """
    logger.warning("cluster %s, which you started from this folder", cluster_name)
    if question:
        confirm(question)


def confirm(question: str, *, default: bool = True) -> None:
    """Ask a question if standard input is a terminal. Raises StoppedError if the answer is no."""
    if sys.stdin is None or not sys.stdin.isatty():
        return
    if not typer.confirm(question, default=default, err=True):
        raise StoppedError("nothing was done")


@contextmanager
def attach_own_cluster(
    cluster_name: str | None, settings: Settings, *, question: str = "", revert_faults: bool = True
) -> Iterator[Cluster]:
    """Attach to the cluster of :func:`choose_cluster`, with permission to break it.

    ``revert_faults`` first reverts faults that a killed run left, because they would distort the result.
    """
    from rmqkit.cluster.sidecar import revert_orphaned  # noqa: PLC0415 - `rmqkit status` needs neither
    from rmqkit.cluster.start import attach_cluster  # noqa: PLC0415

    running = choose_cluster(cluster_name, settings, question=question)
    with attach_cluster(running.name, settings=settings) as cluster:
        if revert_faults:
            for fault in revert_orphaned(cluster):
                logger.warning("reverted a fault that a killed run had left: %s", fault)
        yield cluster


def connect(options: ClusterOptions, settings: Settings, *, default_name: str = "") -> AbstractContextManager[Cluster]:
    """Attach to a namespace, to the NameServers in the settings, or else to a cluster of rmqkit, without faults."""
    from rmqkit.cluster.cluster import Cluster  # noqa: PLC0415 - `rmqkit status` does not need it

    if options.namespace:
        return options.attach(settings=settings)
    if settings.namesrv is None:
        return attach_own_cluster(options.cluster_name or default_name or None, settings, revert_faults=False)
    return Cluster.attach(settings.namesrv, timeout_s=settings.timeout_s, security=access_of(settings))
