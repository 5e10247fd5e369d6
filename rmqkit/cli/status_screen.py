"""A cluster's status on the screen: the columns of ``mqadmin clusterList`` and the Raft view, once or every second."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, columns, show, show_text, terminal_width
from rmqkit.client.broker import RuntimeInfo
from rmqkit.cluster.status import ClusterStatus, PeerStatus, refill_hint
from rmqkit.errors import printable
from rmqkit.spec.timing import describe_timing

if TYPE_CHECKING:
    from rich.console import Console

COLUMNS = ("Broker", "Peer", "BID", "Addr", "Version", "Role", "Leader", "Term", "Behind")
WIDE = ("Cluster", "InTPS(LOAD)", "OutTPS(LOAD)", "PCWait(ms)", "Hour", "SPACE", "Committed")
"""Further columns with ``--wide``."""
DISPENSABLE = ("Version", "Addr", "Behind")
"""Columns that a narrow terminal does without, the least important first."""
EVERY_S = 1.0


def show_status(status: ClusterStatus, *, wide: bool = False) -> None:
    """Print the table and the views below it. ``wide`` adds columns, and keeps all of them on a narrow terminal."""
    show([*table(status, width=1000 if wide else terminal_width() or 1000, wide=wide), ""])
    show_text(views(status))


def table(status: ClusterStatus, *, width: int, wide: bool = False) -> list[str]:
    """One line for each peer, with as many columns as there is room for."""
    rows = [
        {"Cluster": status.cluster_of(group.name) or "-", **row(view, group.end)}
        for group in status.groups
        for view in group.peers
    ]
    names = [*COLUMNS, *(WIDE if wide else ())]
    for dispensable in (*(WIDE if wide else ()), *DISPENSABLE, None):
        lines = columns([names, *([cells.get(name, "-") for name in names] for cells in rows)])
        if dispensable is None or max(map(len, lines)) <= width:
            break
        names.remove(dispensable)
    return lines


def _rate_and_load(info: RuntimeInfo, rate: str, requests: str) -> str:
    """Messages per second over the last 10 s, and how many requests wait for a thread and for how long."""
    size, wait_ms = (info.number(f"{requests}ThreadPoolQueue{name}") for name in ("Size", "HeadWaitTimeMills"))
    return f"{info.number(rate):.2f}({size:.0f},{wait_ms:.0f}ms)"


def row(view: PeerStatus, end: int) -> dict[str, str]:
    """One peer's cells by column, as ``mqadmin clusterList`` computes them (ClusterListSubCommand).

    ``end`` is the end of the group's log. Columns that the peer did not report are missing.
    """
    peer, info = view.peer, view.runtime
    cells = {
        "Broker": peer.group,
        "Peer": peer.id,
        "BID": "-" if view.broker_id is None else str(view.broker_id),
        "Addr": peer.address or "?",
        "Role": view.role or "-",
        "Leader": view.raft_leader or ("no answer" if view.raft_error else "none"),
        "Term": "-" if view.term is None else str(view.term),
    }
    if info is None:
        return cells
    oldest = info.earliest_message_ms
    delivered = "getTransferredTps" if "getTransferredTps" in info.table else "getTransferedTps"  # before 5.0
    return cells | {
        "Version": info.version,
        "Behind": str(end - (view.usable_position or 0)),
        "InTPS(LOAD)": _rate_and_load(info, "putTps", "send"),
        "OutTPS(LOAD)": _rate_and_load(info, delivered, "pull"),
        "PCWait(ms)": f"{info.number('pageCacheLockTimeMills'):.0f}",  # how long the current append has held the lock
        "Hour": "-" if oldest is None else f"{(time.time() - oldest / 1000) / 3600:.2f}",
        "SPACE": "-" if info.disk_ratio is None else f"{info.disk_ratio:.4f}",
        "Committed": str(view.position),
    }


def views(status: ClusterStatus) -> list[str]:
    """The view of each NameServer, and a summary of each group."""
    lines = []
    for nameserver in status.nameservers:
        if nameserver.error:
            lines.append(f"NameServer {nameserver.address}: {nameserver.error}")
            continue
        for name, ids in nameserver.table.items():
            shown = ", ".join(f"{number}={address}" for number, address in sorted(ids.items()))
            lines.append(f"NameServer {nameserver.address}: {name} {shown}")
        if not nameserver.table:
            lines.append(f"NameServer {nameserver.address}: nothing is registered")
    lines += status.stray_controllers.values()
    if status.timing:
        lines.append(f"timing: {describe_timing(status.timing, status.mode)}")
    addresses = [nameserver.address for nameserver in status.nameservers]
    for group in status.groups:
        if group.in_sync:
            lines.append(f"{group.name}: in the SyncStateSet: {', '.join(group.in_sync)}")
        lines.append(group.summary)
        if group.behind:
            lines.append(f"{group.name}: {refill_hint(group, group.behind, addresses)}")
    return lines


# ---- --watch ---------------------------------------------------------------------------------------------------------


def watch_status(
    ask: Callable[[], ClusterStatus],
    *,
    pause: Callable[[float], None] = time.sleep,
    console: Console | None = None,
    wide: bool = False,
) -> int:
    """Ask every second until Ctrl-C. The exit code is that of the last answer; Ctrl-C before the first one is raised.

    On a terminal the table is drawn in place, with the last changes below it. A pipe or a file gets only the changes.
    """
    status: ClusterStatus | None = None
    try:
        with _shown(console, wide=wide) as picture:
            while picture(status := ask()):
                pause(EVERY_S)
    except KeyboardInterrupt:
        if status is None:
            raise
    return EXIT_OK if status is not None and status.healthy else EXIT_FAILED


class Changes:
    """The lines of each status that differ from the one before, with the time in UTC; ``last`` keeps some of them."""

    def __init__(self) -> None:
        self.last: deque[str] = deque(maxlen=10)
        self._said: dict[str, object] = {}

    def of(self, status: ClusterStatus) -> list[str]:
        """The new lines of ``status``; every line of the first one.

        The error of a dead peer's connection differs from second to second, and so do the bytes that a replica lacks.
        They are not compared.
        """
        now: dict[str, tuple[object, str]] = {}
        for group in status.groups:
            absent = [text.partition(" (")[0] for text in group.absent]
            now[group.name] = (group.raft_leader, group.disagreements, absent, set(group.behind)), group.summary
        for server in status.nameservers:
            if server.error:
                now[server.address] = (), f"NameServer {server.address}: {server.error}"
        new = [line for key, (what, line) in now.items() if key not in self._said or self._said[key] != what]
        new += [f"NameServer {key} answers again" for key in self._said if key not in now]
        self._said = {key: what for key, (what, _) in now.items()}
        stamp = time.strftime("%H:%M:%SZ", time.gmtime())
        stamped = [f"{stamp} {line}" for line in new]
        self.last += stamped
        return stamped


@contextmanager
def _shown(console: Console | None, *, wide: bool) -> Iterator[Callable[[ClusterStatus], bool]]:
    """A function that shows a status, and returns False if nobody reads it any more."""
    from rich.console import Console  # noqa: PLC0415 - costs 80 ms
    from rich.live import Live  # noqa: PLC0415
    from rich.text import Text  # noqa: PLC0415

    screen = console or Console(highlight=False)
    changes = Changes()
    if not screen.is_terminal:
        yield lambda status: not (new := changes.of(status)) or show(new)
        return
    with Live(console=screen, auto_refresh=False) as live:

        def draw(status: ClusterStatus) -> bool:
            changes.of(status)
            now = time.strftime("%H:%M:%SZ now; Ctrl-C ends it", time.gmtime())
            lines = [*table(status, width=screen.width, wide=wide), "", *views(status), "", now]
            lines += reversed(changes.last)  # a low terminal cuts off the oldest ones
            live.update(Text(printable("\n".join(lines))), refresh=True)
            return True

        yield draw
