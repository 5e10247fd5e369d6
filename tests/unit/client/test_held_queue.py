"""Promises of rmqkit.client.consumer: only what was acknowledged can be committed."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st
from memory_broker import stored

from rmqkit.client.consumer import QueueState
from rmqkit.client.message import MessageQueue

QUEUE = MessageQueue("T", "b", 0)
MESSAGE = stored(0, 0)


@given(st.lists(st.sampled_from(["pull", "empty", "hand", "all"]), max_size=40))
def test_consumed_and_committed_positions_keep_their_order(steps: list[str]) -> None:
    state = QueueState(QUEUE, 10)
    acknowledged = 10
    for step in steps:
        if step in ("pull", "empty"):
            state.add_batch(state.pull_offset + 3, [MESSAGE] * (step == "pull"), 1)
        elif step == "all":
            state.returned.clear()
        elif state.pulled:
            state.take_batch()
        assert acknowledged <= state.acknowledged <= state.position <= state.pull_offset
        assert state.acknowledged <= min((batch.start for batch in state.returned), default=state.pull_offset)
        acknowledged = state.acknowledged
