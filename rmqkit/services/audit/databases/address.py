"""The address of a database, and the kinds of database."""

from __future__ import annotations

import os
import re
import socket
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, NamedTuple
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.errors import DatabaseError
from rmqkit.services.audit import waits

LOCAL_HOSTS: Final = (LOOPBACK, "localhost", "::1")
_PASSWORD: Final = re.compile(r"(://[^:/]*:)(?!\d+(?:/[^@]*)?\?\w+=)(.*)@")
"""It does not match a port that is followed by options."""


class DatabaseKind(NamedTuple):
    """``name`` is also the module that has the class."""

    name: str
    class_name: str
    port: int = 0
    user: str = ""
    password_variable: str = ""


MYSQL: Final = DatabaseKind("mysql", "MySql", 3306, "root", "MYSQL_PWD")
POSTGRESQL: Final = DatabaseKind("postgresql", "PostgreSql", 5432, "postgres", "PGPASSWORD")
REDIS: Final = DatabaseKind("redis", "Redis", 6379, "", "REDISCLI_AUTH")
SQLITE: Final = DatabaseKind("sqlite", "Sqlite")
KINDS: Final = {
    "mysql": MYSQL,
    "mariadb": MYSQL,
    "postgresql": POSTGRESQL,
    "postgres": POSTGRESQL,
    "redis": REDIS,
    "rediss": REDIS,
    "sqlite": SQLITE,
}


@dataclass(frozen=True, slots=True)
class Address:
    """``name`` is the name of a database, a Redis number, or the path of a SQLite file."""

    scheme: str
    name: str
    host: str = ""
    port: int = 0
    user: str = ""
    password: str = field(default="", repr=False)
    tls: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)
    image: str = ""

    @property
    def kind(self) -> DatabaseKind:
        return KINDS[self.scheme.partition("+")[0]]

    @property
    def url(self) -> str:
        """The address with its login."""
        login = quote(self.user, safe="")
        if self.password:
            login += ":" + quote(self.password, safe="")
        return str(self).replace("://", f"://{login}@", 1) if login else str(self)

    def __str__(self) -> str:
        host = f"[{self.host}]" if ":" in self.host else self.host
        server = f"{host}:{self.port}" if host else ""
        return f"{self.scheme}://{server}/{self.name}"

    def is_vacant(self) -> bool:
        """Return whether this is a port of this machine on which nothing listens."""
        if self.host not in LOCAL_HOSTS:
            return False
        for host in (LOOPBACK, "::1"):
            try:
                socket.create_connection((host, self.port), timeout=waits.LONG_WAIT_S).close()
            except OSError:
                continue
            return False
        return True


def parse_address(url: str) -> Address:
    """Raises DatabaseError, which never shows the password."""
    scheme, _, rest = url.partition("://")
    kind = KINDS.get(scheme.partition("+")[0])
    if kind is SQLITE:
        if not re.fullmatch(r"/[^?]+", rest):
            hint = "write sqlite:///relative/path or sqlite:////absolute/path"
            raise DatabaseError("the address of a SQLite file needs three slashes, and no options", hint=hint)
        return Address(scheme, rest[1:])
    invalid = DatabaseError(
        "the address of a database is invalid",
        hint=f"write KIND://USER@HOST:PORT/NAME, without jdbc:, where KIND is one of {', '.join(KINDS)}",
    )
    # Otherwise a part of a password with @ or / would pass for the host, and appear in messages.
    url = _PASSWORD.sub(lambda match: f"{match[1]}{quote(unquote(match[2]), safe='')}@", url)
    try:
        parts = urlsplit(url)
        port = parts.port
    except ValueError:
        raise invalid from None
    name = unquote(parts.path[1:])
    if kind is None or port == 0 or not re.fullmatch(r"\d*" if kind is REDIS else "[^=]+", name):
        raise invalid
    options = dict(parse_qsl(parts.query))
    tls = {option: value for option, value in options.items() if option.startswith("ssl")}
    unknown = options.keys() - {"password", "image", "charset", *tls}
    if unknown:
        raise DatabaseError(f"the address of a database has an unsupported option: {min(unknown)}", hint="remove it")
    return Address(
        scheme,
        name or "0",
        host=parts.hostname or LOOPBACK,
        port=port or kind.port,
        user=unquote(parts.username or kind.user),
        password=unquote(parts.password or "") or options.get("password") or os.getenv(kind.password_variable) or "",
        tls=tls,
        image=options.get("image", ""),
    )
