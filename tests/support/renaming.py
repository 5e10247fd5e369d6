"""Give the tables and columns of a test service other names."""

import codecs
import re
from collections.abc import Callable

STYLES = {"nonsense": "q{}", "log-like": "q{}_attempt_log"}


def renamer(source: str, style: str, *redis_keys: str) -> Callable[[str], str]:
    """Return a function that renames all that the source's table definitions name, wherever it occurs in a text."""
    schema = "\n".join(line for line in source.splitlines() if "primary key" in line.lower())
    tables = re.findall(r"(\w+) \(", schema)
    columns = re.findall(r"(?:\(|, (?:\d+ )?)([a-z_]+)", schema)
    assert tables
    # The attributes of a client's message keep their names.
    names = re.compile(rf"(?<!\)\.)(?<!message\.)\b({'|'.join([*tables, *columns, *redis_keys])})\b")
    return lambda text: names.sub(lambda name: STYLES[style].format(codecs.encode(name[0], "rot13")), text)
