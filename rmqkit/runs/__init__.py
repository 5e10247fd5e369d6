"""Plan, start, record, replay, shrink and compare runs. Importing this package loads none of its modules."""
