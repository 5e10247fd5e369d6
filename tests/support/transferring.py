"""A scripted group whose leader accepts or rejects leadership transfers."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from scripted_group import IDLE_RUNTIME, PEERS, ScriptedGroup

from rmqkit.client.protocol.codes import DLedgerCode
from rmqkit.client.protocol.frames import Command
from rmqkit.cluster.peers import Peer


class Transferring(ScriptedGroup):
    """Answers each request for transfer with the next of ``codes``; 200 moves leadership."""

    def __init__(
        self,
        *codes: int,
        version: str = "V4_9_8",
        versions: Mapping[str, str] | None = None,
        peers: Sequence[Peer] = PEERS,
    ) -> None:
        super().__init__(peers)
        self.codes = list(codes)
        self.transfers: list[dict[str, Any]] = []
        self.versions = {peer.id: version for peer in peers} | dict(versions or {})
        self.on_transfer: Callable[[str], None] = lambda _peer: None
        for peer in peers:
            self.pool.on(peer.leadership_address, DLedgerCode.LEADERSHIP_TRANSFER, self._transfer)

    def _transfer(self, command: Command) -> Command:
        self.transfers.append(json.loads(command.body))
        successor = self.transfers[-1]["transfereeId"]
        self.on_transfer(successor)
        code = self.codes.pop(0)
        if code == 200:
            self.lead(self.peer_set.one(successor))
        return Command.answer(command, body=json.dumps({"code": code, "term": 7}).encode())

    def _runtime(self, name: str, command: Command) -> Command:
        table = {
            **IDLE_RUNTIME,
            "commitLogMaxOffset": str(self.positions[name]),
            "brokerVersionDesc": self.versions[name],
        }
        return Command.answer(command, body=json.dumps({"table": table}).encode())

    def _config(self, name: str, command: Command) -> Command:
        answer = super()._config(name, command)
        return Command.answer(command, body=answer.body + b"enableDLegerCommitLog=true\n")
