"""Progress and warnings are shown once, and the user's logging is left as it was."""

from __future__ import annotations

import logging

import pytest

from rmqkit.cli.progress import showing_progress
from rmqkit.logs import collect_warnings

logger = logging.getLogger("rmqkit.example")


def test_a_command_prints_each_line_once_on_standard_error(
    capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    with showing_progress():
        logger.debug("detail")
        logger.info("step")
        logger.warning("open port")
    logger.warning("later")
    out, err = capsys.readouterr()
    assert out == ""
    assert err.partition(" s] ")[2] == "step\nopen port\n"
    assert caplog.messages == ["later"]


@pytest.mark.parametrize("level", ["DEBUG", "ERROR"])
def test_the_summary_of_pytest_gets_the_warnings_at_any_log_level(level: str, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(level)
    notes: list[str] = []
    with collect_warnings(notes):
        logger.info("step")
        logger.warning("open port")
    logger.error("later")
    assert notes == ["open port"]
