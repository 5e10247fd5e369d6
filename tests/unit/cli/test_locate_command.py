"""Tests of ``rmqkit locate`` with a fake search: which messages and cluster it uses, and its exit code."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rmqkit.artifacts.locate import LocationReport, LogEntryLocation, ReplicaView, classify
from rmqkit.artifacts.saved_runs import recheck_run, write_artifacts
from rmqkit.checks import Thresholds, lost_ids
from rmqkit.cli import attach
from rmqkit.cli import saved_runs as command
from rmqkit.cli.output import EXIT_FAILED, EXIT_USAGE
from rmqkit.cluster.peers import from_spec
from rmqkit.errors import EngineError, NotFoundError, RmqkitError
from rmqkit.history import History, load_history
from rmqkit.spec.spec import ClusterSpec

SAVED = Path(__file__).parents[2] / "histories"
LOST = SAVED / "failed-acknowledged-lost-whole-tail.jsonl"
PASSED = SAVED / "passed-drill-4.5.1-leader-killed.jsonl"
THERE = LogEntryLocation(index=1, term=1, position=0, queue=0, offset=1, committed=True, dispatched=True)
VIEWS = {
    "present": [ReplicaView(peer, log=(THERE,), served=True, found_by_key=True) for peer in ("n0", "n1", "n2")],
    "lost": [ReplicaView(peer, served=False, found_by_key=False) for peer in ("n0", "n1", "n2")],
    "undecided": [ReplicaView(peer, read_error="no files", query_error="it is down") for peer in ("n0", "n1", "n2")],
}


class Search:
    """A fake search that records its arguments. ``views`` selects what the replicas have."""

    def __init__(self) -> None:
        self.calls: list[tuple[list[str], History | None, dict[str, Any]]] = []
        self.views = "present"
        self.cluster = SimpleNamespace(
            peer_set=from_spec(ClusterSpec.local(base_port=20000, name="t")),
            name="rmqkit-1-here",
            namesrv_addr="127.0.0.1:1",
            nameserver=lambda: SimpleNamespace(topics=self.topics),
        )
        self.known: tuple[str, ...] | RmqkitError = ("drill", "T")

    def topics(self) -> tuple[str, ...]:
        """Return the topics of the NameServer, if it answers."""
        if isinstance(self.known, RmqkitError):
            raise self.known
        return self.known

    def __call__(self, _cluster: object, ids: list[str], history: History | None, **how: Any) -> LocationReport:
        self.calls.append((list(ids), history, how))
        wanted = ids[: how["limit"]]
        return LocationReport(
            tuple(classify(message_id, VIEWS[self.views]) for message_id in wanted), len(ids) - len(wanted)
        )


@pytest.fixture
def search(monkeypatch: pytest.MonkeyPatch) -> Search:
    found = Search()

    @contextmanager
    def connect(*_: object, **__: object) -> Iterator[Any]:
        yield found.cluster

    monkeypatch.setattr(command, "locate_messages", found)
    monkeypatch.setattr(attach, "attach_own_cluster", connect)
    monkeypatch.setattr(command.Cluster, "attach", connect)
    monkeypatch.delenv("RMQKIT_NAMESRV", raising=False)
    return found


@pytest.fixture
def run_locate(run_rmqkit: Callable[..., tuple[int, str, str]]) -> Callable[..., tuple[int, str, str]]:
    return partial(run_rmqkit, "locate")


Result = Callable[..., tuple[int, str, str]]


@pytest.mark.parametrize(("views", "code"), [("present", 0), ("lost", 1), ("undecided", 3)])
def test_the_exit_code_depends_on_what_happened_to_the_messages(
    search: Search, run_locate: Result, views: str, code: int
) -> None:
    search.views = views
    found, out, _ = run_locate("a", "b", "--topic", "T", "--group", "RaftNode00")
    assert found == code
    assert "a: " in out
    ((ids, history, how),) = search.calls
    assert (ids, history, how["topic"], how["group"], how["limit"]) == (["a", "b"], None, "T", "RaftNode00", 100)
    found, out, _ = run_locate("a", "--json")
    assert (found, [place["message_id"] for place in json.loads(out)["messages"]]) == (code, ["a"])


def test_messages_lost_by_the_history_are_located(search: Search, run_locate: Result) -> None:
    record = load_history(LOST)
    search.views = "lost"
    assert run_locate("--history", str(LOST))[0] == 1
    ((ids, history, _),) = search.calls
    assert ids == list(lost_ids(record)) != []
    assert history is not None
    assert history.send_count == record.send_count


# ---- saved runs use their own thresholds and their own cluster


def drill(folder: Path, saved: Path, *, needs: Thresholds, run: str = "", lost: LocationReport | None = None) -> Path:
    """Write the folder of a drill with that history."""
    summary = {"format": 1, "command": "drill", "cluster": {"name": run}}
    if lost is not None:
        summary["lost"] = lost.as_dict()
    write_artifacts(folder, history=load_history(saved), summary=summary, thresholds=needs)
    return folder


def test_a_saved_run_is_judged_by_its_recorded_thresholds(search: Search, run_locate: Result, tmp_path: Path) -> None:
    lax = Thresholds(min_acked_before=5, min_acked_after=5, min_replicas=3)
    passed = drill(tmp_path / "passed", PASSED, needs=lax)
    assert run_locate("--history", str(passed)) == (
        0,
        "no message of this history is lost\n",
        "rmqkit: PASSED: none of the 77 acknowledged messages was lost\n",
    )
    failed = drill(tmp_path / "failed", PASSED, needs=replace(lax, max_outage_s=2.0))
    code, out, err = run_locate("--history", str(failed))
    assert (code, out) == (recheck_run(failed).verdict.exit_code, "no message of this history is lost\n") == (1, out)
    assert "rmqkit: FAILED: outage: " in err
    assert search.calls == []


def test_the_recorded_thresholds_decide_what_is_lost(search: Search, run_locate: Result, tmp_path: Path) -> None:
    saved = SAVED / "failed-delayed-lost-on-every-replica.jsonl"
    assert run_locate("--history", str(drill(tmp_path / "run", saved, needs=Thresholds())))[0] == 0
    assert search.calls.pop()[0] == list(lost_ids(load_history(saved))) != []
    patient = drill(tmp_path / "patient", saved, needs=Thresholds(delay_grace_s=1e6))
    assert run_locate("--history", str(patient))[0] == 3
    assert search.calls == []


@pytest.mark.parametrize("ids", [(), ("a",)], ids=["what is lost", "ids"])
def test_locating_messages_of_a_saved_run_never_asks_another_cluster(
    search: Search, run_locate: Result, tmp_path: Path, ids: tuple[str, ...]
) -> None:
    theirs = drill(tmp_path / "theirs", LOST, needs=Thresholds(), run="rmqkit-7-gone")
    code, out, err = run_locate(*ids, "--history", str(theirs))
    assert (code, out, search.calls) == (EXIT_USAGE, "", [])
    assert "the run used cluster rmqkit-7-gone, not rmqkit-1-here" in err
    assert "--cluster rmqkit-7-gone" in err
    ours = drill(tmp_path / "ours", LOST, needs=Thresholds(), run="rmqkit-1-here")
    assert run_locate(*ids, "--history", str(ours))[0] == 0
    search.cluster.name = ""  # attached through its NameServer, so its run is unknown
    assert run_locate(*ids, "--history", str(theirs), "--namesrv", "127.0.0.1:1")[0] == 0
    assert len(search.calls) == 2


def gone(error: RmqkitError) -> Any:
    """Return a fake of ``own_cluster`` for a cluster that is gone."""

    def raises(*_: object, **__: object) -> Any:
        raise error

    return raises


def test_for_a_removed_cluster_the_recorded_locations_are_shown(
    search: Search, run_locate: Result, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A drill removes its cluster, so only the recorded locations are left."""
    ids = list(lost_ids(load_history(LOST)))
    found = LocationReport(tuple(classify(message_id, VIEWS["lost"]) for message_id in ids[:-1]), left_out=1)
    theirs = drill(tmp_path / "theirs", LOST, needs=Thresholds(), run="rmqkit-7-gone", lost=found)
    monkeypatch.setattr(attach, "attach_own_cluster", gone(EngineError("no engine answers")))
    code, out, err = run_locate("--history", str(theirs))
    assert (code, out) == (EXIT_FAILED, f"{found}\n")
    assert "cluster rmqkit-7-gone is no longer running; showing the locations that the run recorded" in err
    monkeypatch.setattr(attach, "attach_own_cluster", gone(NotFoundError("no cluster is up")))
    code, out, _ = run_locate(ids[1], "--history", str(theirs), "--json")
    assert (code, [place["message_id"] for place in json.loads(out)["messages"]]) == (EXIT_FAILED, [ids[1]])
    for asked in ([ids[-1]], [ids[0], "--store", f"n0={tmp_path}"], [ids[0], "--cluster", "rmqkit-8-other"]):
        code, out, err = run_locate(*asked, "--history", str(theirs))
        assert (code, out) == (NotFoundError.exit_code, "")
    assert search.calls == []


@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        ([], "there is nothing to look for"),
        (["a", "--cluster", "r", "--namesrv", "x:1"], "name two clusters"),
        (["a", "--limit", "0"], "--limit 0 is not positive"),
        (["a", "--store", "n0"], "is not BROKER=FOLDER"),
        (["a", "--store", "n0=/nonexistent/store"], "with a folder that exists"),
        (["a", "--store", "n7=."], "names n7, which does not exist"),
        (["a", "--history", "/nonexistent/history"], "/nonexistent/history does not exist"),
        (["a", "--history", str(Path(__file__).parent)], "is not the folder of a run"),
        (["--history", str(SAVED / "unreadable-cut-in-a-line.jsonl")], "was cut short"),
    ],
)
def test_usage_errors_are_reported_without_a_request(
    search: Search, run_locate: Result, argv: list[str], expected: str
) -> None:
    code, _, err = run_locate(*argv)
    assert (code, expected in err) == (EXIT_USAGE, True), err
    assert search.calls == []


def test_stores_are_given_by_peer(search: Search, run_locate: Result, tmp_path: Path) -> None:
    assert run_locate("a", "--namesrv", "127.0.0.1:1", "--store", f"n0={tmp_path}")[0] == 0
    assert search.calls[0][2]["stores"] == {"n0": tmp_path}
