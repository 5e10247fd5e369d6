"""The indentation of message bodies."""

import json

import pytest

from rmqkit.report.json_text import indent_json


def test_the_layout_is_the_usual_one() -> None:
    value = {"a": [1, {"b": None}, [], {}], 'c": [,\\': " {x,  y} "}
    assert indent_json(json.dumps(value)) == json.dumps(value, indent=2)


@pytest.mark.parametrize("text", ["", "a, b: [c]", '{"cut": [1, 2', pytest.param("[" * 60_000, id="deep")])
def test_other_text_is_unchanged(text: str) -> None:
    assert indent_json(text) == text


def test_deep_nesting_stays_small() -> None:
    assert len(indent_json("[" * 500 + "]" * 500)) < 50_000
