"""Traffic with a record of every outcome, and the read-back of every replica."""

from __future__ import annotations

from rmqkit.load.clients import SteadyTraffic
from rmqkit.load.recording import read_back, record_check_backs, record_transaction

__all__ = ["SteadyTraffic", "read_back", "record_check_backs", "record_transaction"]
