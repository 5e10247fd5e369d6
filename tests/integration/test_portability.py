"""What differs between systems. These tests need no broker, and also run on Windows and macOS."""

from __future__ import annotations

import socket
import time
from pathlib import Path

import pytest

from rmqkit.client.protocol.frames import Command
from rmqkit.client.transport.channel import Channel, read_any
from rmqkit.errors import RequestTimeoutError
from rmqkit.history.table import connect, read_parquet_sql, write_parquet


@pytest.mark.timeout(30)
@pytest.mark.parametrize("size", [0, 15_000_000])
def test_a_request_to_a_peer_that_does_not_read_ends_at_its_deadline(size: int) -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        Channel(f"127.0.0.1:{listener.getsockname()[1]}") as channel,
        pytest.raises(RequestTimeoutError),
    ):
        channel.begin([Command(code=10, body=bytes(size))], timeout_s=0.1)[0].answer()


def test_reading_without_a_connection_waits() -> None:
    started = time.monotonic()
    read_any([], timeout_s=0.05)
    assert time.monotonic() - started > 0.03


def test_the_folder_of_a_history_is_not_taken_for_a_pattern(tmp_path: Path) -> None:
    paths = [tmp_path / name / "rows.parquet" for name in ("订单[1]", "订单1")]
    with connect() as db:
        for number, path in enumerate(paths):
            path.parent.mkdir()
            write_parquet(db, f"SELECT {number} AS number", path)
        assert db.execute(f"SELECT number FROM {read_parquet_sql(paths[0])}").fetchall() == [(0,)]
