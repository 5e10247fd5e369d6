"""Plan, start and record runs. Importing this package loads none of its modules."""
