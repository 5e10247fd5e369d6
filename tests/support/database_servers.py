"""Private database servers with default settings, on free loopback ports. They end with the test process."""

from __future__ import annotations

import os
import shlex
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import redis
import sqlalchemy as sa

from rmqkit.system.processes import GuardedProcess
from rmqkit.waiting import wait_until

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


def _program(*names: str) -> str:
    folders = [os.environ["PATH"], "/usr/sbin", *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    for folder in folders:
        for name in names:
            path = shutil.which(name, path=folder)
            if path:
                return path
    raise AssertionError(f"{names[0]} is not installed; run sudo -E scripts/test audit --install-engine")


def _free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextmanager
def _server(script: str, admin: Account, *, probe: str, as_nobody: bool = False) -> Iterator[None]:
    folder = tempfile.mkdtemp(prefix="rmqkit-database-")
    argv = ["sh", "-ec", script]
    if as_nobody:
        os.chown(folder, 65534, 65534)
        argv = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *argv]
    log = Path(folder, "log")
    with (
        log.open("wb") as output,
        GuardedProcess(argv, cwd=folder, stdout=output, stderr=output, grace_s=10, cleanup=["rm", "-rf", folder]),
        log.open() as reader,
    ):
        wait_until(
            lambda: admin.run(probe),
            label="the database server",
            timeout_s=150,
            interval_s=0.2,
            tolerate=(sa.exc.DBAPIError, redis.RedisError),
            details=lambda: reader.read().splitlines()[-20:],
        )
        yield


@contextmanager
def start_mysql() -> Iterator[Account]:
    """Start MariaDB or MySQL, whichever is the first ``mysqld`` in the PATH, and yield its administrator."""
    server = _program("mysqld", "mariadbd")
    port = _free_port()
    options = '--no-defaults --datadir="$PWD/data" --tmpdir="$PWD" --user="$(id -un)"'
    if b"MariaDB" in subprocess.check_output([server, "--version"]):
        install = f"{_program('mariadb-install-db')} {options} --auth-root-authentication-method=normal --skip-test-db"
    else:
        install = f"{server} {options} --initialize-insecure"
    script = f"""{install}
        exec {server} {options} --bind-address=127.0.0.1 --port={port} --socket="$PWD/socket" --loose-mysqlx=0"""
    admin = Account(f"mysql://root@127.0.0.1:{port}/mysql", port)
    with _server(script, admin, probe="SELECT 1"):
        admin.run(f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'")
        yield admin


@contextmanager
def start_postgresql() -> Iterator[Account]:
    """Start PostgreSQL, which refuses to run as root, and yield its administrator."""
    port = _free_port()
    script = f"""{_program("initdb")} --no-sync --username=postgres --encoding=UTF8 --locale=C data
        printf 'host all postgres all trust\\nhost all all all scram-sha-256\\n' >data/pg_hba.conf
        exec {_program("postgres")} -D data -F -h 127.0.0.1 -p {port} -k ''"""
    admin = Account(f"postgresql://postgres@127.0.0.1:{port}/postgres", port)
    with _server(script, admin, probe="SELECT 1", as_nobody=os.getuid() == 0):
        admin.run(f"CREATE USER {USER} PASSWORD '{PASSWORD}'")
        yield admin


@contextmanager
def start_redis() -> Iterator[Account]:
    port = _free_port()
    account = Account(f"redis://:{PASSWORD}@127.0.0.1:{port}/0", port, user="default")
    script = f"exec {_program('redis-server')} --bind 127.0.0.1 --port {port} --save '' --requirepass {PASSWORD}"
    with _server(script, account, probe="PING"):
        yield account
