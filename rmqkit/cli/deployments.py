"""The commands for deployments to several hosts, which a ``cluster.yaml`` describes."""

from __future__ import annotations

import shlex
from collections import Counter
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import Annotated, Final

import typer

from rmqkit.cli.options import AsJson, ClientConfig, Engines, read_settings, timeout_option
from rmqkit.cli.output import EXIT_FAILED, EXIT_OK, EXIT_USAGE, say, show, show_json
from rmqkit.cli.status_table import show_overview
from rmqkit.client.access import access_of
from rmqkit.errors import StoppedError, UsageError, plural
from rmqkit.ops import kubernetes
from rmqkit.ops.deployment import read_deployment
from rmqkit.ops.diagnosis import Diagnosis, examine_paths, local_facts, network_facts
from rmqkit.ops.doctor import group_by_check
from rmqkit.ops.doctor.model import Check, ConfigFinding, Level
from rmqkit.ops.host_files import deployment_files, write_folder
from rmqkit.ops.rollout import STEP_TIMEOUT_S, DeployResult, roll_out
from rmqkit.ops.site import Overview, fetch_overview, open_site
from rmqkit.ops.upgrade import Upgrade
from rmqkit.runs.options import command_line
from rmqkit.spec.versions import open_port_risk
from rmqkit.transport.connect import NO_SECURITY

Spec = Annotated[Path, typer.Argument(metavar="SPEC", help="the cluster.yaml")]
DryRun = Annotated[bool, typer.Option("--dry-run", help="only print what would change")]
Pull = Annotated[
    bool, typer.Option("--pull", help="let each host pull the image from its registry, instead of copying it there")
]
Force = Annotated[bool, typer.Option("--force", help="overwrite output files that were changed by hand")]
DeployTimeout = Annotated[float, timeout_option(STEP_TIMEOUT_S)]


# ---- render ----------------------------------------------------------------------------------------------------------


def render(
    spec: Spec,
    *,
    output: Annotated[Path, typer.Option("--output", "-o", help="output folder, with a subfolder for each host")],
    target: Annotated[str, typer.Option("--for", help="hosts (Compose files) or kubernetes")] = "hosts",
    force: Force = False,
) -> int:
    """Each host gets a Compose file, a .env file, and one broker.conf per broker."""
    if target not in ("hosts", "kubernetes"):
        raise UsageError(f"--for {target} is unknown", hint="give one of hosts, kubernetes")
    plan = read_deployment(spec)
    if target == "kubernetes":
        write_folder(output, kubernetes.kubernetes_files(plan), force=force)
        servers = f"NameServers, for clients: {kubernetes.namesrv_addr(plan)}"
        create = f"kubectl create namespace {plan.deployment.name}"
        show([servers, create, f"kubectl apply -f {shlex.quote(str(output / kubernetes.FOLDER))}"])
    else:
        write_folder(output, deployment_files(plan), force=force)
        for host in plan.deployment.hosts:
            show([f"{output / host.name}: {host.address}, {', '.join(plan.services_on(host)) or 'nothing'}"])
    return EXIT_OK


# ---- doctor ----------------------------------------------------------------------------------------------------------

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
        paths,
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
        say(_summary(diagnosis))
    if diagnosis.has(Level.ERROR):
        return EXIT_FAILED
    return EXIT_OK if diagnosis.healthy else EXIT_USAGE


def _describe_check(check: Check, places: Sequence[ConfigFinding]) -> list[str]:
    """Describe a failed check and its locations. Except for errors, only the first few locations are listed."""
    listed = places if check.severity is Level.ERROR or len(places) <= MAX_LOCATIONS + 1 else places[:MAX_LOCATIONS]
    more = [f"    and {len(places) - len(listed)} more locations"] if len(listed) < len(places) else []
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


# ---- deploy ----------------------------------------------------------------------------------------------------------


def deploy(
    spec: Spec,
    *,
    engine: Engines = None,
    client_config: ClientConfig = None,
    output: Annotated[
        Path | None, typer.Option("--output", "-o", help="keep the generated files in this folder")
    ] = None,
    force: Force = False,
    dry_run: DryRun = False,
    pull: Pull = False,
    remove: Annotated[
        bool, typer.Option("--remove", help="remove processes that are no longer in the cluster.yaml; allow moves")
    ] = False,
    timeout: DeployTimeout = STEP_TIMEOUT_S,
    as_json: AsJson = False,
) -> int:
    """Copies the image to each host, starts what is missing or has changed, and waits until the cluster is healthy."""
    plan = read_deployment(spec)
    folder = None if dry_run else output
    security = access_of(read_settings(client_config=client_config, timeout_s=timeout))  # also checks --timeout
    say(f"note: the ports are open on all addresses of the hosts. {open_port_risk(plan.deployment.version)}")
    with open_site(plan, engines=engine, security=security, folder=folder, force=force) as site:
        try:
            result = roll_out(site, spec, pull=pull, remove=remove, dry_run=dry_run, timeout_s=timeout)
        except KeyboardInterrupt as error:
            raise StoppedError(
                "interrupted; processes already started on the hosts are still running",
                hint=f"`{command_line('status', spec)}` shows their state; `{command_line('deploy', spec)}` continues",
            ) from error
        state = fetch_overview(site, status=result.status)
    changes = [
        {"action": c.action.value, "host": c.host, "service": c.service, "reasons": c.reasons} for c in result.updates
    ]
    facts = {"changes": changes, "not_removed": [{"host": c.host, "service": c.service} for c in result.not_removed]}
    return _print_result(result, state, _deploy_summary(result), facts, as_json=as_json)


def _print_result(
    result: DeployResult, state: Overview, lines: Sequence[str], facts: Mapping[str, object], *, as_json: bool
) -> int:
    """Print the result of a deploy or an upgrade, and return the exit code."""
    if as_json:
        show_json({"dry_run": result.status is None, "image_targets": result.image_targets, **facts, **state.as_dict()})
    else:
        if result.status is not None:
            show_overview(state)
        show(lines)
    return EXIT_OK if result.status is None or state.status.healthy else EXIT_FAILED


def _deploy_summary(result: DeployResult) -> list[str]:
    if result.status is None:
        lines = [f"would copy the image to {host}" for host in result.image_targets]
        lines += [f"would change {change}" for change in result.updates]
        lines += [f"would leave {change}" for change in result.not_removed]
        return lines or ["nothing would change: everything matches the cluster.yaml"]
    lines = [f"still running: {change} (use --remove)" for change in result.not_removed]
    if result.updates or result.image_targets:
        return [*lines, f"{len(result.updates)} of {len(result.changes)} processes changed"]
    return [*lines, f"nothing changed: all {len(result.changes)} processes match the cluster.yaml"]


# ---- upgrade ---------------------------------------------------------------------------------------------------------


def upgrade(
    spec: Spec,
    *,
    version: Annotated[
        str | None,
        typer.Option("--version", help="new RocketMQ version; it is saved in the cluster.yaml after the upgrade"),
    ] = None,
    engine: Engines = None,
    client_config: ClientConfig = None,
    dry_run: DryRun = False,
    pull: Pull = False,
    allow_untested: Annotated[
        bool, typer.Option("--allow-untested", help="allow an untested pair of old and new versions in production")
    ] = False,
    timeout: DeployTimeout = STEP_TIMEOUT_S,
    as_json: AsJson = False,
) -> int:
    """Upgrades the NameServers, then the followers, then the leaders. Prints the plan and a command to roll back."""
    upgrade = Upgrade(spec, version, allow_untested=allow_untested, engines=tuple(engine or ()))
    security = access_of(read_settings(client_config=client_config, timeout_s=timeout))  # also checks --timeout
    with open_site(upgrade.deployment_plan, engines=engine, security=security) as site:
        try:
            review = partial(upgrade.review, dry_run=dry_run)
            result = roll_out(
                site,
                spec,
                pull=pull,
                dry_run=dry_run,
                timeout_s=timeout,
                spec_text=upgrade.text,
                review=review,
            )
        except KeyboardInterrupt as error:
            raise StoppedError(
                "interrupted; every broker keeps running its current version",
                hint=f"`{command_line('status', spec)}` shows the state; the same command continues"
                + (f", `{upgrade.rollback}` rolls back" if upgrade.rollback else ""),
            ) from error
        written = upgrade.save_version() if result.status is not None else False
        state = fetch_overview(site, status=result.status)
    lines = _upgrade_summary(upgrade, result, written=written)
    return _print_result(result, state, lines, upgrade.as_dict(), as_json=as_json)


def _upgrade_summary(upgrade: Upgrade, result: DeployResult, *, written: bool) -> list[str]:
    """Describe the result. ``written`` says whether the new version was written into the file."""
    plan, version = upgrade.upgrade_plan, upgrade.version
    if result.status is None:
        return [f"would copy the image to {host}" for host in result.image_targets] + plan.lines()
    first = "" if plan.updates else "nothing changed: "
    back = f"; to roll back: {upgrade.rollback}" if plan.updates and upgrade.rollback else ""
    file_note = [f"{upgrade.spec} names {version} now (before: {upgrade.original_version})"] if written else []
    return [f"{first}all processes run {version}{back}", *file_note]
