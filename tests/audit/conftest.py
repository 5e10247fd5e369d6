"""An empty database for each test, with an ordinary account. The servers start on first use."""

import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from database_accounts import PASSWORD, USER, Account, start_server
from official_clients import JAVA, command_of

from rmqkit.cluster.ports import reserve_block
from rmqkit.settings import SERVICE_VERSION

DRIVER = "org.mariadb.jdbc:mariadb-java-client:3.3.3"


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


@pytest.fixture(scope="session")
def class_path(tmp_path_factory: pytest.TempPathFactory) -> str:
    """The Java services of this folder, with the official client and a JDBC driver."""
    folder = tmp_path_factory.mktemp("classes")
    fetch = ["mvn", "-q", "-B", "dependency:copy", f"-Dartifact={DRIVER}", f"-DoutputDirectory={folder}"]
    subprocess.run(fetch, cwd=folder, check=True)
    _, _, client, _ = command_of(JAVA, SERVICE_VERSION)
    sources = Path(__file__).parent.glob("*.java")
    subprocess.run(["javac", "-proc:none", "-cp", client, "-d", folder, *sources], check=True)
    return os.pathsep.join([str(folder), f"{folder}/*", client])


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
