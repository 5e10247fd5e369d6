"""An empty database for each test, with an ordinary account. The servers start on first use."""

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest
from database_accounts import PASSWORD, USER, Account, start_server

from rmqkit.cluster.ports import reserve_block


@pytest.fixture(scope="session")
def mysql_server() -> Iterator[Account]:
    with start_server("mysql") as admin:
        admin.run(f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'")
        yield admin


@pytest.fixture(scope="session")
def postgresql_server() -> Iterator[Account]:
    with start_server("postgresql") as admin:
        admin.run(f"CREATE USER {USER} PASSWORD '{PASSWORD}'")
        yield admin


def account_on(server: Account, name: str) -> Account:
    admin_url = server.url.removesuffix(server.name) + name
    return Account(admin_url.replace(server.user, USER), server.port, name, admin_url=admin_url)


@pytest.fixture
def mysql(mysql_server: Account) -> Account:
    name = f"shop{secrets.token_hex(4)}"
    mysql_server.run(f"CREATE DATABASE {name} CHARACTER SET utf8mb4", f"GRANT ALL ON {name}.* TO {USER}")
    return account_on(mysql_server, name)


@pytest.fixture
def postgresql(postgresql_server: Account) -> Account:
    name = f"shop{secrets.token_hex(4)}"
    postgresql_server.run(f"CREATE DATABASE {name} OWNER {USER}")
    return account_on(postgresql_server, name)


@pytest.fixture
def sqlite(tmp_path: Path) -> Account:
    path = tmp_path / "shop.db"
    return Account(f"sqlite:///{path}", name=str(path), admin_url=f"sqlite:///{path}")


@pytest.fixture
def redis_db() -> Iterator[Account]:
    with start_server("redis") as account:
        yield account


@pytest.fixture
def port() -> Iterator[int]:
    """A port for the service. One that the system assigns could go to another socket while the service is down."""
    with reserve_block(10) as block:
        yield block.base


@pytest.fixture(autouse=True)
def fast_jobs(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Few of these services have a slow job, and the quick tests have none."""
    if not request.node.get_closest_marker("long"):
        monkeypatch.setattr("rmqkit.services.audit.waits.JOB_S", 3.0)
