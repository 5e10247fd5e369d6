"""Senders and handlers have their real names."""

from types import SimpleNamespace

import pytest

from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.steps import party_of


@pytest.mark.parametrize(
    ("group", "shown"),
    [("shop2024_cg", "shop2024_cg"), ("g_10001", "g_10001"), ("g-0b9f4c1e-77aa-4c0d-9e21-5d3c8a6f1b20", "g-*")],
)
def test_only_a_generated_id_is_left_out_and_the_real_name_selects_the_group(group: str, shown: str) -> None:
    party = party_of(SimpleNamespace(group=group, topic="orders"))
    assert party.group == shown
    assert AuditPlan(only=(group,)).selects(party)
    assert not AuditPlan(only=("g_10002",)).selects(party)
