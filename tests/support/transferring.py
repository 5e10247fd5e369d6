"""A scripted group whose leader n0 accepts or rejects leadership transfers."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from scripted_group import N0, PEER_SET, ScriptedGroup

from rmqkit.protocol.codes import DLedgerCode
from rmqkit.protocol.frames import Command


class Transferring(ScriptedGroup):
    """Answers each request for transfer with the next of ``codes``; 200 moves leadership."""

    def __init__(self, *codes: int, version: str = "V4_9_8", versions: Mapping[str, str] | None = None) -> None:
        super().__init__()
        self.codes = list(codes)
        self.transfers: list[dict[str, Any]] = []
        self.versions = {peer.id: version for peer in PEER_SET.peers} | dict(versions or {})
        self.pool.on(N0.leadership_address, DLedgerCode.LEADERSHIP_TRANSFER, self._transfer)

    def _transfer(self, command: Command) -> Command:
        self.transfers.append(json.loads(command.body))
        code = self.codes.pop(0)
        if code == 200:
            self.lead(PEER_SET.one(self.transfers[-1]["transfereeId"]))
        return Command.answer(command, body=json.dumps({"code": code, "term": 7}).encode())

    def _runtime(self, name: str, command: Command) -> Command:
        table = {
            "commitLogMaxOffset": str(self.positions[name]),
            "dispatchBehindBytes": "0",
            "brokerVersionDesc": self.versions[name],
        }
        return Command.answer(command, body=json.dumps({"table": table}).encode())

    def _config(self, name: str, command: Command) -> Command:
        answer = super()._config(name, command)
        return Command.answer(command, body=answer.body + b"enableDLegerCommitLog=true\n")
