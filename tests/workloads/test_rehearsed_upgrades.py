"""``rmqkit rehearse`` on real brokers."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from rmqkit.cli import main
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.cluster import Cluster, kill_if_running
from rmqkit.faults import Fault, Injection, inject
from rmqkit.runs import execution

pytestmark = pytest.mark.cluster
QUICK = ("--timing", "fast", "--rate", "50", "--acked", "40", "--gap", "0.1")


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_a_broker_that_cannot_start_fails_with_its_log_line(capsys: pytest.CaptureFixture[str]) -> None:
    # 4.9.8 ignores the last key, and 5.x cannot create that pool.
    keys = ["enableDLegerCommitLog=true", f"storePathIndex={Path.cwd()}/real", "ackMessageThreadPoolNums=0"]
    Path("broker.conf").write_text("\n".join(keys), encoding="utf-8")

    code = main(["rehearse", "broker.conf", "--from", "4.9.8", "--to", "5.5.1", "--backend", "process", *QUICK])

    out, err = (" ".join(text.split()) for text in capsys.readouterr())
    assert code == 1, err
    assert "does not work with 5.5.1 (with 4.9.8, it works again): it exited" in out
    assert "its log says: java.lang.IllegalArgumentException messages: none of the" in out
    assert "upgrade: FAILED at n" in out
    assert "way back: not tried" in out
    assert "from your file: enableDLegerCommitLog, storePathIndex" in err


@pytest.mark.long
def test_every_container_is_replaced_in_both_directions(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["rehearse", "--from", "store_with_dledger", "--to", "4.9.8", "--backend", "docker", "--rate", "50"])

    out, err = capsys.readouterr()
    assert code == 0, out + err
    assert "way back: works, 4 steps done" in out
    for kind in ("upgrade ", "rollback "):
        rows = [line.split() for line in out.splitlines() if line.startswith(kind)]
        assert rows[0][1] == "namesrv0"
        assert {row[1] for row in rows[1:]} == {"n0", "n1", "n2"}


@pytest.mark.long
def test_a_broker_that_kept_its_version_is_noticed(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(ProcessBackend, "set_version", lambda _self, process_id, _version: process_id)

    assert main(["rehearse", "--from", "4.9.8", "--to", "5.5.1", "--backend", "process", *QUICK]) == 5
    assert "should run RocketMQ 5.5.1 now, but it still reports V4_9_8" in capsys.readouterr().err


@pytest.mark.long
def test_a_broker_that_crashes_after_its_step_fails_the_upgrade(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    @contextmanager
    def crashing_afterwards(cluster: Cluster, fault: Fault, **options: Any) -> Iterator[Injection]:
        with inject(cluster, fault, **options) as injection:
            yield injection
        for peer in injection.targets:
            kill_if_running(cluster, peer)
            cluster.expected_down.discard(peer.service)

    monkeypatch.setattr(execution, "inject", crashing_afterwards)

    code = main(["rehearse", "--from", "4.9.8", "--to", "5.5.1", "--backend", "process", *QUICK])

    out, err = (" ".join(text.split()) for text in capsys.readouterr())
    assert code == 1, err
    assert "exited by itself with 5.5.1 (code 137); its log says:" in out
    assert "upgrade: FAILED after n" in out
    assert "way back: not tried" in out
