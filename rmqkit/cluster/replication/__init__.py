"""The replication modes. Each is a subclass of :class:`Replication`, listed in ``MODES``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from rmqkit.cluster.replication.controller import Controller
from rmqkit.cluster.replication.dledger import DLedger
from rmqkit.cluster.replication.fixed_master import FixedMaster, Single
from rmqkit.cluster.replication.mode import Membership, Peer, Replication
from rmqkit.errors import SpecError

__all__ = ["CONTROLLER", "DLEDGER", "MODES", "Membership", "Peer", "Replication", "detect_replication", "mode_of"]

DLEDGER: Final = DLedger()
CONTROLLER: Final = Controller()
MODES: Final[Mapping[str, Replication]] = {mode.name: mode for mode in (DLEDGER, CONTROLLER, FixedMaster(), Single())}
"""The replication modes by name, in the order in which :func:`detect_replication` tries them."""


def mode_of(name: str) -> Replication:
    """Return the replication mode with this name. Raises :class:`SpecError`."""
    if name not in MODES:
        raise SpecError(f"mode={name!r} is not a replication mode", field="mode", hint=f"use one of {', '.join(MODES)}")
    return MODES[name]


def detect_replication(config: Mapping[str, str]) -> tuple[Replication, Membership] | None:
    """Return the replication mode of a broker and its group, or None if its configuration shows neither."""
    for mode in MODES.values():
        own = mode.membership(config)
        if own is not None:
            return mode, own
    return None
