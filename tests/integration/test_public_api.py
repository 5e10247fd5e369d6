"""The names that ``import rmqkit`` offers."""

from __future__ import annotations

import re
import runpy
import subprocess
import sys
from pathlib import Path

import rmqkit
from rmqkit import faults

ROOT = Path(__file__).resolve().parents[2]
PAGE = (ROOT / "docs" / "api.md").read_text()
MODULES = re.findall(r"^\| `(rmqkit\.\w+)`", PAGE, re.MULTILINE)
TEXTS = {
    str(file.relative_to(ROOT)): file.read_text()
    for pattern in ("README*.md", "docs/*.md", "examples/**/*.py", "rmqkit/report/*.jinja")
    for file in ROOT.glob(pattern)
}
"""Everything that shows users how to use the API."""


def test_type_checkers_see_the_same_objects_as_programs() -> None:
    stub = runpy.run_path(str(Path(rmqkit.__file__).with_suffix(".pyi")))
    assert {name: stub[name] for name in stub["__all__"]} == {name: getattr(rmqkit, name) for name in rmqkit.__all__}


def test_importing_the_package_loads_none_of_its_modules() -> None:
    code = "import sys, rmqkit; print([name for name in sys.modules if name.startswith('rmqkit.')])"
    assert subprocess.check_output([sys.executable, "-c", code], text=True, timeout=60) == "[]\n"


def test_every_public_name_has_a_documented_use() -> None:
    """Public names are hard to remove, so a guide or an example must use it. The tables in api.md do not count."""
    texts = [re.sub(r"^\|.*", "", text, flags=re.MULTILINE) if text == PAGE else text for text in TEXTS.values()]
    # The first alternative skips other code blocks, such as the output of a command.
    pattern = r"```(?!python).*?```|```python(.*?)```|`([^`]+)`|from rmqkit import ([^\n]+)"
    code = " ".join(" ".join(groups) for text in texts for groups in re.findall(pattern, text, re.DOTALL))
    assert set(rmqkit.__all__) - set(re.findall(r"\w+", code)) - types_of_fixtures() == set()


def types_of_fixtures() -> set[str]:
    values = re.findall(r"Value: `(.+)`", (ROOT / "docs" / "reference" / "fixtures.md").read_text())
    assert values
    return set(re.findall(r"[A-Z]\w+", " ".join(values))) - {"AbstractContextManager", "Callable", "None"}


def test_the_types_of_all_fixtures_can_be_imported() -> None:
    assert types_of_fixtures() - {*rmqkit.__all__, *vars(faults)} == set()


def test_no_name_can_be_imported_in_two_public_ways() -> None:
    assert MODULES
    assert [(module, name) for module in MODULES for name in rmqkit.__all__ if defines(module, name)] == []


def defines(module: str, name: str) -> bool:
    return getattr(getattr(rmqkit, name), "__module__", "").startswith(module) and hasattr(sys.modules[module], name)


def test_documents_and_examples_import_only_public_names() -> None:
    imports = [
        (file, module, name)
        for file, text in TEXTS.items()
        for module, names in re.findall(r"from (rmqkit\S*) import ([\w, ]+)", text)
        for name in re.findall(r"\w+", names)
    ]
    assert imports
    assert [
        (file, module, name)
        for file, module, name in imports
        if not (name in rmqkit.__all__ if module == "rmqkit" else module in MODULES)
    ] == []
