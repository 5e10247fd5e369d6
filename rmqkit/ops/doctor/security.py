"""Checks of access control, and of the published vulnerabilities of a version."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

from rmqkit.errors import SpecError
from rmqkit.ops.doctor.model import Checks, ConfigSnapshot, Occurrence, ProcessConfig, Setting, Source, group_by
from rmqkit.spec.security import PLAIN_ACL_REMOVED_IN, Account, AclFile
from rmqkit.spec.versions import vulnerabilities

checks: Final = Checks()
ACL_2_SINCE: Final = (5, 3, 0)
"""The first release with authenticationEnabled."""


def _published(snapshot: ConfigSnapshot) -> Iterator[tuple[Occurrence, bool]]:
    """Yield each vulnerability of each version once, and whether it applies to these settings."""
    places: dict[str, str] = {}
    for process in (*snapshot.containers, *snapshot.brokers, *snapshot.processes):
        if process.version:
            version = process.runtime.get("@version")
            places.setdefault(process.version, version.where if version else f"{process.filename}:{process.line}")
    if snapshot.given_version:
        places.setdefault(snapshot.given_version, "--version")
    with_acl = {broker.version for broker in snapshot.brokers if broker.flag("aclEnable")}
    for name, where in places.items():
        for each in vulnerabilities(name) or ():
            yield (where, f"{name}: {each}"), name in with_acl or not each.needs_acl


@checks.warning(
    "vulnerable-version",
    what="this version of RocketMQ has a published vulnerability",
    why="attacks on the ports of brokers and NameServers are public (advisories of the Apache Software Foundation)",
    fix="upgrade to a release with the fix; until then, let only trusted machines reach the ports",
)
def _vulnerable_version(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    return (occurrence for occurrence, applies in _published(snapshot) if applies)


@checks.advice(
    "vulnerable-with-acl",
    what="this version has a published vulnerability that matters only with access control",
    why="these files do not switch access control on, so everyone who reaches a broker is its administrator anyway",
    fix="before you rely on access control, upgrade to a release with the fix",
)
def _vulnerable_with_acl(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    return (occurrence for occurrence, applies in _published(snapshot) if not applies)


def reads_acl_file(broker: ProcessConfig) -> bool:
    """Return whether a broker takes its accounts from plain_acl.yml."""
    return broker.flag("aclEnable") and (broker.release or (0,)) < PLAIN_ACL_REMOVED_IN


@checks.error(
    "acl-ignored",
    what="access control is switched on with a key that this version ignores",
    why="the broker accepts every client. aclEnable and plain_acl.yml were removed in 5.3.3 (#9363), and "
    "authenticationEnabled was added in 5.3.0",
    fix="since 5.3.3, set authenticationEnabled, authorizationEnabled and their metadata providers; before 5.3.0, set "
    "aclEnable",
)
def _acl_ignored(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        has_acl_2 = broker.release is None or broker.release >= ACL_2_SINCE
        if not reads_acl_file(broker) and not (has_acl_2 and broker.flag("authenticationEnabled")):
            for key in filter(broker.flag, ("aclEnable", "authenticationEnabled")):
                yield broker.where(key), f"{key}=true has no effect in {broker.version}"


_ACL_2_NEEDS: Final = {
    "authentication": ("authenticationMetadataProvider",),
    "authorization": ("authenticationMetadataProvider", "authorizationMetadataProvider"),
}


@checks.error(
    "acl-incomplete",
    what="ACL 2.0 is switched on, but a key that it needs is missing",
    why="without a metadata provider, the broker exits when it starts or refuses every request "
    "(DefaultAuthenticationHandler, AclAuthorizationHandler). Without authentication, no password is checked",
    fix="set authenticationEnabled=true, and the two providers to org.apache.rocketmq.auth.authentication.provider."
    "LocalAuthenticationMetadataProvider and org.apache.rocketmq.auth.authorization.provider."
    "LocalAuthorizationMetadataProvider",
)
def _acl_incomplete(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        if broker.release is not None and broker.release < ACL_2_SINCE:
            continue
        for step, needs in _ACL_2_NEEDS.items():
            # A provider class of the user's own may need none of these.
            own = not broker.get(f"{step}Provider", "org.apache.rocketmq.").startswith("org.apache.rocketmq.")
            missing = [key for key in needs if not broker.get(key) and not own]
            missing += [] if broker.flag("authenticationEnabled") else ["authenticationEnabled=true"]
            if broker.flag(f"{step}Enabled") and missing:
                yield broker.where(f"{step}Enabled"), f"{step}Enabled=true without {' and '.join(missing)}"


@checks.warning(
    "acl-file-missing",
    what="aclEnable=true without your own plain_acl.yml",
    why="RocketMQ then uses its own file, whose accounts have the published password 12345678; 4.5.x exits without one "
    "(PlainPermissionLoader)",
    fix="put plain_acl.yml beside broker.conf, or mount it at /opt/rocketmq/conf/plain_acl.yml",
)
def _acl_file_missing(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        has_file = broker.acl or any(path.endswith("plain_acl.yml") for path in broker.files)
        if reads_acl_file(broker) and not has_file and not _compose_mounts_acl(snapshot, broker):
            yield broker.where("aclEnable"), "aclEnable=true"


def _compose_mounts_acl(snapshot: ConfigSnapshot, broker: ProcessConfig) -> bool:
    """Return whether the Compose file of a broker's host mounts a plain_acl.yml.

    In that case the broker runs in Docker, and the broker.conf that was rendered beside that file is unused.
    """
    return broker.source is Source.FILE and any(
        other.source is Source.CONTAINER
        and (other.host, other.get("dLegerGroup"), other.get("dLegerSelfId"))
        == (broker.host, broker.get("dLegerGroup"), broker.get("dLegerSelfId"))
        and any("plain_acl.yml" in path for path in other.files)
        for other in snapshot.brokers
    )


@checks.error(
    "acl-file-invalid",
    what="a broker does not start with this plain_acl.yml",
    why="it exits with an exception about AccessValidator, which does not name the account (#1379, #6630)",
    fix="correct the account; accessKey and secretKey need at least 7 characters",
)
def _acl_file_invalid(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker in snapshot.brokers:
        if broker.acl and reads_acl_file(broker):
            yield from acl_file_problems(broker.acl)


def acl_file_problems(file: Setting) -> Iterator[Occurrence]:
    """Yield the reason for which `rmqkit up` refuses a plain_acl.yml, if any."""
    try:
        AclFile.parse(file.value, where="plain_acl.yml")
    except SpecError as error:
        yield file.where, error.what


def _acl_files(snapshot: ConfigSnapshot) -> list[tuple[ProcessConfig, str, AclFile]]:
    """Return each broker that reads a valid plain_acl.yml, with the file's location and its content."""
    files = []
    for broker in snapshot.brokers:
        if broker.acl and reads_acl_file(broker):
            with suppress(SpecError):
                files.append((broker, broker.acl.where, AclFile.parse(broker.acl.value, where="")))
    return files


@checks.advice(
    "acl-without-admin",
    what="plain_acl.yml has no account with admin: true",
    why="only whitelisted addresses can then create topics and groups, and `rmqkit up --acl` refuses the file",
    fix="add an account with admin: true",
)
def _acl_without_admin(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    return ((where, "no admin") for _, where, acl in _acl_files(snapshot) if acl.account("") is None)


@checks.error(
    "acl-accounts-differ",
    what="replicas of one group have different accounts in plain_acl.yml",
    why="after a failover, the new leader refuses every client whose account it does not have (#1966, #3177)",
    fix="give all replicas the same file",
)
def _acl_accounts_differ(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for files in group_by(_acl_files(snapshot), lambda file: file[0].group):
        first: dict[str, tuple[str, Account]] = {}
        for _, where, acl in files:
            for account in acl.accounts:
                first.setdefault(account.access_key, (where.rpartition(":")[0], account))
        for _, where, acl in files:
            by_key = {account.access_key: account for account in acl.accounts}
            for key, (other, account) in first.items():
                if by_key.get(key) != account:
                    relation = "differs from that in" if key in by_key else "is missing; it is in"
                    yield where, f"access key {key} {relation} {other}"


@checks.error(
    "acl-peers-unlisted",
    what="globalWhiteRemoteAddresses of plain_acl.yml does not contain a peer of the group",
    why="followers copy topics and offsets without a signature, so they are refused. The group seems healthy, but the "
    "first failover loses both (BrokerOuterAPI)",
    fix="list the addresses of all brokers in every file; clients at these addresses need no account",
)
def _acl_peers_unlisted(snapshot: ConfigSnapshot) -> Iterator[Occurrence]:
    for broker, where, acl in _acl_files(snapshot):
        elected = broker.flag("enableDLegerCommitLog") or broker.flag("enableControllerMode")
        if not elected and broker.get("brokerRole") == "SLAVE":
            continue
        group = [other for other in snapshot.brokers if other.group == broker.group]
        peers = {other.get("brokerIP1") for other in group if elected or other.get("brokerRole") == "SLAVE"}
        # Peers whose files are not among the documents are known only by their Raft addresses.
        peers |= {peer.host for peer in broker.peers or ()}
        # The list is compared with the address from which a peer connects, which a container's name does not tell.
        peers -= {name for other in group if other.own_network for name in other.own_network.hostnames}
        if missing := acl.unlisted(sorted(peers - {"", broker.get("brokerIP1")})):
            yield where, f"{', '.join(missing)} not listed"
