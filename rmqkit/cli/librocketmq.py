"""The command ``install-librocketmq``."""

import sys
from typing import Annotated

import typer

from rmqkit.cli.output import EXIT_OK, show
from rmqkit.drivers.librocketmq import RELEASES, WHEEL, find_library, install_library


def install_librocketmq(
    *,
    python: Annotated[
        str | None, typer.Option(metavar="PATH", help="the Python that has the client (default: that of rmqkit)")
    ] = None,
) -> int:
    """Downloads Apache's wheel 0.5.0rc2 of that package with pip or uv, checks its hash, and puts its library into the
    client's folder. This library is from November 2019, and only for Linux on x86-64. If the client already finds a
    library, nothing is changed.
    """
    python = python or sys.executable
    existing = find_library(python)
    if existing:
        show([f"The client already has a library: {existing}. Nothing was changed."])
        return EXIT_OK
    library = install_library(python)
    show(
        [
            f"Installed {library}",
            f"This library is from November 2019 (Apache's wheel {WHEEL}), so it lacks the fixes of librocketmq 2.x.",
            f"To test with the library that you use in production, delete this file and install that one: {RELEASES}",
        ]
    )
    return EXIT_OK
