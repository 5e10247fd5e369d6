"""The report of a failed test: the state of its cluster, and its artifacts. Also the Markdown summary of all tests."""

import json
import re
import shutil
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import asdict
from datetime import UTC, datetime
from itertools import groupby
from pathlib import Path
from typing import Any, Final

import pytest

from rmqkit.client.broker import BrokerClient
from rmqkit.client.request import CREATE_GROUP_HINT
from rmqkit.clock import unix_s
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.consumer_groups import NO_MEMBER, ConsumerGroupStatus, Inspector
from rmqkit.cluster.samples import status_line
from rmqkit.cluster.security import redact, secret_keys
from rmqkit.cluster.spec.spec import NET_SERVICE
from rmqkit.cluster.status import ClusterStatus, PeerStatus
from rmqkit.cluster.topics import wait_topic_everywhere
from rmqkit.drills.artifacts.circumstances import read_circumstances
from rmqkit.drills.artifacts.collect import STATUS, ArtifactCollector, artifact_folder, save_logs, save_spec
from rmqkit.drills.artifacts.locate import LocationReport, locate
from rmqkit.drills.artifacts.run_folder import escape_markdown, ignore_in_git
from rmqkit.drills.artifacts.saving import save_run, write_with_fallback
from rmqkit.drills.bugs.matching import Circumstances, match_bugs
from rmqkit.drills.checks import Thresholds, judge, lost_ids
from rmqkit.drills.load.recording import read_back
from rmqkit.errors import RmqkitError, plural, printable
from rmqkit.faults import record_peers
from rmqkit.fixtures.reports import ARTIFACTS_OFF, READY_NS, SAMPLERS, add_section, artifacts_root, samples_of
from rmqkit.fixtures.running import EARLIER_TESTS, RunningTest, running_test
from rmqkit.history import EventKind, History, Outcome
from rmqkit.history.history import INJECTED
from rmqkit.logs import collect_warnings
from rmqkit.system.platforms import quote
from rmqkit.system.signals import signals_deferred
from rmqkit.waiting import Deadline

INTERRUPTED = pytest.StashKey[bool]()
"""Whether a signal has arrived. The test's artifacts are then saved at once, without asking the brokers."""


def add_sections(
    item: pytest.Item, report: pytest.TestReport, clusters: Sequence[Cluster], *, artifacts: str | None, traceback: str
) -> None:
    """Add a section for each cluster to the report of a failed test, and save its artifacts."""
    test = running_test(item.config)
    history = test.fixtures.get("rmq_history") or History()
    leftovers: list[str] = []
    with _note_errors(leftovers, "the deliveries could not be read"):
        leftovers += leftover_lines(test, history, item.config.stash[EARLIER_TESTS].is_seeded)
    sections = [("messages from before this test", printable("\n".join(leftovers)))] if leftovers else []
    for cluster in clusters:
        name = cluster.name or cluster.namesrv_addr
        text, folder = cluster_section(
            item,
            report,
            cluster,
            history,
            # If the teardown fails as well, the artifacts were already kept when the call failed.
            keep_in=ARTIFACTS_OFF if name in test.folders else artifacts,
            since_ns=max(test.started_ns, item.config.stash.get(READY_NS, {}).get(id(cluster), 0)),
            samples=samples_of(item, cluster),
            traceback=traceback or report.longreprtext,
        )
        sections.append((f"cluster {name}", text))
        if folder is not None:
            test.folders[name] = folder
    for title, text in sections:
        add_section(report, title, text)


_MAX_LEFTOVERS: Final = 5


def leftover_lines(test: RunningTest, history: History, is_seeded: Callable[[int], bool]) -> list[str]:
    """Name the messages that each consumer group got during the test, but that were sent before its setup began."""
    began_ms = int(_wall_clock(test.started_ns).timestamp() * 1000)
    old: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    for event in history.client_events():
        if event.kind == EventKind.DELIVER and 0 < event.sent_ms < began_ms and not is_seeded(event.sent_ms):
            old[event.client_group, event.topic][event.message_id or event.body] = event.body
    for consumer in test.consumers:
        for message in consumer._by_id.values():  # noqa: SLF001 - `received` can wait and fail
            sent_ms = max(message.born_ms or 0, message.store_ms or 0)  # either clock may be behind
            if 0 < sent_ms < began_ms and not is_seeded(sent_ms):
                body = message.body.decode(errors="replace")
                old[consumer.consumer_group, consumer.topic][message.message_id] = body
    lines = []
    for (group, topic), bodies in sorted(old.items()):
        lines.append(f"{group} got {plural(len(bodies), 'message')} sent to {topic} before this test began:")
        lines += [_truncate(f"  {body!r}") for body in sorted(bodies.values())[:_MAX_LEFTOVERS]]
        if len(bodies) > _MAX_LEFTOVERS:
            lines.append(f"  … and {len(bodies) - _MAX_LEFTOVERS} more")
    if lines:
        lines.append("What to do: if an earlier test left them, give each test its own topic with rmq_topic")
    return lines


def save_interrupted(
    item: pytest.Item, candidates: Sequence[Cluster], *, artifacts: str | None, traceback: str
) -> list[Path]:
    """Save the artifacts of a test that was interrupted, and return their folders. See :func:`add_sections`.

    Clusters whose removal has begun are left out.
    """
    test = running_test(item.config)
    item.stash[INTERRUPTED] = True
    history = test.fixtures.get("rmq_history")
    if history is not None and not _was_read_back(history):
        history.incomplete = "the test was interrupted"
    report = pytest.TestReport(item.nodeid, item.location, {}, "failed", "interrupted", test.phase)
    clusters = [cluster for cluster in candidates if id(cluster) in item.config.stash.get(SAMPLERS, {})]
    add_sections(item, report, clusters, artifacts=artifacts, traceback=test.traceback + traceback)
    return list(test.folders.values())


def _was_read_back(history: History) -> bool:
    """Return whether each topic was read back after its last send. An interrupted read marks the history itself."""
    asked_ns: dict[str, int] = {}
    for record in history.ranges:
        asked_ns[record.topic] = max(record.at_ns, asked_ns.get(record.topic, 0))
    return bool(history.readers) and all(
        send.end_ns <= asked_ns.get(send.topic, -1) for send in history.sends() if send.outcome is not Outcome.REFUSED
    )


READ_BACK_TIMEOUT_S = 30.0
"""The limit for reading replicas back, including the time until they have caught up and have copied the topics, which
takes up to 10 s."""


def read_after_failure(
    cluster: Cluster, history: History, *, topics: Collection[str] = (), timeout_s: float = READ_BACK_TIMEOUT_S
) -> None:
    """Read the messages of every replica into ``history``, unless the test itself has done so.

    Reads the topics that the test sent to, and ``topics``, to which clients that are not recorded may have sent.

    A missing message counts as lost. So this raises RmqkitError if one may be missing for another reason: a replica
    that is behind or down, a message of another cluster, or traffic that has not ended.
    """
    sent_to = sorted({send.topic for send in history.sends() if send.outcome is not Outcome.REFUSED})
    if not (sent_to or topics) or history.readers:
        return
    replicas = {name: peer.address for name, peer in cluster.peer_set.named().items() if peer.address is not None}
    acked = {send.address for send in history.sends() if send.outcome is Outcome.ACKNOWLEDGED and send.address}
    foreign = sorted(acked - set(replicas.values()))
    if foreign:
        raise RmqkitError(f"{foreign[0]} acknowledged sends, but is not a broker of this cluster")
    deadline = Deadline.after(timeout_s)
    send_count = history.send_count
    # A topic in which a service has stored a message is read even if it is empty on the leader.
    stored_in = {event.topic for event in history.client_events() if event.kind == EventKind.SEND and event.offset >= 0}
    to_read = _wait_readable(cluster, sorted(stored_in.intersection(topics).union(sent_to)), topics, deadline)
    record_peers(history, cluster.peers)
    unread: dict[str, str] = {}
    for group, topic in to_read:
        own = {name: replicas[name] for name in cluster.peer_set.named(group) if name in replicas}
        unread |= read_back(cluster.pool, own, topic=topic, history=history, deadline=deadline)
    if to_read:
        for name in replicas.keys() - history.readers.keys():  # its group has none of the topics
            history.add_read_end(name, reached_end=True, address=replicas[name])
    if history.send_count > send_count:
        # Messages that were sent after a replica had been read would seem to be missing there.
        for name in replicas:
            history.add_read_end(name, reached_end=False, reason="sends continued while the replica was read")
        raise RmqkitError("sends continued while the replicas were read")
    if unread:
        raise RmqkitError("; ".join(f"{name} was not read to its end: {reason}" for name, reason in unread.items()))


def _wait_readable(
    cluster: Cluster, sent_to: Sequence[str], topics: Collection[str], deadline: Deadline
) -> list[tuple[str, str]]:
    """Wait until the replicas have caught up and know the topics. Returns each group with each topic that it has."""
    to_read: list[tuple[str, str]] = []
    for group in cluster.peer_set.groups:
        leader = cluster.wait_caught_up(group, timeout_s=max(0.1, deadline.left_s)).reported_leader
        assert leader is not None, "a group without a leader has not caught up"
        to_read += [(group, topic) for topic in _topics_to_read(cluster.broker(leader), sent_to, topics)]
    deleted = set(sent_to) - {topic for _, topic in to_read}
    if deleted:
        raise RmqkitError(f"the leader has no topic {min(deleted)}")
    for group, topic in to_read:
        wait_topic_everywhere(cluster, topic, group=group, timeout_s=max(0.1, deadline.left_s))
    return to_read


def _topics_to_read(leader: BrokerClient, sent_to: Sequence[str], others: Collection[str]) -> list[str]:
    """Return the leader's topics among ``sent_to``, and those of the ``others`` that have messages."""
    configs = leader.topic_configs()
    non_empty = [
        topic
        for topic in sorted(configs.keys() & set(others) - set(sent_to))
        if any(queue.max_offset > max(queue.min_offset, 0) for queue in leader.topic_stats(topic).values())
    ]
    return [*(topic for topic in sent_to if topic in configs), *non_empty]


def locate_lost(cluster: Cluster, history: History) -> LocationReport | None:
    """Search the replicas for lost messages. Returns None if there are none, or if no replica was read back."""
    ids = lost_ids(history) if any(history.readers.values()) else ()
    if not ids:
        return None
    # The store of a cluster that was up before the test may be larger than this machine's disk.
    started_by_test = cluster.spec is not None
    return locate(cluster, ids, history, copy=started_by_test)


_THRESHOLDS = Thresholds(min_acked_before=0, min_acked_after=0, fault_required=False)
"""The purpose of a test is unknown, so only contradictions in its history count."""
_MAX_FOLDER_NAME = 120
_UNSAFE_CHARACTERS = re.compile(r"[^A-Za-z0-9_.=\[\]-]+")


def folder_name(nodeid: str) -> str:
    """Return a name for the folder of a test that is valid on every file system."""
    file, mark, test = nodeid.partition("::")  # a parameter of the test may contain slashes, too
    name = _UNSAFE_CHARACTERS.sub("-", file.rpartition("/")[2] + mark + test)
    return name.strip("-.")[-_MAX_FOLDER_NAME:] or "test"


def save_failed_start(root: Path, cluster: Cluster, error: RmqkitError) -> None:
    """Save the specification and the logs of a cluster that did not start, and name their folder in ``error``."""

    def write(folder: Path) -> None:
        ignore_in_git(folder)
        collector = ArtifactCollector(folder)
        save_spec(cluster, collector)
        save_logs(cluster, collector)
        error.add_note("\n".join([f"logs of the cluster: {quote(str(folder))}", *collector.problems]))

    write_with_fallback(write, f"start-of-{cluster.name}", root=root)


def _save_artifacts(
    root: Path,
    cluster: Cluster,
    summary: Mapping[str, Any],
    problems: list[str],
    *,
    history: History,
    texts: Mapping[str, str],
) -> Path | None:
    """Write the artifacts of a failed test into a new folder in ``root``, and return the folder.

    ``texts`` are further files by their names. ``problems`` become notes of the run, and new problems are appended.
    If ``root`` is not writable, a temporary folder is used.
    """
    with artifact_folder() as collector:
        collector.problems = problems
        save_spec(cluster, collector)
        secrets = secret_keys(cluster.spec, cluster.security)
        for name, text in texts.items():
            if text:
                (collector.folder / name).write_text(redact(secrets, text), encoding="utf-8", errors="backslashreplace")
        save_logs(cluster, collector)
        with collect_warnings(problems):
            saved = save_run(
                folder_name(summary["test"]),
                root=root,
                argv=["pytest", summary["test"]],
                summary={**summary, "notes": [*summary["notes"], *problems]},
                beside=collector.folder,
                history=history,
                thresholds=_THRESHOLDS,
                title=f"failed test {summary['test']}: what it recorded",
            )
    return saved.directory if saved else None


def _summary(
    cluster: Cluster, item: pytest.Item, report: pytest.TestReport, lost: LocationReport | None
) -> dict[str, Any]:
    build = ""
    with suppress(RmqkitError):
        build = str(cluster.build_info() or "")
    locations = lost.as_dict() if lost is not None else None
    secrets = secret_keys(cluster.spec, cluster.security)
    started_ns = running_test(item.config).started_ns  # the times in the report are those of the test's clock
    return {
        "format": 1,
        "command": "pytest",
        "test": item.nodeid,
        "phase": report.when,
        "started_at": _wall_clock(started_ns).isoformat(timespec="seconds"),
        "duration_s": round((time.monotonic_ns() - started_ns) / 1e9, 3),
        "ended_by": "failure",
        "cluster": {
            "version": cluster.spec.version if cluster.spec is not None else "attached",
            "build": build,
            "timing": cluster.timing,
            "name": cluster.name,
            "peers": [f"{peer.group}/{peer.id} {peer.address}" for peer in cluster.peers],
            "nameservers": list(cluster.nameservers),
        },
        "failure": redact(secrets, report.longreprtext),
        "notes": [
            f"{item.nodeid} failed in its {report.when} phase: {redact(secrets, _failure_line(report))}",
            *(f"Lost: {number} {kind}" for kind, number in (locations["kinds"].items() if locations else ())),
        ],
        **({"lost": locations} if locations else {}),
    }


def _failure_line(report: pytest.TestReport) -> str:
    """Return the line of the failure that pytest shows in its summary."""
    crash = getattr(report.longrepr, "reprcrash", None)
    text = str(crash.message) if crash is not None else report.longreprtext
    return next((line for line in text.splitlines() if line.strip()), "no text")


MAX_LOG_LINES: Final = 10
_LOG_TAIL: Final = 5000
"""How many lines at the end of each log are searched for warnings."""
_CLIENT_WARNING = re.compile(
    r"(?P<at>\S+ (?P<time>[\d:]{8})\.\d{3}) (?P<level>WARN|ERROR) +(?!Admin|Netty)[A-Z]\w+Thread_\d+ - (?P<message>.+)"
)
"""A warning or an error of a thread in which a broker answers producers and consumers, such as SendMessageThread_1.

Other threads warn about elections, replication and connections, whose results are in the lines about the replicas.
AdminBrokerThread answers rmqkit's own requests.
"""
_CAUSED_BY_RMQKIT = re.compile(
    # Caused by the first write to a new cluster, and by deleting a topic while brokers still hold pull requests for it.
    r"the topic (\S*rmqkit_\S+ not exist|\S+-[0-9a-f]{8} not exist, consumer)"
    # A new consumer may pull from a broker that has not processed its first heartbeat yet.
    r"|the consumer's group info not exist, group: rmqkit-[0-9a-f]{8}"
)


def cluster_section(
    item: pytest.Item,
    report: pytest.TestReport,
    cluster: Cluster,
    history: History,
    *,
    keep_in: str | None,
    since_ns: int,
    samples: Sequence[str],
    traceback: str,
) -> tuple[str, Path | None]:
    """Return the cluster's section of the report, and the folder of artifacts or None.

    ``keep_in`` is the value of ``--rmq-artifacts``, ``since_ns`` when the test began to use the cluster, and
    ``samples`` are lines of its status since then. This function never raises, so that it cannot hide the test's own
    failure. After a signal it saves what it has, and pytest stops once it has reported the test.
    """
    problems: list[str] = []
    log: list[str] = []
    consumers: list[str] = []
    status: ClusterStatus | None = None
    lost: LocationReport | None = None
    circumstances = Circumstances()
    bugs = []
    root: Path | None = None
    folder: Path | None = None
    with _note_errors(problems, "no artifacts could be kept"):
        root = artifacts_root(item.config, keep_in)
    with _stopping_on_signal(item, problems):
        if cluster.pool.is_closed:  # pytest reports a failed teardown only after all of the test's fixtures have ended
            problems.append("the cluster was not examined, because its fixture had already ended")
        elif INTERRUPTED not in item.stash:
            with _note_errors(problems, "the logs could not be read"):
                log = log_lines(cluster, since=_wall_clock(since_ns), until=_first_fault(history))
            with _note_errors(problems, "the status could not be read"):
                status = cluster.status(metrics=True)
                samples = [*samples, status_line(status.as_dict())]
            if report.when == "call":  # the teardown closes the consumers and deletes the topics
                with _note_errors(consumers, "the consumer groups could not be read"):
                    consumers += consumer_lines(item, cluster, history)
            if root is not None and report.when == "call":
                with _note_errors(problems, "the replicas were not read back"):
                    try:
                        read_after_failure(cluster, history, topics=_own_topics(item))
                    except KeyboardInterrupt:  # the messages of a topic that was not read would count as lost
                        history.incomplete = "reading the replicas was interrupted"
                        raise
            if report.when == "call" and (history.send_count or history.client_event_count):
                with _note_errors(problems, "lost messages could not be located"):
                    lost = locate_lost(cluster, history)
                with _note_errors(problems, "the known bugs could not be checked"):
                    circumstances = read_circumstances(cluster, history, lost)
                    verdict = judge(history, _THRESHOLDS)
                    bugs = match_bugs(verdict, history, circumstances, tests_failed=True).lines()
    if root is not None:
        with _stopping_on_signal(item, []), signals_deferred(), _note_errors(problems, "no artifacts could be kept"):
            summary = _summary(cluster, item, report, lost) | {"circumstances": asdict(circumstances)}
            texts = {"traceback.txt": traceback, STATUS: "".join(samples), "service.log": _service_log(item, problems)}
            folder = _save_artifacts(root, cluster, summary, problems, history=history, texts=texts)
    lines = replica_lines(status, history, lost) if status is not None else []
    lines += leader_changes(samples) if not history.fault_events else []
    lines += [f"{place.message_id}: {place.title}: {place.why}" for place in (lost.places[:1] if lost else ())]
    where = [f"artifacts: {quote(str(folder))}"] if folder is not None else []
    lines = [*map(_truncate, lines), *bugs, *consumers, *problems, *map(_truncate, log), *where]
    return printable("\n".join(lines)), folder


def _service_log(item: pytest.Item, problems: list[str]) -> str:
    output = {}
    with _note_errors(problems, "the output of the service could not be read"):
        output = running_test(item.config).output()
    return "".join(f"==> {title} <==\n{text}\n" for title, text in output.items())


@contextmanager
def _stopping_on_signal(item: pytest.Item, problems: list[str]) -> Iterator[None]:
    """After a signal, end the block, and let pytest stop after this test."""
    try:
        yield
    except KeyboardInterrupt:
        item.stash[INTERRUPTED] = True
        item.session.shouldstop = "a signal arrived while a failure was examined"
        problems.append("the examination of the cluster was interrupted")


def _truncate(line: str) -> str:
    """Cut the line to the width of the terminal."""
    width = shutil.get_terminal_size().columns
    return line if len(line) <= width else f"{line[: width - 1]}…"


def _own_topics(item: pytest.Item) -> set[str]:
    """Return the topics that the test's fixtures created."""
    fixtures = getattr(item, "funcargs", {})
    topics = {fixtures["rmq_topic"]} if "rmq_topic" in fixtures else set()
    return topics | getattr(fixtures.get("rmq_admin"), "created", set())


MAX_CONSUMER_GROUPS: Final = 5


def consumer_lines(item: pytest.Item, cluster: Cluster, history: History) -> list[str]:
    """Describe the consumer groups of the test's topics, and what keeps messages of these topics from consumers."""
    topics = sorted(_own_topics(item) | {send.topic for send in history.sends()})
    own: set[str] = getattr(getattr(item, "funcargs", {}).get("rmq_admin"), "created_consumer_groups", set())
    if not topics and not own:
        return []
    inspector = Inspector(cluster.pool, cluster.nameservers)
    names = sorted(own | inspector.consumer_groups_of(topics))
    groups = [inspector.consumer_group(name) for name in names[:MAX_CONSUMER_GROUPS]]
    lines = [line for group in groups for line in _group_lines(group)]
    others = names[MAX_CONSUMER_GROUPS:]
    if others:
        lines.append(f"not checked: {', '.join(others)}; see `rmqkit status --consumer-group NAME`")
    consumed = {queue.topic for group in groups for queue in group.queues}
    rest = [topic for topic in topics if topic not in consumed]
    lines += [line for problem in inspector.topic_problems(rest) for line in problem.lines()]
    if rest and not others and inspector.requires_created_groups:
        lines.append(f"no consumer has joined a group for {', '.join(rest)}. If one tried to: {CREATE_GROUP_HINT}")
    return lines


def _group_lines(group: ConsumerGroupStatus) -> list[str]:
    lines = [group.summary, *(_truncate(f"  {member}") for member in group.members)]
    for (topic, broker), queues in groupby(group.queues, key=lambda queue: (queue.topic, queue.group)):
        lags = [f"{queue.lag} in queue {queue.queue_id}" for queue in queues if queue.lag]
        if lags:
            lines.append(f"  lag of {topic} on {broker}: {', '.join(lags)}")
    # A test may stop its service when it has read everything.
    problems = [problem for problem in group.problems if group.lag or problem.kind != NO_MEMBER]
    return lines + [f"  {line}" for problem in problems for line in problem.lines()]


@contextmanager
def _note_errors(lines: list[str], prefix: str) -> Iterator[None]:
    """Add a line that begins with ``prefix`` if the block raises an error."""
    try:
        yield
    except Exception as error:  # noqa: BLE001 - see cluster_section
        reason = error.what if isinstance(error, RmqkitError) else f"{type(error).__name__}: {error}"
        lines.append(f"{prefix}: {reason}")


def replica_lines(status: ClusterStatus, history: History, lost: LocationReport | None) -> list[str]:
    """Describe the role, progress and messages of each replica in one line, and each other problem in another."""
    messages = _describe_messages(history, lost)
    faults = {name: event.kind for event in history.fault_events if event.step == INJECTED for name in event.brokers}
    lines: list[str] = []
    for group in status.groups:
        end = max((view.runtime.committed_position for view in group.peers if view.runtime is not None), default=0)
        for view in group.peers:
            name = view.peer.id if len(status.groups) == 1 else f"{group.name}/{view.peer.id}"
            error = view.leadership_error or view.broker_error
            if error:
                reason = f"this test's {faults[name]}" if name in faults else error
                state = f"does not answer ({reason})"
            else:
                # A replica that was read back has caught up, even if its committed position is still a second old.
                state = _state(view, end if view.peer.id not in messages else 0)
            lines.append("; ".join(filter(None, [f"{name}: {state}", messages.get(view.peer.id)])))
        lines += ["; ".join(group.disagreements)] if group.disagreements else []
    if messages and not history.send_count:
        lines.append("not checked for losses: that needs messages from rmq_producer")
    lines += [
        f"NameServer {server.address} does not answer: {server.error}" for server in status.nameservers if server.error
    ]
    return lines


def leader_changes(samples: Sequence[str]) -> list[str]:
    """Name the leaders of each group that had more than one in these lines of the status."""
    leaders: dict[str, list[str]] = defaultdict(list)
    for sample in samples:
        for group in json.loads(sample).get("groups", ()):
            if group["reported_leader"] and leaders[group["name"]][-1:] != [group["reported_leader"]]:
                leaders[group["name"]].append(group["reported_leader"])
    return [
        f"the leader of {name} changed during or just before the test: {' -> '.join(peers)}"
        for name, peers in leaders.items()
        if len(peers) > 1
    ]


def _state(view: PeerStatus, end: int) -> str:
    if view.reported_leader == view.peer.id:
        return "leader"
    follows = f"follows {view.reported_leader or 'nobody'}"
    if view.runtime is None:
        return follows
    behind = end - view.runtime.committed_position
    return f"{follows}, {f'{behind} bytes behind' if behind > 0 else 'up to date'}"


def _describe_messages(history: History, lost: LocationReport | None) -> dict[str, str]:
    """Describe how many of the test's messages each replica has, if it was read back."""
    acknowledged = len({send.message_id for send in history.sends() if send.outcome is Outcome.ACKNOWLEDGED})
    places = lost.places if lost is not None else ()
    lacking = Counter(view.peer for place in places for view in place.views if False in (view.holds, view.served))
    texts: dict[str, str] = {}
    for replica, complete in history.readers.items():
        if complete and not acknowledged:
            count = sum(read.replica == replica for read in history.reads())
            texts[replica] = f"has {plural(count, 'message')}"
        elif complete:
            texts[replica] = f"has {acknowledged - lacking[replica]} of {acknowledged} acknowledged messages"
    return texts


def _wall_clock(at_ns: int) -> datetime:
    """Convert a time of the monotonic clock, which histories use, to UTC."""
    return datetime.fromtimestamp(unix_s() - (time.monotonic_ns() - at_ns) / 1e9, tz=UTC)


def _first_fault(history: History) -> datetime:
    """Return the time of the test's first fault, or the current time if there was none."""
    return _wall_clock(min((event.at_ns for event in history.fault_events), default=time.monotonic_ns()))


def log_lines(cluster: Cluster, *, since: datetime, until: datetime) -> list[str]:
    """Return the last warnings and errors that brokers logged for clients, without those that rmqkit caused.

    ``until`` is the time of the test's first fault, which may cause almost any later warning.
    """
    lines: dict[str, tuple[datetime, str]] = {}
    for service in cluster.services:
        if service != NET_SERVICE:
            for line in cluster.logs(service, tail=_LOG_TAIL):
                match = _CLIENT_WARNING.match(line)
                if match is None or _CAUSED_BY_RMQKIT.search(match["message"]):
                    continue
                at = datetime.fromisoformat(f"{match['at']}+00:00")
                if since <= at <= until:
                    # Messages that differ only in numbers are shown once.
                    kind = service + re.sub(r"[0-9a-f]*\d[0-9a-f]*", "#", match["message"])
                    lines[kind] = (at, f"{match['time']} {service} {match['level']} {match['message']}")
    return [line for _, line in sorted(lines.values())][-MAX_LOG_LINES:]


_COLUMNS = {
    "RocketMQ": "rmqkit.version",
    "faults": "rmqkit.faults",
    "sent": "rmqkit.sent",
    "acknowledged": "rmqkit.acknowledged",
    "longest gap, s": "rmqkit.longest_gap_s",
}
"""The columns after the test and its result, and the properties that they show."""


def append_summary(file: Path, terminalreporter: pytest.TerminalReporter) -> None:
    """Append a summary of the tests that used a cluster to ``file`` as Markdown, failed tests first.

    Raises OSError if the file cannot be written.
    """
    rows = [*_rows(terminalreporter, "failed"), *_rows(terminalreporter, "error")]
    failed = len(rows)
    rows += _rows(terminalreporter, "passed")
    lines = ["", f"## RocketMQ tests: {len(rows) - failed} passed, {failed} failed", ""]
    if rows:
        table = [["test", "result", *_COLUMNS], ["---"] * (len(_COLUMNS) + 2), *rows]
        lines += [*(f"| {' | '.join(row)} |" for row in table), ""]
    with file.open("a", encoding="utf-8") as summary:
        summary.write("\n".join([*lines, ""]))


def _rows(terminalreporter: pytest.TerminalReporter, result: str) -> Iterator[list[str]]:
    """Yield a row for each test that used a cluster and has this result."""
    for report in terminalreporter.getreports(result):
        properties = {str(name): value for name, value in getattr(report, "user_properties", [])}
        if "rmqkit.run" in properties:
            cells = [report.nodeid, result, *(str(properties.get(name, "")) for name in _COLUMNS.values())]
            yield [escape_markdown(cell) for cell in cells]
