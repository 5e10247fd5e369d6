"""The command line. ``main`` turns errors into one screen of text and an exit code."""

from __future__ import annotations

import errno
import io
import logging
import os
import sys
import traceback
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout

from rmqkit.cli.commands import HELP_OPTIONS, help_page
from rmqkit.cli.output import EXIT_BUG, EXIT_INTERRUPTED, EXIT_MACHINE, EXIT_OK, EXIT_USAGE, LossyStream, show
from rmqkit.cli.progress import showing_progress
from rmqkit.errors import RmqkitError
from rmqkit.system.signals import signals_deferred

logger = logging.getLogger(__name__)


def main(argv: Sequence[str] | None = None) -> int:
    """Run one command and return its exit code. A traceback is only shown for a bug."""
    _replace_closed_streams()
    _print_in_any_encoding()
    with (
        redirect_stdout(LossyStream(sys.stdout)) as output,
        redirect_stderr(LossyStream(sys.stderr)),
        showing_progress(),
    ):
        code = _run(list(sys.argv[1:] if argv is None else argv))
        output.flush()
        # A reader that has closed its pipe or its terminal does not want the result.
        if output.error is None or output.error.errno in (errno.EPIPE, errno.EIO):
            return code
        logger.error("rmqkit: the result cannot be written to standard output: %s", output.error.strerror)
        logger.error("What to do: is the disk full?")
        return EXIT_MACHINE


def _run(arguments: list[str]) -> int:
    try:
        if len(arguments) == 1 and arguments[0] in HELP_OPTIONS:
            show([help_page()])
            return EXIT_OK
        with signals_deferred():  # the import takes a moment, in which Ctrl-C must not be lost or end in a traceback
            from rmqkit.cli.app import run  # noqa: PLC0415
        try:
            return run(arguments)
        except RuntimeError as error:
            # Ctrl-C inside Condition.wait can leave its lock released, which raises "release unlocked lock".
            if isinstance(error.__context__, KeyboardInterrupt):
                raise error.__context__ from None
            raise
    except KeyboardInterrupt:
        logger.error("rmqkit: interrupted; everything that this command had started was removed")
        return EXIT_INTERRUPTED
    except RmqkitError as error:
        logger.error("\n".join([f"rmqkit: {error}", *getattr(error, "__notes__", ())]))
        return error.exit_code
    except Exception as error:  # noqa: BLE001 - Python's own exit code for it is 1, which means FAILED
        if isinstance(error, PermissionError) and error.filename is not None:
            # A folder that the user named may belong to another user.
            logger.error("rmqkit: %s: %s\nWhat to do: check its owner and permissions", error.filename, error.strerror)
            return EXIT_USAGE
        logger.error("%srmqkit: this is a bug in rmqkit; please report it with the lines above", traceback.format_exc())
        return EXIT_BUG


def _replace_closed_streams() -> None:
    """Discard the output for a stream that was closed at the start (``>&-``). Python sets such a stream to None."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:  # or a file of the run would get the stream's number
        os.set_inheritable(descriptor, True)  # noqa: FBT003
    os.close(descriptor)
    sys.stdout = sys.stdout or io.StringIO()
    sys.stderr = sys.stderr or io.StringIO()


def _print_in_any_encoding() -> None:
    """Print ``?`` for characters that the terminal's encoding lacks."""
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="replace")
