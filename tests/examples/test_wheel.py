"""Builds the wheel, and checks that its hints and its page on PyPI work for a user who has no checkout."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from email import message_from_string
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
LOST = ROOT / "tests" / "histories" / "failed-acknowledged-lost-whole-tail.jsonl"
CHECKOUT_PATH = re.compile(r"(?<![\w/.-])(?:docs|compose|examples|images|scripts|tests)/[\w./-]*\w")
RELATIVE_LINK = re.compile(r"\]\((?!https:)([^)#]*)")


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A folder with the unpacked wheel."""
    folder = tmp_path_factory.mktemp("wheel")
    subprocess.run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", folder], cwd=ROOT, check=True)
    (wheel,) = folder.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(folder / "site")
    return folder / "site"


def run_python(site: Path, *arguments: str) -> str:
    """Run Python with the wheel's rmqkit, outside the checkout. Returns all output."""
    environment = {**os.environ, "PYTHONPATH": str(site)}
    done = subprocess.run(
        [sys.executable, *arguments], cwd=site.parent, env=environment, capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


def texts_of(source: str) -> Iterator[str]:
    """Yield the strings of a module, without docstrings and SQL comments."""
    nodes = list(ast.walk(ast.parse(source)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield re.sub(r"-- .*", "", node.value)


def test_every_path_in_a_message_becomes_that_of_an_installed_file(site: Path) -> None:
    sources = [path for path in (site / "rmqkit").rglob("*.py") if not path.is_relative_to(site / "rmqkit" / "data")]
    texts = [text for path in sources for text in texts_of(path.read_text(encoding="utf-8"))]
    named = sorted({path for text in texts for path in CHECKOUT_PATH.findall(text)})
    assert {"docs/chaos.md", "scripts/make-base-image"} <= set(named)
    script = "import sys; from rmqkit.errors import installed_paths; print(*map(installed_paths, sys.argv[1:]))"
    assert run_python(site, "-c", script, *named).split() == [str(site / "rmqkit" / "data" / path) for path in named]
    assert not [text for text in texts if re.search(r"pip install '?\.", text)]


@pytest.mark.parametrize(
    ("arguments", "page"),
    [
        (["--help"], "README.md"),
        (["chaos", "--help"], "README.md"),
        (["load", "run", "--help"], "README.md"),
        (["report", "-v", str(LOST)], "verdict.md"),
        (["render", "cluster.yaml", "-o", "deploy"], "production.md"),
    ],
    ids=["help", "help of a command", "help of a subcommand", "verdict", "invalid file"],
)
def test_a_command_names_the_installed_page(site: Path, arguments: list[str], page: str) -> None:
    (site.parent / "cluster.yaml").write_text("name: orders\nhosts: [10.0.0.1]\ncolour: red\n", encoding="utf-8")
    assert str(site / "rmqkit" / "data" / "docs" / page) in run_python(site, "-m", "rmqkit", *arguments)


def test_the_examples_are_complete_and_have_no_build_output(site: Path) -> None:
    def files(folder: Path) -> set[Path]:
        return {path.relative_to(folder) for path in folder.rglob("*") if path.is_file()}

    output = {"target", "rmqkit-runs", "__pycache__", ".pytest_cache", ".ruff_cache", ".venv"}
    output |= {"shop.db", "shop.db-shm", "shop.db-wal"}
    sources = {path for path in files(ROOT / "examples") if output.isdisjoint(path.parts)}
    assert files(site / "rmqkit" / "data" / "examples") == sources


def test_the_script_that_a_hint_names_runs_without_a_checkout(site: Path) -> None:
    scripts = site / "rmqkit" / "data" / "scripts"
    sourced = re.findall(r'^\. .*\)/(\S+)"$', (scripts / "make-base-image").read_text(encoding="utf-8"), re.MULTILINE)
    assert sourced
    assert all((scripts / name).is_file() for name in sourced)


@pytest.mark.parametrize("name", ["README.md", "README.zh-CN.md"])
def test_the_links_of_the_installed_readme_work(site: Path, name: str) -> None:
    data = site / "rmqkit" / "data"
    targets = RELATIVE_LINK.findall((data / name).read_text(encoding="utf-8"))
    assert "docs/outage.svg" in targets
    assert not [target for target in targets if not (data / target).exists()]


def test_the_page_on_pypi_needs_no_checkout(site: Path) -> None:
    (metadata,) = site.glob("*.dist-info/METADATA")
    page = str(message_from_string(metadata.read_text(encoding="utf-8")).get_payload())
    assert "pip install 'rmqkit[api,audit,embedded,report]'\nrmqkit drill\n" in page
    assert "## Test your service" in page
    assert not RELATIVE_LINK.findall(page)
    assert not re.findall(r"!\[|<!--|/path/to/|pip install '?\.", page)
    named = set(CHECKOUT_PATH.findall(page)) - {"compose/.env"}  # the reader writes that one
    assert "docs/known-bugs.md" in named
    assert not [path for path in named if not (site / "rmqkit" / "data" / path).exists()]
