"""The ACL and TLS files of a cluster, for its containers and for rmqkit's own client.

Before a container starts, it gets its own copies, which only the user of its process can read (mode 0400). Secrets
never appear in the Compose file, the environment, a command line or a label. The copies are removed with the
containers.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from rmqkit.errors import SpecError
from rmqkit.protocol.frames import Credentials, Secret
from rmqkit.spec.security import ACL_PATH, AclFile
from rmqkit.spec.spec import ClusterSpec, Topology
from rmqkit.transport.connect import Access, Tls, Verify

_HIDDEN = "***"
_WHOLE_FILE = re.compile(r"(plain acl conf data is :).*")


@dataclass(frozen=True, slots=True)
class SecretFile:
    """A secret file for the container of ``service``. Only the user ``uid`` can read it."""

    service: str
    path: str
    uid: int
    data: bytes = field(repr=False)


def secret_files(spec: ClusterSpec) -> tuple[SecretFile, ...]:
    """Return the secret files for each container of ``spec``. Raises :class:`SpecError` if a file cannot be used."""
    if spec.topology is not Topology.POD:
        return ()
    acl = b"" if spec.acl is None else _read("acl.file", spec.acl.file)
    if spec.acl is not None:
        _check_acl(spec, acl)
    tls = {} if spec.tls is None else {path: _read("tls", source) for path, source in spec.tls.files().items()}
    brokers = {spec.service_of(group, peer): peer.uid for group, peer in spec.all_peers()}
    users = {**{server.name: server.uid for server in spec.nameservers}, **brokers}
    files = [SecretFile(name, path, uid, data) for name, uid in users.items() for path, data in tls.items()]
    if spec.acl is not None:
        files += [SecretFile(name, ACL_PATH, uid, acl) for name, uid in brokers.items()]
    return tuple(files)


def access_for(spec: ClusterSpec) -> Access:
    """Return the credentials and TLS settings for ``spec``. Raises :class:`SpecError` if a file cannot be used."""
    credentials = None
    if spec.acl is not None:
        credentials = _credentials(_acl_file(spec.acl.file), spec.acl.account, spec.acl.file)
    return Access(credentials=credentials, tls=_tls(spec))


def secret_keys(spec: ClusterSpec | None) -> tuple[str, ...]:
    """Return the secret keys of a cluster's accounts, longest first, to redact them from logs.

    Brokers of 4.9.8 log the whole plain_acl.yml (PlainPermissionManager.load: "Broker plain acl conf data is").
    """
    if spec is None or spec.acl is None:
        return ()
    try:
        accounts = _acl_file(spec.acl.file).accounts
    except SpecError:  # removed since the start; the brokers have their copies
        return ()
    return tuple(sorted({account.secret_key for account in accounts}, key=len, reverse=True))


def redact(secrets: Sequence[str], text: str) -> str:
    """Replace ``secrets`` in the text of a log, and the whole plain_acl.yml if a broker logged it.

    The logged file may be an older one with other keys.
    """
    for secret in secrets:
        text = text.replace(secret, _HIDDEN)
    return _WHOLE_FILE.sub(rf"\1 {_HIDDEN}", text)


def _credentials(acl: AclFile, account: str, source: str) -> Credentials:
    entry = acl.account(account)
    if entry is None:
        raise SpecError(
            f"{source} has no account {account!r}" if account else f"{source} has no account with admin: true",
            hint="rmqkit needs an admin account to create topics: name one with AclSpec(account=…)",
        )
    return Credentials(entry.access_key, Secret(entry.secret_key))


def _tls(spec: ClusterSpec) -> Tls | None:
    tls = spec.tls
    if tls is None:
        return None
    return Tls(
        ca=Path(tls.ca) if tls.ca else None,
        certificate=Path(tls.client_certificate) if tls.client_certificate else None,
        key=Path(tls.client_key) if tls.client_key else None,
        verify=Verify.CA if tls.ca and tls.certificate else Verify.NONE,
    )


def _check_acl(spec: ClusterSpec, data: bytes) -> None:
    assert spec.acl is not None
    acl = AclFile.parse(data.decode("utf-8", "replace"), where=spec.acl.file)
    _credentials(acl, spec.acl.account, spec.acl.file)
    # In a pod, followers connect to the address that their leader advertises, and the connection comes from that
    # address too.
    unlisted = acl.unlisted(peer.host for _, peer in spec.all_peers())
    if unlisted and not spec.acl.unlisted_peers:
        raise SpecError(
            f"{spec.acl.file}: globalWhiteRemoteAddresses does not contain the brokers' own address: "
            f"{', '.join(unlisted)}",
            hint="add it: otherwise, followers cannot copy topics and consumer offsets, and a failover loses them; "
            "AclSpec(unlisted_peers=True) starts the cluster nevertheless",
        )


def _acl_file(path: str) -> AclFile:
    return AclFile.parse(_read("acl.file", path).decode("utf-8", "replace"), where=path)


def _read(what: str, path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as error:
        reason = error.strerror or type(error).__name__
        raise SpecError(f"{what}: {path} cannot be read: {reason}", hint="use a file on this machine") from None
