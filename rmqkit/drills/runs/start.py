"""Start the cluster that a plan describes, and do a whole run on it."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from rmqkit.cluster.backends.choice import connect_backend
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.options import broker_keys, reject_cluster_options
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.ports import FIRST_PORT
from rmqkit.cluster.replication import mode_of
from rmqkit.cluster.spec.spec import ClusterSpec
from rmqkit.cluster.spec.versions import DLEDGER_BRANCH, release
from rmqkit.cluster.start import start_cluster
from rmqkit.drills.load.official_clients import check_client
from rmqkit.drills.load.workloads import Pop, supported_workloads
from rmqkit.drills.runs.execution import RunResult
from rmqkit.drills.runs.plan import Faults, RandomFaults, RunPlan
from rmqkit.drills.runs.recorder import RunRecorder, Watch
from rmqkit.drivers import GRPC
from rmqkit.errors import UsageError
from rmqkit.faults import Schedule
from rmqkit.timing import FAST, STOCK


def run_plan(
    plan: RunPlan = RunPlan(),
    faults: Faults = None,
    *,
    cluster: AbstractContextManager[Cluster] | None = None,
    folder: Path | None = None,
    history_folder: Path | None = None,
    argv: Sequence[str] = (),
    watch: Watch | None = None,
) -> RunResult:
    """Start a cluster, inject faults under traffic, judge the run, and take the cluster down, as the commands do.

    ``faults`` is a ``Schedule`` or ``RandomFaults``; by default the leader is killed once. ``cluster``, such as
    ``attach_cluster(name)``, replaces the new cluster. The run is saved in the new ``folder``, with the command line
    ``argv``. Without a folder, only a run that did not pass is saved, below ``rmqkit-runs``. ``history_folder`` gets
    the history while it grows. Each step is logged. ``watch`` lets the commands print the result. Raises the errors of
    ``start_cluster`` and ``run_schedule``.
    """
    if cluster is not None:
        reject_cluster_options(RunPlan, plan.changed(), "--cluster names a running cluster")
    if plan.group and isinstance(faults, RandomFaults) and "groups" in faults.scopes:
        what = f"--scope {faults.scope} would hit other groups than --group {plan.group}"
        raise UsageError(what, hint="leave one of these options out")
    plan = plan.complete(new_cluster=cluster is None)
    recorder = RunRecorder(plan, faults, folder, history_folder, argv, watch)
    return recorder.run(cluster or new_cluster(plan, faults))


def new_cluster(plan: RunPlan, faults: Faults) -> AbstractContextManager[Cluster]:
    """Return a context manager that starts the cluster of a plan, with the disks and clocks that the faults need.

    Raises UsageError for a drill in a mode without elections, and for a message fault that does not fit the traffic.
    """
    settings = plan.settings()
    if faults is None and mode_of(settings.mode).no_election_reason:
        raise UsageError(
            f"a drill needs an election, and there is none in the mode {settings.mode}",
            hint=f"break such a cluster with `rmqkit chaos --mode {settings.mode}`",
        )
    if isinstance(faults, Schedule):
        planned = [step.fault for step in faults.steps]
    else:
        planned = [choice.create() for choice in faults.choices()] if faults else []
    plan.check_faults(planned)
    if plan.group:  # an unknown one is refused before a build and a start
        from_spec(ClusterSpec.local(base_port=FIRST_PORT, groups=plan.groups)).of(plan.group)
    # The timer wheel takes a fifth of the CPU time of a 5.x broker.
    defaults = {"timerWheelEnable": "false"} if settings.timing == FAST else {}
    # Any other branch counts as the newest version, until its brokers report theirs.
    version = (4, 5, 1) if settings.version == DLEDGER_BRANCH else release(settings.version) or (99,)
    config = {"enableDLegerCommitLog": str(mode_of(settings.mode).has_raft).lower(), **broker_keys(plan.config)}
    workloads = supported_workloads(plan.workload, version, config, driver=plan.driver)
    check_client(plan.driver, lambda: connect_backend(settings, settings.version))
    if plan.driver == GRPC:  # the proxy receives with POP
        defaults |= Pop.config
    for workload in workloads:
        defaults |= {**workload.config, **(workload.fast_config if settings.timing == FAST else {})}
    return start_cluster(
        settings=settings,
        if_supported={name: value for fault in planned for name, value in fault.spec_overrides.items()},
        config={**defaults, **broker_keys(plan.config, version=settings.version)},
        timing=settings.timing or STOCK,
        groups=plan.groups,
        nameservers=plan.nameservers,
        proxy=plan.driver == GRPC,
    )
