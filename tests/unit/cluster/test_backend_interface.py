"""Other packages use backends only through their interface, and never check a backend's type."""

from __future__ import annotations

import ast
from pathlib import Path

import rmqkit
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.ops.site import RemoteBackend

NAMES = {backend.__name__ for backend in (DockerBackend, ProcessBackend, RemoteBackend)}


def kinds_asked_for(source: str) -> list[int]:
    """Return the lines that call ``isinstance`` with a backend class."""
    calls = (node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.Call))
    checks = (call for call in calls if isinstance(call.func, ast.Name) and call.func.id == "isinstance")
    return [check.lineno for check in checks if any(name in ast.unparse(check.args[1]) for name in NAMES)]


def test_no_module_checks_the_type_of_the_backend() -> None:
    package = Path(rmqkit.__file__).parent
    found = {str(path): kinds_asked_for(path.read_text(encoding="utf-8")) for path in package.rglob("*.py")}
    assert {path: lines for path, lines in found.items() if lines} == {}
    assert kinds_asked_for("x = isinstance(backend, DockerBackend | None)") == [1]
