"""An empty database for each test, with an ordinary account. The servers start on first use."""

import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest
from database_servers import PASSWORD, USER, Account, start_mysql, start_postgresql, start_redis


@pytest.fixture(scope="session")
def mysql_server() -> Iterator[Account]:
    with start_mysql() as admin:
        yield admin


@pytest.fixture(scope="session")
def postgresql_server() -> Iterator[Account]:
    with start_postgresql() as admin:
        yield admin


@pytest.fixture
def mysql(mysql_server: Account) -> Account:
    name = f"shop{secrets.token_hex(4)}"
    mysql_server.run(f"CREATE DATABASE {name} CHARACTER SET utf8mb4", f"GRANT ALL ON {name}.* TO {USER}")
    return Account(f"mysql://{USER}:{PASSWORD}@127.0.0.1:{mysql_server.port}/{name}", mysql_server.port, name)


@pytest.fixture
def postgresql(postgresql_server: Account) -> Account:
    name = f"shop{secrets.token_hex(4)}"
    port = postgresql_server.port
    postgresql_server.run(f"CREATE DATABASE {name} OWNER {USER}")
    return Account(f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{name}", port, name)


@pytest.fixture
def sqlite(tmp_path: Path) -> Account:
    path = tmp_path / "shop.db"
    return Account(f"sqlite:///{path}", name=str(path))


@pytest.fixture
def redis_db() -> Iterator[Account]:
    with start_redis() as account:
        yield account


@pytest.fixture(autouse=True)
def fast_jobs(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Few of these services have a slow job, and the quick tests have none."""
    if not request.node.get_closest_marker("long"):
        monkeypatch.setattr("rmqkit.audit.waits.JOB_S", 3.0)
