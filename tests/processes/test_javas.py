"""Checks the table of JVM options against every Java on this machine. A JVM exits on an unknown option."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from rmqkit.cluster.backends.java import MAIN_CLASSES, jvm_options, required_java
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.spec.layout import TEST_JAVA_OPTS


@pytest.mark.parametrize("role", MAIN_CLASSES)
def test_every_suitable_java_accepts_its_options_without_warnings(
    machine: ProcessBackend, tmp_path: Path, role: str
) -> None:
    (tmp_path / "logs").mkdir()
    required = required_java("4.9.8")
    javas = [java for java in machine.javas if not required.unsupported_reason(java)]
    assert javas, f"none of {machine.javas} runs {required.what}"
    for java in javas:
        chosen = jvm_options(role, major=java.major, heap=512, data=tmp_path, home=tmp_path)
        argv = [java.executable, *chosen, *TEST_JAVA_OPTS.split(), "-version"]
        done = subprocess.run(argv, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{java}: {done.stderr}{done.stdout}"
        assert "warning" not in (done.stderr + done.stdout).lower(), java
