"""Parsers of bodies that are not among the captured frames, and of JSON and Java properties."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from rmqkit.client.protocol import bodies
from rmqkit.client.protocol.bodies import parse_json, parse_json_tolerantly, parse_properties
from rmqkit.errors import WireError

PARSERS = [
    bodies.parse_cluster_info,
    bodies.parse_route,
    bodies.parse_topic_list,
    bodies.parse_topic_configs,
    bodies.parse_topic_stats,
    bodies.parse_queue_entries,
    bodies.parse_consumer_offsets,
    bodies.parse_subscription_groups,
    bodies.parse_kv_table,
    bodies.parse_raft_answer,
]
SHAPES = (
    b"",
    b"null",
    b"[]",
    b"5",
    b'"x"',
    b'{"brokerAddrTable":5}',
    b'{"brokerAddrTable":{"a":{}}}',
    b'{"clusterAddrTable":{"c":[1,"a"]}}',
    b'{"queueDatas":[{}]}',
    b'{"topicList":5}',
    b'{"topicConfigTable":{"T":{"perm":"x"}}}',
    b'{"offsetTable":{"T@g":5}}',
    b'{"offsetTable":{{"queueId":"x"}:{}}}',
    b'{"subscriptionGroupTable":{"g":[]}}',
    b'{"queueData":[{"physicSize":"x"}]}',
    b'{"table":[]}',
    b'{"code":"x"}',
    b'{"code":1,"peers":{"a":1,2:3}}',
)


@pytest.mark.parametrize("parse", PARSERS, ids=lambda parse: parse.__name__)
@pytest.mark.parametrize("body", SHAPES)
def test_an_unexpected_shape_gives_a_value_or_a_wire_error(parse: Callable[[bytes], object], body: bytes) -> None:
    with contextlib.suppress(WireError):
        parse(body)


scalars = st.none() | st.booleans() | st.integers() | st.floats(allow_nan=False) | st.text(max_size=12)
plain_objects = st.dictionaries(st.text(max_size=6), st.integers() | st.text(max_size=6), max_size=3)
# A key is a string, an integer or an object (as a tuple of items). fastjson writes the last two for Long and
# MessageQueue keys.
keys = st.text(max_size=6) | st.integers() | plain_objects.map(lambda item: tuple(sorted(item.items())))
values = st.recursive(
    scalars,
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(keys, inner, max_size=4),
    max_leaves=20,
)
blanks = st.sampled_from(["", " ", "\n", "\t "])


def write(value: Any, blank: str) -> str:
    """Serialize ``value`` like fastjson, which does not quote non-string keys."""
    if isinstance(value, dict):
        items = (f"{write_key(key, blank)}{blank}:{blank}{write(item, blank)}" for key, item in value.items())
        return "{" + blank + f"{blank},{blank}".join(items) + blank + "}"
    if isinstance(value, list):
        return "[" + blank + f"{blank},{blank}".join(write(item, blank) for item in value) + blank + "]"
    return json.dumps(value)


def write_key(key: Any, blank: str) -> str:
    return write(dict(key), blank) if isinstance(key, tuple) else json.dumps(key)


@given(values, blanks)
def test_fastjson_output_is_parsed(value: Any, blank: str) -> None:
    assert parse_json(write(value, blank)) == value


@given(values)
def test_the_fast_path_and_the_tolerant_parser_agree_on_standard_json(value: Any) -> None:
    text = json.dumps(value, skipkeys=True)
    assert parse_json(text) == parse_json_tolerantly(text) == json.loads(text)


@given(st.text(alphabet='{}[]:,"-0123456789eEtrufalsn\\ ', max_size=60) | st.text(max_size=60))
def test_any_text_gives_a_value_or_a_wire_error(text: str) -> None:
    with contextlib.suppress(WireError):
        parse_json(text)


@given(values, st.data())
def test_truncated_json_is_a_wire_error(value: Any, data: st.DataObject) -> None:
    text = write([value], "")
    cut = data.draw(st.integers(0, len(text) - 1))
    with pytest.raises(WireError):
        parse_json(text[:cut])


@pytest.mark.parametrize(
    "text",
    ["", " ", "{", "{0}", "{0:}", "{0:1,}", "[1,]", "[1 2]", '{"a" 1}', "{0:1}x", "nul", '"open', "{:1}", "[-]"],
)
def test_invalid_json_is_a_wire_error_that_shows_the_text(text: str) -> None:
    with pytest.raises(WireError, match="cannot be parsed"):
        parse_json(text)


@pytest.mark.parametrize("opening", ["[", "{0:", "{{"])
def test_endless_nesting_is_a_wire_error(opening: str) -> None:
    with pytest.raises(WireError, match="nested deeper"):
        parse_json(opening * 100_000)


def test_the_configuration_of_a_windows_broker_keeps_its_backslashes() -> None:
    config = {"storePathRootDir": "C:\\users\\tom\\", "brokerId": "0", "empty": "", "options": "a=b"}
    assert parse_properties("".join(f"{key}={value}\n" for key, value in config.items())) == config
