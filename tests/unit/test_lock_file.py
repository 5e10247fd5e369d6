"""The lock file fits pyproject.toml on every supported Python."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterable
from pathlib import Path

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[2]
PYPROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))
PROJECT = PYPROJECT["project"]
PYTHONS = re.findall(r"Python :: (3\.\d+)", "\n".join(PROJECT["classifiers"]))
LOCK = (ROOT / "requirements-dev.txt").read_text(encoding="utf-8")


def requirements(*extras: str) -> list[Requirement]:
    """Return the package's requirements with those of the extras and of all dependency groups."""
    lines = [*PROJECT["dependencies"], *(line for extra in extras for line in PROJECT["optional-dependencies"][extra])]
    lines += [line for group in PYPROJECT["dependency-groups"].values() for line in group if isinstance(line, str)]
    return [requirement for requirement in map(Requirement, lines) if requirement.name != "rmqkit"]


def not_locked(wanted: Iterable[Requirement], lock: str, python: str) -> list[str]:
    """Return the requirements that the lock does not satisfy on Linux with this version of Python."""
    machine = {"sys_platform": "linux", "platform_machine": "x86_64"}
    machine |= {"python_version": python, "python_full_version": f"{python}.0"}
    pins = [Requirement(line) for line in lock.splitlines() if not line.startswith("#")]
    locked = {
        canonicalize_name(pin.name): str(pin.specifier).removeprefix("==")
        for pin in pins
        if pin.marker is None or pin.marker.evaluate(machine)
    }
    return [
        str(requirement)
        for requirement in wanted
        if (version := locked.get(canonicalize_name(requirement.name))) is None or version not in requirement.specifier
    ]


@pytest.mark.parametrize("python", PYTHONS)
def test_the_lock_file_satisfies_every_requirement(python: str) -> None:
    wanted = requirements("api", "audit", "embedded", "kubernetes", "report")
    assert not not_locked(wanted, LOCK, python), "run scripts/lock"


@pytest.mark.parametrize("lock", ["", "typer==0.12.5", "typer==0.20.0 ; python_full_version >= '3.12'"])
def test_a_missing_or_outdated_pin_is_reported(lock: str) -> None:
    assert not_locked([Requirement("typer>=0.18")], lock, "3.11") == ["typer>=0.18"]


def test_every_requirement_has_a_lower_bound() -> None:
    """Without one, the tests with the lowest dependencies would install a package's first release."""
    unbounded = [
        str(requirement)
        for requirement in requirements(*PROJECT["optional-dependencies"])
        if not any(specifier.operator in (">=", "==") for specifier in requirement.specifier)
    ]
    assert not unbounded


def test_ci_tests_every_supported_python() -> None:
    workflow = yaml.safe_load((ROOT / ".github" / "workflows" / "test.yml").read_text(encoding="utf-8"))
    assert workflow["jobs"]["unit"]["strategy"]["matrix"]["python"] == PYTHONS
    assert PROJECT["requires-python"] == f">={PYTHONS[0]}"
