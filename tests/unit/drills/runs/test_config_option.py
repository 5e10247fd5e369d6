"""The keys that ``--config`` accepts."""

from __future__ import annotations

import pytest

from rmqkit.cluster.options import broker_keys
from rmqkit.errors import UsageError


def test_only_a_release_newer_than_the_list_may_have_unknown_keys() -> None:
    assert broker_keys(["newKey=1"], version="5.99.0") == {"newKey": "1"}
    with pytest.raises(UsageError, match="not a known key"):
        broker_keys(["newKey=1"], version="5.5.1")
