"""A fake group of three peers and its NameServer. Tests control their responses."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, cast

from scripted_pool import Handler, ScriptedPool

from rmqkit.client.protocol.codes import DLedgerCode, RequestCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer, PeerSet
from rmqkit.cluster.replication import CONTROLLER
from rmqkit.cluster.replication.dledger import follower_broker_id
from rmqkit.cluster.status import GroupStatus, fetch_status
from rmqkit.errors import RequestTimeoutError

GROUP, NAMESRV = "RaftNode00", "127.0.0.1:9876"
FIVE_PEERS = tuple(
    Peer(GROUP, f"n{i}", f"127.0.0.1:{30911 + 10 * i}", f"127.0.0.1:{40911 + i}", f"n{i}") for i in range(5)
)
PEERS = N0, N1, N2 = FIVE_PEERS[:3]
PEER_SET = PeerSet(PEERS)
FOLLOWING, LEADING = "127.0.0.1:9877", "127.0.0.1:9878"
"""Two controllers."""

IDLE_RUNTIME = {"dispatchBehindBytes": "0", "putTps": "", "getTransferedTps": "", "pageCacheLockTimeMills": "0"} | {
    f"{kind}ThreadPoolQueue{what}": "0" for kind in ("send", "pull") for what in ("Size", "HeadWaitTimeMills")
}
IDLE_RUNTIME |= {"earliestMessageTimeStamp": "-1", "commitLogDiskRatio": "0.18", "commitLogMinOffset": "0"}
"""What a broker without messages and traffic says of itself, as far as status asks."""


class ScriptedGroup:
    """A healthy group led by n0, until a test changes it.

    ``votes`` is the leader that each peer reports, and ``masters`` are the peers that serve as master. ``registered``
    maps broker ids to addresses in the NameServer. ``silent`` lists the addresses and peers that do not answer.
    ``refusal`` is the code and remark with which sends are rejected. ``settings`` and ``metrics`` add to what each
    broker reports.
    """

    def __init__(self, peers: Sequence[Peer] = PEERS) -> None:
        self.pool = ScriptedPool()
        self.peer_set = PeerSet(tuple(peers))
        self.votes: dict[str, str | None] = dict.fromkeys((peer.id for peer in peers), "n0")
        self.masters = {"n0"}
        self.registered = {0: peers[0].address} | {follower_broker_id(peer.id): peer.address for peer in peers[1:]}
        self.silent: set[str] = set()
        self.refusal: tuple[int, str] | None = None
        self.positions = dict.fromkeys(self.votes, 1000)
        self.sends: list[str] = []
        self.route_permission = 6
        self.settings: dict[str, dict[str, str]] = {peer.id: {} for peer in peers}
        self.metrics: dict[str, dict[str, str]] = {peer.id: {} for peer in peers}
        self.serve_table(NAMESRV)
        for peer in peers:
            assert peer.address is not None
            self.pool.on(peer.leadership_address, DLedgerCode.METADATA, self._answer(peer.id, self._metadata))
            self.pool.on(peer.leadership_address, DLedgerCode.HEART_BEAT, self._answer(peer.id, self._term))
            self.pool.on(peer.address, RequestCode.GET_BROKER_CONFIG, self._answer(peer.id, self._config))
            self.pool.on(peer.address, RequestCode.GET_BROKER_RUNTIME_INFO, self._answer(peer.id, self._runtime))
            self.pool.on(peer.address, RequestCode.SEND_MESSAGE_V2, self._answer(peer.id, self._send))
            for code in (
                RequestCode.GET_ALL_TOPIC_CONFIG,
                RequestCode.GET_ALL_SUBSCRIPTIONGROUP_CONFIG,
                RequestCode.GET_ALL_CONSUMER_OFFSET,
                RequestCode.GET_MAX_OFFSET,
            ):
                self.pool.on(peer.address, code, self._answer(peer.id, self._empty))

    def serve_table(self, nameserver: str) -> None:
        """Serve a NameServer at this address."""
        self.pool.on(nameserver, RequestCode.GET_BROKER_CLUSTER_INFO, self._answer("namesrv", self._table))
        self.pool.on(nameserver, RequestCode.GET_ROUTEINTO_BY_TOPIC, self._answer("namesrv", self._route))
        self.pool.on(nameserver, RequestCode.GET_ALL_TOPIC_LIST_FROM_NAMESERVER, self._answer("namesrv", self._empty))

    def lead(self, peer: Peer) -> None:
        """Make all responding peers agree that ``peer`` leads."""
        self.votes = dict.fromkeys(self.votes, peer.id)
        self.masters = {peer.id}
        self.registered = {0: peer.address} | {
            follower_broker_id(p.id): p.address for p in self.peer_set.peers if p != peer
        }

    def _answer(self, name: str, say: Callable[[str, Command], Command]) -> Handler:
        def handler(command: Command) -> Command:
            if name in self.silent:
                raise RequestTimeoutError(f"{name} is silent", address=name, request_sent=True)
            return say(name, command)

        return handler

    def _empty(self, _name: str, command: Command) -> Command:
        return Command.answer(command, ext={"offset": 0}, body=b"{}")

    def _table(self, _name: str, command: Command) -> Command:
        broker = {"brokerName": GROUP, "cluster": "C", "brokerAddrs": {str(k): v for k, v in self.registered.items()}}
        body = {"brokerAddrTable": {GROUP: broker}, "clusterAddrTable": {"C": [GROUP]}}
        return Command.answer(command, body=json.dumps(body).encode())

    def _route(self, _name: str, command: Command) -> Command:
        queues = {"brokerName": GROUP, "readQueueNums": 1, "writeQueueNums": 1, "perm": self.route_permission}
        return Command.answer(command, body=json.dumps({"queueDatas": [queues]}).encode())

    def _metadata(self, name: str, command: Command) -> Command:
        body = {"code": 200, "group": GROUP, "leaderId": self.votes[name], "peers": {}}
        return Command.answer(command, body=json.dumps(body).encode())

    def _term(self, _name: str, command: Command) -> Command:
        return Command.answer(command, body=json.dumps({"code": 403, "group": GROUP, "term": 7}).encode())

    def _config(self, name: str, command: Command) -> Command:
        serves = name in self.masters
        role, number = ("SYNC_MASTER", 0) if serves else ("SLAVE", follower_broker_id(self.peer_set.one(name).id))
        config = {"brokerRole": role, "brokerId": number, **self.settings[name]}
        return Command.answer(command, body="".join(f"{key}={value}\n" for key, value in config.items()).encode())

    def _runtime(self, name: str, command: Command) -> Command:
        table = {**IDLE_RUNTIME, "commitLogMaxOffset": str(self.positions[name]), **self.metrics[name]}
        return Command.answer(command, body=json.dumps({"table": table}).encode())

    def _send(self, name: str, command: Command) -> Command:
        self.sends.append(name)
        if self.refusal:
            code, remark = self.refusal
            return Command.answer(command, code=code, remark=remark)
        return Command.answer(command, ext={"msgId": "x", "queueId": 0, "queueOffset": len(self.sends)})


class ControlledGroup(ScriptedGroup):
    """A group in Controller mode. The last controller leads.

    ``behind`` lists the peers outside the SyncStateSet. ``followed`` is the leader that each controller reports, or "".
    """

    def __init__(self, peers: Sequence[Peer] = PEERS, controllers: Sequence[str] = (FOLLOWING, LEADING)) -> None:
        super().__init__(peers)
        self.master = peers[0]
        self.behind: set[Peer] = set()
        self.unheard: set[Peer] = set()
        self.followed = dict.fromkeys(controllers, controllers[-1])
        self.controlled = PeerSet(
            tuple(replace(peer, leadership_address=";".join(controllers)) for peer in peers), CONTROLLER
        )
        for address in controllers:
            leads = address == controllers[-1]
            answers = {
                RequestCode.CONTROLLER_GET_SYNC_STATE_DATA: self._state if leads else self._refuse,
                RequestCode.CONTROLLER_ELECT_MASTER: self._elect if leads else self._refuse,
                RequestCode.CONTROLLER_GET_METADATA_INFO: self._metadata_of_controller,
            }
            for code, say in answers.items():
                self.pool.on(address, code, self._answer(address, say))

    def status(self) -> GroupStatus:
        """The group as its NameServer, its brokers and the controllers see it."""
        return fetch_status(cast("Any", self.pool), self.controlled, [NAMESRV]).group(GROUP)

    def _refuse(self, _address: str, command: Command) -> Command:
        return Command.answer(command, code=2007, remark="The controller is not in leader state")

    def _metadata_of_controller(self, address: str, command: Command) -> Command:
        leader = self.followed[address]
        return Command.answer(command, ext={"controllerLeaderAddress": leader} if leader else {})

    def _state(self, _address: str, command: Command) -> Command:
        assert json.loads(command.body) == [GROUP]
        entries = [
            {"brokerAddress": peer.address, "brokerId": int(peer.id[1:]) + 1, "alive": peer not in self.unheard}
            for peer in self.peer_set.peers
        ]
        behind = {peer.address for peer in self.behind}
        group = {
            "masterAddress": self.master.address,
            "masterEpoch": 3,
            "inSyncReplicas": [entry for entry in entries if entry["brokerAddress"] not in behind],
            "notInSyncReplicas": [entry for entry in entries if entry["brokerAddress"] in behind],
        }
        return Command.answer(command, body=json.dumps({"replicasInfoTable": {GROUP: group}}).encode())

    def _elect(self, _address: str, command: Command) -> Command:
        chosen = next(peer for peer in self.peer_set.peers if int(peer.id[1:]) + 1 == int(command.ext["brokerId"]))
        if chosen in self.behind:
            return Command.answer(command, code=2012, remark="not in the set")
        self.master = chosen
        return Command.answer(command)
