"""The names that ``import rmqkit`` offers."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys
from pathlib import Path

import rmqkit

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "api.md").read_text()


def test_type_checkers_see_the_same_objects_as_programs() -> None:
    stub = runpy.run_path(str(Path(rmqkit.__file__).with_suffix(".pyi")))
    assert {name: stub[name] for name in stub["__all__"]} == {name: getattr(rmqkit, name) for name in rmqkit.__all__}


def test_importing_the_package_loads_none_of_its_modules() -> None:
    code = "import sys, rmqkit; print([name for name in sys.modules if name.startswith('rmqkit.')])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "[]\n"


def test_the_api_page_lists_every_name() -> None:
    assert [name for name in rmqkit.__all__ if f"`{name}`" not in PAGE] == []


def test_documents_and_examples_import_only_public_modules() -> None:
    public = {"rmqkit", *re.findall(r"^\| `(rmqkit\.\w+)`", PAGE, re.MULTILINE)}
    files = [*ROOT.glob("README*.md"), *ROOT.glob("docs/*.md"), *ROOT.glob("examples/**/*.py")]
    imported = {
        (file.name, name) for file in files for name in re.findall(r"from (rmqkit\S*) import", file.read_text())
    }
    assert {(file, module) for file, module in imported if module not in public} == set()
