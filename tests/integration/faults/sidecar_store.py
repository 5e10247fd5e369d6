"""Runs the commands of a ``StoreFault`` in a real shell, on a temporary folder instead of a broker's data folder."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from fake_engine import fake_cluster

from rmqkit.cluster.sidecar import SidecarTask
from rmqkit.faults import create_fault


@dataclass
class Store:
    """The fixture ``store``. ``folder`` replaces ``STORE``, and shell functions in ``fakes`` replace commands."""

    folder: Path
    fakes: str = ""

    def write(self, name: str, text: str = "") -> Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path

    def files(self) -> dict[Path, tuple[int, bytes]]:
        """Return the permissions and the contents of all files and folders."""
        paths = sorted(self.folder.rglob("*"))
        return {path: (path.stat().st_mode, path.read_bytes() if path.is_file() else b"") for path in paths}

    def task(self, kind: str, **values: object) -> SidecarTask:
        """Return the task of a fault for the peer n0."""
        cluster = fake_cluster()
        return create_fault(kind, **values).task(cluster, cluster.peer("n0"))

    def run(self, script: str) -> tuple[int, str]:
        """Return the exit code and the output of shell commands."""
        command = ["sh", "-ec", f"{self.fakes}\n{script}"]
        done = subprocess.run(command, cwd=self.folder, check=False, capture_output=True, text=True, timeout=30)
        return done.returncode, done.stdout + done.stderr

    @contextmanager
    def injected(self, kind: str, **values: object) -> Iterator[SidecarTask]:
        """Run ``do`` before the block and ``undo`` after it. Check ``verify_undo``, and that no file has changed."""
        task, before = self.task(kind, **values), self.files()
        code, output = self.run(task.do)
        assert code == 0, f"`do` failed: {output}"
        assert self.run(task.verify_undo)[0] != 0, "`verify_undo` does not notice the fault"
        yield task
        for _ in range(2):  # a second sidecar repeats `undo` if the first one was killed
            for name in ("undo", "verify_undo"):
                code, output = self.run(getattr(task, name))
                assert code == 0, f"`{name}` failed: {output}"
            assert self.files() == before, "`undo` did not restore the files"
