"""Collect a cluster's specification, status samples and logs during a run."""

import fnmatch
import json
import tarfile
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.samples import StatusSamples
from rmqkit.cluster.security import redact, secret_keys
from rmqkit.cluster.spec.security import HIDDEN, SECRET_NAME, hide_secrets
from rmqkit.cluster.spec.spec import NET_SERVICE
from rmqkit.errors import RmqkitError
from rmqkit.faults import Schedule
from rmqkit.resources import temp_prefix
from rmqkit.system.signals import signals_deferred

CONSOLE = "console.log"
LOG_PATTERNS = ("broker*.log", "namesrv*.log", "store*.log", "remoting.log", "pop.log", "gc*")
"""The log files to copy. The others contain watermarks, statistics and traffic."""
MAX_BYTES = 8 << 20
"""The number of bytes kept from the end of each log file."""
MAX_LINES = 20_000
"""The number of lines kept from the end of each console output."""


def copy_logs(cluster: Cluster, folder: Path) -> list[str]:
    """Copy the logs of every process to its own subfolder of ``folder``. Returns a line for each problem.

    ``console.log`` is the output of the process; the other files were written by RocketMQ and the JVM. Only the end of
    long files is kept. Secret keys of plain_acl.yml are removed, because brokers of 4.9 log the whole file.

    Does nothing for an attached cluster without a backend. For the hosts of a deployment it copies only the console
    output. Raises OSError if ``folder`` is not writable.
    """
    problems: list[str] = []
    if cluster.backend is None:
        return problems
    secrets = secret_keys(cluster.spec, cluster.security)
    for service in cluster.services:
        if service == NET_SERVICE:
            continue
        subfolder = folder / service
        subfolder.mkdir(parents=True)
        container = cluster.process_id_of(service)
        try:
            lines = cluster.backend.logs(container, tail=MAX_LINES)
            (subfolder / CONSOLE).write_text(redact(secrets, "\n".join(lines) + "\n"), "utf-8", "backslashreplace")
        except RmqkitError as error:
            problems.append(f"the console of {service} could not be read: {error.what}")
        try:
            for name, content in read_log_tails(cluster.backend.log_files(container)):
                text = redact(secrets, content.decode("utf-8", "surrogateescape"))
                (subfolder / name).write_bytes(text.encode("utf-8", "surrogateescape"))
        except (RmqkitError, tarfile.TarError) as error:
            reason = error.what if isinstance(error, RmqkitError) else str(error)
            problems.append(f"the log files of {service} could not be read: {reason}")
    return problems


def read_log_tails(files: Iterable[tuple[str, IO[bytes]]]) -> Iterator[tuple[str, bytes]]:
    """Return the name and the last bytes of each log file that is wanted and not empty."""
    for name, source in files:
        if not any(fnmatch.fnmatchcase(name, pattern) for pattern in LOG_PATTERNS):
            continue
        content = b""
        while chunk := source.read(1 << 20):
            content = (content + chunk)[-MAX_BYTES:]
        if len(content) == MAX_BYTES:  # the first line is incomplete, and may contain part of a secret
            content = content[content.find(b"\n") + 1 :]
        if content:
            yield name, content


SPEC = "spec.json"
SCHEDULE = "schedule.json"
STATUS = "status.jsonl"
LOGS = "logs"


@dataclass(slots=True)
class ArtifactCollector:
    """A folder for collected files; ``problems`` has a line for each file that could not be collected."""

    folder: Path
    problems: list[str] = field(default_factory=list)


@contextmanager
def collecting_artifacts(
    cluster: Cluster,
    collector: ArtifactCollector,
    *,
    schedule: Schedule | None = None,
    logs_wanted: Callable[[], bool] = lambda: True,
) -> Iterator[None]:
    """Collect files about a cluster while the block runs.

    Writes the specification and the schedule before the block, status samples during it, and logs after it if
    ``logs_wanted()`` returns True, even if the block fails. Problems are added to ``collector.problems``, never raised.
    """
    save_spec(cluster, collector, schedule=schedule)
    samples = StatusSamples(cluster, collector.folder / STATUS)
    try:
        with samples:
            yield
    finally:
        with signals_deferred():
            collector.problems += filter(None, [samples.problem])
            if logs_wanted():
                save_logs(cluster, collector)


def save_spec(cluster: Cluster, collector: ArtifactCollector, *, schedule: Schedule | None = None) -> None:
    """Write the cluster's specification without its secrets, if it is known, and the schedule."""
    try:
        if cluster.spec is not None:
            text = json.dumps(json.loads(cluster.spec.to_json(), object_hook=_without_secrets), indent=2) + "\n"
            (collector.folder / SPEC).write_text(text, encoding="utf-8")
        if schedule is not None:
            (collector.folder / SCHEDULE).write_text(schedule.to_json(), encoding="utf-8")
    except OSError as error:
        collector.problems.append(f"the specification could not be written: {error}")


def _without_secrets(settings: Mapping[str, Any]) -> dict[str, Any]:
    texts = {key: value for key, value in settings.items() if value and isinstance(value, str)}
    return {**settings, **{key: HIDDEN if SECRET_NAME.search(key) else hide_secrets(texts[key]) for key in texts}}


def save_logs(cluster: Cluster, collector: ArtifactCollector) -> None:
    """Copy the logs of every process into the collector's folder."""
    try:
        collector.problems += copy_logs(cluster, collector.folder / LOGS)
    except OSError as error:
        collector.problems.append(f"the logs could not be written: {error}")


@contextmanager
def artifact_folder() -> Iterator[ArtifactCollector]:
    """Create a temporary folder for the block. If the run is killed, the next run deletes the folder."""
    with tempfile.TemporaryDirectory(prefix=temp_prefix()) as folder:
        yield ArtifactCollector(Path(folder))
