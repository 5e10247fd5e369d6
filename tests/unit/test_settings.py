"""The precedence of settings, and errors that name the source of a value."""

from __future__ import annotations

from pathlib import Path

import pytest

from rmqkit.errors import UsageError
from rmqkit.settings import Settings


def test_options_override_environment_variables_and_the_ini_file() -> None:
    ini, environ, options = {"namesrv": "ini:1"}, {"RMQKIT_NAMESRV": "env:1"}, {"namesrv": "option:1"}
    assert Settings.read(environ={}, ini=ini).namesrv == "ini:1"
    assert Settings.read(environ=environ, ini=ini).namesrv == "env:1"
    assert Settings.read(environ=environ, ini=ini, options=options).namesrv == "option:1"


@pytest.mark.parametrize(
    ("sources", "text"),
    [
        ({"environ": {"RMQKIT_TIMEOUT": "soon"}}, "variable RMQKIT_TIMEOUT is 'soon': 'soon' is not a duration"),
        ({"environ": {"RMQKIT_TIMEOUT": "nan"}}, "environment variable RMQKIT_TIMEOUT is 'nan'"),
        ({"environ": {}, "options": {"timeout_s": 0}}, "option timeout is '0': Input should be greater than 0"),
        ({"environ": {}, "options": {"timeout_s": "1d"}}, "option timeout is '1d': Input should be less than 86400"),
        ({"environ": {}, "ini": {"timeout_s": "x"}}, "ini option rmq_timeout is 'x'"),
        ({"environ": {"RMQKIT_BUILD": "no"}}, "RMQKIT_BUILD is 'no': Input should be 'missing' or 'never'"),
        ({"environ": {"RMQKIT_REUSE": "maybe"}}, "RMQKIT_REUSE is 'maybe': Input should be a valid boolean"),
        ({"environ": {"RMQKIT_CA_BUNDLE": "/no"}}, "RMQKIT_CA_BUNDLE is '/no': Path does not point to a file"),
        ({"environ": {}, "options": {"maven_settings": "/no"}}, "option maven-settings is '/no'"),
    ],
)
def test_an_invalid_value_is_refused_with_its_source(sources: dict[str, dict], text: str) -> None:
    with pytest.raises(UsageError) as caught:
        Settings.read(**sources)
    assert text in str(caught.value)
    assert caught.value.hint


def test_the_machines_ca_bundle_is_used_for_builds(tmp_path: Path) -> None:
    bundle, other = tmp_path / "bundle.pem", tmp_path / "other.pem"
    bundle.touch()
    other.touch()
    assert Settings.read(environ={"SSL_CERT_FILE": str(bundle)}).ca_bundle == bundle
    environ = {"SSL_CERT_FILE": str(bundle), "RMQKIT_CA_BUNDLE": str(other)}
    assert Settings.read(environ=environ).ca_bundle == other


def test_a_wrong_ca_variable_of_another_tool_is_ignored(tmp_path: Path) -> None:
    """``requests`` also accepts a folder, and a stale SSL_CERT_FILE must not break a user's whole test suite."""
    bundle = tmp_path / "bundle.pem"
    bundle.touch()
    assert Settings.read(environ={"SSL_CERT_FILE": "/no/such", "REQUESTS_CA_BUNDLE": str(tmp_path)}).ca_bundle is None
    environ = {"SSL_CERT_FILE": "/no/such", "CURL_CA_BUNDLE": str(bundle)}
    assert Settings.read(environ=environ).ca_bundle == bundle


@pytest.mark.parametrize(("word", "meaning"), [("1", True), ("yes", True), ("ON", True), ("0", False), ("No", False)])
def test_flags_accept_the_usual_words(word: str, meaning: bool) -> None:
    assert Settings.read(environ={"RMQKIT_REUSE": word}).reuse is meaning


@pytest.mark.parametrize("text", ["120", "120s", "2m"])
def test_a_duration_means_the_same_in_every_source(text: str) -> None:
    assert Settings.read(environ={"RMQKIT_TIMEOUT": text}).timeout_s == 120
    assert Settings.read(environ={}, ini={"timeout_s": text}).timeout_s == 120
    assert Settings.read(environ={}, options={"timeout_s": text}).timeout_s == 120
