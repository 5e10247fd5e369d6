"""Warn about running brokers whose version or settings are known to lose messages or allow remote commands."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from rmqkit.clock import unix_s
from rmqkit.cluster.replication import DLEDGER
from rmqkit.cluster.spec.versions import VULNERABILITIES, in_ranges
from rmqkit.cluster.status import BrokerWarning, ClusterStatus, Findings
from rmqkit.drills.bugs.catalog import known_bugs
from rmqkit.errors import installed_paths

CERTIFICATE_WARNING_S: Final = 30 * 86400
ROLE_NOT_CHECKED: Final = (
    "brokerRole in broker.conf, because DLedger overwrites it. rmqkit's files set SLAVE; with any other value, a quick "
    "restart can lose messages (docs/known-bugs.md)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Risk:
    """A risk of brokers that have all of ``config``. ``releases`` and ``modes`` limit it as they do a known bug."""

    kind: str
    cause: str
    remedy: str
    releases: Sequence[str] = ()
    modes: Sequence[str] = ()
    config: Mapping[str, str] = field(default_factory=dict)
    fix: str = ""
    """The fix of docs/fixes.md that removes it."""

    def applies(self, release: tuple[int, ...] | None, mode: str, config: Mapping[str, str]) -> bool:
        if self.modes and mode not in self.modes:
            return False
        return in_ranges(release, self.releases) and self.config.items() <= config.items()


def _known_bug(name: str, *, fix: str = "", **config: str) -> Risk:
    bug = known_bugs()[name]
    remedy = f"{bug.workaround} See {bug.link}"
    return Risk(
        kind=name, cause=str(bug), remedy=remedy, releases=bug.releases, modes=bug.modes, config=config, fix=fix
    )


def _risks() -> Iterator[Risk]:
    for vulnerability in VULNERABILITIES:
        yield Risk(
            kind=vulnerability.id,
            cause=f"{vulnerability.effect} ({vulnerability.id}; fixed in {vulnerability.fixed_in})",
            remedy="Upgrade the brokers and NameServers. Until then, let only trusted machines reach their ports.",
            releases=vulnerability.releases,
        )
    yield _known_bug("lagging-peer-leads")
    yield _known_bug("damaged-queues")
    yield _known_bug("queue-ends-cut", recheckReputOffsetFromCq="false")
    yield _known_bug("delayed-skipped")
    yield _known_bug("forgotten-term", fix="UnsyncedFiles")
    yield replace(
        _known_bug("queues-not-rebuilt", fix="QueueGaps"),
        remedy="Run 4.9.8 with rmqkit's fixes, or keep RMQ_REBUILD_QUEUES=true, which the status cannot see.",
    )
    dledger_flush = Risk(
        kind="async-flush",
        cause="With ASYNC_FLUSH, a power failure of most replicas loses the last acknowledged messages",
        remedy="Run 4.9.8 with rmqkit's fixes and SYNC_FLUSH, or give the hosts separate power.",
        modes=["dledger"],
        config={"flushDiskType": "ASYNC_FLUSH"},
    )
    yield dledger_flush
    yield replace(
        dledger_flush,
        kind="sync-flush-ignored",
        cause="DLedger ignores SYNC_FLUSH, so a power failure of most replicas loses the last acknowledged messages",
        config={"flushDiskType": "SYNC_FLUSH"},
        fix="IgnoredSyncFlush",
    )
    yield Risk(
        kind="lost-at-failover",
        cause="With allAckInSyncStateSet=false, a failover loses the acknowledged messages that only the master has",
        remedy="Set `allAckInSyncStateSet=true`, and with three brokers also `minInSyncReplicas=2`.",
        modes=["controller"],
        config={"allAckInSyncStateSet": "false", "inSyncReplicas": "1"},
    )
    yield Risk(
        kind="slave-not-awaited",
        cause="With inSyncReplicas=1, a SYNC_MASTER acknowledges messages that no slave has",
        remedy="Run a slave, and set `inSyncReplicas=2`.",
        releases=["5.0.0.."],
        modes=["master-slave"],
        config={"brokerRole": "SYNC_MASTER", "inSyncReplicas": "1"},
    )
    yield Risk(
        kind="lost-at-power-failure",
        cause="An ASYNC_MASTER with ASYNC_FLUSH loses its last acknowledged messages in a power failure",
        remedy="Set `flushDiskType=SYNC_FLUSH`.",
        modes=["master-slave", "single"],
        config={"brokerRole": "ASYNC_MASTER", "flushDiskType": "ASYNC_FLUSH"},
    )


def _check_certificates(ends: Mapping[str, float | None]) -> Findings:
    if None in ends.values():
        yield "when the certificates expire, because they are not verified (tls.client.trustCertPath)"
    if soon := {at: end for at, end in ends.items() if end and end - unix_s() < CERTIFICATE_WARNING_S}:
        cause = f"the certificate expires in {(min(soon.values()) - unix_s()) / 86400:.1f} days"
        remedy = installed_paths('See "Renew the certificate" in docs/security.md')
        yield BrokerWarning("certificate-expires", tuple(sorted(soon)), cause, remedy)


def with_warnings(status: ClusterStatus, certificate_ends: Mapping[str, float | None]) -> ClusterStatus:
    """Add a warning for each risk to a status that has metrics, and list the brokers that could not be asked."""
    risks = {risk.kind: risk for risk in _risks()}
    affected = defaultdict(list)
    not_checked = []
    for group in status.groups:
        for view in group.peers:
            name = f"{group.name}/{view.peer.id}"
            release = view.runtime.release if view.runtime else None
            if release is None:
                unknown = "version" if view.config else "version and settings"
                reason = "no answer" if view.silence else view.broker_error
                not_checked.append(f"the {unknown} of {name} ({reason or 'not reported'})")
            for risk in risks.values():
                may_be_fixed = risk.fix and (not view.config or risk.fix in view.fixes)
                if risk.applies(release, status.mode, view.config) and not may_be_fixed:
                    affected[risk.kind].append(name)
    if not status.groups:
        not_checked.append("the version and settings of the brokers (none could be asked)")
    elif status.mode == DLEDGER.name:
        not_checked.append(installed_paths(ROLE_NOT_CHECKED))
    warnings = [
        BrokerWarning(kind, tuple(brokers), risks[kind].cause, risks[kind].remedy) for kind, brokers in affected.items()
    ]
    return status.with_findings([_check_certificates(certificate_ends), warnings, not_checked])
