"""Rehearse an upgrade: a run whose steps replace each process with another version, and then go back."""

from __future__ import annotations

import logging
import re
import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from itertools import islice
from typing import Annotated, Any, Final

from rmqkit.cluster.backends.choice import build_if_missing, connect_backend
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.rolling import batch_push_objections, quorum_objections
from rmqkit.errors import UsageError
from rmqkit.faults import Schedule, Step
from rmqkit.faults.upgrade import Rollback, Upgrade
from rmqkit.replication import mode_of
from rmqkit.runs.execution import RunResult
from rmqkit.runs.options import Option, broker_keys, check_duration, declared_options
from rmqkit.runs.plan import RandomFaults, RunPlan
from rmqkit.runs.recorder import RunRecorder
from rmqkit.runs.start import new_cluster
from rmqkit.runs.trust import is_harmless_key
from rmqkit.spec.broker_conf import broker_config
from rmqkit.spec.rules import check_mode
from rmqkit.spec.spec import BROKER_OWNED_KEYS, NAMESERVER_OWNED_KEYS

logger = logging.getLogger(__name__)


_SET_BY_TEST_CLUSTER: Final = re.compile(
    "|".join([*BROKER_OWNED_KEYS, *NAMESERVER_OWNED_KEYS, r"brokerRole|slaveReadEnable|aclEnable|auth\w+Enabled"])
)
"""A test cluster assigns its own roles, has no accounts, and its followers must answer reads."""
_LONGEST_RANDOM_STEP_S: Final = 23


@dataclass(frozen=True, slots=True, kw_only=True)
class Rehearsal:
    """The options of ``rmqkit rehearse`` that choose its steps. Raises UsageError for an invalid value."""

    to: Annotated[str | None, Option("the version to upgrade to (required)")] = None
    rollback: Annotated[bool, Option("go back to the first version afterwards")] = True
    gap_s: Annotated[float, Option("time of undisturbed traffic before each replacement (default 3s)")] = 3.0
    faults: Annotated[str | None, Option("inject one of these faults after each broker; see docs/faults.md")] = None
    seed: Annotated[int | None, Option("seed for the random faults (default: a new one)")] = None

    def __post_init__(self) -> None:
        if not self.to:
            raise UsageError("--to is missing", hint="for example rmqkit rehearse --from 4.9.8 --to 5.3.2")
        check_duration("--gap", self.gap_s)
        if self.faults and self.seed is None:
            object.__setattr__(self, "seed", secrets.randbelow(2**31))

    def run(self, plan: RunPlan, own: Mapping[str, Any], **recording: Any) -> RunResult:
        """Start a cluster, rehearse the upgrade and judge the run. ``recording`` has arguments of ``RunRecorder``.

        ``own`` is as for :func:`with_own_settings`. Raises UsageError if no rolling upgrade is possible.
        """
        plan, spec_options = with_own_settings(plan, own)
        target = replace(plan, version=self.to).settings()
        _check_upgrade(plan, target.version, peers=spec_options.get("peers"))
        random = RandomFaults(seed=self.seed, faults=self.faults) if self.faults else None
        faults = random or Schedule((Step(Upgrade(target.version)),))
        recorder = RunRecorder(plan, faults, command="rehearse", **recording)
        new_cluster(replace(plan, version=self.to), faults)  # only for its checks
        starting = new_cluster(plan, faults, timer_wheel=True, **spec_options)

        @contextmanager
        def opening() -> Iterator[Cluster]:
            with connect_backend(target, target.version) as backend:
                build_if_missing(target, backend=backend)
            with starting as cluster:
                assert cluster.spec is not None
                keys = broker_config(cluster.spec, *cluster.spec.all_peers()[0]).items()
                added = [f"{key}={value}" for key, value in keys if _is_usable(key, value)]
                if own:
                    logger.warning(
                        "the test cluster also sets: %s", ", ".join(key for key in added if key not in plan.config)
                    )
                recorder.faults = Schedule(tuple(self._steps(cluster, plan, random)), self.seed)
                yield cluster

        return recorder.run(opening())

    def _steps(self, cluster: Cluster, plan: RunPlan, random: RandomFaults | None) -> Iterator[Step]:
        ways = [Upgrade(str(self.to)), *([Rollback(plan.settings().version)] if self.rollback else [])]
        faults: Iterator[Step] = iter(())
        if random is not None:
            enough = replace(random, duration_s=_LONGEST_RANDOM_STEP_S * len(ways) * len(cluster.peers))
            faults = iter(enough.draw(cluster, plan)[1].steps)
        for step in (Step(way, gap_s=self.gap_s, hold_s=0) for way in ways):
            yield from [step] * len(cluster.nameservers)
            for _ in cluster.peers:
                yield from (step, *islice(faults, 1))


def _check_upgrade(plan: RunPlan, version: str, *, peers: int | None) -> None:
    settings = plan.settings()
    check_mode(settings.mode, version=version)
    objections = [f"the cluster already starts with {version}"] if version == settings.version else []
    objections += quorum_objections(f"a {settings.mode} group", peers or mode_of(settings.mode).default_peers)
    objections += batch_push_objections((settings.version, version), {"all brokers": broker_keys(plan.config)})
    if objections:
        hint = "an upgrade needs two versions, and groups of three or more with --mode dledger or controller"
        raise UsageError(f"{settings.version} cannot be upgraded to {version}", details=objections, hint=hint)


def with_own_settings(plan: RunPlan, own: Mapping[str, Any]) -> tuple[RunPlan, dict[str, Any]]:
    """Return the completed plan, and further options of its cluster. Options that the plan sets override ``own``.

    ``own`` has arguments of ``ClusterSpec.local`` from a user's file. Of its keys, only those that a replay trusts are
    used, so the cluster gets none of the user's addresses, paths or classes.
    """
    options = dict(own)
    left_out = set[str]()
    for name in ("config", "nameserver_config"):
        options[name] = {key: value for key, value in own.get(name, {}).items() if _is_usable(key, value)}
        left_out |= own.get(name, {}).keys() - options[name].keys()
    if left_out:
        logger.warning("keys that the test cluster does not take from your file: %s", ", ".join(sorted(left_out)))
    given = {name: value for name, value in options.items() if name in declared_options(RunPlan)}
    options = {name: value for name, value in options.items() if name not in given}
    config = tuple(f"{key}={value}" for key, value in (given["config"] | broker_keys(plan.config)).items())
    return RunPlan(**{**given, **plan.changed(), "config": config}).complete(), options


def _is_usable(key: str, value: str) -> bool:
    return is_harmless_key(key, value) and not _SET_BY_TEST_CLUSTER.fullmatch(key)
