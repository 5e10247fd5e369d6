"""``rmqkit render``: generate the files of a deployment from its ``cluster.yaml``."""

import json
import shlex
from pathlib import Path
from typing import Annotated

import typer

from rmqkit.cli.output import EXIT_OK, show
from rmqkit.deployments import refusals
from rmqkit.deployments.cluster_yaml import read_deployment
from rmqkit.deployments.host_files import deployment_files, host_compose_files, write_folder
from rmqkit.deployments.kubernetes import manifests as kubernetes
from rmqkit.errors import UsageError


def render(
    spec: Annotated[Path, typer.Argument(metavar="SPEC", help="the cluster.yaml")],
    *,
    output: Annotated[Path, typer.Option("--output", "-o", help="output folder, with a subfolder for each host")],
    target: Annotated[str, typer.Option("--for", help="hosts (.env files for Compose) or kubernetes")] = "hosts",
    force: Annotated[bool, typer.Option("--force", help="overwrite output files that were changed by hand")] = False,
    allow_moves: Annotated[
        bool, typer.Option("--allow-moves", help="render a change of stores, addresses, ports, names, members or mode")
    ] = False,
) -> int:
    """Each host gets one .env file per broker group, for the Compose files in compose/."""
    if target not in ("hosts", "kubernetes"):
        raise UsageError(f"--for {target} is unknown", hint="use hosts or kubernetes")
    plan = read_deployment(spec)
    on_kubernetes = target == "kubernetes"
    refusals.check_start(plan, on_kubernetes=on_kubernetes)
    facts = refusals.placement(plan, on_kubernetes=on_kubernetes)
    if not allow_moves:
        refusals.check_placement(output, facts)
    files = kubernetes.kubernetes_files(plan) if on_kubernetes else deployment_files(plan) | host_compose_files(plan)
    refusals.check_keys(plan)
    write_folder(output, files | {refusals.PLACEMENT_FILE: json.dumps(facts, indent=1) + "\n"}, force=force)
    if on_kubernetes:
        servers = f"NameServers, for clients: {kubernetes.namesrv_addr(plan)}"
        create = f"kubectl create namespace {plan.deployment.name}"
        show([servers, create, f"kubectl apply -f {shlex.quote(str(output / kubernetes.FOLDER))}"])
    else:
        for host in plan.deployment.hosts:
            show([f"{output / host.name}: {host.address}, {', '.join(plan.services_on(host)) or 'nothing'}"])
    return EXIT_OK
