"""Let the fixtures use a cluster that was up before the tests."""

import warnings
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import pytest

from rmqkit.cluster.backends.choice import backend_of_cluster
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import NamespaceOptions
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.topics import (
    wait_deleted,
)
from rmqkit.deployments.attach import attach
from rmqkit.deployments.cluster_yaml import read_deployment
from rmqkit.deployments.deployment import DeploymentPlan
from rmqkit.deployments.engine import engines_of, parse_engines
from rmqkit.errors import RmqkitError, WaitTimeoutError
from rmqkit.fixtures.clusters import USED_TOPICS, showing_progress
from rmqkit.logs import collect_warnings
from rmqkit.settings import Settings
from rmqkit.system.signals import sigterm_as_exception

EXISTING_CLUSTER = pytest.StashKey[tuple[DeploymentPlan | None, ClusterSpec]]()
"""The deployment and the specification of the cluster of ``--rmq-cluster``, read once."""
FAULTS_NOT_ALLOWED: Final = (
    "this cluster was up before the tests, and is therefore read-only; --rmq-allow-faults lets tests break it"
)
NO_PROJECT: Final = (
    "this cluster is attached by NameServer address only, so it is read-only; --rmq-project names the Compose project "
    "on this machine's Docker engine that runs its brokers (`docker compose ls`)"
)


def find_existing(config: pytest.Config, settings: Settings) -> tuple[DeploymentPlan | None, ClusterSpec]:
    """Return the deployment, if it is one, and the specification of the cluster of ``--rmq-cluster`` or ``rmqkit run``.

    Raises pytest.UsageError if the file is invalid, or if there is no such cluster.
    """
    if EXISTING_CLUSTER not in config.stash:
        name = str(config.getoption("--rmq-cluster") or settings.run_cluster)
        try:
            if name.endswith((".yaml", ".yml")):
                plan = read_deployment(Path(name))
                config.stash[EXISTING_CLUSTER] = plan, plan.spec
            else:
                with backend_of_cluster(settings, name) as backend:
                    config.stash[EXISTING_CLUSTER] = None, backend.find(name)[0]
        except RmqkitError as error:
            source = "--rmq-cluster" if config.getoption("--rmq-cluster") else "the cluster of `rmqkit run`"
            raise pytest.UsageError(f"{source}: {error}") from error
    return config.stash[EXISTING_CLUSTER]


def check_engines(config: pytest.Config) -> None:
    """Raise pytest.UsageError unless ``--rmq-engine`` names hosts of the deployment of ``--rmq-cluster``."""
    plan, _ = config.stash.get(EXISTING_CLUSTER, (None, None))
    if plan is None:
        raise pytest.UsageError("--rmq-engine needs --rmq-cluster with a cluster.yaml")
    flag = "--rmq-engine"
    try:
        engines_of(plan.deployment, parse_engines(config.getoption(flag), flag=flag), flag=flag)
    except RmqkitError as error:
        raise pytest.UsageError(str(error)) from error


@contextmanager
def use_existing(config: pytest.Config, settings: Settings, *, notes: list[str]) -> Iterator[Cluster]:
    """Attach to the cluster that the options name. At the end, wait until it has recovered from the tests.

    Operations that are not allowed on it raise an error that names the missing option. Warnings go to ``notes``.
    """
    allow_faults = config.getoption("--rmq-allow-faults")
    plan, spec = config.stash.get(EXISTING_CLUSTER, (None, None))
    kubernetes = NamespaceOptions(
        namespace=config.getoption("--rmq-namespace"),
        kube_context=config.getoption("--rmq-kube-context"),
        selector=config.getoption("--rmq-selector"),
    )
    attaching = attach(
        settings,
        kubernetes,
        deployment=plan,
        engines=parse_engines(config.getoption("--rmq-engine")),
        name=spec.name if spec else None,
        project=config.getoption("--rmq-project"),
        allow_faults=allow_faults,
        read_only_reason=NO_PROJECT if allow_faults else FAULTS_NOT_ALLOWED,
        revert_faults=True,
    )
    with sigterm_as_exception(), collect_warnings(notes), ExitStack() as stack:
        with showing_progress(config):
            cluster = stack.enter_context(attaching)
        if cluster.name == settings.run_cluster:
            notes.append(f"the tests used the cluster of `rmqkit run`, not their own: {cluster.describe_build()}")
        yield cluster
        if cluster.services:  # otherwise no test could break it
            cluster.wait_recovered()
            topics: set[str] = config.stash.get(USED_TOPICS, set())
            try:
                # A new leader may have restored a topic whose deletion it had not copied yet.
                wait_deleted(cluster, topics)
            except WaitTimeoutError as error:
                warnings.warn(f"topics of tests stay on the cluster: {error}", stacklevel=1)
