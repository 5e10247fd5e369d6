"""``start_cluster`` and ``attach_cluster``, as a Python user calls them."""

from __future__ import annotations

import pytest

import rmqkit
from rmqkit.errors import NotFoundError


def test_a_cluster_runs_on_the_backend_that_the_environment_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    with rmqkit.start_cluster(version="4.9.8", mode="single", if_supported={"own_clocks": True}) as cluster:
        assert cluster.backend is not None
        assert cluster.backend.name == "process"
        monkeypatch.delenv("RMQKIT_BACKEND")
        with rmqkit.attach_cluster(cluster.name) as attached:
            attached.kill(attached.leader())
        assert not cluster.state(cluster.peers[0]).running
    monkeypatch.setenv("RMQKIT_BACKEND", "process")
    with pytest.raises(NotFoundError), rmqkit.attach_cluster(cluster.name):
        pass
