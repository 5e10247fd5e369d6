"""Services in real containers. The image is empty, and gets the programs of this machine as read-only mounts."""

from __future__ import annotations

import json
import os
import shlex
import socket
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from unittest.mock import MagicMock

import pytest
from own_names import own_name

from rmqkit.drills.checks import VerdictStatus
from rmqkit.errors import UsageError
from rmqkit.services.audit.connections import ConnectionWatch
from rmqkit.services.audit.databases import OwnedDatabases
from rmqkit.services.audit.plan import AuditPlan
from rmqkit.services.audit.programs import Services
from rmqkit.services.audit.runner import Auditor
from rmqkit.services.passwords import Passwords
from rmqkit.waiting import Pending, wait_until

ROOT = Path(__file__).parents[2]
FOLDERS = {"/bin", "/lib", "/lib64", "/usr", sys.base_prefix, sys.prefix, str(ROOT)}
MOUNTS = [f"{folder}:{folder}:ro" for folder in FOLDERS if Path(folder).exists()]
SLEEP = {"command": "sleep 600"}
"""As the first process of a container, it ignores SIGTERM."""


def docker(*arguments: str, stdin: str = "") -> list[str]:
    done = subprocess.run(["docker", *arguments], input=stdin, stdout=subprocess.PIPE, text=True, check=True)
    return done.stdout.split()


class Project:
    """A Compose project in the current folder. Its name is also that of its image, and of a label."""

    def __init__(self) -> None:
        self.name = own_name("test")
        self.run = shlex.join(["docker", "run", "--rm", *(f"--volume={mount}" for mount in MOUNTS)])

    def write(self, **services: dict[str, object]) -> None:
        shared = {"image": self.name, "volumes": MOUNTS, "network_mode": "bridge", "stop_grace_period": "10m"}
        content = {"name": self.name, "services": {name: shared | own for name, own in services.items()}}
        Path("compose.yaml").write_text(json.dumps(content))

    def running(self) -> set[str]:
        names = docker("ps", f"--filter=label={self.name}", "--format={{.Names}}")
        return {name.removeprefix(f"{self.name}-").removesuffix("-1") for name in names}


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    monkeypatch.chdir(tmp_path)
    project = Project()
    docker("import", f"--change=LABEL {project.name}=1", "-", project.name, stdin="\0" * 1024)
    yield project
    for container in docker("ps", "--all", "--quiet", f"--filter=label={project.name}"):
        subprocess.run(["docker", "rm", "--force", container], check=False)  # --rm may be faster
    docker("rmi", "--force", project.name)


def services_of(command: str, port: int, *allowed: str) -> closing[Services]:
    plan = AuditPlan(service=(command,), ready=(str(port),), allow_address=allowed)
    gate = MagicMock(handlers=list, unready=list)
    passwords = Passwords(urls=[], commands=[], environ={})
    return closing(Services(plan=plan, gate=gate, env=os.environ, folder=Path(), passwords=passwords))


def web_server(port: int, *, delay_s: int = 0) -> dict[str, object]:
    script = f"sleep {delay_s}; {sys.executable} -m http.server --directory /mnt 80"
    return {
        "command": ["sh", "-c", script],
        "tmpfs": "/mnt",
        "stop_signal": "SIGKILL",
        "ports": [f"127.0.0.1:{port}:80"],
    }


@pytest.mark.long
def test_a_slow_service_is_awaited_and_killed_alone_and_nothing_stays(project: Project, port: int) -> None:
    app = web_server(port, delay_s=4) | {"depends_on": ["db", "mail"], "restart": "always"}
    project.write(app=app, db=SLEEP, mail=SLEEP | {"stop_signal": "SIGKILL"})
    docker("compose", "up", "--detach", "db")
    with services_of("docker compose up app", port) as services:
        services.start()
        urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://127.0.0.1:{port}").close()
        services.kill()
        assert (services.kill_problem, project.running()) == ("", {"db", "mail"})
    assert project.running() == {"db"}


def test_a_container_that_was_already_running_is_never_stopped(project: Project, port: int) -> None:
    project.write(app=web_server(port), db=SLEEP | {"stop_signal": "SIGKILL"})
    docker("compose", "up", "--detach", "db")
    with services_of("docker compose up", port) as services, pytest.raises(UsageError, match=r"already running.*-db-1"):
        services.start()
    assert project.running() == {"db"}


@pytest.mark.long
def test_a_command_that_also_runs_the_database_is_refused(project: Project, port: int) -> None:
    project.write(app=web_server(port), db=SLEEP | {"init": True})
    with services_of("docker compose up", port) as services, pytest.raises(UsageError, match="several containers"):
        services.start()
    assert docker("inspect", "--format={{.State.ExitCode}}", f"{project.name}-db-1") == ["143"], "stopped, not killed"


@pytest.mark.long
def test_a_script_can_start_a_container_with_the_same_name_again(project: Project, port: int) -> None:
    options = f"--name {project.name}-app --publish 127.0.0.1:{port}:80 --workdir /mnt --init"
    Path("start").write_text(f"{project.run} {options} {project.name} {sys.executable} -m http.server 80")
    with services_of("sh start", port) as services:
        services.start()
        services.kill()
        assert project.running() == set()
        services.start()
        assert project.running() == {"app"}
    assert project.running() == set()


def check_connections(command: str, port: int, *allowed: str) -> None:
    with services_of(command, port, *allowed) as services, OwnedDatabases(services.plan) as owned:
        traffic = MagicMock(pids=set)
        watch = ConnectionWatch(services=services, traffic=traffic, owned=owned, databases=owned.open(), provided=())
        services.start()
        watch.check_visible()
        watch.check()


def test_a_closed_connection_of_a_container_is_named_by_its_published_port(project: Project, port: int) -> None:
    """The container is its own stand-in, which is gone when the service is ready."""
    script = """if True:
        import http.server, socket
        with socket.create_server(("", 7000)) as stand_in:
            socket.create_connection((socket.gethostname(), 7000)).close()
            stand_in.accept()[0].close()
        http.server.HTTPServer(("", 80), http.server.BaseHTTPRequestHandler).serve_forever()"""
    ports = [f"127.0.0.1:{port}:80", f"127.0.0.1:{port + 1}:7000"]
    project.write(app=web_server(port) | {"command": [sys.executable, "-c", script], "ports": ports})
    with pytest.raises(UsageError, match="undeclared") as refusal:
        check_connections("docker compose up app", port)
    assert refusal.value.details == (f"127.0.0.1:{port + 1} (from {project.name}-app-1)",)
    check_connections("docker compose up app", port, f"localhost:{port + 1}")


def test_a_container_in_the_network_of_the_host_is_watched(project: Project, port: int) -> None:
    script = f"""if True:
        import http.server, socket
        pool = socket.create_connection(("127.0.0.1", {port + 1}))
        http.server.HTTPServer(("127.0.0.1", {port}), http.server.BaseHTTPRequestHandler).serve_forever()"""
    app = {"command": [sys.executable, "-c", script], "network_mode": "host", "user": str(os.getuid())}
    project.write(app=app | {"stop_signal": "SIGKILL"})
    with socket.create_server(("127.0.0.1", port + 1)):
        with pytest.raises(UsageError, match=f"rest: --allow-address 127.0.0.1:{port + 1}$"):
            check_connections("docker compose up app", port)
        check_connections("docker compose up app", port, "127.0.*:*")


def test_a_container_that_cannot_be_watched_is_refused_unless_all_is_allowed(project: Project, port: int) -> None:
    project.write(app=web_server(port))
    command = "docker compose up -d app && sleep 600"
    with pytest.raises(UsageError, match=r"(?s)cannot see the connections.*--allow-address '\*:\*'"):
        check_connections(command, port, "127.0.0.1:*")
    check_connections(command, port, "*:*")


def test_no_container_stays_after_rmqkit_was_killed(project: Project) -> None:
    command = f"{project.run} --detach --stop-signal SIGKILL {project.name} sleep 600 && kill -9 $PPID"
    owner = f"""if True:
        import os, subprocess
        from rmqkit.services.audit.containers import StartedContainers
        containers = StartedContainers()
        print(containers.environment["DOCKER_HOST"], flush=True)
        subprocess.run({command!r}, shell=True, env=os.environ | containers.environment)"""
    done = subprocess.run([sys.executable, "-c", owner], stdout=subprocess.PIPE, text=True, check=False)
    assert done.returncode == -9
    folder = Path(done.stdout.split()[0].removeprefix("unix://")).parent
    wait_until(lambda: not folder.exists() or Pending("its folder exists"), label="the clean-up", timeout_s=60)
    assert project.running() == set()


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("command", "status", "text"),
    [
        ("docker compose up app", VerdictStatus.FAILED, "after a restart"),
        pytest.param(
            "docker compose up -d app && docker compose logs -f",
            VerdictStatus.INCONCLUSIVE,
            "cannot kill its container",
            marks=pytest.mark.long,
        ),
        pytest.param(
            "docker compose up sidecar", VerdictStatus.INCONCLUSIVE, "stayed connected", marks=pytest.mark.long
        ),
    ],
    ids=["foreground", "background", "dependency"],
)
def test_dedup_records_in_the_memory_of_a_container_never_pass(project, rmq_sandbox, command, status, text) -> None:
    app = {
        "command": [sys.executable, str(ROOT / "tests/audit/awkward_service.py"), "0", project.name, "memory1"],
        "environment": ["NAMESRV_ADDR", f"PYTHONPATH={ROOT}"],
        "network_mode": "host",
        "user": str(os.getuid()),
        "volumes": [*MOUNTS, ".:/data"],
        "working_dir": "/data",
    }
    project.write(app=app, sidecar=SLEEP | {"depends_on": ["app"]})
    Path("messages").write_text(json.dumps({"topic": project.name, "body": "order 1"}))
    options = {"allow_address": ("*:*",)} if "up -d" in command else {}
    plan = AuditPlan(
        service=(command,), db=("sqlite:///shop.db",), messages="messages", experiment=("restart",), **options
    )
    auditor = Auditor(plan=plan, folder=Path())
    auditor.run(nullcontext(rmq_sandbox))
    assessment = auditor.summary().assessment
    assert assessment.status is status, assessment
    assert text in str(assessment)
    assert project.running() == set()


@pytest.mark.cluster
@pytest.mark.long
def test_a_service_that_uses_another_rocketmq_gets_advice(project: Project, rmq_sandbox, port: int) -> None:
    project.write(app=web_server(port))
    auditor = Auditor(plan=AuditPlan(service=("docker compose up",)), argv=["curl", f"127.0.0.1:{port}"], folder=Path())
    with pytest.raises(UsageError, match="no client connected") as raised:
        auditor.run(nullcontext(rmq_sandbox))
    assert "--advertise" in raised.value.hint
