"""Clusters of the releases that a bug is tested on. Missing images are built from source."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pytest
from known_bug import BugFinding, BugStatus

from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.build import BuildRequest, image_name
from rmqkit.cluster.ports import reserve_block
from rmqkit.replication import DLEDGER
from rmqkit.settings import Settings
from rmqkit.spec.spec import ClusterSpec, local_ports_needed

FINDING = "known bug"
"""The property of a test that says what it found."""


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print every finding, expected or not."""
    # Use the reports, because they include those of parallel workers.
    reports = [*terminalreporter.getreports("passed"), *terminalreporter.getreports("failed")]
    if findings := [text for report in reports for name, text in report.user_properties if name == FINDING]:
        terminalreporter.section("known bugs")
        for text in findings:
            terminalreporter.write_line(text)


@pytest.fixture(scope="session")
def build_version(rmq_backend: DockerBackend, rmq_settings: Settings) -> Callable[[str], None]:
    """Build a version's image if it is missing. A failed build raises ImageError with Maven's last lines."""

    def ensure(version: str) -> None:
        if rmq_backend.image_id(image_name(version)) is None:
            request = BuildRequest(
                version=version,
                build_image=rmq_settings.build_image,
                runtime_image=rmq_settings.runtime_image,
                ca_bundle=rmq_settings.ca_bundle,
                maven_settings=rmq_settings.maven_settings,
            )
            rmq_backend.build(request)

    return ensure


@pytest.fixture
def config() -> Mapping[str, str]:
    """Extra broker.conf keys. Test files override this fixture."""
    return {}


@pytest.fixture
def spec_overrides() -> Mapping[str, Any]:
    """Arguments for ``ClusterSpec.local``, such as the replication mode. Test files override this fixture."""
    return {}


@pytest.fixture
def cluster(
    version: str,
    spec_overrides: Mapping[str, Any],
    config: Mapping[str, str],
    build_version: Callable[[str], None],
    rmq_backend: DockerBackend,
    rmq_settings: Settings,
) -> Iterator[Cluster]:
    """A private cluster of the release under test, so that a bug cannot affect other tests."""
    build_version(version)
    with reserve_block(local_ports_needed()) as block:
        if spec_overrides.get("mode", DLEDGER.name) == DLEDGER.name:
            # RocketMQ's default. rmqkit's brokers use SLAVE, which prevents some of the bugs.
            config = {"brokerRole": "ASYNC_MASTER", **config}
        spec = ClusterSpec.local(
            base_port=block.base, version=version, image=image_name(version), config=config, **spec_overrides
        )
        with Cluster.start(spec, backend=rmq_backend, timeout_s=rmq_settings.timeout_s) as started:
            yield started


@pytest.fixture
def check(
    version: str, expected: BugStatus, record_property: Callable[[str, object], None]
) -> Callable[[BugFinding], None]:
    """Compare a finding with the expected result for this release, and print it at the end of the run."""

    def check_finding(finding: BugFinding) -> None:
        record_property(FINDING, f"{version}: {finding}")
        assert finding.evidence, "a finding without evidence says nothing"
        assert finding.seen is expected, f"on {version}, {expected} was expected of {finding}"

    return check_finding
