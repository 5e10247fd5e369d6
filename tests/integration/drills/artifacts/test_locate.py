"""Locating messages in store files when no broker answers."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from store_builder import StoreBuilder

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.replication import CONTROLLER, DLEDGER, Replication
from rmqkit.cluster.replication.fixed_master import FixedMaster
from rmqkit.cluster.sidecar import copy_store
from rmqkit.cluster.status import ClusterStatus, GroupStatus, PeerStatus
from rmqkit.drills.artifacts.locate import LocationReport, MessageState, ReplicaQuery, SendInfo, locate
from rmqkit.history import History, Outcome, ReceiveRecord, SendRecord

NOBODY = "127.0.0.1:1"


def build_store(count: int, *, dispatched: bool = True, topic: str = "T") -> StoreBuilder:
    store = StoreBuilder(topic=topic)
    store.append(count, dispatched=dispatched)
    return store


def stores(folder: Path, *logs: StoreBuilder | None) -> dict[str, Path]:
    return {f"n{n}": log.write(folder / f"n{n}") for n, log in enumerate(logs) if log is not None}


def locate_in(*args: Any, stores: dict[str, Path], **options: Any) -> LocationReport:
    """Search with these folders as the copies of the peers' stores."""

    def copy(cluster: Cluster, peer: Peer, folder: Path) -> Path:
        return stores.get(peer.id) or copy_store(cluster, peer, folder)

    with patch("rmqkit.drills.artifacts.locate.copy_store", copy):
        return locate(*args, **options)


@pytest.fixture
def silent_cluster() -> Cluster:
    """A cluster of three unreachable peers that rmqkit did not start."""
    peers = tuple(Peer("g", f"n{number}", NOBODY, NOBODY) for number in range(3))
    return Cluster(peer_set=PeerSet(peers), nameservers=[NOBODY], pool=ChannelPool())


def history(count: int) -> History:
    record = History()
    for number in range(count):
        record.add_send(SendRecord(f"m{number}", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, number, "a:1", ""))
    return record


def test_a_message_in_no_log_is_lost(silent_cluster: Cluster, tmp_path: Path) -> None:
    folders = stores(tmp_path, build_store(5), build_store(5), build_store(3))
    places = locate_in(silent_cluster, ["m2", "m4", "m7"], history(9), stores=folders)
    locations = {place.message_id: (place.kind, place.peers) for place in places.places}
    assert locations == {
        "m2": (MessageState.PRESENT, ()),
        "m4": (MessageState.MISSING_ON_SOME, ("n2",)),
        "m7": (MessageState.DATA_LOSS, ()),
    }
    (entry,) = places.places[0].views[0].log
    assert (entry.index, entry.term, entry.offset, entry.committed, entry.dispatched) == (2, 1, 2, True, True)
    assert all("127.0.0.1:1" in view.query_error for view in places.places[0].views)


@pytest.mark.parametrize(
    ("replication", "counts", "expected"),
    [
        (DLEDGER, (5, 5, 3, 3), MessageState.DATA_LOSS),
        (FixedMaster(), (5, 5, 3, 3), MessageState.MISSING_ON_SOME),
        (CONTROLLER, (5, 3), MessageState.MISSING_ON_SOME),
        (CONTROLLER, (5, 3, 3), MessageState.DATA_LOSS),
    ],
)
def test_the_replication_mode_decides_how_many_copies_are_enough(
    replication: Replication,
    counts: tuple[int, ...],
    expected: MessageState,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    peers = tuple(Peer("g", f"n{number}", NOBODY, NOBODY) for number in range(len(counts)))
    led_by_n0 = GroupStatus("g", tuple(map(PeerStatus, peers)), peers[0], (), {}, (), ())
    monkeypatch.setattr(Cluster, "status", lambda *_, **__: ClusterStatus((led_by_n0,), ()))
    cluster = Cluster(peer_set=PeerSet(peers, replication), nameservers=[NOBODY], pool=ChannelPool())
    (place,) = locate_in(cluster, ["m4"], history(9), stores=stores(tmp_path, *map(build_store, counts))).places
    assert place.kind is expected


def test_a_committed_message_without_a_consume_queue_entry_was_not_dispatched(
    silent_cluster: Cluster, tmp_path: Path
) -> None:
    folders = stores(tmp_path, build_store(5), build_store(5, dispatched=False), build_store(5))
    (place,) = locate_in(silent_cluster, ["m4"], history(9), stores=folders).places
    assert (place.kind, place.peers) == (MessageState.NOT_DISPATCHED, ("n1",))


def test_messages_after_the_last_checkpoint_are_undecided(silent_cluster: Cluster, tmp_path: Path) -> None:
    logs = [build_store(5) for _ in range(3)]
    for log in logs:
        log.states["checkpoint"] = "endIndex=3\ncommittedIndex=3\n"
    (place,) = locate_in(silent_cluster, ["m4"], history(9), stores=stores(tmp_path, *logs)).places
    assert (place.kind, place.peers) == (MessageState.UNDECIDED, ("n0", "n1", "n2"))


def test_a_truncated_log_is_no_proof_of_loss(silent_cluster: Cluster, tmp_path: Path) -> None:
    damaged = build_store(5)
    damaged.data[0][damaged.positions[2] : damaged.positions[2] + 4] = b"\xff" * 4
    places = locate_in(
        silent_cluster, ["m1", "m4"], history(9), stores=stores(tmp_path, damaged, build_store(5), build_store(3))
    )
    assert [place.kind for place in places.places] == [MessageState.PRESENT, MessageState.UNDECIDED]
    assert "they are damaged" in places.places[1].views[0].read_error


def test_unread_replicas_may_have_the_message(silent_cluster: Cluster, tmp_path: Path) -> None:
    folders = stores(tmp_path, build_store(5))
    places = locate_in(silent_cluster, ["m4", "m7"], history(9), stores=folders)
    assert [(place.kind, place.peers) for place in places.places] == [(MessageState.UNDECIDED, ("n1", "n2"))] * 2
    unread = [view.read_error for view in places.places[0].views]
    assert unread[0] == ""
    assert "attached by NameServer address only" in unread[1]


def test_received_messages_are_searched_at_their_offset(
    silent_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The producer got no offset, and no log has the message any more."""
    record = history(5)
    record.add_send(SendRecord("gone", "T", 0, 1, Outcome.UNKNOWN, -1, -1, "a:1", "no answer"))
    record.add_receive(ReceiveRecord("g/0", "gone", "T", 3, 7, 2))
    asked: list[SendInfo | None] = []
    view = ReplicaQuery.view
    monkeypatch.setattr(ReplicaQuery, "view", lambda self, mid, where: asked.append(where) or view(self, mid, where))
    (place,) = locate_in(
        silent_cluster, ["gone"], record, stores=stores(tmp_path, build_store(5), build_store(5), build_store(5))
    ).places
    assert asked == [SendInfo("", "T", 3, 7)] * 3
    assert (place.kind, place.send) == (MessageState.DATA_LOSS, SendInfo("unknown", "T", -1, -1, "a:1", "no answer"))


def test_a_scheduled_message_is_not_deliverable_yet(silent_cluster: Cluster, tmp_path: Path) -> None:
    """The receipt has an offset in the queue of the delay level, not in the topic."""
    record = History()
    record.add_send(SendRecord("m2", "T", 0, 1, Outcome.ACKNOWLEDGED, 0, 2, "a:1", "", delay_ms=1000))
    folders = stores(tmp_path, *(build_store(5, topic="SCHEDULE_TOPIC_XXXX") for _ in range(3)))
    (place,) = locate_in(silent_cluster, ["m2"], record, stores=folders).places
    assert (place.kind, place.peers) == (MessageState.NOT_DISPATCHED, ("n0", "n1", "n2"))
    assert place.send == SendInfo("acknowledged", "T", -1, -1, "a:1")
    assert "in SCHEDULE_TOPIC_XXXX, and not in its own topic" in str(LocationReport((place,)))
    folders = stores(tmp_path / "due", *(build_store(5) for _ in range(3)))
    assert locate_in(silent_cluster, ["m2"], record, stores=folders).places[0].kind is MessageState.PRESENT


def test_an_id_in_two_topics_counts_as_two_messages(silent_cluster: Cluster, tmp_path: Path) -> None:
    record = history(3)
    record.add_send(SendRecord("m2", "U", 0, 1, Outcome.ACKNOWLEDGED, 0, 0, "a:1", ""))
    record.add_receive(ReceiveRecord("g/0", "m2", "T", 0, 2, 2))
    folders = stores(tmp_path, *(build_store(5) for _ in range(3)))
    places = locate_in(silent_cluster, ["m2"], record, stores=folders).places
    assert [(place.send.topic, place.kind) for place in places if place.send] == [
        ("T", MessageState.PRESENT),
        ("U", MessageState.DATA_LOSS),
    ]
    for topic, kind in (("T", MessageState.PRESENT), ("U", MessageState.DATA_LOSS)):
        (place,) = locate_in(silent_cluster, ["m2"], record, stores=folders, topic=topic).places
        assert place.kind is kind
        (place,) = locate_in(silent_cluster, ["m2"], stores=folders, topic=topic).places
        assert place.kind is kind


def test_only_the_first_ids_are_looked_up_at_the_brokers(
    silent_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A run may lose hundreds of messages, and they cannot be located after its cluster is gone."""
    answering = GroupStatus("g", tuple(map(PeerStatus, silent_cluster.peers)), None, (), {}, (), ())
    monkeypatch.setattr(Cluster, "status", lambda *_, **__: ClusterStatus((answering,), ()))
    asked: list[str] = []
    monkeypatch.setattr(ReplicaQuery, "_serves", lambda _self, _address, mid, _where: asked.append(mid) is None)
    monkeypatch.setattr(ReplicaQuery, "_knows_key", lambda *_: True)
    folders = stores(tmp_path, build_store(300), build_store(300), build_store(280))
    ids = [f"m{number}" for number in range(400)]
    places = locate_in(silent_cluster, [*ids, *ids], history(400), stores=folders, limit=2)
    assert asked == ["m0"] * 3 + ["m1"] * 3
    assert places.of(MessageState.PRESENT) == tuple(ids[:280])
    assert places.of(MessageState.MISSING_ON_SOME) == tuple(ids[280:300])
    assert places.of(MessageState.DATA_LOSS) == tuple(ids[300:])
    assert (places.unanswered, places.left_out) == (398, 0)
    assert [place.views[0].query_error for place in places.places[1:3]] == [
        "",
        "skipped: the limit is 2 messages",
    ]
    assert len(places.lines()) < 200


def test_messages_that_cannot_be_located_are_counted(
    silent_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    places = locate(silent_cluster, ["m0", "m1", "m0", "m2", "m3"], limit=2)
    assert ([place.message_id for place in places.places], places.left_out) == (["m0", "m1"], 2)
    assert places.places[0].send is None
    monkeypatch.setitem(locate.__globals__, "MAX_IDS_IN_FILES", 3)
    places = locate_in(silent_cluster, [f"m{n}" for n in range(5)], stores=stores(tmp_path, build_store(5)), limit=2)
    assert (len(places.places), places.left_out) == (3, 2)


def test_a_log_shortened_by_retention_is_no_proof_of_loss(silent_cluster: Cluster, tmp_path: Path) -> None:
    """Retention shortens every log sooner or later. The messages that it deletes are not lost."""
    logs = [StoreBuilder(begin=7) for _ in range(3)]
    for log in logs:
        log.append(3)
    places = locate_in(silent_cluster, ["m2", "m8"], history(9), stores=stores(tmp_path, *logs)).places
    assert [place.kind for place in places] == [MessageState.UNDECIDED, MessageState.PRESENT]
    assert "the oldest were deleted" in places[0].views[0].read_error


def test_a_broker_that_keeps_failing_is_not_asked_again(
    silent_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    answering = GroupStatus("g", tuple(map(PeerStatus, silent_cluster.peers)), None, (), {}, (), ())
    monkeypatch.setattr(Cluster, "status", lambda *_, **__: ClusterStatus((answering,), ()))
    record = History()
    for number in range(5):
        record.add_send(SendRecord(f"m{number}", "T", 0, 1, Outcome.UNKNOWN, -1, -1, "a:1", "no answer"))
    folders = stores(tmp_path, *(build_store(5) for _ in range(3)))
    first, *_, last = locate_in(silent_cluster, [f"m{number}" for number in range(5)], record, stores=folders).places
    assert first.views[0].query_error.startswith(f"cannot connect to {NOBODY}")
    assert last.views[0].query_error.startswith("skipped after 2 failures in a row: cannot connect")
    assert last.kind is MessageState.PRESENT
