"""An operator's desk: types the commands of a document as they stand there.

What belongs here: finding them, and what each host is and has in the place of what the document names. What does not:
what must hold afterwards.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from commands import VERSION, Ran
from hosts import Host

from rmqkit.waiting import Pending, wait_until

DOCS = Path(__file__).resolve().parents[2] / "docs"
DOCUMENTED_VERSION = "4.9.8"
"""The version that the documents deploy, and upgrade to."""
_BLOCK = re.compile(r"^```(\w+)\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def blocks(heading: str, language: str, *, of: str) -> list[str]:
    """The blocks of a language below a heading of a document, in order."""
    _, there, rest = (DOCS / of).read_text(encoding="utf-8").partition(f"\n## {heading}\n")
    found = [text for kind, text in _BLOCK.findall(rest.partition("\n## ")[0]) if kind == language]
    assert there, f"{of} has no heading {heading!r}"
    assert found, f"{of} has no {language} below {heading!r}"
    return found


def commands(heading: str, *, of: str = "operations.md") -> list[str]:
    """The blocks of commands below a heading, in order."""
    return blocks(heading, "bash", of=of)


_PROGRAMS = {
    "rmqkit": 'exec {python} -m rmqkit "$@"',
    "pytest": 'exec {python} -m pytest "$@"',
    "docker": """\
if [ "$1" = --host ] && [ "${2#ssh://}" != "$2" ]; then
    reach "${2#ssh://}"
    set -- --host "$engine" "${@:3}"
fi
exec {docker} "$@"
""",
    "ssh": """\
reach "$1"; shift
unset "${!RMQ_@}" "${!COMPOSE_@}"  # nothing of the caller's is there
export DOCKER_HOST=$engine
cd "$home"
exec nsenter --net="/run/netns/$namespace" bash -c "$*"
""",
    "scp": """\
options=() files=()
for word; do case $word in -*) options+=("$word") ;; *) files+=("$word") ;; esac; done
to=${files[-1]}; unset "files[-1]"
reach "${to%%:*}"
case ${to#*:} in /*) to=${to#*:} ;; *) to=$home/${to#*:} ;; esac
exec cp "${options[@]}" "${files[@]}" "$to"
""",
}
"""What a terminal has, in bash. ``reach`` tells how the host of an address is reached here."""


@dataclass(frozen=True, slots=True)
class Desk:
    """A terminal in ``folder``, where cluster.yaml is: rmqkit is there, and each host is reached as by ssh."""

    folder: Path
    hosts: tuple[Host, ...]

    @classmethod
    def at(cls, folder: Path, hosts: Sequence[Host]) -> Desk:
        """Set up below ``folder``."""
        made = cls(folder, tuple(hosts))
        known = ""
        for host in hosts:
            home = folder / "home" / host.name
            home.mkdir(parents=True)
            known += f"{host.address}) home={home} engine={host.engine} namespace={host.namespace} ;;\n"
        reach = f'reach() {{ case ${{1#*@}} in\n{known}*) echo "no host $1" >&2; exit 255 ;;\nesac; }}\n'
        (folder / "bin").mkdir()
        (folder / "etc" / "sysctl.d").mkdir(parents=True)
        for name, text in _PROGRAMS.items():
            whole = text.replace("{python}", sys.executable).replace("{docker}", str(shutil.which("docker")))
            (folder / "bin" / name).write_text(f"#!/bin/bash\n{reach}{whole}\n", encoding="utf-8")
            (folder / "bin" / name).chmod(0o755)
        return made

    @property
    def spec(self) -> Path:
        """The specification."""
        return self.folder / "cluster.yaml"

    @property
    def stores(self) -> Path:
        """What documents call /srv/rocketmq: one folder for all hosts, whose stores have names of their own."""
        return self.folder / "stores"

    def own(self, text: str) -> str:
        """A document's text, with what these hosts have in the place of its addresses, image and directories."""
        for number, host in enumerate(self.hosts, 1):
            text = re.sub(rf"\b10\.0\.0\.{number}\b", host.address, text)
        for prefix in ("rmqkit/rocketmq:", "version: "):
            text = text.replace(f"{prefix}{DOCUMENTED_VERSION}", f"{prefix}{VERSION}")
        return text.replace("/etc/", f"{self.folder}/etc/").replace("/srv/rocketmq", str(self.stores))

    def edit(self, old: str, new: str) -> None:
        """Change the specification, which must have ``old`` in it."""
        text = self.spec.read_text(encoding="utf-8")
        assert old in text, f"{old!r} is not in\n{text}"
        self.spec.write_text(text.replace(old, new), encoding="utf-8")

    def type(self, block: str, *, on: Host | None = None, timeout_s: float = 900) -> Ran:
        """Run a block of a document, up to the first command that fails; ``on`` a host, in its own terminal."""
        command = ["bash", "-e", "-o", "pipefail", "-c", self.own(block)]
        if on is not None:
            command = [str(self.folder / "bin" / "ssh"), on.address, shlex.join(command)]
        done = subprocess.run(
            command,
            cwd=self.folder,
            env={**os.environ, "PATH": f"{self.folder / 'bin'}:{os.environ['PATH']}", "COLUMNS": "200"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_s,
        )
        return Ran(done.returncode, done.stdout, done.stderr)

    def done(self, block: str, *, on: Host | None = None) -> str:
        """What a block of commands said that went well."""
        ran = self.type(block, on=on)
        assert ran.code == 0, str(ran)
        return ran.out

    def until_well(self, block: str, *, on: Host | None = None) -> str:
        """What a block that looks at the cluster, or waits for it, says, once it exits with 0."""

        def probe() -> str | Pending:
            seen = self.type(block, on=on)
            return seen.out if seen.code == 0 else Pending(f"{seen.out[-600:]}{seen.err[-300:]}")

        return wait_until(probe, label=f"{block.splitlines()[0]!r} exits with 0", timeout_s=300, every_s=2)
