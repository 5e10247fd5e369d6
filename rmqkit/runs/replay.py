"""Read a saved run, and repeat it on a new cluster."""

from __future__ import annotations

import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from rmqkit.artifacts.collect import SCHEDULE, SPEC
from rmqkit.artifacts.run_folder import SUMMARY, load, refuse_service_results
from rmqkit.cluster.backends.backend import DOCKER, PROCESS
from rmqkit.cluster.backends.choice import connect_backend
from rmqkit.cluster.ports import on_free_ports
from rmqkit.cluster.start import start_cluster
from rmqkit.drivers import GRPC
from rmqkit.errors import MachineError, SpecError, UsageError, marked_breaks
from rmqkit.faults import Schedule
from rmqkit.faults.schedule import read_schedule
from rmqkit.history import History
from rmqkit.load.official_clients import check_client
from rmqkit.runs.execution import RunResult
from rmqkit.runs.options import reject_cluster_options
from rmqkit.runs.plan import RunPlan
from rmqkit.runs.recorder import RunRecorder, Watch
from rmqkit.runs.trust import untrusted_settings
from rmqkit.settings import BUILD_NEVER, DEFAULT_VERSION
from rmqkit.spec.layout import LOOPBACK
from rmqkit.spec.security import HIDDEN
from rmqkit.spec.spec import ClusterSpec, Topology
from rmqkit.spec.versions import release
from rmqkit.system.platforms import join_command

logger = logging.getLogger(__name__)


def replay_run(
    directory: Path,
    *,
    folder: Path | None = None,
    history_folder: Path | None = None,
    argv: Sequence[str] = (),
    watch: Watch | None = None,
    trust: bool = False,
    **changes: Any,
) -> RunResult:
    """Repeat the saved run in ``directory`` on a new cluster, with the same settings, traffic and faults.

    ``changes`` replace fields of its ``RunPlan``, except those for a new cluster. The other arguments and the errors
    are those of ``run_plan``. Also raises UsageError if the folder does not say how to repeat the run, or if it
    has settings that could run code or reach files, such as JVM options. ``trust`` allows these settings.
    """
    replay = read_replay_plan(directory, changes, trust=trust)
    return replay.run(folder=folder, history_folder=history_folder, argv=argv, watch=watch)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplayPlan:
    """Everything that is needed to repeat a saved run."""

    command: str
    plan: RunPlan
    schedule: Schedule
    spec: ClusterSpec

    def run(self, **recording: Any) -> RunResult:
        """Repeat the run on free ports. ``recording`` has further arguments of :class:`RunRecorder`."""
        recorder = RunRecorder(self.plan, self.schedule, command=self.command, **recording)
        settings = replace(self.plan.settings(), build=BUILD_NEVER)  # a saved run must not choose code to build
        with on_free_ports(self.spec) as spec:
            return recorder.run(start_cluster(spec, settings=settings))


def read_replay_plan(directory: Path, changes: Mapping[str, Any], *, trust: bool = False) -> ReplayPlan:
    """Read the folder of a run, and warn if its version is now built from another commit.

    ``changes`` replace fields of its plan. Raises UsageError, or MachineError if the backend or the build is missing.
    """
    reject_cluster_options(RunPlan, changes, "a replay starts the saved one")
    refuse_service_results(directory)
    saved = load(directory, history=History())  # its operations are not needed, and may be millions
    command = str(saved.summary["command"])
    if command not in ("drill", "chaos", "rehearse"):
        raise UsageError(
            f"{directory} is from `{command}`, which cannot be replayed",
            hint="name the folder of a run of drill, chaos or rehearse",
        )
    hint = f"the command that wrote it: {join_command(saved.command)}"
    for name in (SPEC, SCHEDULE):
        if not (directory / name).is_file():
            raise UsageError(f"{directory} has no {name}", hint=hint)
    spec = _read_spec(directory / SPEC)
    try:
        plan = RunPlan.parse(saved.summary.get("options"))
    except UsageError as error:
        hint = "correct the file, or replay it with the version of rmqkit that wrote it"
        raise UsageError(f"{directory / SUMMARY} cannot be replayed: {error.what}", hint=hint) from error
    changes = {**_backend_of_environment(), **changes}
    plan = replace(plan, **changes).complete(new_cluster=False)
    schedule = read_schedule(directory / SCHEDULE)
    untrusted = [] if trust else untrusted_settings(spec, plan, schedule)
    if untrusted:
        raise UsageError(
            f"{directory} has settings that could run commands, reach files or other machines, or overload this one; "
            "nothing was started",
            details=untrusted,
            hint="if you made this run yourself or trust its author, add --trust; otherwise remove these settings from "
            f"{SPEC} and {SCHEDULE}",
        )
    try:
        with connect_backend(plan.settings(), spec.version) as backend:
            build = str(backend.build_info(spec.version, image=spec.image_ref))
    except MachineError as error:
        if not trust and spec.version != DEFAULT_VERSION and release(spec.version) is None:
            error.add_note(f"The saved run chose {spec.version}, which is not a release. A build runs its code.")
        if "backend" not in changes:
            error.add_note(f"The saved run used the backend {plan.backend}. To use another one, add --backend.")
        raise
    _check_driver(plan, spec)
    recorded = saved.about_cluster("build")
    if recorded and recorded != build:
        logger.warning("rmqkit: the run was recorded with %s; the new cluster runs %s", marked_breaks(recorded), build)
    return ReplayPlan(command=command, plan=plan, schedule=schedule, spec=spec)


def _check_driver(plan: RunPlan, spec: ClusterSpec) -> None:
    if plan.driver == GRPC and spec.proxy_port is None:
        raise UsageError("the grpc driver needs a proxy, and the cluster of the saved run has none")
    check_client(plan.driver, lambda: connect_backend(plan.settings(), spec.version))


def _backend_of_environment() -> dict[str, Any]:
    """Return the backend that the user asks for, as a change: a saved run must not choose to run outside containers."""
    name = os.environ.get("RMQKIT_BACKEND")
    return {"backend": name} if name in (DOCKER, PROCESS) else {}


def _read_spec(path: Path) -> ClusterSpec:
    """Read a saved specification without its address, which the backend chooses again."""
    try:
        spec = ClusterSpec.from_json(path.read_text(encoding="utf-8", errors="replace"))
        if HIDDEN in spec.to_json():
            logger.warning("rmqkit: %s has %s in place of a secret; if the brokers need it, put it back", path, HIDDEN)
        return spec.advertising(LOOPBACK) if spec.topology is Topology.LOCAL else spec
    except SpecError as error:
        raise UsageError(f"{path} is not the specification of a cluster: {error.what}", hint=error.hint) from error
