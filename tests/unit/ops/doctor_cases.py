"""The cases in ``tests/doctor_files``: a bad and a good set of files for each finding.

A folder's ``case.yml`` adds what the files cannot show: ``version``, file ``modes``, and ``machine`` and ``network``
facts. For a bad case, ``at`` lists the locations of the finding, and ``also`` lists other expected findings.
"""

from __future__ import annotations

import shutil
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from rmqkit.ops.diagnosis import Diagnosis, examine_paths
from rmqkit.ops.doctor.model import MachineFacts, NetworkFacts, StoreFacts

FILES = Path(__file__).resolve().parents[2] / "doctor_files"
NAMES = sorted(path.name for path in FILES.iterdir() if path.is_dir())


def machine_facts(data: dict[str, Any]) -> MachineFacts:
    """A machine as a case describes it."""
    sets = {key: frozenset(data[key]) for key in ("addresses", "reserved_ports", "listening_ports")}
    stores = {path: StoreFacts(**facts) for path, facts in data["stores"].items()}
    return MachineFacts(**data | sets | {"ephemeral_ports": tuple(data["ephemeral_ports"]), "stores": stores})


def network_facts(data: dict[str, Any]) -> NetworkFacts:
    """The network as a case describes it."""
    offsets = {address: tuple(pair) for address, pair in data.get("clock_offsets", {}).items()}
    return NetworkFacts(failures=data.get("failures", {}), clock_offsets=offsets)


@dataclass(frozen=True)
class DoctorCase:
    """One case folder, copied to a place where file modes can be set."""

    folder: Path
    data: dict[str, Any]

    @classmethod
    def create(cls, name: str, kind: str, where: Path) -> DoctorCase:
        folder = where / "case"
        shutil.copytree(FILES / name / kind, folder)
        case = folder / "case.yml"
        data = yaml.safe_load(case.read_text(encoding="utf-8")) if case.is_file() else {}
        case.unlink(missing_ok=True)
        for path in folder.rglob("*"):
            if path.is_file():
                path.chmod(0o600)
        for file, mode in data.get("modes", {}).items():
            (folder / file).chmod(int(mode, 8))
        return cls(folder, data)

    def examine(self) -> Diagnosis:
        machine, network = self.data.get("machine"), self.data.get("network")
        return examine_paths(
            [self.folder],
            version=self.data.get("version"),
            machine=(lambda _: machine_facts(machine)) if machine is not None else None,
            network=(lambda _: network_facts(network)) if network is not None else None,
        )

    def place(self, where: str) -> str:
        """Format a finding's location as in ``case.yml``."""
        return where.removeprefix(f"{self.folder}/")
