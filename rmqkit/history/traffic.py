"""A summary of the clients' traffic in a history."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Traffic:
    """What clients did, as far as it decides which faults can hit them. ``sends`` counts each message of a batch."""

    connected: bool = False
    sends: int = 0
    test_sends: int = 0
    """The messages that rmqkit sent for the tests, which the other fields leave out."""
    deliveries: int = 0
    send_backs: int = 0
    half_messages: int = 0
    committed_transactions: int = 0
    rolled_back_transactions: int = 0
    divides_queues: bool = False
    """Whether a group whose members divide the queues among themselves got a message."""
    unconsumed_topics: tuple[str, ...] = ()
