"""Clusters of the releases that a bug is tested on. Missing images are built."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from typing import Any

import pytest
from known_bug import FIXES, BugFinding, BugStatus, Check, TriggerMissedError, assert_recognized

from rmqkit import start_cluster
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.replication import DLEDGER
from rmqkit.drills.artifacts.collect import copy_logs
from rmqkit.drills.artifacts.saving import create_folder
from rmqkit.drills.failed_tests import folder_name
from rmqkit.fixtures.reports import artifacts_root
from rmqkit.settings import Settings
from rmqkit.timing import STOCK

FINDING = "known bug"
"""The property of a test that says what it found."""
MOST_ATTEMPTS = 6
"""A scenario that hits its race in two of three attempts then fails in one of 729 runs."""

NewCluster = Callable[[], AbstractContextManager[Cluster]]


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print every finding, expected or not."""
    # Use the reports, because they include those of parallel workers.
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    if findings := [text for report in reports for name, text in report.user_properties if name == FINDING]:
        terminalreporter.section("known bugs")
        for text in findings:
            terminalreporter.write_line(text)


@pytest.fixture
def config() -> Mapping[str, str]:
    """Extra broker.conf keys. Test files override this fixture."""
    return {}


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    """Arguments for ``ClusterSpec.local``, such as the replication mode. Test files override this fixture."""
    return {}


@pytest.fixture
def new_cluster(
    request: pytest.FixtureRequest,
    version: str,
    spec_overrides: Mapping[str, Any],
    config: Mapping[str, str],
    rmq_backend: DockerBackend,
    rmq_settings: Settings,
) -> NewCluster:
    """Starts a private cluster of the release under test, so that a bug cannot affect other tests.

    If the block fails, the logs are saved first. An unexpected result may be a new bug that rarely shows.
    """
    if spec_overrides.get("mode", DLEDGER.name) == DLEDGER.name:
        # RocketMQ's default. rmqkit's brokers use SLAVE, which prevents some of the bugs.
        config = {"brokerRole": "ASYNC_MASTER", **config}
    options = {"timing": STOCK, "config": config, "fixes": version.endswith(FIXES), **spec_overrides}

    @contextmanager
    def start() -> Iterator[Cluster]:
        with start_cluster(
            version=version.removesuffix(FIXES), backend=rmq_backend, timeout_s=rmq_settings.timeout_s, **options
        ) as cluster:
            try:
                yield cluster
            except Exception as error:
                if root := artifacts_root(request.config, rmq_settings.artifacts):
                    folder = create_folder(root / folder_name(request.node.nodeid))
                    error.add_note("\n".join([f"the logs are in {folder}", *copy_logs(cluster, folder)]))
                raise

    return start


@pytest.fixture
def cluster(new_cluster: NewCluster) -> Iterator[Cluster]:
    with new_cluster() as started:
        yield started


@pytest.fixture
def check(
    version: str, expected: BugStatus, new_cluster: NewCluster, record_property: Callable[[str, object], None]
) -> Check:
    """Run a scenario on a new cluster, and compare its finding with the expected result for this release.

    Many bugs depend on a race, so a scenario that misses its trigger or an expected bug is repeated. Nothing else is:
    a bug that shows where it should not, or an error, fails the test at once.
    """

    def check_scenario(scenario: Callable[..., BugFinding], *args: object, **kwargs: object) -> None:
        for attempt in range(1, MOST_ATTEMPTS + 1):
            with new_cluster() as cluster:
                try:
                    finding = scenario(cluster, *args, **kwargs)
                except TriggerMissedError as missed:
                    record_property(FINDING, f"{version} (attempt {attempt}) missed the trigger: {missed}")
                    continue
                record_property(FINDING, f"{version}{f' (attempt {attempt})' if attempt > 1 else ''}: {finding}")
                assert finding.evidence, "a finding without evidence says nothing"
                if finding.seen is BugStatus.NOT_SEEN and expected is BugStatus.REPRODUCED and attempt < MOST_ATTEMPTS:
                    continue
                assert finding.seen is expected, f"on {version}, {expected} was expected of {finding}"
                assert_recognized(cluster, finding)
                return
        pytest.fail(f"on {version}, the last of {MOST_ATTEMPTS} attempts missed the trigger")

    return check_scenario
