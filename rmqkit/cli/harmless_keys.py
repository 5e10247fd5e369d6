"""The keys of broker.conf that rmqkit.toml may set. The file is untrusted, so only harmless keys are allowed."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import cache
from typing import Final

from rmqkit.resources import broker_keys

_NUMBER_OR_FLAG: Final = r"[+-]?[0-9]*\.?[0-9]+|(?i:true|false)"
_TEXT_KEYS: Final = {
    "brokerRole": r"[A-Z_]+",
    "defaultMessageRequestMode": r"[A-Z]+",
    "deleteWhen": r"[0-9;]+",
    "flushDiskType": r"[A-Z_]+",
    "messageDelayLevel": r"[0-9smhd ]+",
    "preferredLeaderId": r"[A-Za-z0-9;]+",
    "sendMessageThreadPoolNums": r"[0-9]{1,3}|auto",
    "storeType": r"[A-Za-z;]+",
}
_THREADS: Final = re.compile(r"Thread(s|Num|PoolNums)$")
_UNSAFE_NUMBERS_AND_FLAGS: Final = re.compile(r"filterServerNums|fetch\w+AddrBy\w+|\w+Port")
"""These start a shell script (FilterServerManager), ask another host for addresses, or open a port."""


def is_harmless_key(key: str, value: str) -> bool:
    """Return whether a key of broker.conf is known to name no code, path or address."""
    return key in _harmless_keys() and re.fullmatch(_harmless_keys()[key], value) is not None


@cache
def _harmless_keys() -> Mapping[str, str]:
    """Return the pattern for the values of each allowed key: RocketMQ's numbers and flags, and a few texts."""
    lists = re.findall(r"^(?:whole number|number|true or false):.*\n((?: .*\n)+)", broker_keys(), re.MULTILINE)
    keys = (key for key in " ".join(lists).split() if not _UNSAFE_NUMBERS_AND_FLAGS.fullmatch(key))
    return {key: "[0-9]{1,3}" if _THREADS.search(key) else _NUMBER_OR_FLAG for key in keys} | _TEXT_KEYS
