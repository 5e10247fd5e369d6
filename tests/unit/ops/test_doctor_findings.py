"""Every finding of the doctor, on files that have it and on files that do not."""

from __future__ import annotations

from pathlib import Path

import pytest
from doctor_cases import FILES, NAMES, DoctorCase

from rmqkit.ops.doctor import RULES
from rmqkit.ops.doctor.model import Severity

ROOT = Path(__file__).resolve().parents[3]


def test_every_finding_has_a_bad_and_a_good_set_of_files() -> None:
    assert sorted(RULES) == NAMES
    assert not [name for name in NAMES for kind in ("bad", "good") if not any((FILES / name / kind).iterdir())]
    assert len(NAMES) >= 25


@pytest.mark.parametrize("name", NAMES)
def test_a_finding_is_found_where_it_is(name: str, tmp_path: Path) -> None:
    case = DoctorCase.prepared(name, "bad", tmp_path)
    seen = case.examine()
    found = seen.advice if RULES[name].severity is Severity.ADVICE else seen.findings
    assert {finding.rule.name for finding in found} == {name, *case.said.get("also", [])}
    places = [case.place(finding.where) for finding in found if finding.rule.name == name]
    assert places == case.said["at"]
    assert seen.healthy == all(finding.rule.severity is Severity.WARNING for finding in seen.findings)


@pytest.mark.parametrize("name", NAMES)
def test_nothing_is_found_in_files_that_are_right(name: str, tmp_path: Path) -> None:
    seen = DoctorCase.prepared(name, "good", tmp_path).examine()
    advice = [finding for finding in seen.advice if finding.rule.name == name]
    assert [f"{finding.rule.name} {finding.where} {finding.detail}" for finding in (*seen.findings, *advice)] == []
    assert seen.files


def test_the_documents_list_every_finding() -> None:
    text = (ROOT / "docs" / "doctor.md").read_text(encoding="utf-8")
    rows = [line for line in text.splitlines() if line.startswith("| `")]
    assert rows == [f"| `{about.name}` | {about.severity} | {about.what} |" for about in RULES.values()]
