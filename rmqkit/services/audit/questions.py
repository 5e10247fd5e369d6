"""Questions about the roles of data, and the lines that answer questions and accept gaps. No I/O."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from rmqkit.services.accepted import ACCEPTED_FILE, AUDIT_PREFIX
from rmqkit.services.assessment import Outcome
from rmqkit.services.audit.judgement import accepted_name, open_gaps
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.results import Result
from rmqkit.services.audit.roles import DataRole, Declaration

_HINTS: Final = {
    DataRole.CACHE: "cache|cached|huancun|缓存",
    DataRole.OUTBOX: "outbox|inbox|mq|local message|bendi xiaoxi",
    DataRole.IGNORE: (
        "log|audit|trace|history|metric|rate ?limit|seq|sequence|version|attempt|retry|retries|rizhi|日志"
        "|dedup|idempotent|idempotency|processed|consumed|lock|nonce|(event|message|msg|request) id"
    ),
}


def _propose_role(place: str) -> DataRole | None:
    """Guess a role from a name. Nowhere else do the words of a name affect an outcome."""
    words = " ".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])|[^ -~]+", place.replace("{id}", ""))).lower()
    for role, hints in _HINTS.items():
        if re.search(f"(?<![a-z])({hints})s?(?![a-z])", words):
            return DataRole.IGNORE if place.startswith("send:") else role
    return None


def with_question(result: Result) -> Result:
    """Turn a failure into a question if the names of all its places suggest a role, and say what can be declared."""
    proposed = [Declaration(role, place) for place in result.places if (role := _propose_role(place))]
    if len(proposed) < len(result.places) or (result.is_doubled and result.is_essential):
        places = _array([*result.places, *(each.place for each in result.declarations)])
        hint = f"Only if this data is not work, declare it in rmqkit.toml: ignore = {places}"
        return replace(result, hint="" if result.is_essential else hint, declarations=())
    if proposed and result.is_finding:
        result = replace(result, outcome=Outcome.REVIEW, declarations=[*result.declarations, *proposed])
    if result.outcome is not Outcome.REVIEW or not result.declarations:
        return result
    places = ", ".join(sorted({each.place for each in result.declarations}))
    return replace(result, hint=f"Only if no balance, quota or decision depends on it, declare its role: {places}")


def answers(results: Sequence[Result], plan: AuditPlan) -> dict[str, list[str]]:
    """Return the lines that settle all questions and gaps, by the name of their file."""
    questions = [each for each in results if each.outcome is Outcome.REVIEW]
    undeclarable = [each for each in questions if not each.declarations and not each.repair_time_s]
    entries = {" ".join(accepted_entry(each)) for each in undeclarable + open_gaps(results)}
    files = {"rmqkit.toml": toml_answers(results, plan), plan.accepted or ACCEPTED_FILE: sorted(entries)}
    return {file: lines for file, lines in files.items() if lines}


def accepted_entry(result: Result) -> tuple[str, str]:
    return AUDIT_PREFIX + result.experiment, accepted_name(result)


def toml_answers(results: Sequence[Result], plan: AuditPlan) -> list[str]:
    """Return the lines that answer all questions. They repeat what is declared, since TOML allows each key once."""
    questions = [result for result in results if result.outcome is Outcome.REVIEW]
    failed = {place for result in results if result.outcome is Outcome.FAILED for place in result.places}
    declarations = [each for result in questions for each in result.declarations if each.place not in failed]
    lines = []
    for role in DataRole:
        places = [each.place for each in declarations if each.role is role]
        if places:
            lines.append(f"{role} = {_array([*getattr(plan, role), *places])}")
    repair_time_s = max((result.repair_time_s or 0 for result in questions), default=0)
    if repair_time_s:
        lines.append(f'repair-time = "{math.ceil(repair_time_s)}s"')
    return lines


def _array(places: Sequence[str]) -> str:
    return json.dumps(sorted(set(places)), ensure_ascii=False)
