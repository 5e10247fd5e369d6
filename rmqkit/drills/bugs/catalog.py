"""The known bugs, as ``known_bugs.toml`` describes them."""

import re
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache

from rmqkit.errors import installed_paths
from rmqkit.resources import known_bugs_file


@dataclass(frozen=True, slots=True, kw_only=True)
class Signature:
    """One way in which a bug shows in a run. Every condition that is given must hold.

    * ``findings``: the verdict has a violation or a doubt of one of these kinds.
    * ``workloads``: that finding, and each lost message that is explained, belongs to one of these workloads.
    * ``lost``: a lost message was located in one of these states (``MessageState``), and the configuration does not
      allow its loss. With ``findings``, such messages are explained, but not required; with ``delayed-lost``, only
      delayed ones.
    * ``lost_during``: that message was acknowledged during or just before one of these faults.
    * ``leader_replaced``: during such a fault, the group elected another broker than the one that acknowledged it.
    * ``faults``, ``without_faults``: the run had one of these faults, or none of them.
    * ``hits``: ``faults`` hit each replica that lacks the message at least this often.
    * ``together``: one of these faults hit at least this many brokers of one group.
    * ``config``: these keys of ``broker.conf`` match these regular expressions.
    * ``log``: a broker, the proxy or the user's command logged a match of this regular expression. The brokers of one
      group logged the same text at least ``log_times`` times.
    * ``sql``: this query of the history returns a row, as in ``rmqkit.query``.

    For a lost message, the faults and logs of other broker groups do not count.

    ``shows`` says what ``sql`` or ``log`` proves. ``explains`` has further kinds of findings that the bug causes.
    """

    findings: Sequence[str] = ()
    workloads: Sequence[str] = ()
    lost: Sequence[str] = ()
    lost_during: Sequence[str] = ()
    leader_replaced: bool = False
    faults: Sequence[str] = ()
    without_faults: Sequence[str] = ()
    hits: int = 0
    together: int = 0
    config: Mapping[str, str] = field(default_factory=dict)
    log: str = ""
    log_times: int = 1
    sql: str = ""
    shows: str = ""
    explains: Sequence[str] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class KnownBug:
    """A bug. A run matches it if its release and mode are affected, and one signature in ``match`` holds.

    ``releases`` are ranges without their end, such as ``..5.2.0`` or ``5.4.0..``. Without ``releases`` or ``modes``,
    any will do. ``test`` is the scenario. ``our_fix`` is the class in rmqkit's fixes that removes the bug. Only the
    page uses ``section``, ``seen_on``, ``compose`` (whether our Compose files prevent it), and two texts in Markdown:
    ``details`` continues the workaround, and ``report`` describes a bug that we found to RocketMQ's maintainers.
    """

    id: str
    title: str
    section: str
    seen_on: str
    workaround: str
    issues: Sequence[str] = ()
    loses_data: bool = False
    fixed_in: str = ""
    our_fix: str = ""
    compose: str = "no"
    releases: Sequence[str] = ()
    modes: Sequence[str] = ()
    test: str = ""
    details: str = ""
    report: str = ""
    match: Sequence[Signature] = ()

    def __str__(self) -> str:
        about = [", ".join(self.issues), f"fixed in {self.fixed_in}" if self.fixed_in else ""]
        return f"{self.title} ({'; '.join(filter(None, about))})" if any(about) else self.title

    @property
    def anchor(self) -> str:
        return "#" + re.sub(r"[^\w -]", "", self.title.lower()).replace(" ", "-")

    @property
    def link(self) -> str:
        return installed_paths("docs/known-bugs.md") + self.anchor


@cache
def known_bugs() -> Mapping[str, KnownBug]:
    """Return all known bugs by their ids."""
    bugs = {}
    for name, table in tomllib.loads(known_bugs_file()).items():
        table["match"] = [Signature(**conditions) for conditions in table.get("match", ())]
        bugs[name] = KnownBug(id=name, **table)
    return bugs
