"""Compose reads the rendered folders correctly: each host runs its part, configured as specified."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
from pathlib import Path
from typing import Any

import pytest

from rmqkit.cluster.backends.docker_command import LOCAL
from rmqkit.cluster.spec.broker_conf import broker_config, nameserver_config
from rmqkit.deployments.cluster_yaml import load_deployment
from rmqkit.deployments.host_files import deployment_files, write_folder
from rmqkit.deployments.processes import fetch_processes

pytestmark = [pytest.mark.cluster, pytest.mark.one_version, pytest.mark.scenario]

PLAN = load_deployment(
    """\
name: orders
version: 4.9.8
environment: production
hosts:
  - {name: a, address: 10.0.0.1, cores: 16, memory: 32g, store: "/srv/rmq store"}
  - {name: b, address: 10.0.0.2, cores: 8, memory: 16g}
  - {name: c, address: 10.0.0.3, cores: 16, memory: 32g}
groups: 2
brokers:
  config: {fileReservedTime: "48", accessMessageInMemoryMaxRatio: "40"}
""",
    source="cluster.yaml",
)


def composed(folder: Path) -> dict[str, Any]:
    environment = {key: value for key, value in os.environ.items() if not key.startswith("RMQ_")}
    command = ["docker", "compose", "config", "--format", "json"]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False, timeout=60)
    assert done.returncode == 0, done.stderr
    read: dict[str, Any] = json.loads(done.stdout)
    return read


def configuration(service: dict[str, Any]) -> dict[str, str]:
    found = service["environment"].items()
    return {key.removeprefix("RMQ_CONF_"): value for key, value in found if key.startswith("RMQ_CONF_")}


@pytest.mark.parametrize("host", PLAN.deployment.hosts, ids=lambda host: host.name)
def test_compose_runs_the_specified_services_on_each_host(tmp_path: Path, host: Any) -> None:
    write_folder(tmp_path, deployment_files(PLAN))
    read = composed(tmp_path / host.name)
    running = {name: service for name, service in read["services"].items() if service["deploy"]["replicas"] == 1}
    assert read["name"] == "orders"
    assert set(running) == {service for service, name in PLAN.host_of.items() if name == host.name}
    for group, peer in PLAN.brokers_on(host):
        service = running[PLAN.spec.service_of(group, peer)]
        expected = broker_config(PLAN.spec, group, peer) | {"sendMessageThreadPoolNums": str(host.cores)}
        assert configuration(service) == expected
        assert service["environment"]["RMQ_HEAP"] == f"{PLAN.broker_heap_mb(host)}m"
        source = service["volumes"][0]["source"]
        assert source == (
            f"{PLAN.spec.service_of(group, peer)}-data"
            if host.store == "volume"
            else f"{host.store}/{PLAN.spec.service_of(group, peer)}"
        )
    for server in PLAN.nameservers_on(host):
        assert configuration(running[server.name]) == nameserver_config(PLAN.spec, server)


def test_without_its_env_a_rendered_compose_file_runs_nothing(tmp_path: Path) -> None:
    write_folder(tmp_path, deployment_files(PLAN))
    (tmp_path / "a" / ".env").unlink()
    assert {service["deploy"]["replicas"] for service in composed(tmp_path / "a")["services"].values()} == {0}


def one_host(name: str, version: str, more: str = "") -> str:
    engine = os.environ.get("DOCKER_HOST", "default")
    host = f"{{name: a, address: 127.0.0.1, cores: 4, memory: 16g, engine: '{engine}'}}"
    return (
        f"name: {name}\nversion: {version}\nenvironment: staging\nshare_hosts: true\nhosts: [{host}]\ngroups: 1\n{more}"
    )


def test_java_options_arrive_as_they_were_written(tmp_path: Path) -> None:
    options = r"""-Dre=\d+ -Dq='a' -Dd="b" -Dv=$HOME -Dw=\${X} -Dh=# -Dn=\n -Dend=""" + "\\"
    plan = load_deployment(one_host("o", "4.9.8", f"brokers: {{java_opts: {json.dumps(options)}}}"), source="f")
    write_folder(tmp_path, deployment_files(plan))
    printed = composed(tmp_path / "a")["services"]["raftnode00-n0"]["environment"]["RMQ_JAVA_OPTS"]
    assert printed.replace("$$", "$") == options


@pytest.mark.docker
def test_status_finds_exactly_the_settings_that_differ_from_real_containers(tmp_path: Path, rmq_version: str) -> None:
    (tmp_path / "tls.pem").touch()
    more = "brokers: {memory_limit: 8g, nofile: 2048, java_opts: -Da=$b}\n"
    more += f"tls: {{certificate: {tmp_path}/tls.pem, key: {tmp_path}/tls.pem}}"
    text = one_host(f"rmqkit-test-{secrets.token_hex(4)}", rmq_version, more)
    write_folder(tmp_path / "deploy", deployment_files(load_deployment(text, source="f")))
    compose = ("compose", "--project-directory", str(tmp_path / "deploy/a"))

    def differences(spec: str) -> set[str]:
        return {
            name for process in fetch_processes(load_deployment(spec, source="f"), {}) for name in process.differences
        }

    try:
        LOCAL.run(*compose, "create", doing="create the containers")
        assert differences(text) == set()
        assert differences(text.replace("8g, nofile: 2048", "9g, nofile: 4096")) == {"memory_limit", "nofile"}
    finally:
        LOCAL.run(*compose, "down", "--volumes", doing="remove the containers")
