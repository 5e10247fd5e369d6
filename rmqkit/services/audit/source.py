"""The source lines of findings. A step runs once more, and Java's client shows which thread waits for rmqkit."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from rmqkit.client.protocol.threads import HANDLES_MESSAGE, HANDLES_REQUEST, SENDS_MESSAGE, USES_DATABASE
from rmqkit.errors import LockBusyError
from rmqkit.services.audit import waits
from rmqkit.services.audit.experiments.senders import Repetition, Target
from rmqkit.services.audit.lab import Lab
from rmqkit.services.audit.steps import DeliveryStep, Site
from rmqkit.services.interceptor.gate import Fate

_MAX_FRAMES: Final = 4
_MAX_WRITES: Final = 3


def locate(lab: Lab, site: Site) -> list[str]:
    """Return the lines of a site. There are none if the thread is not certain."""
    lines: list[str] = []
    repetition = Repetition(lab, site.step)
    if site.message:
        lines += _send(lab, repetition, Target(site.message, site.number or 0))
    elif isinstance(site.step, DeliveryStep) or site.step.request:
        with suppress(LockBusyError):
            lines += _writes(lab, repetition, site)
    lab.recover()
    lab.settle(site.step)
    return lines


def _send(lab: Lab, repetition: Repetition, target: Target) -> Iterator[str]:
    with target.meeting(lab, Fate.HOLD) as held:
        repetition.begin()
        if repetition.reaches(lambda: held):
            others = lab.gate.send_count()
            frames = _waiting_frames(lab, SENDS_MESSAGE)
            if frames and len(held) == 1 and lab.gate.send_count() == others:  # or a job was seen in two of its sends
                yield f"sends to {target.message.topic} at {frames}"


def _writes(lab: Lab, repetition: Repetition, site: Site) -> Iterator[str]:
    """Only one message or request is being handled, which tells its thread from those of jobs."""
    step, table = site.step, site.table
    wanted = range(_MAX_WRITES) if site.number is None else [site.number]
    entry = HANDLES_MESSAGE if isinstance(step, DeliveryStep) else HANDLES_REQUEST
    with lab.databases.block(table) as block:
        repetition.begin()
        if not block.can_fail:  # SQLite locks all tables, and does not show who waits
            lab.until(repetition.has_returned, waits.REACTION_S + step.took_s)
            if frames := _waiting_frames(lab, entry, USES_DATABASE):
                yield f"begins to write at {frames}"
            return
        for number in range(max(wanted) + 1):
            lab.until(lambda: repetition.has_returned() or block.waiters(), lab.limit_s)  # the waiter may be a job
            lab.until(lambda: repetition.has_returned() or _waiting_frames(lab, entry, USES_DATABASE), step.arrival_s)
            if repetition.has_returned():
                return
            if number in wanted and (frames := _waiting_frames(lab, entry, USES_DATABASE)):
                yield f"writes to {table} at {frames}"
            block.advance()


def _waiting_frames(lab: Lab, *activities: str) -> str:
    """Return the user's frames in the only thread that does all this, and has not moved between two dumps, else ""."""
    earlier = lab.gate.java_threads()
    time.sleep(waits.QUIET_S)
    threads = [thread for thread in earlier & lab.gate.java_threads() if all(map(thread.does, activities))]
    return ", from ".join(threads[0].source_lines()[:_MAX_FRAMES]) if len(threads) == 1 else ""
