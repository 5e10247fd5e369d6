"""Upgrade a deployment: check the planned changes, and save the new version in its ``cluster.yaml``."""

from __future__ import annotations

import logging
import os
import shutil
from dataclasses import asdict
from pathlib import Path
from typing import Any

from rmqkit.errors import UsageError
from rmqkit.ops.changes import RolloutPlan, UpgradePlan, rollback_command
from rmqkit.ops.deployment import DeploymentPlan, Environment, load_deployment, read_text
from rmqkit.ops.doctor.parsers import read_properties
from rmqkit.replication import detect_replication
from rmqkit.resources import replacing
from rmqkit.spec.versions import with_version

logger = logging.getLogger(__name__)


class Upgrade:
    """An upgrade of a deployment: its cluster.yaml before and afterwards, and the plan."""

    upgrade_plan: UpgradePlan
    """Set by :meth:`review`, which every deploy calls before it returns."""

    def __init__(self, spec: Path, target: str | None, *, allow_untested: bool, engines: tuple[str, ...]) -> None:
        self.spec = spec
        self.allow_untested = allow_untested
        self.engines = engines
        self.original_text = read_text(spec)
        current = load_deployment(self.original_text, source=str(spec))
        self.original_version = current.deployment.version
        self.version = target or self.original_version
        if target is not None and current.deployment.image is not None:
            raise UsageError(
                f"{spec} names an image, {current.deployment.image}, which --version would not change",
                hint="change `version` and `image` there, then `rmqkit upgrade` without --version",
            )
        unchanged = self.version == self.original_version
        self.text = self.original_text if unchanged else with_version(self.original_text, self.version)
        self.file = spec.resolve()  # a link must stay a link
        if not unchanged and not all(os.access(path, os.W_OK) for path in (self.file, self.file.parent)):
            raise UsageError(
                f"{spec} cannot be written, but the upgrade must save the new version in it",
                hint="make it and its folder writable, or change `version` there yourself and leave --version out",
            )
        self.deployment_plan: DeploymentPlan = load_deployment(self.text, source=str(spec))
        self.rollback = ""

    def review(self, rollout: RolloutPlan, *, dry_run: bool) -> str:
        """Report the plan, and return rollback instructions. Raises UsageError if the upgrade is refused."""
        deployment = self.deployment_plan.deployment
        plan = self.upgrade_plan = UpgradePlan(deployment.name, self.version, rollout)
        self.rollback = rollback_command(plan, str(self.spec), preferred=(self.original_version,), engines=self.engines)
        for line in plan.lines() if not dry_run else ():
            logger.info(line)
        objections = plan.objections(
            group_sizes={group.name: len(group.peers) for group in self.deployment_plan.spec.groups},
            allow_untested=self.allow_untested,
            production=deployment.environment is Environment.PRODUCTION,
        )
        if objections:
            raise UsageError(
                f"{deployment.name} cannot be upgraded to {self.version}: nothing was changed",
                details=objections,
                hint="an upgrade only changes the version of a healthy deployment. Make other changes with `rmqkit "
                "deploy`, before or after the upgrade; a deploy also repairs a broken group",
            )
        if not self.rollback:
            return "tag the previous image with its name again, and upgrade to it"
        logger.info("to roll back at any time: %s", self.rollback)
        return f"`{self.rollback}`"

    def save_version(self) -> bool:
        """Write the new version into the file. Returns False if the file already has that version."""
        if self.text == self.original_text:
            return False
        # Read the file again: it may have changed in the meantime.
        text = with_version(read_text(self.spec), self.version, before=self.original_version)
        with replacing(self.file, mode=0o600) as unfinished:
            unfinished.write_text(text, encoding="utf-8")
            shutil.copymode(self.file, unfinished)
        return True

    def as_dict(self) -> dict[str, object]:
        """Return plain values for ``--json``."""
        plan = self.upgrade_plan
        return {
            "version": self.version,
            "old_versions": list(plan.old_versions),
            "steps": [[f"{c.service} on {c.host}" for c in batch.changes] for batch in plan.rollout.batches],
            "leaders": dict(plan.rollout.leaders),
            "version_pairs": [asdict(pair) for pair in plan.version_pairs],
            "rollback": self.rollback or None,
        }


def read_own_settings(path: Path) -> dict[str, Any]:
    """Read a ``cluster.yaml`` or ``broker.conf`` for a rehearsal, as arguments of ``ClusterSpec.local``.

    The keys in ``config`` and ``nameserver_config`` may still name the user's hosts and paths. Raises UsageError.
    """
    text = read_text(path)
    if path.suffix not in (".yaml", ".yml"):
        config = {key: setting.value for key, setting in read_properties(text, str(path))[0].items()}
        detected = detect_replication({"brokerRole": "ASYNC_MASTER", "dLegerSelfId": "n0", **config})
        assert detected is not None, "every broker with a role has a mode"
        mode, own = detected
        return {"mode": mode.name, "config": config, "peers": (len(own.peers) or None) if mode.has_raft else None}
    spec = load_deployment(text, source=str(path)).spec
    first = spec.groups[0]
    logger.warning("not taken from %s: hosts, ports, stores, names, memory, JVM options, image, acl and tls", path)
    if any((len(g.peers), g.peers[0].config) != (len(first.peers), first.peers[0].config) for g in spec.groups):
        logger.warning("every group gets the size and the keys of %s", first.name)
    return {
        **{name: getattr(spec, name) for name in ("version", "mode", "timing", "nameserver_config")},
        "config": {**spec.config, **first.peers[0].config},
        "groups": len(spec.groups),
        "peers": len(first.peers),
        "nameservers": len(spec.nameservers),
    }
