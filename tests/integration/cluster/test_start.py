"""What ``start_cluster`` decides before it starts processes. tests/platforms/linux starts a real cluster with it."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import AbstractContextManager
from typing import Any

import pytest
from fake_engine import FakeEngine

from rmqkit import ClusterSpec, start_cluster
from rmqkit.cluster.backends import features
from rmqkit.cluster.backends.backend import Feature
from rmqkit.cluster.build import BuildInfo, BuildRequest
from rmqkit.errors import EngineError, UsageError


class Planner(FakeEngine):
    """A backend with disks but no containers. It has no builds, and cannot launch a cluster."""

    def unsupported_reason(self, feature: Feature, cluster_name: str = "") -> str:
        return "no containers" if feature is features.CONTAINERS else ""

    def is_built(self, version: str) -> bool:
        return False

    def build(self, request: BuildRequest, **_: Any) -> BuildInfo:
        self.calls.append(f"build {request.version}")
        return BuildInfo(request.version, "release", request.version, "0.2.6", {})

    def launch(self, spec: ClusterSpec, **_: Any) -> AbstractContextManager[Mapping[str, str]]:
        self.spec = spec
        raise EngineError("launched")


def launched(spec: ClusterSpec | None = None, **options: Any) -> Planner:
    backend = Planner()
    with pytest.raises(EngineError, match="launched"), start_cluster(spec, backend=backend, **options):
        pass
    return backend


def test_arguments_take_precedence_over_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RMQKIT_VERSION", "5.3.2")
    monkeypatch.setenv("RMQKIT_MODE", "controller")
    spec = launched().spec
    assert (spec.version, spec.mode) == ("5.3.2", "controller")
    spec = launched(version="4.9.8", mode="dledger", peers=5).spec
    assert (spec.version, spec.mode, len(spec.brokers())) == ("4.9.8", "dledger", 5)


def test_a_missing_version_is_built_unless_the_cluster_has_an_image_of_its_own() -> None:
    assert launched(version="4.9.8").calls == ["build 4.9.8"]
    assert launched(ClusterSpec.local(base_port=20_000, version="5.3.2")).calls == ["build 5.3.2"]
    assert launched(version="4.9.8", image="mine:1").calls == []


def test_options_that_the_backend_cannot_provide_are_left_out() -> None:
    spec = launched(if_supported={"store": "limited:1g", "own_clocks": True}).spec
    assert (spec.store, spec.own_clocks) == ("limited:1g", False)


@pytest.mark.parametrize(
    "options",
    [
        {"version": "4.9.8", "mode": "controller"},
        {"spec": ClusterSpec.local(base_port=20_000), "peers": 5},
        {"spec": ClusterSpec.local(base_port=20_000), "if_supported": {"own_clocks": True}},
    ],
)
def test_invalid_arguments_are_rejected_before_the_build(options: dict[str, Any]) -> None:
    backend = Planner()
    with pytest.raises(UsageError), start_cluster(backend=backend, **options):
        pass
    assert backend.calls == []
