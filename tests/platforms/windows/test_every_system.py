"""What must work on every system. The stage ``platforms`` runs this under Wine, and the workflows on Windows."""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
import requests
from portable_commands import RMQKIT, VERSION, project, run  # noqa: F401 - project is a fixture

from rmqkit import start_cluster
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.distribution import compile_program, find_distribution
from rmqkit.cluster.backends.java import find_javas
from rmqkit.errors import MachineError
from rmqkit.waiting import Pending, wait_until


@contextmanager
def serving(*options: str) -> Iterator[tuple[subprocess.Popen, dict]]:
    """Yield a running ``serve`` and its addresses. Afterwards, check that all its descendants end."""
    command = [*RMQKIT, "serve", "--until-stdin-closes", *options]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        addresses = json.loads(process.stdout.readline())
        started = started_since(process)
        assert sum(each.name().startswith("java") for each in started) >= 2
        assert listening_addresses(started) == {"127.0.0.1"}
        yield process, addresses
    wait_until(lambda: have_ended(started), label="the end of all processes", timeout_s=60)


def started_since(serve: subprocess.Popen) -> list[psutil.Process]:
    """Return the descendants of ``serve``, and its supervisor with the JVMs, which may have another parent."""
    owner = psutil.Process(serve.pid)
    found = set(owner.children(recursive=True))
    for process in psutil.process_iter(["cmdline", "create_time"]):
        if "ListenOn" in (process.info["cmdline"] or ()) and process.info["create_time"] >= owner.create_time():
            found |= {process, process.parent()}
    return list(found)


def listening_addresses(processes: list[psutil.Process]) -> set[str]:
    sockets = [each for process in processes for each in process.net_connections("tcp")]
    return {each.laddr.ip.removeprefix("::ffff:") for each in sockets if each.status == psutil.CONN_LISTEN}


def have_ended(processes: list[psutil.Process]) -> bool | Pending:
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            if process.is_running() and process.status() != psutil.STATUS_ZOMBIE:
                return Pending(f"{process} is running")
    return True


def test_the_plugin_does_not_disturb_an_unrelated_test() -> None:
    Path("test_other.py").write_text("def test_other(): pass")
    output = run(sys.executable, "-m", "pytest")
    assert "rmqkit" in next(line for line in output.splitlines() if line.startswith("plugins:"))
    assert "1 passed" in output


@pytest.mark.cluster
def test_nothing_is_left_after_a_kill(rmq_settings) -> None:
    clusters = Cache.at(rmq_settings.cache).clusters
    before = set(clusters.glob("*/"))
    with serving() as (process, _):
        (folder,) = set(clusters.glob("*/")) - before
        process.kill()
    assert not folder.exists(), list(folder.rglob("*"))


@pytest.mark.long
@pytest.mark.cluster
def test_a_paused_broker_ends_with_its_killed_supervisor() -> None:
    with serving() as (process, _):
        jvms = [each for each in started_since(process) if each.name().startswith("java")]
        parent = jvms[0].parent()
        jvms[0].suspend()
        parent.kill()
        wait_until(lambda: have_ended(jvms), label="the end of the JVMs", timeout_s=30)


@pytest.mark.long
@pytest.mark.cluster
def test_a_cluster_that_listens_on_another_address_is_refused() -> None:
    debugger = "-agentlib:jdwp=transport=dt_socket,server=y,suspend=n,address=127.0.0.2:0"
    with (
        pytest.raises(MachineError, match="other machines could reach it"),
        start_cluster(version=VERSION, backend="process", mode="single", timeout_s=180, java_opts=debugger),
    ):
        pass


@pytest.mark.long
@pytest.mark.cluster
@pytest.mark.parametrize("options", [["--proxy"], ["--mode=dledger", "--timing=stock"]], ids=["proxy", "dledger"])
def test_serve_answers_status_and_ends_with_its_input(options: list[str]) -> None:
    """No setting binds the proxy or DLedger to loopback. With fast timing, the stable address hides the followers."""
    with serving("--version=5.5.1", *options) as (process, addresses):
        headers = {"Authorization": f"Bearer {addresses['token']}"}
        for path in ("/", "/addresses"):
            requests.get(addresses["url"] + path, headers=headers, timeout=60).raise_for_status()
        assert "V5_5_1" in run(*RMQKIT, "status", "--namesrv", addresses["namesrv_addr"])
    assert process.returncode == 0


@pytest.mark.long
@pytest.mark.cluster
def test_a_drill_passes() -> None:
    assert "PASSED" in run(*RMQKIT, "drill", "--rate=10", "--threads=1", "--acked=20", "--report=report")


@pytest.mark.long
@pytest.mark.cluster
def test_a_cache_with_a_chinese_name_works_or_is_refused_clearly(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("RMQKIT_CACHE", str(tmp_path / "张三"))
    done = subprocess.run([*RMQKIT, "build", VERSION], input=b"", capture_output=True, check=False)
    if sys.platform == "win32" and not "张三".encode("mbcs", "ignore"):
        assert done.returncode == 4
        assert b"RMQKIT_CACHE" in done.stderr
    else:
        cache = Cache(tmp_path / "张三")
        built = find_distribution(cache, VERSION)
        assert compile_program("launcher", built, cache=cache, java=find_javas()[0]).is_file()


# This comes last, because its cluster runs until the end of the session.
@pytest.mark.cluster
def test_messages_survive_a_killed_leader(rmq_admin, rmq_topic, rmq_producer, rmq_consumer, rmq_kill_leader) -> None:
    rmq_admin.wait_topic_everywhere(rmq_topic)
    before = rmq_producer.send_acked(rmq_topic, b"before")
    with rmq_kill_leader() as failover:
        assert failover.successor != failover.victim
        after = rmq_producer.send_acked(rmq_topic, b"after")
        rmq_consumer.assert_received([before, after], timeout_s=90)
