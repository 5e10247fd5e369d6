"""Checks which packages import which, and that some of them do no I/O.

It parses the sources instead of importing them. A package here is a folder or a module directly in ``rmqkit/``. Imports
inside functions and under TYPE_CHECKING count, too.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

import pytest

from rmqkit.cli.commands import COMMANDS

PACKAGE = Path(__file__).resolve().parent.parent / "rmqkit"

DIRECT: Mapping[str, frozenset[str]] = {
    package: frozenset(below.split())
    for package, below in {
        "errors": "",
        "waiting": "errors",
        "resources": "errors",
        "settings": "errors",
        "signals": "",
        "history": "errors resources signals",
        "protocol": "errors",
        "timing": "errors",
        "transport": "errors waiting resources protocol",
        "client": "errors waiting settings history protocol transport",
        "interceptor": "client",
        "replication": "timing client",
        "spec": "replication",
        "cluster": "errors waiting resources settings spec client interceptor",
        "ops": "bugs spec cluster",
        "drivers": "spec cluster",
        "faults": "spec cluster history checks",
        "load": "client history drivers",
        "checks": "errors history protocol",
        "bugs": "spec checks",
        "artifacts": "bugs cluster faults load checks",
        "runs": "settings artifacts",
        "services": "runs",
        "report": "services",
        "testcontainers": "services",
        "api": "services",
        "fixtures": "ops report",
        "cli": "api ops report",
        "__main__": "cli",
        "__init__": "",
    }.items()
}
"""Each package, and packages that it may import. It may also import what those may import."""

PURE = ("protocol/", "spec/", "checks/", "bugs/", "ops/doctor/")
"""Folders that do no I/O and start nothing."""
OUTSIDE_MODULES = frozenset(
    {
        "asyncio",
        "concurrent",
        "docker",
        "fcntl",
        "fileinput",
        "ftplib",
        "glob",
        "http",
        "importlib",
        "linecache",
        "logging",
        "mmap",
        "multiprocessing",
        "os",
        "paramiko",
        "psutil",
        "requests",
        "select",
        "selectors",
        "shutil",
        "signal",
        "smtplib",
        "socket",
        "socketserver",
        "sqlite3",
        "ssl",
        "subprocess",
        "tempfile",
        "tenacity",
        "testcontainers",
        "threading",
        "time",
        "urllib.request",
        "urllib3",
    }
)
OUTSIDE_CALLS = frozenset({"open", "print", "input", "breakpoint", "__import__"})
OUTSIDE_METHODS = frozenset(
    {
        "read_text",
        "read_bytes",
        "write_text",
        "write_bytes",
        "mkdir",
        "rmdir",
        "unlink",
        "touch",
        "rename",
        "iterdir",
        "rglob",
        "symlink_to",
        "exists",
        "is_file",
        "is_dir",
        "stat",
        "cwd",
        "home",
        "expanduser",
        "now",
        "utcnow",
        "today",
    }
)


def allowed_below(package: str) -> frozenset[str]:
    """All packages that ``package`` may import."""
    found: set[str] = set()
    ahead = list(DIRECT[package])
    while ahead:
        below = ahead.pop()
        if below not in found:
            found.add(below)
            ahead.extend(DIRECT[below])
    return frozenset(found)


@dataclass(frozen=True, slots=True)
class Finding:
    """A line that breaks a rule."""

    path: Path
    line: int
    text: str
    what: str

    def __str__(self) -> str:
        return f"{self.path}:{self.line}: {self.what}\n    {self.text}"


def findings(root: Path) -> list[Finding]:
    """Everything in ``root`` (a folder named rmqkit) that breaks a rule, in order."""
    found: list[Finding] = []
    for path in sorted(root.rglob("*.py")):
        place = path.relative_to(root)
        package = place.parts[0].removesuffix(".py")
        source = path.read_text(encoding="utf-8")
        lines = source.splitlines()
        try:
            broken = sorted(set(_broken(package, ast.parse(source, str(path)), pure=str(place).startswith(PURE))))
        except SyntaxError as error:
            broken = [(error.lineno or 1, f"not Python: {error.msg}")]
        found += [Finding(path, n, lines[n - 1].strip() if lines else "", what) for n, what in broken]
    return found


def _broken(package: str, tree: ast.Module, *, pure: bool) -> Iterator[tuple[int, str]]:
    if package not in DIRECT:
        yield 1, f"the package {package!r} is not in the table of tests/test_layers.py: say what it may import"
        return
    allowed = allowed_below(package) | {package}
    for node in ast.walk(tree):
        if isinstance(node, ast.ImportFrom) and node.level:
            yield node.lineno, "relative import: absolute ones show every dependency"
            continue
        if not isinstance(node, ast.Import | ast.ImportFrom | ast.Call):
            continue
        for module in _imported(node):
            target = _room_of(module)
            if target is not None and target not in allowed:
                below = ", ".join(sorted(allowed - {package})) or "nothing of the kit"
                yield node.lineno, f"{package} imports {target}, but may import {below}"
            if pure and _is_outside(module):
                yield node.lineno, f"{package} is pure, but imports {module}"
        if pure and isinstance(node, ast.Call):
            name = _outside_call(node.func)
            if name:
                yield node.lineno, f"{package} is pure, but calls {name}"


def _imported(node: ast.AST) -> list[str]:
    """Every module that an import statement may mean: ``from a import b`` is a, or a.b."""
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    if isinstance(node, ast.ImportFrom) and node.module:
        return [f"{node.module}.{alias.name}" for alias in node.names]
    return []


def _room_of(module: str) -> str | None:
    """Return the rmqkit package of ``module``, or None for other modules and for rmqkit's top-level names."""
    parts = module.split(".")
    if parts[0] != "rmqkit" or len(parts) == 1:
        return None
    if len(parts) == 2 and parts[1] not in DIRECT:  # from rmqkit import __version__
        return None
    return parts[1]


def _is_outside(module: str) -> bool:
    return any(module == name or module.startswith(f"{name}.") for name in OUTSIDE_MODULES)


def _outside_call(called: ast.expr) -> str | None:
    if isinstance(called, ast.Name) and called.id in OUTSIDE_CALLS:
        return f"{called.id}()"
    if isinstance(called, ast.Attribute) and called.attr in OUTSIDE_METHODS | OUTSIDE_CALLS:
        return f".{called.attr}()"
    return None


def test_every_import_points_down_and_pure_packages_do_no_io() -> None:
    broken = findings(PACKAGE)
    assert not broken, "\n".join(["the table of packages is broken:", *map(str, broken)])


def test_the_check_reads_the_real_sources() -> None:
    assert (PACKAGE / "errors.py").is_file()
    assert {path.name for path in PACKAGE.iterdir()} >= {"spec", "protocol", "checks"}


def test_the_table_has_no_cycle_and_nothing_imports_the_plugin_or_the_command_line() -> None:
    for package in DIRECT:
        assert package not in allowed_below(package), f"{package} is below itself"
    assert {package for package in DIRECT if {"fixtures", "cli"} & allowed_below(package)} == {"__main__"}
    assert allowed_below("checks") == {"errors", "history", "protocol", "resources", "signals"}
    assert allowed_below("protocol") == {"errors"}
    assert (
        allowed_below("fixtures") | {"api"}
        == allowed_below("cli")
        == set(DIRECT) - {"testcontainers", "fixtures", "cli", "__main__", "__init__"}
    )


def cycle(root: Path) -> list[str]:
    """Modules in an import cycle, and those that depend on one. Imports inside functions count, too."""
    sources = {".".join(path.relative_to(root.parent).with_suffix("").parts): path for path in root.rglob("*.py")}
    modules = {
        name.removesuffix(".__init__"): ast.parse(path.read_text(encoding="utf-8")) for name, path in sources.items()
    }
    left = {
        name: {
            found
            for node in ast.walk(tree)
            for full in _imported(node)
            if (found := full if full in modules else full.rpartition(".")[0]) in modules and found != name
        }
        for name, tree in modules.items()
    }
    while free := [name for name, needs in left.items() if not needs & left.keys()]:
        for name in free:
            del left[name]
    return sorted(left)


def test_no_modules_import_one_another(tmp_path: Path) -> None:
    assert cycle(PACKAGE) == []
    for name, other in (("a", "b"), ("b", "a"), ("c", "a")):
        (tmp_path / f"{name}.py").write_text(f"def f():\n    from {tmp_path.name} import {other}\n", encoding="utf-8")
    assert cycle(tmp_path) == [f"{tmp_path.name}.{name}" for name in "abc"]


def test_no_module_uses_a_command_as_a_library() -> None:
    commands = {f"rmqkit.cli.{command.module}" for section in COMMANDS.values() for command in section.values()}
    imports = [
        (path.name, name)
        for path in (PACKAGE / "cli").glob("*.py")
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        for name in _imported(node)
    ]
    assert imports
    assert [(file, name) for file, name in imports if commands & {name, name.rpartition(".")[0]}] == []


BAD: list[tuple[str, str, str]] = [
    ("protocol/frame.py", "from rmqkit.transport.pool import ChannelPool", "protocol imports transport"),
    ("protocol/frame.py", "import rmqkit.client.admin as admin", "protocol imports client"),
    ("spec/spec.py", "from rmqkit import cluster", "spec imports cluster"),
    ("replication/raft.py", "from rmqkit.spec import spec", "replication imports spec"),
    ("protocol/a.py", "def f():\n    from rmqkit.resources import images_dir", "protocol imports resources"),
    ("checks/lost.py", "from rmqkit.client.producer import Acknowledged", "checks imports client"),
    ("client/admin.py", "from rmqkit.cluster.cluster import Cluster", "client imports cluster"),
    ("load/worker.py", "from rmqkit.faults.injection import kill_leader", "load imports faults"),
    ("checks/lost.py", "from rmqkit.artifacts.store import read_store", "checks imports artifacts"),
    ("artifacts/locate.py", "from rmqkit.runs.plan import RunPlan", "artifacts imports runs"),
    ("ops/doctor/keys.py", "import socket", "ops is pure, but imports socket"),
    ("faults/kill.py", "from rmqkit.load.profile import Profile", "faults imports load"),
    ("fixtures/__init__.py", "from rmqkit.cli.main import app", "fixtures imports cli"),
    ("cli/main.py", "if TYPE_CHECKING:\n    import rmqkit.fixtures", "cli imports fixtures"),
    ("runs/plan.py", "from rmqkit.fixtures import rmq_cluster", "runs imports fixtures"),
    ("errors.py", "from rmqkit.waiting import Deadline", "errors imports waiting"),
    ("client/admin.py", "from . import send", "relative import"),
    ("client/deep/admin.py", "from ..send import Acknowledged", "relative import"),
    ("client/admin.py", "def f(:", "not Python"),
    ("attic/old.py", "", "the package 'attic' is not in the table"),
    ("helpers.py", "", "the package 'helpers' is not in the table"),
    ("protocol/frame.py", "import socket", "protocol is pure, but imports socket"),
    ("protocol/frame.py", "from time import monotonic", "protocol is pure, but imports time.monotonic"),
    ("spec/spec.py", "import os.path", "spec is pure, but imports os.path"),
    ("spec/spec.py", "from os import environ", "spec is pure, but imports os.environ"),
    ("spec/spec.py", "import subprocess", "imports subprocess"),
    ("spec/spec.py", "from urllib import request", "imports urllib.request"),
    ("checks/lost.py", "import logging", "imports logging"),
    ("checks/lost.py", "import docker", "imports docker"),
    ("checks/lost.py", "import requests", "imports requests"),
    ("checks/lost.py", "def f(p):\n    return open(p)", "checks is pure, but calls open()"),
    ("checks/lost.py", "def f(p):\n    return p.read_text()", "checks is pure, but calls .read_text()"),
    ("checks/lost.py", "def f(p):\n    p.open('w')", "checks is pure, but calls .open()"),
    ("spec/spec.py", "def f():\n    return datetime.now()", "spec is pure, but calls .now()"),
]


@pytest.mark.parametrize(("place", "source", "expected"), BAD)
def test_a_wrong_import_is_found_and_named(tmp_path: Path, place: str, source: str, expected: str) -> None:
    path = tmp_path / "rmqkit" / place
    path.parent.mkdir(parents=True)
    path.write_text(f"{source}\n", encoding="utf-8")
    found = findings(tmp_path / "rmqkit")
    assert len(found) == 1
    lines = source.splitlines()
    assert str(found[0]).startswith(f"{path}:{max(len(lines), 1)}: ")
    assert expected in str(found[0])
    assert (lines[-1].strip() if lines else "") in str(found[0])


GOOD: list[tuple[str, str]] = [
    ("errors.py", "from __future__ import annotations"),
    ("protocol/frame.py", "import struct\nfrom rmqkit.protocol.codes import Code\nfrom rmqkit.errors import WireError"),
    ("spec/spec.py", "from urllib.parse import quote\nfrom datetime import datetime\nimport ipaddress"),
    ("cluster/cluster.py", "import docker\nfrom rmqkit.transport.pool import ChannelPool\nimport time"),
    ("faults/kill.py", "from rmqkit.client.admin import Admin"),
    ("report/page.py", "from rmqkit.checks.lost import Lost\nopen('x')"),
    ("cli/main.py", "from rmqkit import __version__\nfrom rmqkit.settings import Settings\nimport rmqkit"),
]


@pytest.mark.parametrize(("place", "source"), GOOD)
def test_an_allowed_import_is_not_reported(tmp_path: Path, place: str, source: str) -> None:
    path = tmp_path / "rmqkit" / place
    path.parent.mkdir(parents=True)
    path.write_text(f"{source}\n", encoding="utf-8")
    assert findings(tmp_path / "rmqkit") == []
