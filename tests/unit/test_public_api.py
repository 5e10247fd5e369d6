"""The names that ``import rmqkit`` offers."""

from __future__ import annotations

import runpy
import subprocess
import sys
from pathlib import Path

import rmqkit


def test_type_checkers_see_the_same_objects_as_programs() -> None:
    stub = runpy.run_path(str(Path(rmqkit.__file__).with_suffix(".pyi")))
    assert {name: stub[name] for name in stub["__all__"]} == {name: getattr(rmqkit, name) for name in rmqkit.__all__}


def test_importing_the_package_loads_none_of_its_modules() -> None:
    code = "import sys, rmqkit; print([name for name in sys.modules if name.startswith('rmqkit.')])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "[]\n"
