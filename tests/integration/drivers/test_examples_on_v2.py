"""The Python example with the real package rocketmq-client-python 2.0.0, and a fake library.

The stages ``examples`` and ``services`` run it with rocketmq 0.4.4 and real brokers.
"""

from __future__ import annotations

import os
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

from native_v2 import NativeV2

from rmqkit.waiting import Pending, wait_until

EXAMPLE = Path(__file__).parents[3] / "examples" / "python"
ADDRESS = "127.0.0.1:1"
CONSUME_SUCCESS = 0
RECONSUME_LATER = 1


def environment(client: NativeV2, **variables: str) -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": os.pathsep.join(client.path), **variables}


def test_the_order_desk_sends_an_order(native_v2: NativeV2) -> None:
    code = f"from orders import OrderDesk; OrderDesk('{ADDRESS}', 'orders').place('order 1')"
    subprocess.run([sys.executable, "-Bc", code], cwd=EXAMPLE, env=environment(native_v2), check=True)
    assert native_v2.calls("SetProducerNameServerAddress")[0][-1] == ADDRESS
    assert len(native_v2.calls("SendMessageSync")) == 1


def test_billing_acknowledges_charges_and_asks_for_a_retry_after_an_error(native_v2: NativeV2, tmp_path: Path) -> None:
    file = tmp_path / "billing.db"
    with closing(sqlite3.connect(file)) as database:
        database.executescript("""
            CREATE TABLE charges (key TEXT PRIMARY KEY, order_id TEXT);
            CREATE TRIGGER fail BEFORE INSERT ON charges WHEN new.key = 'body 1' BEGIN SELECT raise(ABORT, 'no'); END;
        """)
    env = environment(native_v2, NAMESRV_ADDR=ADDRESS, TOPIC="orders", CONSUMER_GROUP="billing", DATABASE=str(file))
    command = [sys.executable, "-B", str(EXAMPLE / "billing.py")]
    with subprocess.Popen(command, env=env, stderr=subprocess.PIPE, text=True) as service:

        def is_done() -> bool | Pending:
            delivered = native_v2.calls("delivered")
            return len(delivered) == 3 or service.poll() is not None or Pending(str(delivered))

        try:
            wait_until(is_done, label="three messages are handled", timeout_s=30)
        finally:
            service.terminate()
        _, errors = service.communicate(timeout=30)
    assert errors == ""
    assert native_v2.calls("SetPushConsumerNameServerAddress")[0][-1] == ADDRESS
    answers = {number: status for _, number, status in native_v2.calls("delivered")}
    assert answers == {0: CONSUME_SUCCESS, 1: RECONSUME_LATER, 2: CONSUME_SUCCESS}
