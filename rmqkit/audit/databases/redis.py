"""Redis 6.2 and later. One numbered database is one table, and each key is a row."""

from __future__ import annotations

import hashlib
import os
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, Final, cast
from urllib.parse import parse_qs, urlsplit

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from rmqkit.audit.databases.database import Database, Session, pack
from rmqkit.audit.state import Change, Key, RedisRow, Table, is_identical
from rmqkit.errors import RowChangedError

MAX_KEYS: Final = 100_000
MAX_BYTES: Final = 200_000_000
_TABLE: Final = ""
_CLIENT_NAME: Final = "rmqkit-audit"
_PAUSE_MS: Final = 3000
"""A pause outlives its connection, so it is short, and renewed."""
_READ_COMMANDS: Final = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"set": ("SMEMBERS",),
    b"list": ("LRANGE", 0, -1),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XRANGE", "-", "+"),
}
_BLOCKING_COMMANDS: Final = ("bl", "br", "bz", "xread", "wait")
_HARMLESS_COMMANDS: Final = ("ping", "info", "client", "hello", "auth", "select", "monitor", "NULL", "get", "scan")


class Redis(Database):
    errors = (redis.RedisError,)
    has_tables = False
    name = "redis"

    def __init__(self, url: str) -> None:
        self._url = urlsplit(url)
        self.label = f"{self._url.scheme}://{self._url.hostname}:{self._url.port or 6379}{self._url.path}"
        self._number = int(self._url.path.strip("/") or 0)
        self.check_options(parse_qs(self._url.query), {"password", "username"})
        self._client = self._new_client(url)
        self._pauser = self._new_client(url)
        self._rows: dict[Key, RedisRow] = {}
        self._stamp: object = None

    @staticmethod
    def _new_client(url: str) -> Any:
        client = redis.Redis.from_url(
            url, password=os.environ.get("REDISCLI_AUTH"), protocol=2, socket_timeout=10, retry=Retry(NoBackoff(), 0)
        )
        for command, *_ in _READ_COMMANDS.values():
            client.set_response_callback(str(command), lambda answer, **_: answer)
        return client

    def connect(self, *, allow_writes: bool) -> None:
        if allow_writes:
            self.check_local(self._url.hostname or "localhost")
        info = self._client.info()
        if info.get("cluster_enabled"):
            raise self.refusal("it is part of a Redis Cluster")
        if not allow_writes:
            return
        if info["role"] != "master" or info["connected_slaves"]:
            raise self.refusal("it is replicated")
        # A pause holds all databases of the server. Two addresses in one audit share a name.
        name = f"{_CLIENT_NAME}-{os.getpid()}"
        self._pauser.client_setname(name)
        for client in self._client.client_list():
            if client["name"].startswith(_CLIENT_NAME) and client["name"] != name:
                raise self.refusal("another audit is using its server")

    def close(self) -> None:
        self._client.close()
        self._pauser.close()

    def read(self, *, thorough: bool) -> dict[str, Table]:
        info = self._client.info()
        count = info.get(f"db{self._number}", {}).get("keys", 0)
        if count > MAX_KEYS or info["used_memory"] > MAX_BYTES:
            raise self.refusal(f"it is too large, with more than {MAX_KEYS:,} keys or {MAX_BYTES // 10**6} MB")
        stamp = (info["rdb_changes_since_last_save"], info["rdb_last_save_time"], count)
        if thorough or stamp != self._stamp:
            self._rows = self._fetch(list(set(self._client.scan_iter(count=5000))))
            self._stamp = stamp
        return {_TABLE: self._rows}

    def _fetch(self, names: list[bytes]) -> dict[Key, RedisRow]:
        rows: dict[Key, RedisRow] = {}
        for start in range(0, len(names), 500):
            batch = names[start : start + 500]
            pipeline = self._client.pipeline(transaction=False)
            for name in batch:
                pipeline.dump(name).pttl(name)
            now = time.time()
            answers = pipeline.execute()
            for name, dump, lifetime_ms in zip(batch, answers[::2], answers[1::2], strict=True):
                key = (_text(name),)
                if key in rows:  # a byte that is not UTF-8, and its escape sequence
                    raise self.refusal(f"two of its keys are both shown as {key[0]}")
                row = self._rows.get(key)
                if row is None or row.dump != dump or not _is_close(row.expires_at, _deadline(now, lifetime_ms)):
                    row = self._fetch_one(name)
                if row is not None:
                    rows[key] = row
        return rows

    def _fetch_one(self, name: bytes) -> RedisRow | None:
        kind = self._client.type(name)
        if kind == b"none":
            return None
        command, *arguments = _READ_COMMANDS.get(kind, ("DUMP",))
        pipeline = self._client.pipeline().dump(name).pttl(name).execute_command(command, name, *arguments)
        now = time.time()
        dump, lifetime_ms, value = pipeline.execute()
        if dump is None:
            return None
        if kind == b"string" and value.startswith(b"HYLL"):  # PFCOUNT caches its result in the header
            value = value[:8] + value[16:]
        row = RedisRow(key=_text(name), value=_decoded(kind, value), expires=lifetime_ms >= 0)
        if kind == b"stream":
            with suppress(redis.ResponseError):  # the key is gone, or the account lacks the privilege
                row["groups"] = [_text(group["name"]) for group in self._client.xinfo_groups(name)]
        row.hidden = _digest(kind, value)
        row.name = name
        row.dump = dump
        row.expires_at = _deadline(now, lifetime_ms)
        return row

    def obstacle(self, table: str) -> str:  # noqa: ARG002
        """The server checks the right first, and then rejects these arguments."""
        key = next((row.name for row in self._rows.values()), _CLIENT_NAME)
        for command, *arguments in (("RESTORE", key, -1, ""), ("CLIENT PAUSE", -1), ("CLIENT KILL", "ID", 0)):
            try:
                self._client.execute_command(command, *arguments)
            except redis.ResponseError as error:
                if isinstance(error, redis.exceptions.NoPermissionError) or "unknown command" in str(error):
                    return f"the account lacks the privilege {command}"
        return ""

    def export(self, tables: dict[str, Table]) -> Iterator[bytes]:
        rows = [row for row in tables[_TABLE].values() if isinstance(row, RedisRow)]
        values = [(row["key"], row.dump, row.expires_at) for row in rows]
        yield pack({"table": self.name, "columns": ["key", "dump", "expires_at"], "rows": values})

    def write(self, changes: Sequence[Change]) -> None:
        names = [cast("RedisRow", change.before or change.after).name for change in changes]
        conflict = RowChangedError("a Redis key changed while rmqkit was restoring it")
        if len(set(names)) < len(names):
            raise conflict
        with self._client.pipeline() as pipeline:
            pipeline.watch(*names)
            pipeline.multi()
            for name, change in zip(names, changes, strict=True):
                if not is_identical(self._fetch_one(name), change.before):
                    raise conflict
                if not isinstance(change.after, RedisRow):
                    pipeline.delete(name)
                    continue
                lifetime_ms = 0
                if change.after.expires_at is not None:
                    lifetime_ms = max(1, round((change.after.expires_at - time.time()) * 1000))
                pipeline.restore(name, lifetime_ms, change.after.dump, replace=True)
            try:
                pipeline.execute()
            except redis.WatchError:
                raise conflict from None

    @contextmanager
    def blocked(self, table: str) -> Iterator[None]:  # noqa: ARG002
        try:
            self.renew()
            yield
        finally:
            self._pauser.client_unpause()

    def renew(self) -> None:
        self._pauser.client_pause(_PAUSE_MS, all=False)

    def advance(self) -> None:
        """PUBLISH queues behind the waiters, so the next pause begins right after their commands."""
        session = self._pauser.client_id()
        pipeline = self._pauser.pipeline(transaction=False).publish(_CLIENT_NAME, "").client_pause(_PAUSE_MS, all=False)
        with ThreadPoolExecutor(1) as pool:
            paused = pool.submit(pipeline.execute)
            while not paused.done():  # the pause ends by itself at the latest
                if session in self.waiters():
                    self._client.client_unpause()
                    break
            paused.result()

    def waiters(self) -> list[int]:
        blocked = [client for client in self._client.client_list() if "b" in client["flags"]]
        return [
            int(client["id"])
            for client in blocked
            if int(client["db"]) == self._number and not client["cmd"].startswith(_BLOCKING_COMMANDS)
        ]

    def kill(self, session: int) -> None:
        self._client.client_kill_filter(_id=session)

    def sessions(self) -> list[Session]:
        sessions = []
        for client in self._client.client_list():
            port = int(client["addr"].rpartition(":")[2]) or None
            is_harmless = client["cmd"].partition("|")[0] in _HARMLESS_COMMANDS
            may_write = int(client["db"]) == self._number and not is_harmless
            sessions.append(Session(int(client["id"]), port, int(client["idle"]), may_write))
        return sessions

    def pings(self) -> int:
        return int(self._client.info("commandstats").get("cmdstat_ping", {}).get("calls", 0))

    def connection_counts(self) -> tuple[int, int]:
        info = self._client.info()
        return info["total_connections_received"], info["connected_clients"]


def _deadline(now: float, lifetime_ms: int) -> float | None:
    return now + lifetime_ms / 1000 if lifetime_ms >= 0 else None


def _is_close(first: float | None, second: float | None) -> bool:
    return abs((first or 0) - (second or 0)) < 0.2


def _text(value: bytes) -> str:
    return value.decode(errors="backslashreplace")


def _pairs(values: list[bytes]) -> dict[str, str]:
    return dict(sorted(zip(map(_text, values[::2]), map(_text, values[1::2]), strict=True)))


def _digest(kind: bytes, value: Any) -> bytes:
    """Dumps cannot be compared, because the order of a hash or set changes by itself."""
    if kind == b"hash":
        value = sorted(zip(value[::2], value[1::2], strict=True))
    elif kind == b"set":
        value = sorted(value)
    return hashlib.blake2b(repr((kind, value)).encode(), digest_size=12).digest()


def _decoded(kind: bytes, value: Any) -> object:
    if kind in (b"hash", b"zset"):
        return _pairs(value)
    if kind == b"set":
        return frozenset(map(_text, value))
    if kind == b"list":
        return list(map(_text, value))
    if kind == b"stream":
        return [_pairs(fields) for _id, fields in value]
    return _text(value)
