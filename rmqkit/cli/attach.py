"""Choose one of the running clusters for a command."""

from __future__ import annotations

import logging
import sys
from collections.abc import Iterable
from typing import TYPE_CHECKING

import typer

from rmqkit.cli.options import ClusterOptions, read_settings
from rmqkit.cluster.ownership import started_from
from rmqkit.errors import NotFoundError, StoppedError
from rmqkit.settings import Settings

if TYPE_CHECKING:
    from rmqkit.cluster.backends.backend import RunningCluster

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


def chosen_name(options: ClusterOptions, settings: Settings, *, question: str = "") -> str | None:
    """Return the name of the cluster of :func:`choose_cluster`, or None if a namespace or NameServers are given."""
    if options.namespace or settings.namesrv is not None:
        return None
    return choose_cluster(options.cluster_name, settings, question=question).name
