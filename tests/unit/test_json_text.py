"""The indentation of message bodies."""

import json

import pytest

from rmqkit.report.json_text import indent_json, without_escapes


def test_the_layout_is_the_usual_one() -> None:
    value = {"a": [1, {"b": None}, [], {}], 'c": [,\\': " {x,  y} "}
    assert indent_json(json.dumps(value)) == json.dumps(value, indent=2)


@pytest.mark.parametrize("text", ["", "a, b: [c]", '{"cut": [1, 2', pytest.param("[" * 60_000, id="deep")])
def test_other_text_is_unchanged(text: str) -> None:
    assert indent_json(text) == text


def test_deep_nesting_stays_small() -> None:
    assert len(indent_json("[" * 500 + "]" * 500)) < 50_000


@pytest.mark.parametrize("value", ["北京 😀 é", 'a "quote", a \\u5317 and a\nline', "\x00\u202e\ud800", '"\\'])
def test_decoding_escapes_keeps_the_value_and_reveals_only_printable_letters(value: str) -> None:
    decoded = without_escapes(json.dumps([value]))
    assert json.loads(decoded) == [value]
    assert decoded.isprintable()
    assert ("北京 😀 é" in decoded) == ("北" in value)


@pytest.mark.parametrize("text", [r"C:\u5317", r'{"cut off": "\u53', r'["\uZZZZ", "\u0022"]'])
def test_other_backslashes_stay(text: str) -> None:
    assert without_escapes(text) == text
