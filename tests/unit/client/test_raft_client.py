"""Asking a DLedger peer for its leader and term."""

from __future__ import annotations

import json

import pytest
from captured_answers import VERSIONS, answer, replay, request, respond
from scripted_pool import ScriptedPool

from rmqkit.client.protocol.codes import DLedgerCode
from rmqkit.client.protocol.frames import encode
from rmqkit.cluster.replication.dledger import RaftClient
from rmqkit.errors import RemoteError, UsageError

ADDRESS = "127.0.0.1:40911"

pytestmark = pytest.mark.parametrize("version", VERSIONS)


@pytest.fixture
def pool() -> ScriptedPool:
    return ScriptedPool()


def client(pool: ScriptedPool, *, group: str = "RaftNode00", peer_id: str = "n0") -> RaftClient:
    return RaftClient(pool, ADDRESS, group=group, peer_id=peer_id)


def sent(pool: ScriptedPool) -> bytes:
    return encode(pool.requests[-1].command, opaque=7)


def test_a_peer_reports_its_leader(pool: ScriptedPool, version: str) -> None:
    pool.on(ADDRESS, DLedgerCode.METADATA, replay(version, "raft_metadata"))
    metadata = client(pool).metadata()
    assert metadata.leader_id in metadata.peers
    assert sent(pool) == request(version, "raft_metadata")


def test_the_term_comes_from_a_refused_heartbeat(pool: ScriptedPool, version: str) -> None:
    pool.on(ADDRESS, DLedgerCode.HEART_BEAT, replay(version, "raft_term"))
    assert client(pool).term(other_peer_id="n1") == json.loads(answer(version, "raft_term").body)["term"]
    assert sent(pool) == request(version, "raft_term")


def test_the_heartbeat_never_affects_an_election(pool: ScriptedPool, version: str) -> None:
    pool.on(ADDRESS, DLedgerCode.HEART_BEAT, replay(version, "raft_term"))
    client(pool).term(other_peer_id="n2")
    body = json.loads(pool.requests[0].command.body)
    assert body["term"] == -2, "an equal term may set the peer's leader, a higher one makes it a candidate"
    assert (body["localId"], body["leaderId"], body["remoteId"]) == ("n2", "n2", "n0")


def test_no_heartbeat_is_sent_in_the_name_of_the_peer(pool: ScriptedPool, version: str) -> None:
    del version
    with pytest.raises(UsageError, match="the peer itself"):
        client(pool).term(other_peer_id="n0")
    assert pool.requests == []


def test_a_wrong_group_peer_and_port_are_different_errors(pool: ScriptedPool, version: str) -> None:
    pool.on(
        ADDRESS,
        DLedgerCode.METADATA,
        replay(version, "raft_metadata_wrong_group"),
        replay(version, "raft_metadata_wrong_peer"),
    )
    with pytest.raises(RemoteError, match="400 UNKNOWN_GROUP") as caught:
        client(pool, group="Other").metadata()
    assert "not in group 'Other'" in str(caught.value)
    with pytest.raises(RemoteError, match="401 UNKNOWN_MEMBER") as caught:
        client(pool, peer_id="n1").metadata()
    assert "own id is not 'n1'" in str(caught.value)
    pool.on(ADDRESS, DLedgerCode.HEART_BEAT, replay(version, "raft_term_unknown_other"))
    with pytest.raises(RemoteError, match="401 UNKNOWN_MEMBER") as caught:
        client(pool).term(other_peer_id="n9")
    assert "'n9' is not in the peer's dLegerPeers" in str(caught.value)
    pool.on(ADDRESS, DLedgerCode.METADATA, respond(code=3))
    with pytest.raises(RemoteError, match="is this the DLedger port of the peer, not its listenPort"):
        client(pool).metadata()
