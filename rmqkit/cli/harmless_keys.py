"""The keys of broker.conf that rmqkit.toml may set. The file is untrusted, so only harmless keys are allowed."""

import re
from typing import Final

from rmqkit.cluster.spec.keys import type_of

_TEXT_KEYS: Final = {"preferredLeaderId": r"[A-Za-z0-9;]+", "storeType": r"[A-Za-z;]+"}
_THREADS: Final = re.compile(r"Thread(s|Num|PoolNums)$")
_UNSAFE_NUMBERS_AND_FLAGS: Final = re.compile(r"filterServerNums|fetch\w+AddrBy\w+|\w+Port")
"""These start a shell script (FilterServerManager), ask another host for addresses, or open a port."""


def is_harmless_key(key: str, value: str) -> bool:
    """Return whether a key of broker.conf is known to name no code, path or address. Its type must be checked."""
    if key in _TEXT_KEYS:
        return re.fullmatch(_TEXT_KEYS[key], value) is not None
    if type_of(key) == "text" or _UNSAFE_NUMBERS_AND_FLAGS.fullmatch(key):
        return False
    return not _THREADS.search(key) or re.fullmatch("[0-9]{1,3}|auto", value) is not None
