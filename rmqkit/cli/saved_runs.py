"""The commands for finished runs: ``check``, ``report``, ``sql`` and ``locate``."""

from __future__ import annotations

import json
import logging
import math
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from itertools import count
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.artifacts.locate import LocationReport, MessageState
from rmqkit.artifacts.locate import locate as locate_messages
from rmqkit.artifacts.run_folder import (
    HISTORY,
    SERVICE_RESULTS,
    SavedRun,
    is_about_service,
    load,
    refuse_service_results,
    render_markdown,
)
from rmqkit.artifacts.saved_runs import recheck_run
from rmqkit.checks import Verdict, lost_ids
from rmqkit.cli.attach import connect
from rmqkit.cli.options import AsJson, ClusterOptions, Group, MaxOutage, Timeout, Verbose
from rmqkit.cli.output import EXIT_FAILED, EXIT_INCONCLUSIVE, EXIT_OK, show, show_json, table
from rmqkit.cli.verdict_output import (
    append_markdown,
    bug_lines,
    check_markdown_file,
    detail_lines,
    result_lines,
    show_marked,
    show_results,
)
from rmqkit.cluster.cluster import Cluster
from rmqkit.errors import EngineError, NotFoundError, RmqkitError, UsageError, marked_breaks
from rmqkit.history import load_history, query
from rmqkit.report import load_report, render_report
from rmqkit.report.trials import assessment_of, result_json, saved_results
from rmqkit.resources import refuse_links
from rmqkit.system.signals import sigterm_as_exception

logger = logging.getLogger(__name__)


RunPath = Annotated[Path, typer.Argument(metavar="DIR", help="folder of a run or a failed test, or a history file")]
_MAX_TOPICS_SHOWN = 3
_FAILURES = (
    MessageState.DATA_LOSS,
    MessageState.MISSING_ON_SOME,
    MessageState.NOT_DISPATCHED,
    MessageState.CONSUMER_MISSED,
)


# ---- check and report ------------------------------------------------------------------------------------------------


def check(
    path: RunPath,
    *,
    max_outage: MaxOutage = None,
    markdown: Annotated[
        Path | None, typer.Option(help="append the verdict to this Markdown file, such as $GITHUB_STEP_SUMMARY")
    ] = None,
    verbose: Verbose = False,
    as_json: AsJson = False,
) -> int:
    """Needs no cluster. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE."""
    check_markdown_file(markdown)
    if is_about_service(path):
        if max_outage is not None:
            raise UsageError("--max-outage does not apply to the result about a service", hint="leave it out")
        results = saved_results(load(path))
        assessment = assessment_of(results)
        show_results(results, assessment, as_json=as_json, markdown=markdown, is_saved=True)
        return assessment.status.exit_code
    checked = recheck_run(path, max_outage_s=max_outage)
    if as_json:
        show_json(checked.as_dict())
    else:
        lines = result_lines(checked.verdict, checked.timelines)
        lines += bug_lines(checked.known_bugs)
        if verbose:
            locations = _recorded_locations(checked.saved)
            lines += ["", checked.saved.title, *checked.saved.notes]
            lines += detail_lines(checked.verdict, checked.timelines, checked.outages, locations=locations)
        show_marked(lines)
    for remark in checked.remarks:
        logger.warning("rmqkit: %s", marked_breaks(remark))
    if markdown is not None:
        append_markdown(markdown, render_markdown(checked.verdict, checked.saved, remarks=checked.remarks))
    return checked.verdict.exit_code


def sql(
    path: RunPath,
    statement: Annotated[str, typer.Argument(metavar="QUERY", help='SQL, such as "select * from sends limit 5"')],
    *,
    as_json: AsJson = False,
) -> int:
    """Runs an SQL query with DuckDB. See docs/verdict.md for the tables."""
    if path.is_dir():
        refuse_links(path, HISTORY)
        if is_about_service(path):
            refuse_service_results(path)
    history = load_history(path / HISTORY if (path / HISTORY).is_dir() else path, incomplete_ok=True)
    names, rows = query(history, statement)
    if as_json:
        keys = _unique(names)
        show_json([_for_json(dict(zip(keys, row, strict=True))) for row in rows])
    else:
        show(table([names, *(["" if value is None else str(value) for value in row] for row in rows)]))
    return EXIT_OK


def _unique(names: Sequence[str]) -> list[str]:
    """Number the columns whose name is taken, as DuckDB does in a subquery: ``queue``, ``queue_1``."""
    unique: list[str] = []
    for name in names:
        if name in unique:
            numbered = (f"{name}_{number}" for number in count(1))
            unique.append(next(other for other in numbered if other not in (*names, *unique)))
        else:
            unique.append(name)
    return unique


def _for_json(value: object) -> object:
    """Replace what JSON does not have with text: NaN, infinity, and keys of other types."""
    if isinstance(value, dict):
        return {str(key): _for_json(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return list(map(_for_json, value))
    return json.dumps(value) if isinstance(value, float) and not math.isfinite(value) else value


def report(
    directory: Annotated[Path, typer.Argument(metavar="DIR", help="folder of a run or a failed test")],
    *,
    as_json: AsJson = False,
) -> int:
    """Writes index.html and its charts into the folder. Exit code: 0 PASSED, 1 FAILED, 3 INCONCLUSIVE."""
    saved_report = load_report(directory)
    if saved_report.verdict_remark:
        logger.warning("rmqkit: %s", marked_breaks(saved_report.verdict_remark))
    render_report(saved_report)
    saved = saved_report.saved
    data = None
    headline = "measured, without a verdict"
    code = EXIT_OK
    if SERVICE_RESULTS in saved.summary:
        results = saved_results(saved)
        assessment = assessment_of(results)
        data = result_json(results, assessment)
        headline = f"{assessment.status}: {assessment.reason}"
        code = assessment.status.exit_code
    elif saved_report.verdict is not None:
        data = saved_report.verdict.as_dict()
        headline = _headline(saved_report.verdict)
        code = saved_report.verdict.exit_code
    if as_json:
        show_json({"title": saved.title, "verdict": data, "page": str(saved_report.page)})
    else:
        show_marked([headline, f"report: {saved_report.page}"])
    return code


def _headline(verdict: Verdict) -> str:
    return marked_breaks(result_lines(verdict, ())[0])


# ---- locate ----------------------------------------------------------------------------------------------------------


def locate(
    ids: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ID]...", help="message ids (default: all lost messages of --history)"),
    ] = None,
    *,
    history: Annotated[Path | None, typer.Option(help="read the messages from this run folder or history file")] = None,
    store: Annotated[
        list[str] | None, typer.Option(metavar="n0=FOLDER", help="read this copy of a broker's store; repeatable")
    ] = None,
    topic: Annotated[str | None, typer.Option(help="topic of the messages, if they are not in --history")] = None,
    group: Group = None,
    cluster: ClusterOptions,
    limit: Annotated[int, typer.Option(help="ask the brokers about at most this many messages")] = 100,
    timeout: Timeout = None,
    as_json: AsJson = False,
) -> int:
    """Searches the log, the queues and the key index of every replica, even if its broker is down. Exit code: 0 if all
    messages are present or were deleted by retention, 1 if one is missing, 3 if the result is incomplete.
    """
    if limit < 1:
        raise UsageError(f"--limit {limit} is not positive", hint="for example --limit 100")
    if not ids and history is None:
        raise UsageError("there is nothing to look for", hint="give message ids, or --history")
    stores = _parse_stores(store or ())
    checked = recheck_run(history) if history is not None else None
    message_ids = list(ids or ())
    if checked is not None and not message_ids:
        message_ids = list(lost_ids(checked.saved.history, checked.thresholds))
        if not message_ids:
            _show_locations(LocationReport(()), as_json=as_json)
            logger.warning("rmqkit: %s", _headline(checked.verdict))
            return checked.verdict.exit_code
    settings = cluster.settings(timeout_s=timeout)
    saved = checked.saved if checked else None
    recorded_name = saved.about_cluster("name") if saved else ""
    with sigterm_as_exception(), ExitStack() as stack:
        try:
            target = stack.enter_context(connect(cluster, settings, default_name=recorded_name))
        except (NotFoundError, EngineError) as error:
            other_cluster = settings.namesrv or cluster.namespace or cluster.cluster_name not in (None, recorded_name)
            if other_cluster or saved is None or not recorded_name:
                raise
            locations = _recorded_locations_of(saved, message_ids, error, stores=stores)
        else:
            _check_store_names(target, group, stores)
            _check_same_cluster(target, saved, topic)
            sent = saved.history if saved else None
            locations = locate_messages(
                target, message_ids, sent, group=group, topic=topic or "", stores=stores, limit=limit
            )
    _show_locations(locations, as_json=as_json)
    if any(locations.of(kind) for kind in _FAILURES):
        return EXIT_FAILED
    return EXIT_INCONCLUSIVE if locations.of(MessageState.UNDECIDED) or locations.left_out else EXIT_OK


def _show_locations(locations: LocationReport, *, as_json: bool) -> None:
    if as_json:
        show_json(locations.as_dict())
    else:
        show_marked(locations.lines() or ["no message of this history is lost"])


def _check_store_names(cluster: Cluster, group: str | None, stores: Mapping[str, Path]) -> None:
    peer_ids = sorted(cluster.peer_set.named(group))
    unknown = stores.keys() - set(peer_ids)
    if unknown:  # it would be ignored
        raise UsageError(
            f"--store names {', '.join(unknown)}, which does not exist", hint=f"brokers: {', '.join(peer_ids)}"
        )


def _recorded_locations_of(
    saved: SavedRun, message_ids: Sequence[str], error: RmqkitError, *, stores: Mapping[str, Path]
) -> LocationReport:
    """Return the locations that the run recorded, because ``error`` prevents asking its cluster.

    Raises NotFoundError if the run recorded none, or ``error`` if no engine answers, because the cluster may be up.
    """
    recorded = _recorded_locations(saved) if not stores else None
    ids = set(message_ids)
    name = saved.about_cluster("name")
    places = tuple(place for place in recorded.places if place.message_id in ids) if recorded is not None else ()
    if places:
        logger.warning("rmqkit: cluster %s is no longer running; showing the locations that the run recorded", name)
        return LocationReport(places, len(ids - {place.message_id for place in places}))
    if isinstance(error, EngineError):
        raise error
    raise NotFoundError(
        f"cluster {name} of this run is no longer running",
        hint="repeat the run: drill, chaos and a failing test look for lost messages before they take their cluster "
        "down. If you have copies of the stores, rmqkit.read_store reads them",
    ) from error


def _recorded_locations(saved: SavedRun) -> LocationReport | None:
    """Return where the run found its lost messages, or None if it did not search for any."""
    try:
        return LocationReport.from_dict(saved.summary["lost"])
    except (KeyError, TypeError, ValueError):
        return None


def _check_same_cluster(cluster: Cluster, saved: SavedRun | None, topic: str | None) -> None:
    """Raise UsageError if the run used another cluster, where every message would seem lost.

    If that is unknown, warn about a cluster that has none of the topics.
    """
    recorded_name = saved.about_cluster("name") if saved else ""
    if recorded_name and cluster.name and recorded_name != cluster.name:
        raise UsageError(
            f"the run used cluster {recorded_name}, not {cluster.name}",
            hint=f"name it with --cluster {recorded_name}. If the cluster is gone, use copies of its stores: "
            "rmqkit.read_store reads them",
        )
    topics = set(saved.history.sent_to() if saved else ()) | ({topic} if topic else set())
    if not topics:
        return
    try:
        cluster_topics = cluster.nameserver().topics()
    except RmqkitError:
        return  # brokers and files are asked in any case
    if topics.isdisjoint(cluster_topics):
        examples = ", ".join(sorted(topics)[:_MAX_TOPICS_SHOWN]) + (", …" if len(topics) > _MAX_TOPICS_SHOWN else "")
        where = cluster.name or cluster.namesrv_addr
        logger.warning(
            "rmqkit: the NameServer of %s knows none of the topics (%s): is this the right cluster?", where, examples
        )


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
