"""The official Java client notices no restart of the leader. It waits only 3 s, so no other cluster may run."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("variant", ["rmqkit", pytest.param("stock", marks=pytest.mark.long)])
def test_a_restart_of_the_leader_fails_no_send_of_the_java_client(variant):
    benchmark = Path(__file__).parents[2] / "benchmarks/outages.py"
    options = ["--variants", variant, "--clients", "java", "--events", "restart", "--route-seconds", "6", "--json"]
    seen = json.loads(subprocess.check_output([sys.executable, benchmark, *options], timeout=400))
    assert seen["sends"] > 50
    assert (seen["failed"] == 0) == (variant == "rmqkit"), seen
    assert seen["lost"] == 0
