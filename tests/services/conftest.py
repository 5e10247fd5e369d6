"""Leaves out the tests that the cluster of this run cannot serve."""

from cluster_hooks import pytest_collection_modifyitems, same_cache  # noqa: F401 - pytest finds them here
