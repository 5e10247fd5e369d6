"""``rmqkit doctor``: check configuration files."""

from __future__ import annotations

import glob
import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from rmqkit.cli.options import AsJson, ClientConfig, read_settings
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, EXIT_USAGE, show, show_json
from rmqkit.client.access import access_of
from rmqkit.errors import plural
from rmqkit.ops.diagnosis import Diagnosis, examine_paths, local_facts, network_facts
from rmqkit.ops.doctor import group_by_check
from rmqkit.ops.doctor.model import Check, ConfigFinding, Level
from rmqkit.transport.connect import NO_SECURITY

logger = logging.getLogger(__name__)


MAX_LOCATIONS: Final = 4


def doctor(
    paths: Annotated[
        list[Path],
        typer.Argument(help="a cluster.yaml, broker.conf files, a Compose file, a Kubernetes manifest, or a folder"),
    ],
    *,
    version: Annotated[
        str | None,
        typer.Option("--version", help="RocketMQ version of the brokers, such as 4.9.8; enables checks that need it"),
    ] = None,
    machine: Annotated[
        bool, typer.Option("--machine", help="also check the ports, disks and limits of this machine")
    ] = False,
    network: Annotated[
        bool, typer.Option("--network", help="also check whether brokers and NameServers can be reached")
    ] = False,
    host: Annotated[str | None, typer.Option("--host", help="name of this machine in the cluster.yaml")] = None,
    client_config: ClientConfig = None,
    as_json: AsJson = False,
) -> int:
    """Exit code: 0 if there are no errors, 1 if there are errors, 2 if a configuration could not be judged."""
    security = access_of(read_settings(client_config=client_config)) if network else NO_SECURITY
    diagnosis = examine_paths(
        [match for path in paths for match in _expand(path)],
        version=version,
        machine=local_facts if machine or host is not None else None,
        network=partial(network_facts, security=security) if network else None,
        host=host,
    )
    if as_json:
        show_json(_diagnosis_as_dict(diagnosis))
    else:
        for check, places in group_by_check([*diagnosis.findings, *diagnosis.advice]).items():
            show(_describe_check(check, places))
        show([f"not checked: {omission.subject}: {omission.detail}" for omission in diagnosis.omissions])
        logger.warning(_summary(diagnosis))
    if diagnosis.has(Level.ERROR):
        return EXIT_FAILED
    return EXIT_OK if diagnosis.healthy else EXIT_USAGE


def _expand(path: Path) -> list[Path]:
    """Return the files that match a pattern, or else the path itself. The shells of Windows do not expand patterns."""
    if path.exists():
        return [path]
    return sorted(map(Path, glob.glob(str(path)))) or [path]  # noqa: PTH207 - Path.glob refuses absolute patterns


def _describe_check(check: Check, places: Sequence[ConfigFinding]) -> list[str]:
    """Describe a failed check and its locations. Except for errors, only the first few locations are listed."""
    listed = places
    more = []
    if check.severity is not Level.ERROR and len(places) > MAX_LOCATIONS + 1:
        listed = places[:MAX_LOCATIONS]
        more = [f"    and {len(places) - MAX_LOCATIONS} more locations"]
    return [
        f"{check.severity}: {check.name}: {check.what}",
        *(f"    {finding.where}: {finding.detail}" for finding in listed),
        *more,
        f"    why: {check.why}",
        f"    fix: {check.fix}",
        "",
    ]


def _summary(diagnosis: Diagnosis) -> str:
    numbers = Counter(finding.check.severity for finding in diagnosis.findings)
    counts = [plural(numbers[Level.ERROR], "error"), plural(numbers[Level.WARNING], "warning")]
    unchecked = [f"{plural(numbers[Level.UNCHECKED], 'item')} above"] if numbers[Level.UNCHECKED] else []
    unchecked += (omission.subject for omission in diagnosis.omissions)
    inputs = {"file": len(diagnosis.files), "broker": diagnosis.brokers, "NameServer": diagnosis.nameservers}
    line = f"{', '.join(plural(count, noun) for noun, count in inputs.items())} read: {', '.join(counts)}"
    return f"{line}; not checked: {', '.join(unchecked)}" if unchecked else line


def _diagnosis_as_dict(diagnosis: Diagnosis) -> dict[str, object]:
    def plain(findings: Sequence[ConfigFinding]) -> list[dict[str, str]]:
        return [
            {
                "check": finding.check.name,
                "severity": finding.check.severity,
                "problem": finding.check.what,
                "location": finding.where,
                "detail": finding.detail,
                "consequence": finding.check.why,
                "fix": finding.check.fix,
            }
            for finding in findings
        ]

    return {
        "healthy": diagnosis.healthy,
        "files": list(diagnosis.files),
        "brokers": diagnosis.brokers,
        "nameservers": diagnosis.nameservers,
        "findings": plain(diagnosis.findings),
        "advice": plain(diagnosis.advice),
        "not_checked": [{"subject": omission.subject, "detail": omission.detail} for omission in diagnosis.omissions],
    }
