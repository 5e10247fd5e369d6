"""Traffic with a record of every outcome, and the read-back of every replica."""

from __future__ import annotations

from rmqkit.drills.load.clients import SteadyTraffic
from rmqkit.drills.load.recording import read_back, record_check_backs, record_transaction

__all__ = ["SteadyTraffic", "read_back", "record_check_backs", "record_transaction"]
