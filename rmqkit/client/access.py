"""Credentials and TLS options, read from the settings or from a client configuration file."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from rmqkit.client.protocol.frames import Credentials, Secret
from rmqkit.client.transport.connect import ClientSecurity, Tls, TlsVerification
from rmqkit.errors import UsageError, did_you_mean
from rmqkit.settings import Settings
from rmqkit.user_files import SETTINGS_MB, read_text


def access_of(settings: Settings) -> ClientSecurity:
    """Return the credentials and TLS options of these settings.

    Raises :class:`UsageError` for a file that cannot be used.
    """
    if settings.client_config is not None:
        return read_client_config(settings.client_config)
    password = settings.tls_key_password
    return _build_access(
        {
            "access_key": settings.access_key,
            "secret_key": settings.secret_key,
            "security_token": settings.security_token,
            "tls": settings.tls,
            "ca": settings.tls_ca,
            "certificate": settings.tls_cert,
            "key": settings.tls_key,
            "key_password": Secret(password) if password else None,
            "verify": settings.tls_verify,
            "server_name": settings.tls_server_name,
        }
    )


def _build_access(values: Mapping[str, Any]) -> ClientSecurity:
    """Create a :class:`ClientSecurity` from settings by name. Any TLS setting enables TLS, unless ``tls`` is False."""
    tls = {name: value for name, value in values.items() if value is not None}
    access_key = tls.pop("access_key", "")
    secret_key = tls.pop("secret_key", "")
    token = tls.pop("security_token", "")
    enabled = tls.pop("tls", bool(tls))
    credentials = Credentials(access_key, Secret(secret_key), Secret(token)) if access_key and secret_key else None
    return ClientSecurity(credentials=credentials, tls=Tls(**tls) if enabled else None)


SETTINGS: Final[Mapping[str, str]] = {
    "accessKey": "access_key",
    "secretKey": "secret_key",
    "securityToken": "security_token",
    "tls.enable": "tls",
    "tls.client.trustCertPath": "ca",
    "tls.client.certPath": "certificate",
    "tls.client.keyPath": "key",
    "tls.client.keyPassword": "key_password",
    "tls.client.authServer": "verify",
    "tls.client.serverName": "server_name",
}
"""The names are RocketMQ's own (AclUtils, TlsSystemConfig), except for ``tls.client.serverName``."""
_SERVER_SETTINGS: Final = ("tls.server.", "tls.test.mode.enable")
"""Server settings, which are ignored: RocketMQ has one tls.properties for servers and clients."""
_CHOICES: Final[Mapping[str, Mapping[str, object]]] = {
    "tls": {"true": True, "false": False},
    "verify": {**{mode: mode for mode in TlsVerification}, "true": TlsVerification.CA, "false": TlsVerification.NONE},
}
_SETTINGS_BY_LOWER_NAME: Final = {name.lower(): ours for name, ours in SETTINGS.items()}
_LINE: Final = re.compile(r"([^=:\s]*)\s*[=:]?(.*)")
_QUOTED: Final = re.compile(r"""(?P<mark>["'])(?P<text>.*?)(?P=mark)(\s+#.*)?""")


def read_client_config(path: str | Path) -> ClientSecurity:
    """Read a client configuration: ``name=value`` or ``name: value`` on each line, as in RocketMQ's conf/tools.yml.

    Relative paths are relative to the file's folder. Raises :class:`UsageError` that names the file and the line, but
    never shows a value that may be secret.
    """
    path = Path(path)
    text = read_text(path, limit_mb=SETTINGS_MB, hint="see docs/security.md for its format")
    values: dict[str, Any] = {}
    for number, line in enumerate(text.split("\n"), start=1):
        location = f"{path}:{number}"
        stripped = line.strip()
        if not stripped or stripped.startswith(("#", "!", "---", *_SERVER_SETTINGS)):
            continue
        name, value = _LINE.findall(stripped)[0]
        setting = _SETTINGS_BY_LOWER_NAME.get(name.lower())
        if setting is None:
            # Not even the name is shown: it may be the rest of a secret that an editor has wrapped.
            hint = did_you_mean(name, SETTINGS) or f"write `name=value`; known settings are {', '.join(SETTINGS)}"
            raise UsageError(f"{location}: unknown setting", hint=hint)
        if setting in values:
            raise UsageError(f"{location}: this setting occurs twice", hint="delete one of the two lines")
        # The value without quotes and without a trailing comment, as RocketMQ reads it from YAML.
        match = _QUOTED.fullmatch(value.strip())
        unquoted = match["text"] if match is not None else value.strip().split(" #", 1)[0].rstrip()
        values[setting] = _parse_value(setting, unquoted, location, path.parent) if unquoted else None
    if all(value is None for value in values.values()):  # rmqkit would connect without an account, and without TLS
        raise UsageError(f"{path} has no setting for a client", hint="see docs/security.md for its format")
    account = {name: values.get(SETTINGS[name]) for name in ("accessKey", "secretKey", "securityToken")}
    missing = [name for name in ("accessKey", "secretKey") if not account[name]]
    if any(account.values()) and missing:
        raise UsageError(f"{path}: {missing[0]} is missing", hint=f"add a line `{missing[0]}=…`")
    return _build_access(values)


def _parse_value(setting: str, text: str, location: str, folder: Path) -> Any:
    if choices := _CHOICES.get(setting):
        if text.lower() not in choices:
            raise UsageError(f"{location}: this value is not valid", hint=f"write one of {', '.join(choices)}")
        return choices[text.lower()]
    if setting == "key_password":
        return Secret(text)
    if setting not in ("ca", "certificate", "key"):
        return text
    file = folder / os.path.expanduser(text)  # noqa: PTH111 - pathlib raises for an unknown user
    if not file.is_file():
        raise UsageError(
            f"{location}: there is no file {file}", hint="relative paths are resolved from this file's folder"
        )
    return file
