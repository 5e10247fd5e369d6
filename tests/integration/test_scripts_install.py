"""The shell scripts install missing programs if they are allowed to. Uses a fake apt-get with stub packages."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from script_machine import STUBS, Machine

APT_GET = """#!/bin/bash
[ "$1" = install ] || exit 0
for package in "${@:2}"; do
    case $package in -*) continue ;; esac
    echo "installed $package" >>"$NOTES"
    [ ! -d "$STUBS/../packages/$package" ] || cp "$STUBS/../packages/$package"/* "$STUBS"
done
"""
OLD_PYTHON = '#!/bin/sh\n[ "$1" = --version ] && echo Python 3.9.2\n'
DOCKERD = "#!/bin/sh\n"

Packages = Mapping[str, Mapping[str, str]]


@pytest.fixture
def debian(tmp_path: Path) -> Callable[[Packages], Machine]:
    """Simulate root on a Debian system on which these programs are available but not installed."""

    def make(packages: Packages) -> Machine:
        machine = Machine(tmp_path)
        for package, programs in packages.items():
            (tmp_path / "packages" / package).mkdir(parents=True)
            for name, text in programs.items():
                machine.program(tmp_path / "packages" / package / name, text)
                (machine.stubs / name).unlink(missing_ok=True)
        machine.program(machine.stubs / "apt-get", APT_GET)
        machine.program(machine.stubs / "id", "#!/bin/sh\necho 0\n")
        (machine.root / "scripts/lib/debian.sh").write_text("debian_id() { echo debian; }\n")
        return machine

    return make


@pytest.mark.parametrize(
    ("packages", "more"),
    [
        ({"docker.io": {"dockerd": DOCKERD, "docker": STUBS["docker"]}}, []),
        ({"docker.io": {"dockerd": DOCKERD}, "docker-cli": {"docker": STUBS["docker"]}}, ["installed docker-cli"]),
    ],
    ids=["until Debian 12", "since Debian 13"],
)
def test_installing_an_engine_includes_the_docker_command(
    debian: Callable[[Packages], Machine], packages: Packages, more: list[str]
) -> None:
    machine = debian(packages)
    path = machine.path_without("docker", "dockerd")
    done = machine.with_setup("engine_ensure; docker ps", PATH=path, INSTALL_ENGINE="1")
    assert done.returncode == 0, done.stderr
    asked = [f"installed {name}" for name in ("docker.io", "iptables", "iproute2", "debootstrap")]
    assert [note for note in machine.notes if note.startswith("installed")] == [*asked, *more]


def test_an_old_python_ends_the_setup(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    machine.program(machine.stubs / "python3", OLD_PYTHON)
    done = machine.with_setup(
        "timed x venv_ensure || exit 9", PATH=machine.path_without("python3.15"), RMQKIT_PYTHON=""
    )
    assert done.returncode == 4, done.stderr
    assert "no Python 3.15 or later in the PATH" in done.stderr
    assert machine.notes == []


WITHOUT_ENSUREPIP = """#!/bin/bash
case "$*" in
    '-m venv --clear --without-pip '*) mkdir -p "${@: -1}/bin" && cp "$0" "${@: -1}/bin/python" ;;
    '-m venv '*) exit 1 ;;
    *.whl/pip\\ install*) [ -f "${@: -1}" ] && cp "$STUBS/complete" "$0.new" && mv "$0.new" "$0" ;;
esac
"""
DPKG_DEB = "#!/bin/sh\nmkdir -p usr/share/python-wheels && touch usr/share/python-wheels/pip-23.whl\n"


@pytest.mark.parametrize(("apt_code", "code"), [(0, 0), (100, 4)], ids=["downloaded", "no mirror"])
def test_without_ensurepip_the_wheel_of_pip_is_downloaded(tmp_path: Path, apt_code: int, code: int) -> None:
    machine = Machine(tmp_path)
    (machine.stubs / "python3").rename(machine.stubs / "complete")
    machine.program(machine.stubs / "python3", WITHOUT_ENSUREPIP)
    machine.program(machine.stubs / "apt-get", f"#!/bin/sh\nexit {apt_code}\n")
    machine.program(machine.stubs / "dpkg-deb", DPKG_DEB)
    done = machine.with_setup("timed x venv_ensure")
    assert done.returncode == code, done.stderr
    assert machine.notes == ([] if code else ["pip"])
    assert ("apt-get install python3-venv" in done.stderr) is bool(code)
    assert not list(machine.temp.iterdir())
