"""Which rows count as those of the experiments, and so are not kept."""

from rmqkit.audit.databases.writers import Attribution
from rmqkit.audit.state import RedisRow, State, diff

EMPTY = State({}, 1.0)


def state(taken_at=9.0, **rows):
    return State({table: {(row["id"],): row} for table, row in rows.items()}, taken_at)


def test_a_repeated_chain_with_new_ids_is_explained_but_another_amount_is_not():
    ordered = state(2.0, orders={"id": 1, "status": "new"})
    paid = state(orders={"id": 1, "status": "paid"}, bill={"id": 1, "order": 1, "amount": 10})
    attribution = Attribution([(EMPTY, ordered), (ordered, paid)], [], lambda table: "id")
    again = state(orders={"id": 7, "status": "paid"}, bill={"id": 3, "order": 7, "amount": 10})
    other = state(orders={"id": 8, "status": "paid"}, bill={"id": 4, "order": 8, "amount": 11})
    assert attribution.observe(diff(EMPTY, again), 0) == []
    assert [change.table for change in attribution.observe(diff(EMPTY, other), 0)] == ["bill"]
    assert [change.table for change in diff(EMPTY, other) if attribution.is_at_risk(change)] == ["orders"]


def test_only_rows_with_an_id_of_the_traffic_from_a_run_without_others_are_claimed():
    row = {"id": 1, "order": "A-17985663552", "attempts": 1}
    attribution = Attribution([(EMPTY, state(outbox=row))], [], lambda table: "id")
    among_others = diff(EMPTY, state(outbox=row | {"attempts": 3}))
    unrelated = diff(EMPTY, state(report={"id": 1, "order": "A-99999999999"}))
    attribution.observe(among_others, 0)
    attribution.observe(diff(EMPTY, state(outbox=row | {"attempts": 2})) + unrelated, 0)
    assert len(attribution.foreign_inserts(cautious=False)) == 3
    attribution.claim_reactions()
    assert attribution.foreign_inserts(cautious=False) == among_others + unrelated


def test_a_visitors_row_comes_back_although_its_column_later_turns_out_to_be_random():
    attribution = Attribution([(EMPTY, state(coupon={"id": 1, "code": "xyz"}))], [], lambda table: "id")
    foreign = diff(EMPTY, state(coupon={"id": 2, "code": "own"}))
    attribution.observe(foreign, 0, {"coupon"})
    attribution.observe(diff(EMPTY, state(coupon={"id": 3, "code": "qrs"})), EMPTY.taken_at, {"coupon"})
    assert attribution.foreign_inserts(cautious=False) == foreign


def test_a_heartbeat_is_kept_although_it_also_beats_during_a_step():
    beats = [state(heartbeat={"id": 1, "count": count}) for count in range(4)]
    idle = diff(beats[0], beats[1]) + diff(beats[1], beats[2])
    [change] = diff(beats[3], beats[2])
    assert Attribution([(beats[2], beats[3])], idle, lambda table: "").is_kept(change)
    assert not Attribution([(beats[2], beats[3])], idle[:1], lambda table: "").is_kept(change)


def test_a_key_that_expires_is_no_change_but_one_that_is_deleted_is():
    row = RedisRow(key="mark", value="1", expires=True)
    row.expires_at = 5.0
    before = State({"redis": {("mark",): row}}, 1.0)
    assert diff(before, State({}, 6.0)) == []
    assert len(diff(before, State({}, 4.0))) == 1


def test_a_status_that_a_handler_sets_does_not_count_as_random():
    ordered = state(2.0, orders={"id": 1, "status": "new"})
    paid = state(orders={"id": 1, "status": "paid"})
    attribution = Attribution([(EMPTY, ordered), (ordered, paid)], [], lambda table: "id")
    attribution.observe(diff(EMPTY, paid), EMPTY.taken_at)
    gift = diff(EMPTY, state(orders={"id": 2, "status": "gift"}))
    assert attribution.observe(gift, EMPTY.taken_at) == gift
