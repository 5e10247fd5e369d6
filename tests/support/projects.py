"""Runs ``rmqkit run`` in a copy of a project, so that no build output reaches the checkout."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

VERSION = "4.9.8"


def copy_project(source: Path, folder: Path) -> Path:
    """Copy a project into ``folder``, without the results of earlier runs."""
    return shutil.copytree(source, folder / source.name, ignore=shutil.ignore_patterns("target", "rmqkit-runs"))


def run_trials(
    project: Path, command: str, *, faults: str, exit_code: int, version: str = VERSION, **environment: str
) -> dict[str, Any]:
    """Run the command under ``faults``, which may be "none". Check the exit code, and return the trials by fault."""
    options = ["--backend", "process", "--version", version, "--json", "--markdown", "result.md"]
    options += ["--report", "report", *([] if faults == "none" else ["--faults", faults])]
    done = subprocess.run(
        [sys.executable, "-m", "rmqkit", "run", *options, "--", *command.split()],
        cwd=project,
        env=os.environ | environment,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert done.stdout, f"rmqkit run exited with code {done.returncode} and no result"
    print((project / "result.md").read_text(encoding="utf-8"))
    assert done.returncode == exit_code
    return {trial["name"]: trial for trial in json.loads(done.stdout)["trials"]}


def notes_of(trial: dict[str, Any]) -> set[str]:
    """Return the kinds of the notes on the clients in a trial's first attempt."""
    return {note["kind"] for note in trial["attempts"][0]["clients"]["notes"]}
