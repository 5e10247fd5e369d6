"""``rmqkit install-librocketmq`` with the real client, pip and the package index, and the plugin's advice to run it."""

from __future__ import annotations

import importlib.util
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from rmqkit.cli import main
from rmqkit.drivers import librocketmq

INSTALLED = Path(importlib.util.find_spec("rocketmq").origin).parent
ADVICE = "What to do: run `rmqkit install-librocketmq`"


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The client as pip installs it. New processes import this copy."""
    folder = tmp_path / "site" / "rocketmq"
    shutil.copytree(INSTALLED, folder, ignore=shutil.ignore_patterns("librocketmq.so", ".libs", "__pycache__"))
    monkeypatch.setenv("PYTHONPATH", str(folder.parent))
    return folder


def imports() -> bool:
    return subprocess.run([sys.executable, "-c", "import rocketmq.client"], check=False).returncode == 0


def added_to(package: Path) -> set[str]:
    return {path.name for path in package.iterdir() if path.suffix != ".py"} - {"__pycache__"}


def test_the_client_imports_after_the_command(package, capsys, tmp_path, monkeypatch) -> None:
    constraints = tmp_path / "constraints.txt"
    constraints.write_text("rocketmq-client-python==2.0.0")
    monkeypatch.setenv("PIP_CONSTRAINT", str(constraints))
    assert not imports()
    assert main(["install-librocketmq"]) == 0
    assert "November 2019" in capsys.readouterr().out
    assert imports()
    assert added_to(package) == {"librocketmq.so", ".libs"}
    assert main(["install-librocketmq"]) == 0
    assert "Nothing was changed" in capsys.readouterr().out


def test_a_wheel_with_another_hash_is_refused(package, capsys, tmp_path, monkeypatch) -> None:
    with zipfile.ZipFile(tmp_path / "rocketmq_client_python-0.5.0rc2-py3-none-any.whl", "w") as wheel:
        wheel.writestr("rocketmq/librocketmq.so", "forged")
    monkeypatch.setenv("PIP_NO_INDEX", "1")
    monkeypatch.setenv("PIP_FIND_LINKS", str(tmp_path))
    assert main(["install-librocketmq"]) == 4
    assert f"Expected sha256 {librocketmq.WHEEL_SHA256}" in capsys.readouterr().err
    assert not added_to(package)


def test_a_library_of_the_system_is_left_alone(package, capsys, monkeypatch) -> None:
    monkeypatch.setenv("LD_LIBRARY_PATH", str(INSTALLED))
    monkeypatch.setenv("LIBRARY_PATH", str(INSTALLED))  # ctypes asks gcc, if it is installed
    assert main(["install-librocketmq"]) == 0
    assert "Nothing was changed" in capsys.readouterr().out
    assert not added_to(package)


def test_a_library_that_does_not_load_is_reported_and_left_alone(package, capsys) -> None:
    (package / "librocketmq.so").write_text("damaged")
    assert main(["install-librocketmq"]) == 4
    assert "cannot load librocketmq" in capsys.readouterr().err
    assert (package / "librocketmq.so").read_text() == "damaged"


def test_another_platform_is_sent_to_the_releases(package, capsys, monkeypatch) -> None:
    monkeypatch.setattr("platform.machine", lambda: "aarch64")
    assert main(["install-librocketmq"]) == 4
    assert librocketmq.RELEASES in capsys.readouterr().err
    assert not added_to(package)


def test_a_python_without_the_client_is_reported(capsys, tmp_path) -> None:
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path / "bare"], check=True)
    assert main(["install-librocketmq", "--python", str(tmp_path / "bare/bin/python")]) == 4
    assert "pip install rocketmq-client-python" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("files", "times"),
    [
        ({"conftest": "import rocketmq.client"}, 1),
        ({"test_a": "import rocketmq.client", "test_b": "import rocketmq.client"}, 1),
        ({"test_a": "def test_a(): import rocketmq.client"}, 1),
        ({"test_a": "import os, sys\ndef test_a(): assert not os.system(sys.executable + ' -m rocketmq.client')"}, 1),
        ({"conftest": "import rocketmq.other"}, 0),
        ({"test_a": "import rocketmq.other"}, 0),
    ],
    ids=["conftest", "collection", "test", "output", "other error in conftest", "other error in collection"],
)
def test_the_plugin_names_the_command(package, pytester, files, times) -> None:
    pytester.makepyfile(**files)
    result = pytester.runpytest_subprocess()
    assert result.ret != 0
    assert f"{result.stdout}{result.stderr}".count(ADVICE) == times
