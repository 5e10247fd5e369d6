"""The keys of broker.conf and namesrv.conf and their types, from the table that the image's entrypoint uses too."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cache

from rmqkit import resources
from rmqkit.cluster.spec.versions import DLEDGER_BRANCH, release
from rmqkit.errors import SpecError, did_you_mean


@dataclass(frozen=True, slots=True)
class ValueType:
    """The values that RocketMQ can read for a key. The limits are ``-`` if there are none."""

    name: str
    lowest: str
    highest: str
    pattern: str
    description: str

    def accepts(self, value: str) -> bool:
        if not re.fullmatch(self.pattern, value):
            return False
        return self.lowest == "-" or float(self.lowest) <= float(value) <= float(self.highest)


@dataclass(frozen=True, slots=True)
class _Table:
    newest: tuple[int, ...]
    types: dict[str, ValueType]
    roles: dict[str, list[str]]


@cache
def _table() -> _Table:
    text = resources.broker_keys()
    named = {
        row[0]: ValueType(*row) for row in (re.split(" {2,}", line) for line in re.findall("(?m)^type +(.*)", text))
    }
    (newest,) = re.findall(r"(?m)^newest +(\S+)", text)
    table = _Table(release(newest) or (), {}, {})
    for name, roles, keys in re.findall(r"(?m)^keys +(\w+) +(.*)\n((?: .*\n)+)", text):
        table.types.update(dict.fromkeys(keys.split(), named[name]))
        table.roles.update(dict.fromkeys(keys.split(), roles.split()))
    return table


def type_of(key: str) -> str:
    """Return the name of a key's type, such as ``switch`` or ``int``. An unknown key has ``text``."""
    return _table().types[key].name if key in _table().types else "text"


def checked_value(field: str, key: str, value: str) -> str:
    """Return a value, with a switch in lower case. Raises SpecError if RocketMQ would ignore or misread it."""
    if re.fullmatch(r"""(["']).*\1""", value) or ("Path" in key and value.startswith(("~", "$"))):
        what = f"{field}: RocketMQ would take the {value[0]} as part of the value of {key}"
        raise SpecError(what, field=f"{field}.{key}", hint="write the value without quotes, and a path in full")
    if type_of(key) == "hours":
        value = re.sub(r"\s*;\s*", ";", value)
    kind = _table().types.get(key)
    if kind is not None and not kind.accepts(value):
        raise SpecError(
            f"{field}: {key}={value!r} is not a value that RocketMQ can read",
            field=f"{field}.{key}",
            hint=f"write {kind.description}",
        )
    return value.lower() if type_of(key) == "switch" else value


def check_keys(field: str, keys: Iterable[str], *, version: str, role: str = "broker") -> None:
    """Raise SpecError for a key that a ``broker`` or ``namesrv`` would ignore.

    A newer release, a branch or a checkout may have added keys, so it can have any.
    """
    number = release(version)
    if version != DLEDGER_BRANCH and (number is None or number > _table().newest):
        return
    for key in keys:
        if role not in _table().roles.get(key, ()):
            known = (name for name, roles in _table().roles.items() if role in roles)
            raise SpecError(
                f"{field}: {key!r} is not a known key of {role}.conf",
                field=f"{field}.{key}",
                hint=did_you_mean(key, known) or "check its spelling, or leave it out",
            )
