"""The features and vulnerabilities of RocketMQ releases."""

from __future__ import annotations

import pytest

from rmqkit.cluster.spec.versions import vulnerabilities


@pytest.mark.parametrize(
    ("version", "ids"),
    [
        ("store_with_dledger", "2023-33246 2023-37582"),
        ("4.9.5", "2023-33246 2023-37582"),
        ("4.9.6", "2023-37582"),
        ("4.9.7", ""),
        ("5.1.0", "2023-33246 2023-37582"),
        ("5.1.1", "2023-37582"),
        ("5.1.2", ""),
    ],
)
def test_published_vulnerabilities_are_known_by_release(version: str, ids: str) -> None:
    found = vulnerabilities(version)
    assert found is not None
    assert [each.id.removeprefix("CVE-") for each in found] == ids.split()


def test_a_name_that_is_no_release_is_not_called_free_of_vulnerabilities() -> None:
    assert vulnerabilities("latest") is None
