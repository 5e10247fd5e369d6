"""Private database servers, from installed programs or in containers. Not even kill -9 leaves one behind."""

from __future__ import annotations

import os
import pkgutil
import re
import secrets
import shutil
import socket
import stat
import subprocess
import sys
import threading
import warnings
from abc import abstractmethod
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import ClassVar, Final
from urllib.parse import quote, urlencode

from rmqkit.cluster.backends.docker_command import DockerCommand
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.errors import DatabaseError, MachineError, error_summary
from rmqkit.resources import Closing
from rmqkit.services.audit import waits
from rmqkit.services.audit.databases.address import LOCAL_HOSTS, MYSQL, POSTGRESQL, REDIS, Address, DatabaseKind
from rmqkit.services.audit.databases.database import Version, connect
from rmqkit.services.command import read_tail
from rmqkit.system.processes import GuardedProcess, guard_cleanup, guarded_folder
from rmqkit.waiting import Pending, wait_until

_LIMIT_S: Final = 600
"""For each of these: pulling an image, starting a server, and loading a file."""
_FOLDERS: Final = (
    "usr/sbin",
    "usr/lib/postgresql/*/bin",
    "usr/pgsql-*/bin",
    "usr/local/mysql/bin",
    "opt/homebrew/opt/*sql*/bin",
    "Program Files/*SQL/*/bin",
)
"""Where installers put servers without adding them to the PATH."""
_NOBODY: Final = 65534
_AS_NOBODY: Final = (
    f"import os, sys; os.setgroups([]); os.setgid({_NOBODY}); os.setuid({_NOBODY}); os.execv(sys.argv[1], sys.argv[1:])"
)


def _installed(names: Sequence[str]) -> Iterator[Path]:
    folders = [*os.get_exec_path(), *(str(folder) for pattern in _FOLDERS for folder in Path("/").glob(pattern))]
    for folder in folders:
        for name in names:
            if path := shutil.which(name, path=folder):
                yield Path(path).absolute()


def _environment() -> dict[str, str]:
    """PGHOSTADDR or PGSERVICE could lead a client to another server."""
    return {name: value for name, value in DockerCommand("").environment().items() if not name.startswith("PG")}


def _is_public(path: Path) -> bool:
    return all(folder.stat().st_mode & stat.S_IXOTH for folder in path.resolve().parents)


class Server(Closing):
    """The programs for the database at an address: a server, and its clients. Setting ``stop`` ends their waits."""

    programs: ClassVar[tuple[str, ...]]
    default_image: ClassVar[str]
    container_class: ClassVar[str]
    system_database: ClassVar[str]
    grace_s: ClassVar[float] = 0

    admin: Address
    """The account with which ``start`` sets the server up."""
    needs_password: bool

    def __init__(self, address: Address, stop: threading.Event | None = None) -> None:
        self.image = address.image or ("mariadb:11.4" if address.scheme == "mariadb" else self.default_image)
        self.program: Path | None = None
        self._address = address
        self._uses_image = bool(address.image)
        self._stop = stop or threading.Event()
        self._undo = ExitStack()
        self.folder = self._undo.enter_context(guarded_folder())
        self._own_folder = self._undo.enter_context(guarded_folder())  # the server may run as another user

    def close(self) -> None:
        self._undo.close()

    @abstractmethod
    def commands(self, program: Path, hosts: Sequence[str], settings: Sequence[str]) -> list[list[str]]:
        """Return the commands that prepare the folder, and last the one that serves ``admin``."""

    def copy(self, original: Address, target: Address) -> None:
        """Copy a database, which is only read."""
        with connect(original) as source, connect(target) as copy, source.explained("copy"):
            copy.copy_from(source)

    def load(self, file: Path, target: Address) -> None:
        """Run a SQL file."""
        raise NotImplementedError

    def start(self, addresses: Sequence[Address], *, like: Address | None = None, advertise: str = LOOPBACK) -> None:
        """Serve empty databases with these names and accounts, with the version and the settings of ``like``."""
        wanted = Version("mariadb", ()) if self._address.scheme == "mariadb" else None
        settings: list[str] = []
        if like:
            with connect(like) as original, original.explained("read the settings of"):
                wanted = original.version()
                settings = original.settings()
            self.image = self._address.image or wanted.image
        first = addresses[0]
        self.admin = replace(first, name=self.system_database, user=first.kind.user, password=secrets.token_hex())
        self.needs_password = all(address.password for address in addresses)
        hosts = list(dict.fromkeys([LOOPBACK, socket.gethostbyname(advertise)]))
        self.program = None if self._address.image else self._choose_program(wanted)
        if self.program:
            self._start_program(self.program, hosts, settings)
        else:
            self._uses_image = True
            self._start_container(hosts, settings)
        with connect(self.admin) as admin, admin.explained("create a database on"):
            admin.create(addresses)

    def _choose_program(self, wanted: Version | None) -> Path | None:
        """Return the oldest that is not older than the original, or without an original the first."""
        fitting = []
        for program in _installed(self.programs):
            text = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
            version = Version.parse(self.default_image.partition(":")[0], text.removeprefix(str(program)))
            if wanted is None or (version.product == wanted.product and version >= wanted):
                fitting.append((version, program))
                if wanted in (None, version):
                    break
        if not fitting:
            return None
        version, program = min(fitting)
        self.image = version.image
        return program

    def _start_program(self, program: Path, hosts: Sequence[str], settings: Sequence[str]) -> None:
        commands = self.commands(program, hosts, settings)
        if sys.platform != "win32" and os.getuid() == 0 and _is_public(program) and _is_public(self.folder):
            for path in (*self.folder.iterdir(), self.folder):
                os.chown(path, _NOBODY, _NOBODY)
            commands = [[sys.executable, "-I", "-S", "-c", _AS_NOBODY, *argv] for argv in commands]
        for argv in commands[:-1]:
            self.run(argv, f"prepare {program}", cwd=self.folder)
        self._serve(commands[-1], str(program))

    def _serve(self, argv: Sequence[str], name: str) -> None:
        """Start a command that lasts as long as the server, and wait until that answers."""
        log = self._own_folder / "server.log"
        with log.open("xb") as output:
            server = GuardedProcess(
                argv, env=_environment(), cwd=self.folder, stdout=output, stderr=output, grace_s=self.grace_s
            )
            self._undo.enter_context(server)

        def probe() -> None:
            if server.has_exited or self._stop.is_set():
                raise MachineError(f"{name} did not start", details=read_tail(log))
            connect(self.admin).close()

        wait_until(
            probe, label=f"{name} answers", timeout_s=_LIMIT_S, interval_s=waits.QUIET_S, tolerate=(DatabaseError,)
        )

    def _start_container(self, hosts: Sequence[str], settings: Sequence[str]) -> None:
        from rmqkit.cluster.backends.docker import DockerBackend, client_options  # noqa: PLC0415 - slow to import

        what = f"cannot start a private server for {self._address}"
        hint = (
            f"install {self.image.replace(':', ' ')}, or let a Docker engine on this machine pull that image; "
            "in CI, hand over an empty server with --disposable-db (docs/audit-method.md)"
        )
        name = f"rmqkit-database-{os.getpid()}-{secrets.token_hex(6)}"
        try:
            with DockerBackend.connect() as engine:
                if engine.address != LOOPBACK:
                    raise MachineError("the Docker engine runs on another machine")
            with warnings.catch_warnings(action="ignore", category=DeprecationWarning):  # newer releases moved them
                container_class = pkgutil.resolve_name(self.container_class)
            container = container_class(self.image, password=self.admin.password, docker_client_kw=client_options())
            self._undo.callback(container.get_docker_client().client.close)
            self.image = container.image  # with testcontainers' prefix for a mirror
            self.run(["docker", "run", "--rm", "--entrypoint=true", self.image], f"pull {self.image}")
            self._undo.enter_context(guard_cleanup(["docker", "rm", "--force", "--volumes", name]))
            container.username = self.admin.user
            container.root_password = self.admin.password
            container.ports = {self.admin.kind.port: [(host, self.admin.port) for host in hosts]}
            if not self.needs_password:
                container.with_env("POSTGRES_HOST_AUTH_METHOD", "trust")
            # The modules' own waits notice neither Ctrl-C nor an exit, and may try another address than loopback.
            container._connect = lambda: None  # noqa: SLF001
            container._wait_strategy = None  # noqa: SLF001
            container.with_name(name).with_command([*self.options(), *settings]).start()
            self._serve(["docker", "logs", "--follow", name], self.image)
        except Exception as error:  # testcontainers raises many kinds
            details = getattr(error, "details", ())
            raise MachineError(f"{what}: {error_summary(error)}", hint=hint, details=details) from error

    @abstractmethod
    def options(self) -> list[str]:
        """Return the options of the server that are the same in a container. Its data need not survive a crash."""

    def client(self, name: str, address: Address, *options: str) -> list[str]:
        """Return the command of a client program: the server's own, another installed one, or that of the image."""
        host = address.host
        own = shutil.which(name, path=self.program.resolve().parent) if self.program else None
        path = None if self._uses_image else own or next(_installed([name]), None)
        argv = [str(path)]
        if path is None:
            variable = address.kind.password_variable
            argv = ["docker", "run", "--rm", "--init", "-i", "--network=host", "-e", variable]
            argv += ["--entrypoint", name, self.image]
            if sys.platform != "linux" and host in LOCAL_HOSTS:
                host = "host.docker.internal"
        return [*argv, *options, f"--host={host}", f"--port={address.port}"]

    def run(
        self,
        argv: Sequence[str],
        action: str,
        *,
        password: str = "",
        stdin: Path = Path(os.devnull),
        stdout: Path = Path(os.devnull),
        cwd: Path | None = None,
    ) -> None:
        """Run a program to its end. Raises DatabaseError."""
        log = self._own_folder / "command.log"
        env = _environment() | {self._address.kind.password_variable: password}
        try:
            with (
                stdin.open("rb") as source,
                stdout.open("wb") as output,
                log.open("wb") as errors,
                GuardedProcess(
                    argv,
                    stdin=source.fileno(),
                    stdout=output,
                    stderr=errors,
                    env=env,
                    cwd=cwd,
                    grace_s=waits.CLIENT_TIMEOUT_S,
                ) as process,
            ):
                wait_until(
                    lambda: process.poll() is not None or self._stop.is_set() or Pending("it runs"),
                    label=f"the command to {action} has ended",
                    timeout_s=_LIMIT_S,
                )
        except OSError as error:
            raise DatabaseError(f"cannot {action}: {error}", hint="install the database's client, or Docker") from None
        if process.poll():
            raise DatabaseError(f"cannot {action}", details=read_tail(log))


class MySqlServer(Server):
    programs = ("mysqld", "mariadbd")
    default_image = "mysql:8.4"
    container_class = "testcontainers.mysql:MySqlContainer"
    system_database = "mysql"

    def options(self) -> list[str]:
        return [
            "--innodb-flush-log-at-trx-commit=0",
            "--innodb-doublewrite=0",
            "--skip-log-bin",
            "--skip-name-resolve",
            "--performance-schema=0",
            "--max-allowed-packet=1G",
            "--max-connections=1000",
            "--character-set-server=utf8mb4",
        ]

    def commands(self, program: Path, hosts: Sequence[str], settings: Sequence[str]) -> list[list[str]]:
        accounts = self.folder / "accounts.sql"
        accounts.write_text(
            f"CREATE USER root IDENTIFIED BY '{self.admin.password}';\nGRANT ALL ON *.* TO root WITH GRANT OPTION;\n"
            "ALTER USER root@localhost ACCOUNT LOCK;\n"
        )
        options = ["--no-defaults", f"--datadir={self.folder / 'data'}", f"--tmpdir={self.folder}"]
        options += [*self.options(), *settings]
        server = [str(program), *options, "--user=root"]  # only a server that runs as root heeds this
        install = [*server, "--initialize-insecure"]
        if "mariadb" in self.image:
            script = shutil.which("mariadb-install-db", path=program.parent) or shutil.which("mariadb-install-db")
            install = [script or "mariadb-install-db", *options, "--skip-test-db"]
        server += [f"--bind-address={','.join(hosts)}", f"--port={self.admin.port}", "--socket=socket"]
        return [install, [*server, "--loose-mysqlx=0", "--secure-file-priv=.", f"--init-file={accounts}"]]

    def load(self, file: Path, target: Address) -> None:
        options = ["--no-defaults", "--protocol=tcp", "--default-character-set=utf8mb4", f"--user={target.user}"]
        argv = self.client("mariadb" if "mariadb" in self.image else "mysql", target, *options)
        script = self._own_folder / "script.sql"  # many files begin by creating the database, which exists by now
        script.write_bytes(re.sub(rb"(?im)^(CREATE DATABASE +)(?! |IF |/\*)", rb"\1IF NOT EXISTS ", file.read_bytes()))
        self.run([*argv, target.name], f"load {file} into {target}", password=target.password, stdin=script)


class PostgreSqlServer(Server):
    programs = ("postgres",)
    default_image = "postgres:17"
    container_class = "testcontainers.postgres:PostgresContainer"
    system_database = "postgres"
    grace_s = waits.CLIENT_TIMEOUT_S  # a killed server leaves a segment of shared memory

    def options(self) -> list[str]:
        return ["--fsync=off"]

    def commands(self, program: Path, hosts: Sequence[str], settings: Sequence[str]) -> list[list[str]]:
        (self.folder / "password").write_text(self.admin.password)
        install = [str(program.resolve().with_stem("initdb")), "--no-sync", "--encoding=UTF8", "--locale=C"]
        install += ["--username=postgres", "--pwfile=password", "data"]
        (self.folder / "hba.conf").write_text(f"host all all all {'md5' if self.needs_password else 'trust'}\n")
        server = [str(program), "-D", "data", "-h", ",".join(hosts), "-p", str(self.admin.port), "-k", ""]
        return [install, [*server, f"--hba_file={self.folder / 'hba.conf'}", *self.options(), *settings]]

    def copy(self, original: Address, target: Address) -> None:
        dump = self._own_folder / "dump.sql"
        options = ["--no-owner", "--no-privileges", "--no-subscriptions", "--no-publications", "--no-tablespaces"]
        argv = self.client("pg_dump", original, *options, _connection_option(original))
        self.run(argv, f"copy {original}", password=original.password, stdout=dump)
        self.load(dump, target)

    def load(self, file: Path, target: Address) -> None:
        argv = self.client("psql", target, "--no-psqlrc", "--set=ON_ERROR_STOP=1", _connection_option(target))
        self.run(argv, f"load {file.name} into {target}", password=target.password, stdin=file)


def _connection_option(address: Address) -> str:
    options = urlencode({"dbname": address.name, "user": address.user, **address.tls}, quote_via=quote)
    return f"--dbname=postgresql://?{options}"


class RedisServer(Server):
    programs = ("redis-server", "valkey-server")
    default_image = "redis:7.4"
    container_class = "testcontainers.redis:RedisContainer"
    system_database = "0"

    def options(self) -> list[str]:
        return ["--save", "", "--databases", "256", "--protected-mode", "no", "--requirepass", self.admin.password]

    def commands(self, program: Path, hosts: Sequence[str], settings: Sequence[str]) -> list[list[str]]:
        return [[str(program), "--bind", *hosts, "--port", str(self.admin.port), *self.options(), *settings]]


SERVERS: Final[dict[DatabaseKind, type[Server]]] = {
    MYSQL: MySqlServer,
    POSTGRESQL: PostgreSqlServer,
    REDIS: RedisServer,
}
