"""Where commands and environments have the address of a database."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from rmqkit.audit.databases.address import KINDS, MYSQL, POSTGRESQL, REDIS, Address


def server_pattern(address: Address, hosts: Iterable[str]) -> str:
    """Match HOST:PORT. A URL of the same kind may leave out the default port."""
    host = "|".join(re.escape(f"[{each}]" if ":" in each else each) for each in hosts)
    schemes = "|".join(scheme for scheme, kind in KINDS.items() if kind is address.kind)
    before = rf"(?<![\w.-])(?=(?:{host}):{address.port})"
    if address.port == address.kind.port:
        before += rf"|(?:{schemes})(?:\+\w+)?://(?:[^\s/@]*@)?"
    return rf"(?P<before>{before})(?:{host})(?::{address.port})?(?![\w.:@-])"


def path_pattern(name: str) -> str:
    """Match a whole path, as a word, a value, or the end of a URL."""
    path = Path(name)
    spellings = {name, str(path), str(path.absolute()), str(path.resolve())}
    if path.absolute().is_relative_to(Path.cwd()):
        spellings.add(str(path.absolute().relative_to(Path.cwd())))
    paths = "|".join(map(re.escape, spellings))
    return rf"""(?P<before>^|[\s='":]|:///?)(?:\./|\$PWD/)?(?:{paths})(?![\w./-])"""


def usual_variables(address: Address, rivals: Sequence[Address]) -> dict[str, str]:
    """Return the variables that frameworks read, unless they could also mean another database."""
    variables: dict[str, str] = {}
    if address.kind is REDIS and all(each.port == address.port for each in rivals):
        for prefix in ("SPRING_REDIS", "SPRING_DATA_REDIS"):
            variables |= {f"{prefix}_HOST": address.host, f"{prefix}_PORT": str(address.port)}
    if len(rivals) == 1:
        variables["REDIS_URL" if address.kind is REDIS else "DATABASE_URL"] = address.url
        if address.kind in (MYSQL, POSTGRESQL):
            scheme = "mariadb" if address.scheme == "mariadb" else address.kind.name
            variables["SPRING_DATASOURCE_URL"] = f"jdbc:{replace(address, scheme=scheme)}"
    return variables
