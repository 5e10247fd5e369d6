"""The commands for finished runs: ``check``, ``report``, ``sql`` and ``locate``."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.artifacts.locate import Fate, LocationReport
from rmqkit.artifacts.locate import locate as locate_messages
from rmqkit.artifacts.run_folder import HISTORY
from rmqkit.checks import lost_ids
from rmqkit.cli.clusters import connect
from rmqkit.cli.options import AsJson, ClusterOptions, Group, MaxOutage, Timeout, Verbose, check_max_outage
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_OK, columns, say, show, show_json, show_text
from rmqkit.cli.results import detail_lines, result_lines
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ownership import sigterm_as_exception
from rmqkit.errors import EngineError, NotFoundError, RmqkitError, UsageError
from rmqkit.history import load_history, query
from rmqkit.report import Checked, load_report, render_report
from rmqkit.report import check as check_run
from rmqkit.settings import Settings

_MAX_TOPICS_SHOWN = 3
_FAILURES = (Fate.DATA_LOSS, Fate.LOST_ON, Fate.NOT_DISPATCHED, Fate.CONSUMER_MISSED)


# ---- check and report ------------------------------------------------------------------------------------------------


def check(
    path: Annotated[
        Path, typer.Argument(metavar="DIR", help="folder that a run or a failed test has written, or a history file")
    ],
    *,
    max_outage: MaxOutage = None,
    markdown: Annotated[
        Path | None, typer.Option(help="append the verdict to this Markdown file, such as $GITHUB_STEP_SUMMARY")
    ] = None,
    verbose: Verbose = False,
    as_json: AsJson = False,
) -> int:
    """Needs no cluster. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE."""
    check_max_outage(max_outage)
    if markdown is not None and (markdown.is_dir() or not markdown.parent.is_dir()):
        raise UsageError(f"--markdown {markdown} is not a file in a folder that exists", hint="name a file")
    checked = check_run(path, max_outage_s=max_outage)
    if as_json:
        show_json(checked.as_dict())
    else:
        lines = result_lines(checked.verdict, checked.timelines)
        if verbose:
            locations = _recorded_locations(checked)
            lines += ["", checked.saved.title, *checked.notes]
            lines += detail_lines(checked.verdict, checked.timelines, checked.outages, locations=locations)
        show_text(lines)
    for remark in checked.remarks:
        say(f"rmqkit: {remark}")
    if markdown is not None:
        _append(markdown, checked.markdown())
    return checked.verdict.exit_code


def sql(
    path: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a run, or a history file")],
    statement: Annotated[str, typer.Argument(metavar="QUERY", help='such as "select * from sends limit 5"')],
    *,
    as_json: AsJson = False,
) -> int:
    """docs/verdict.md lists the tables."""
    history = load_history(path / HISTORY if (path / HISTORY).is_dir() else path, incomplete_ok=True)
    names, rows = query(history, statement)
    if as_json:
        show_json([dict(zip(names, row, strict=True)) for row in rows])
    else:
        show(columns([names, *(["" if value is None else str(value) for value in row] for row in rows)]))
    return EXIT_OK


def _append(path: Path, text: str) -> None:
    """Append to a summary that several steps of a CI job share. A failure does not change the exit code."""
    try:
        with path.open("a", encoding="utf-8") as out:
            out.write(text)
    except OSError as error:
        say(f"rmqkit: {path} cannot be written: {error.strerror}")


def report(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder that a run or a failed test has written")],
    *,
    as_json: AsJson = False,
) -> int:
    """Writes index.html and the figures into the folder. The exit code is that of the verdict."""
    saved_report = load_report(directory)
    if saved_report.verdict_remark:
        say(f"rmqkit: {saved_report.verdict_remark}")
    render_report(saved_report)
    if as_json:
        answer = {
            "title": saved_report.saved.title,
            "verdict": saved_report.verdict.as_dict() if saved_report.verdict else None,
            "page": str(saved_report.page),
        }
        show_json(answer)
    else:
        verdict = result_lines(saved_report.verdict, ())[0] if saved_report.verdict else "measured, without a verdict"
        show_text([verdict, f"report: {saved_report.page}"])
    return saved_report.verdict.exit_code if saved_report.verdict else EXIT_OK


# ---- locate ----------------------------------------------------------------------------------------------------------


def locate(
    ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID]...", help="message ids (default: all lost messages of --history)"),
    ] = None,
    *,
    history: Annotated[
        Path | None, typer.Option(help="folder that a run or a failed test has written, or a history file")
    ] = None,
    store: Annotated[
        list[str] | None, typer.Option(help="n0=FOLDER: read this copy of a broker's store; repeatable")
    ] = None,
    topic: Annotated[str | None, typer.Option(help="topic of the ids, if the history does not contain them")] = None,
    group: Group = None,
    cluster: ClusterOptions,
    limit: Annotated[int, typer.Option(help="look for at most this many messages on the brokers")] = 100,
    timeout: Timeout = None,
    as_json: AsJson = False,
) -> int:
    """Looks in the files, the queues and the key index of every replica; brokers may be down. Exit code: 0 if every
    message is where it belongs, 1 if not, 3 if this cannot be determined.
    """
    if limit < 1:
        raise UsageError(f"--limit {limit} is not positive", hint="for example --limit 100")
    if not ids and history is None:
        raise UsageError("there is nothing to look for", hint="give message ids, or --history")
    stores = _parse_stores(store or ())
    checked = check_run(history) if history is not None else None
    message_ids = list(ids or ())
    if checked is not None and not message_ids:
        message_ids = list(lost_ids(checked.saved.history, checked.thresholds))
        if not message_ids:
            if as_json:
                show_json(LocationReport(()).as_dict())
            else:
                show(["no message of this history is lost"])
            say(f"rmqkit: {result_lines(checked.verdict, ())[0]}")
            return checked.verdict.exit_code
    settings = cluster.settings(timeout_s=timeout)
    with sigterm_as_exception():
        locations = _search(
            message_ids, checked, settings, run=cluster.run, group=group, topic=topic, stores=stores, limit=limit
        )
    if as_json:
        show_json(locations.as_dict())
    else:
        show_text(locations.lines())
    if any(locations.of(kind) for kind in _FAILURES):
        return EXIT_FAILED
    return EXIT_INCONCLUSIVE if locations.of(Fate.UNDECIDED) or locations.left_out else EXIT_OK


def _search(
    message_ids: Sequence[str],
    checked: Checked | None,
    settings: Settings,
    *,
    run: str | None,
    group: str | None,
    topic: str | None,
    stores: Mapping[str, Path],
    limit: int,
) -> LocationReport:
    """Search the cluster of the run, or the one that the options name."""
    cluster_name = _cluster_name(checked)
    with ExitStack() as stack:
        try:
            target = stack.enter_context(connect(run or cluster_name, settings))
        except (NotFoundError, EngineError) as error:
            if (
                settings.namesrv is not None
                or checked is None
                or cluster_name is None
                or run not in (None, cluster_name)
            ):
                raise
            return _recorded_locations_of(checked, message_ids, error, stores=stores)
        peer_ids = sorted(peer.id for peer in target.members.of(group))
        if unknown := stores.keys() - set(peer_ids):  # it would be ignored
            raise UsageError(
                f"--store names {', '.join(unknown)}, which does not exist", hint=f"brokers: {', '.join(peer_ids)}"
            )
        _check_same_cluster(target, checked, topic)
        history = checked.saved.history if checked is not None else None
        return locate_messages(target, message_ids, history, group=group, topic=topic or "", stores=stores, limit=limit)


def _cluster_name(checked: Checked | None) -> str | None:
    """Return the name of the cluster that a run used, or None if it is unknown."""
    cluster = checked.saved.summary.get("cluster") if checked is not None else None
    return str(cluster.get("run") or "") or None if isinstance(cluster, Mapping) else None


def _recorded_locations_of(
    checked: Checked, message_ids: Sequence[str], error: RmqkitError, *, stores: Mapping[str, Path]
) -> LocationReport:
    """Return the locations that the run recorded, because ``error`` prevents asking its cluster.

    Raises if it looked for none of them: ``error`` itself if no engine answers, because the cluster may be up.
    """
    recorded = _recorded_locations(checked) if not stores else None
    ids = set(message_ids)
    places = tuple(place for place in recorded.places if place.message_id in ids) if recorded is not None else ()
    if places:
        say(f"rmqkit: cluster {_cluster_name(checked)} is not running any more; this is what the run itself found out")
        return LocationReport(places, len(ids - {place.message_id for place in places}))
    if isinstance(error, EngineError):
        raise error
    raise NotFoundError(
        f"cluster {_cluster_name(checked)} of this run is not running any more",
        hint="repeat the run: drill, chaos and a failing test look for lost messages before they take their cluster "
        "down. If you have copies of the stores, rmqkit.artifacts.store.read_store reads them",
    ) from error


def _recorded_locations(checked: Checked) -> LocationReport | None:
    """Return where the run found its lost messages, or None if it did not search for any."""
    try:
        return LocationReport.from_dict(checked.saved.summary["lost"])
    except (KeyError, TypeError, ValueError):
        return None


def _check_same_cluster(cluster: Cluster, checked: Checked | None, topic: str | None) -> None:
    """Raise UsageError if the run used another cluster, where every message would seem lost.

    If that is unknown, warn about a cluster that has none of the topics.
    """
    cluster_name = _cluster_name(checked)
    if cluster_name and cluster.run and cluster_name != cluster.run:
        raise UsageError(
            f"the run used cluster {cluster_name}, not {cluster.run}",
            hint=f"name it with --run {cluster_name}. If it is gone, only copies of its stores can tell: "
            "rmqkit.artifacts.store.read_store reads them",
        )
    topics = set(checked.saved.history.sent_to() if checked is not None else ()) | ({topic} if topic else set())
    if not topics:
        return
    try:
        cluster_topics = cluster.nameserver().topics()
    except RmqkitError:
        return  # brokers and files are asked in any case
    if topics.isdisjoint(cluster_topics):
        examples = ", ".join(sorted(topics)[:_MAX_TOPICS_SHOWN]) + (", …" if len(topics) > _MAX_TOPICS_SHOWN else "")
        where = cluster.run or cluster.namesrv_addr
        say(f"rmqkit: the NameServer of {where} knows none of the topics ({examples}): is this the right cluster?")


def _parse_stores(options: Sequence[str]) -> dict[str, Path]:
    """Parse ``n0=FOLDER`` options into a folder for each peer."""
    stores: dict[str, Path] = {}
    for option in options:
        peer, _, folder = option.partition("=")
        if not peer or not folder or not Path(folder).is_dir():
            raise UsageError(
                f"--store {option} is not BROKER=FOLDER with a folder that exists",
                hint="name a copy of the broker's storePathRootDir, for example --store n0=copies/n0",
            )
        stores[peer] = Path(folder)
    return stores
