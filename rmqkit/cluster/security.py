"""The ACL and TLS files of a cluster, for its containers and for rmqkit's own client, and a check that accounts work.

Before a container starts, it gets its own copies, which only the user of its process can read (mode 0400). Secrets
never appear in the Compose file, the environment, a command line or a label. The copies are removed with the
containers.
"""

import logging
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

from rmqkit.client.protocol.codes import RequestCode, ResponseCode, response_name
from rmqkit.client.protocol.frames import Command, Credentials, Secret
from rmqkit.client.request import is_access_refusal
from rmqkit.client.transport.connect import ClientSecurity, Tls, TlsVerification
from rmqkit.client.transport.pool import ChannelPool, Requester
from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.cluster.spec.security import (
    ACL_PATH,
    HIDDEN,
    MIN_KEY_LENGTH,
    SECRET_NAME,
    AclFile,
    AclSpec,
    TlsSpec,
    hide_secrets,
    requires_accounts,
)
from rmqkit.cluster.spec.spec import ClusterSpec, Topology
from rmqkit.errors import ClusterError, SpecError, TransportError, UsageError
from rmqkit.user_files import DATA_MB, read_bytes
from rmqkit.waiting import Pending, wait_until

logger = logging.getLogger(__name__)


_LOGGED_ACL_FILE = re.compile(r"(plain acl conf data is :).*")
_NOT_SECRET = ("", "true", "false", "{}", HIDDEN)


@dataclass(frozen=True, slots=True)
class SecretFile:
    """A secret file for the container of ``service``. Only the user ``uid`` can read it."""

    service: str
    path: str
    uid: int
    data: bytes = field(repr=False)


def secret_files(spec: ClusterSpec) -> tuple[SecretFile, ...]:
    """Return the secret files for each container of ``spec``. Raises :class:`SpecError` if a file cannot be used."""
    if spec.topology is not Topology.LOCAL:
        return ()
    if spec.acl is not None:
        _check_acl(spec.acl, hosts=[peer.host for _, peer in spec.all_peers()], has_fixes=spec.fixes)
    tls = {} if spec.tls is None else {path: _read("tls", source) for path, source in spec.tls.files().items()}
    brokers = {name: peer.uid for name, (_, peer) in spec.brokers().items()}
    users = {**{server.name: server.uid for server in spec.nameservers}, **brokers}
    files = [SecretFile(name, path, uid, data) for name, uid in users.items() for path, data in tls.items()]
    if spec.acl is not None:
        files += [SecretFile(name, ACL_PATH, uid, _read("acl.file", spec.acl.file)) for name, uid in brokers.items()]
    return tuple(files)


def security_for(spec: ClusterSpec) -> ClientSecurity:
    """Return the credentials and TLS settings for ``spec``. Raises :class:`SpecError` if a file cannot be used."""
    return ClientSecurity(
        credentials=_credentials(spec.acl) if spec.acl else None, tls=_tls(spec.tls) if spec.tls else None
    )


def verify_access_control(spec: ClusterSpec, security: ClientSecurity, *, timeout_s: float) -> None:
    """Check that each broker that should require an account refuses a request without one. Raises ClusterError.

    A warning is logged if their access control works, but admits this machine by its address.
    Raises WaitTimeoutError if a broker does not answer.
    """
    addresses = [
        peer.address for group, peer in spec.all_peers() if requires_accounts(broker_config(spec, group, peer))
    ]
    if not addresses:
        return
    # ACL 1.0 parses a heartbeat before it looks at the client's address (PlainAccessValidator.parse). So it refuses one
    # that is not JSON even from globalWhiteRemoteAddresses, whereas an open broker fails with another exception.
    read = Command.request(RequestCode.GET_BROKER_CONFIG)
    malformed = Command.request(RequestCode.HEART_BEAT, ext={"from": "rmqkit"}, body=b"access control check")
    with ChannelPool(security=replace(security, credentials=None)) as pool:
        admitting = [address for address in addresses if not _refuses(pool, address, read, timeout_s=timeout_s)]
        unprotected = [address for address in admitting if not _refuses(pool, address, malformed, timeout_s=timeout_s)]
    if unprotected:
        raise ClusterError(
            f"access control does not work in version {spec.version}: "
            f"{', '.join(unprotected)} answered a client that has no account",
            hint="plain_acl.yml and aclEnable need 5.3.2 or earlier, and authenticationEnabled needs 5.3.0 or later: "
            "see docs/security.md",
        )
    if admitting:
        logger.warning(
            f"clients on this machine need no account at {', '.join(admitting)}, "
            "because globalWhiteRemoteAddresses contains its address"
        )


def _refuses(pool: Requester, address: str, request: Command, *, timeout_s: float) -> bool:
    def probe() -> Command | Pending:
        try:
            answer = pool.request(address, request, timeout_s=min(timeout_s, 5.0))
        except TransportError as error:
            return Pending(error.what)
        return Pending(response_name(answer.code)) if answer.code == ResponseCode.SYSTEM_BUSY else answer

    label = f"{address} answers a client that has no account"
    return is_access_refusal(wait_until(probe, label=label, timeout_s=timeout_s))


def secret_keys(spec: ClusterSpec | None, security: ClientSecurity) -> tuple[str, ...]:
    """Return the secrets of a cluster's accounts and settings and of ``security``, longest first, to redact them.

    Brokers of 4.9.8 log the whole plain_acl.yml (PlainPermissionManager.load: "Broker plain acl conf data is").
    """
    keys = {security.credentials.secret_key.reveal()} if security.credentials else set()
    if spec is not None and spec.acl is not None:
        with suppress(SpecError):  # the file was removed, or exists only on the hosts
            keys |= {account.secret_key for account in _acl_file(spec.acl.file).accounts}
    if spec is not None:
        configs = spec.config, spec.nameserver_config, *(peer.config for group in spec.groups for peer in group.peers)
        values = (value.strip() for config in configs for key, value in config.items() if SECRET_NAME.search(key))
        keys |= {value for value in values if value.lower() not in _NOT_SECRET}
    return tuple(sorted(keys, key=len, reverse=True))


def redact(secrets: Sequence[str], text: str) -> str:
    """Replace ``secrets`` in the text of a log, secret settings, and the whole plain_acl.yml if a broker logged it.

    The logged file may be an older one with other keys.
    """
    for secret in secrets:
        if len(secret) >= MIN_KEY_LENGTH:
            text = text.replace(secret, HIDDEN)
        else:  # it may also be a part of ordinary words
            text = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", HIDDEN, text)
    return _LOGGED_ACL_FILE.sub(rf"\1 {HIDDEN}", hide_secrets(text))


def _credentials(acl: AclSpec) -> Credentials:
    entry = _acl_file(acl.file).account(acl.account)
    if entry is None:
        raise SpecError(
            f"{acl.file} has no account {repr(acl.account) if acl.account else 'with admin: true'}",
            hint="rmqkit needs an admin account to create topics: name one with AclSpec(account=…)",
        )
    return Credentials(entry.access_key, Secret(entry.secret_key))


def _tls(tls: TlsSpec) -> Tls:
    return Tls(
        ca=Path(tls.ca) if tls.ca else None,
        certificate=Path(tls.client_certificate) if tls.client_certificate else None,
        key=Path(tls.client_key) if tls.client_key else None,
        verify=TlsVerification.CA if tls.ca and tls.certificate else TlsVerification.NONE,
    )


def _check_acl(acl: AclSpec, *, hosts: Sequence[str], has_fixes: bool) -> None:
    _credentials(acl)
    file = _acl_file(acl.file)
    if has_fixes and file.account(""):  # brokers then know each other by an administrator's key
        return
    # In a local cluster, a follower's connection to its leader comes from the address that the leader advertises.
    unlisted = ", ".join(file.unlisted(hosts))
    if unlisted and not acl.unlisted_peers:
        raise SpecError(
            f"{acl.file}: globalWhiteRemoteAddresses does not contain the brokers' own address: {unlisted}",
            hint="add it: otherwise, followers cannot copy topics and consumer offsets, and a failover loses them; "
            "AclSpec(unlisted_peers=True) starts the cluster anyway",
        )


def _acl_file(path: str) -> AclFile:
    return AclFile.parse(_read("acl.file", path).decode("utf-8", "replace"), where=path)


def _read(what: str, path: str) -> bytes:
    try:
        return read_bytes(Path(path), limit_mb=DATA_MB, hint="use a file on this machine")
    except UsageError as error:
        raise SpecError(f"{what}: {error.what}", hint=error.hint) from None
