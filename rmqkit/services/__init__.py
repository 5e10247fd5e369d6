"""Test the user's service: the sandbox, trials under faults, and their results. Importing this loads no module."""
