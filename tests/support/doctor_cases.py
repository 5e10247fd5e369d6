"""Reads the cases in ``tests/doctor_files``. The README there describes their format."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

import yaml

from rmqkit.ops.diagnosis import Diagnosis, examine_paths
from rmqkit.ops.doctor.model import MachineFacts, NetworkFacts, StoreFacts

FILES = Path(__file__).resolve().parents[1] / "doctor_files"
NAMES = sorted(path.stem for path in FILES.glob("*.yml"))


def machine_facts(data: dict[str, Any]) -> MachineFacts:
    """A machine as a case describes it."""
    data = yaml.safe_load((FILES / "base" / "machine.yml").read_text(encoding="utf-8")) | data
    sets = {key: frozenset(data[key]) for key in ("addresses", "reserved_ports", "listening_ports")}
    stores = {path: StoreFacts(**facts) for path, facts in data["stores"].items()}
    return MachineFacts(**data | sets | {"ephemeral_ports": tuple(data["ephemeral_ports"]), "stores": stores})


def network_facts(data: dict[str, Any]) -> NetworkFacts:
    """The network as a case describes it."""
    offsets = {address: tuple(pair) for address, pair in data.get("clock_offsets", {}).items()}
    return NetworkFacts(failures=data.get("failures", {}), clock_offsets=offsets)


def file_text(cases: dict[str, Any], kind: str, path: str) -> str:
    """Return the text of a file in the good or the bad case."""
    file = cases[kind]["files"][path]
    if isinstance(file, str):
        return file
    base = file["base"]
    text = file_text(cases, base, path) if base == "good" else (FILES / "base" / base).read_text(encoding="utf-8")
    changes = {old: [new] if isinstance(new, str) else new for old, new in file.get("replace", {}).items()}
    changes |= {old: [] for old in file.get("remove", ())}
    assert changes.keys() <= set(text.splitlines()), f"{path} changes a line that {base} does not have"
    lines = [new for old in text.splitlines() for new in changes.get(old, [old])] + file.get("append", [])
    return "".join(f"{line}\n" for line in lines)


@dataclass(frozen=True)
class DoctorCase:
    """One case, with its files in ``folder``."""

    folder: Path
    data: dict[str, Any]

    @classmethod
    def create(cls, name: str, kind: str, where: Path) -> DoctorCase:
        folder = where / "case"
        cases = yaml.safe_load((FILES / f"{name}.yml").read_text(encoding="utf-8"))
        data = cases[kind]
        assert data["files"], f"the {kind} case of {name} has no files"
        for path in data["files"]:
            (folder / path).parent.mkdir(parents=True, exist_ok=True)
            (folder / path).write_text(file_text(cases, kind, path), encoding="utf-8")
            (folder / path).chmod(int(data.get("modes", {}).get(path, "600"), 8))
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
        """Format a finding's location as in ``at``."""
        return where.removeprefix(f"{self.folder}/")
