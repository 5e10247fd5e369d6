"""Logins to databases, on servers that rmqkit starts as it does for an audit."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any

import redis
import sqlalchemy as sa

from rmqkit.cluster.ports import reserve_block
from rmqkit.services.audit.databases.address import parse_address
from rmqkit.services.audit.databases.servers import SERVERS

USER = "app"
PASSWORD = "s3cret-of-app"


@dataclass(frozen=True)
class Account:
    """A login to one database."""

    url: str
    port: int = 0
    name: str = ""
    user: str = USER
    password: str = PASSWORD
    admin_url: str = ""
    """The same database, for ``--disposable-db``."""

    def connect(self) -> sa.Connection:
        url = self.url.replace("mysql:", "mysql+pymysql:").replace("postgresql:", "postgresql+psycopg:")
        if url.startswith("sqlite"):
            url += "?timeout=30"
        engine = sa.create_engine(url, poolclass=sa.NullPool, isolation_level="AUTOCOMMIT")
        return engine.connect().execution_options(no_parameters=True)

    def run(self, *statements: str) -> Any:
        """Run SQL statements or Redis commands in a new session, and return the result of the last."""
        if self.url.startswith("redis"):
            client: Any = redis.Redis.from_url(self.url, decode_responses=True, socket_timeout=30)
            with client:
                for statement in statements:
                    answer = client.execute_command(*shlex.split(statement))
            return answer
        with self.connect() as connection:
            for statement in statements:
                result = connection.exec_driver_sql(statement)
            return [tuple(row) for row in result] if result.returns_rows else []


@contextmanager
def start_server(kind: str) -> Iterator[Account]:
    """Start a server, and yield its administrator."""
    user, name = ("", "0") if kind == "redis" else ("admin", "shop")
    with reserve_block(10) as ports:
        address = parse_address(f"{kind}://{user}:{PASSWORD}@127.0.0.1:{ports.base}/{name}")
        with SERVERS[address.kind](address) as server:
            server.start([address])
            yield Account(address.url, address.port, name, user, admin_url=address.url)
