"""Access control (``plain_acl.yml``) and TLS. Specifications contain the paths of secrets, never the secrets."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, Final

from rmqkit.cluster.spec.versions import release
from rmqkit.errors import SpecError, without_secrets

ACL_PATH: Final = "/opt/rocketmq/conf/plain_acl.yml"
"""Brokers read ``conf/plain_acl.yml`` in ROCKETMQ_HOME (PlainPermissionLoader, PlainPermissionManager)."""
CERTIFICATE_PATH: Final = "/etc/rocketmq/tls/server.pem"
KEY_PATH: Final = "/etc/rocketmq/tls/server.key"
CA_PATH: Final = "/etc/rocketmq/tls/ca.pem"
SECRET_NAME: Final = re.compile(
    r"SECRET|PASSW|ACCESS_?KEY|TOKEN|CREDENTIAL|AuthenticationUser|socksProxyConfig|ExporterHeader", re.IGNORECASE
)
"""Matches the names of settings whose values must not be shown."""
HIDDEN: Final = "***"
_SECRET_KEY: Final = rf"(?=\w++ ?=)\w*(?:{SECRET_NAME.pattern})\w*(?:=| =(?!=))(?!\{{\}}(?![^\s,]))"
_WHOLE_SETTING: Final = re.compile(rf"((?:^|^--[\w-]+=| main - ){_SECRET_KEY})[^\r\n]+", re.IGNORECASE | re.MULTILINE)
"""Matches an argument, or a setting that a broker logs when it starts. Their values may contain anything."""
_SETTING_IN_TEXT: Final = re.compile(
    rf"""(?<![\w.-])({_SECRET_KEY})(?:"[^"\n]*"|'[^'\n]*'|\{{.{{0,2000}}\}}|[^\s,]+)""", re.IGNORECASE
)

PLAIN_ACL_REMOVED_IN: Final = (5, 3, 3)
"""The first release without ACL 1.0 (rocketmq PR #9363). Its brokers accept ``aclEnable=true``, and ignore it."""
RAFT_TLS_SINCE: Final = (5, 3, 2)
"""The first release known to use TLS between DLedger peers if ``tls.server.mode`` is ``enforcing``."""


def hide_secrets(text: str) -> str:
    """Hide passwords in JVM options and URLs, and the value after ``KEY=`` if it is a secret."""
    text = _WHOLE_SETTING.sub(rf"\1{HIDDEN}", without_secrets(text, login=f"{HIDDEN}@"))
    return _SETTING_IN_TEXT.sub(rf"\1{HIDDEN}", text)


class TlsMode(StrEnum):
    """Which connections a server accepts (TlsSystemConfig.tlsMode)."""

    PERMISSIVE = "permissive"
    """Plain text and TLS. This is RocketMQ's default, and lets you migrate clients to TLS one by one."""
    ENFORCING = "enforcing"
    """Only TLS. Plain connections are closed."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AclSpec:
    """Access control with plain_acl.yml. Every broker gets ``file`` and ``aclEnable=true``.

    ``file``: in a local cluster a file on this machine, which rmqkit copies into each container, readable by its broker
    only. On hosts it is a path on each host, which is mounted.
    ``account``: the access key that rmqkit uses; by default that of the first admin in the file.
    ``unlisted_peers``: allow a file whose globalWhiteRemoteAddresses do not contain the brokers. Without the fixes,
    followers then cannot copy topics and consumer offsets from their leader, and a failover loses them.
    """

    file: str
    account: str = ""
    unlisted_peers: bool = False

    def __post_init__(self) -> None:
        _check_path("acl.file", self.file)


@dataclass(frozen=True, slots=True, kw_only=True)
class TlsSpec:
    """TLS for all NameServers and brokers, and for connections between them.

    In a local cluster the files are on this machine, and rmqkit copies them into the containers. On hosts they are
    paths on each host, which are mounted.

    ``certificate`` (a PEM chain) and ``key`` (PKCS#8, not encrypted): those of the servers. By default each server
    generates a certificate when it starts (tls.test.mode.enable).
    ``ca``: the authority that signed the certificates. If it is set, brokers and rmqkit verify the certificates of
    servers; brokers never verify host names.
    ``mode``, ``nameserver_mode``: the modes of brokers and NameServers; by default both are the same.
    ``client_auth``: require client certificates that are signed by ``ca``. Servers check them on TLS connections only,
    so the mode ``permissive`` still accepts everybody in plain text.
    ``client_certificate``, ``client_key``: the certificate of rmqkit itself.
    """

    certificate: str = ""
    key: str = ""
    ca: str = ""
    mode: TlsMode = TlsMode.PERMISSIVE
    nameserver_mode: str = ""
    client_auth: bool = False
    client_certificate: str = ""
    client_key: str = ""

    def __post_init__(self) -> None:
        for name in ("certificate", "key", "ca", "client_certificate", "client_key"):
            if value := getattr(self, name):
                _check_path(f"tls.{name}", value)
        for certificate, key in (("certificate", "key"), ("client_certificate", "client_key")):
            if bool(getattr(self, certificate)) != bool(getattr(self, key)):
                first = f"tls.{certificate}"
                raise SpecError(f"{first} and tls.{key} go together", field=first, hint="give both files, or neither")
        for name in ("mode", "nameserver_mode"):
            value = getattr(self, name)
            if value and value not in tuple(TlsMode):
                raise SpecError(f"tls.{name}={value!r}", field=f"tls.{name}", hint="write permissive or enforcing")
        object.__setattr__(self, "mode", TlsMode(self.mode))
        if self.client_auth and not (self.certificate and self.ca):
            raise SpecError(
                "tls.client_auth without tls.certificate and tls.ca",
                field="tls.client_auth",
                hint="servers need the authority of their clients' certificates; in tls.test.mode they ask for none",
            )

    @property
    def nameserver_tls_mode(self) -> TlsMode:
        return TlsMode(self.nameserver_mode or self.mode)

    def java_opts(self, *, broker: bool) -> str:
        """Return the JVM options of a broker or NameServer, separated by spaces. They contain paths, but no secrets."""
        mode = self.mode if broker else self.nameserver_tls_mode
        options = [f"-Dtls.server.mode={mode.value}"]
        if self.certificate:
            options += [
                "-Dtls.test.mode.enable=false",
                f"-Dtls.server.certPath={CERTIFICATE_PATH}",
                f"-Dtls.server.keyPath={KEY_PATH}",
            ]
        if self.client_auth:
            options += [
                "-Dtls.server.need.client.auth=require",
                "-Dtls.server.authClient=true",
                f"-Dtls.server.trustCertPath={CA_PATH}",
            ]
        if broker:
            # Otherwise, a broker connects to others with TLS only if tls.server.mode=enforcing (BrokerStartup).
            options.append("-Dtls.enable=true")
            if self.certificate and self.ca:
                options += ["-Dtls.client.authServer=true", f"-Dtls.client.trustCertPath={CA_PATH}"]
        if self.client_auth:  # for NameServers, too: their controllers connect to each other
            options += [f"-Dtls.client.certPath={CERTIFICATE_PATH}", f"-Dtls.client.keyPath={KEY_PATH}"]
        return " ".join(options)

    def files(self) -> dict[str, str]:
        """Return the source of each file by its path in the container."""
        pairs = {CERTIFICATE_PATH: self.certificate, KEY_PATH: self.key, CA_PATH: self.ca}
        return {to: source for to, source in pairs.items() if source}


def requires_accounts(config: Mapping[str, str]) -> bool:
    """Return whether a broker.conf turns access control on: ACL 1.0 or ACL 2.0."""
    return _is_on(config, "aclEnable") or _is_on(config, "authenticationEnabled")


def check_access_control(acl: AclSpec | None, config: Mapping[str, str], *, version: str) -> None:
    """Reject accounts that a broker with the extra keys ``config`` would ignore. Raises :class:`SpecError`.

    The name of a branch or an image does not tell: see ``rmqkit.cluster.security.verify_access_control``.
    """
    if acl is not None and "aclEnable" in config:
        raise SpecError("aclEnable is in config although acl is set", hint="acl sets it: remove the key")
    only_plain_acl = _is_on(config, "aclEnable") and not _is_on(config, "authenticationEnabled")
    if (acl is not None or only_plain_acl) and (release(version) or ()) >= PLAIN_ACL_REMOVED_IN:
        raise SpecError(
            f"RocketMQ {version} ignores aclEnable and plain_acl.yml, so the cluster would be open to everybody",
            field="" if acl is None else "acl",
            hint="use 5.3.2 or earlier, such as 4.9.8. Later releases have only ACL 2.0: see docs/security.md",
        )


def _is_on(config: Mapping[str, str], key: str) -> bool:
    return config.get(key) == "true"


def check_enforcing(tls: TlsSpec | None, *, version: str) -> None:
    """Reject the mode ``enforcing`` for brokers of 4.x, which would never elect a leader. Raises :class:`SpecError`.

    DLedger's port is a NettyRemotingServer in the same JVM, so tls.server.mode also applies to it. But peers connect to
    it with ``new NettyClientConfig()``, which always uses plain text in 4.x (BrokerStartup only configures its own
    client). The port then closes these connections. In 5.3.2, NettyClientConfig follows the mode.
    """
    if tls is not None and tls.mode is TlsMode.ENFORCING and not raft_connects_with_tls(version):
        raise SpecError(
            f"tls.mode=enforcing with version {version!r}: its peers use plain text, so no leader is ever elected",
            field="tls.mode",
            hint="use tls.mode=permissive with tls.nameserver_mode=enforcing, or version 5.3.2 or later",
        )


def raft_connects_with_tls(version: str) -> bool:
    """Return whether DLedger peers of this version can connect if tls.server.mode is ``enforcing``."""
    return (release(version) or ()) >= RAFT_TLS_SINCE


def _check_path(field: str, value: str) -> None:
    if not value.startswith("/") or value.endswith("/") or any(mark in value for mark in ":\r\n\0$"):
        raise SpecError(
            f"{field}={value!r} is not the absolute path of a file",
            field=field,
            hint="start it with / and avoid ':' and '$', as in /etc/rocketmq/plain_acl.yml",
        )


MIN_KEY_LENGTH = 7
"""The minimum length of access and secret keys. Brokers do not start with shorter ones
(PlainPermissionLoader.buildPlainAccessResource)."""


@dataclass(frozen=True, slots=True)
class Account:
    """One account. Its ``repr`` does not contain the secret key."""

    access_key: str
    secret_key: str = field(repr=False)
    admin: bool = False


@dataclass(frozen=True, slots=True)
class AclFile:
    """The content of a plain_acl.yml, as read by PlainPermissionLoader (4.5.1) and PlainPermissionManager (4.9.8).

    ``listed`` are its globalWhiteRemoteAddresses. Clients with these addresses need no account and may do everything.
    """

    accounts: tuple[Account, ...]
    listed: tuple[str, ...] = ()

    @classmethod
    def parse(cls, text: str, *, where: str) -> AclFile:
        """Parse the text of a file; ``where`` is its name in errors.

        Raises :class:`SpecError` if a broker would not start with it. The error never contains a secret key.
        """
        # Every command imports this module, but few read such a file.
        import yaml  # noqa: PLC0415

        from rmqkit.cluster.spec.yaml_text import bounded_yaml  # noqa: PLC0415

        try:
            data = yaml.safe_load(bounded_yaml(text))
        except (yaml.YAMLError, ValueError) as error:  # ValueError: a date or number that does not exist
            mark = getattr(error, "problem_mark", None)
            line = f":{mark.line + 1}" if mark else ""
            raise SpecError(f"{where}{line} is not YAML", hint="fix the line's indentation or quoting") from None
        _refuse_misread_lines(text, where)
        if not isinstance(data, dict) or not data:
            raise SpecError(f"{where} has no settings", hint="a broker with aclEnable=true needs accounts in this file")
        listed = _parse_list(data, "globalWhiteRemoteAddresses", where)
        accounts = tuple(
            _parse_account(entry, f"{where}: accounts[{place}]")
            for place, entry in enumerate(_parse_list(data, "accounts", where))
        )
        return cls(accounts, tuple(str(address).strip() for address in listed if address is not None))

    def account(self, access_key: str) -> Account | None:
        """Return the account with this access key, or the first admin if the key is empty."""
        if access_key:
            return next((account for account in self.accounts if account.access_key == access_key), None)
        return next((account for account in self.accounts if account.admin), None)

    def allows(self, address: str) -> bool:
        """Return whether requests from this IPv4 address need no account."""
        return any(_matches(pattern, address) for pattern in self.listed)

    def unlisted(self, addresses: Iterable[str]) -> tuple[str, ...]:
        """Return the ``addresses`` that need an account."""
        return tuple(address for address in dict.fromkeys(addresses) if not self.allows(address))


_MISREAD: Final = {
    r"\d(\.\d{1,3}){3}/\d": ("RocketMQ cannot read a CIDR range", "write it as 10.0.0.* or 10.0.0.1-20"),
    r"(access|secret)Key: +(0[0-7]+|0x[\da-fA-F]+|\d+[._eE]\d+)\s*([,}]|$)": (
        "YAML would change this key, because it looks like a number",
        "put it in quotes",
    ),
}


def _refuse_misread_lines(text: str, where: str) -> None:
    for number, line in enumerate(text.splitlines(), 1):
        for pattern, (what, hint) in _MISREAD.items():
            if re.search(pattern, re.sub(r"(^|\s)#.*", "", line)):
                raise SpecError(f"{where}:{number}: {what}", hint=hint)


def _parse_list(data: dict[str, Any], key: str, where: str) -> list[Any]:
    value = data.get(key)
    if value is None:
        return []
    if not isinstance(value, list):
        raise SpecError(f"{where}: {key} is not a list", hint="write each entry after a dash")
    return value


def _parse_account(entry: Any, where: str) -> Account:
    if not isinstance(entry, dict):
        raise SpecError(f"{where} is not an account", hint="write accessKey: and secretKey: after the dash")
    named = f" (account {entry['accessKey']!r})" if isinstance(entry.get("accessKey"), str) else ""
    for name in ("accessKey", "secretKey"):
        value = entry.get(name)
        if value is None or len(str(value)) < MIN_KEY_LENGTH:
            raise SpecError(
                f"{where}: its {name} is {'missing' if value is None else 'too short'}{named}",
                hint=f"a broker does not start with a key of fewer than {MIN_KEY_LENGTH} characters",
            )
    for name in ("topicPerms", "groupPerms"):  # Permission.parseResourcePerms
        if any(len(re.findall("[^=]+", str(item))) != 2 for item in _parse_list(entry, name, where)):
            raise SpecError(
                f"{where}: an entry of its {name} is not NAME=PERMISSION{named}", hint="write it as orders=PUB|SUB"
            )
    return Account(str(entry["accessKey"]), str(entry["secretKey"]), entry.get("admin") is True)


def _matches(pattern: str, address: str) -> bool:
    """Match an IPv4 address like RemoteAddressStrategyFactory.getRemoteAddressStrategy."""
    if pattern in ("*", "*.*.*.*"):
        return True
    if pattern.endswith("}"):
        head, _, choices = pattern.removesuffix("}").partition("{")
        return address in {head + choice.strip() for choice in choices.split(",")}
    if "," in pattern:
        return address in {choice.strip() for choice in pattern.split(",")}
    parts = pattern.split(".")
    octets = address.split(".")
    if len(parts) != 4 or len(octets) != 4:
        return pattern == address
    for part, number in zip(parts, octets, strict=True):
        span = re.fullmatch(r"(\d+)-(\d+)", part.strip())
        if span is not None and number.isdigit() and int(span[1]) <= int(number) <= int(span[2]):
            continue
        if part.strip() not in ("*", number):
            return False
    return True
