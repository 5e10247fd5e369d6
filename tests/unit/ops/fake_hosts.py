"""The hosts of a deployment for tests of a deploy: fake Docker engines, and a scripted group on them."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

import pytest
from deploy_cases import desired, running, three_hosts
from scripted_group import ControlledGroup, ScriptedGroup
from transferring import Transferring

from rmqkit.cluster.peers import from_spec
from rmqkit.ops import rollout, site
from rmqkit.ops.changes import Batch, DesiredProcess, compare
from rmqkit.ops.deployment import DeploymentPlan, load_deployment
from rmqkit.ops.engine import Container, Engine, EngineFacts, Image
from rmqkit.ops.rollout import DeployResult, HealthMonitor, roll_out
from rmqkit.ops.site import Site, fetch_inventory
from rmqkit.spec.broker_conf import CONF, broker_config, nameserver_config

OLD_IMAGE, NEW_IMAGE = Image("sha256:1", "old layers"), Image("sha256:2", "new layers")
THREE_HOSTS = three_hosts()
CONTROLLED = THREE_HOSTS.replace("version: 4.9.8", "version: 5.5.0\nmode: controller")
SHORT_S = 0.3
"""The time limit of waits. Each wait asks at least once, and the scripted group answers at once."""


def processes_of(plan: DeploymentPlan) -> tuple[DesiredProcess, ...]:
    """Return the processes of a plan, as ``docker compose config`` would describe them."""

    def process(service: str, config: dict[str, str], labels: dict[str, str]) -> DesiredProcess:
        environment = {f"{CONF}{key}": value for key, value in config.items()}
        labels |= {"rmqkit.role": "broker" if "rmqkit.group" in labels else "nameserver"}
        return replace(desired(plan.host_of[service], service, environment, labels), store=f"orders_{service}")

    spec = plan.spec
    servers = [process(ns.name, nameserver_config(spec, ns), {"rmqkit.peer": ns.name}) for ns in spec.nameservers]
    brokers = [
        process(spec.service_of(g, p), broker_config(spec, g, p), {"rmqkit.group": g.name, "rmqkit.peer": p.id})
        for g, p in spec.all_peers()
    ]
    return (*servers, *brokers)


def scripted_group(plan: DeploymentPlan) -> ScriptedGroup:
    """Return a healthy group at the addresses of a plan. n0 leads."""
    peers, servers = from_spec(plan.spec).peers, plan.spec.nameservers
    controllers = [f"{server.host}:{server.controller_port}" for server in servers if server.controller_port]
    group = ControlledGroup(peers, controllers) if controllers else Transferring(200, peers=peers)
    for server in servers:
        group.serve_table(server.address)
    return group


@dataclass(frozen=True)
class FakeEngine(Engine):
    """Answers from the state of ``hosts``, and changes it."""

    hosts: Hosts = field(kw_only=True, compare=False)

    def facts(self) -> EngineFacts:
        return EngineFacts("27.0.0", "/var/lib/docker", (0.0, 0.0))

    def image(self, image: str) -> Image | None:
        return self.hosts.images.get(self.host, NEW_IMAGE)

    def containers(self, project: str) -> tuple[Container, ...]:
        return tuple(container for container in self.hosts.containers.values() if container.host == self.host)

    def volumes(self, project: str, *, only_own: bool = False) -> frozenset[str]:
        return frozenset(container.store for container in self.containers(project))

    def command(self, *arguments: str) -> list[str]:
        return ["true"]  # for `docker save`

    def try_run(self, *arguments: str, **_: Any) -> CompletedProcess[str]:
        hosts, output = self.hosts, ""
        match arguments:
            case ("compose", *_):
                for service in arguments[arguments.index("--no-build") + 1 :]:
                    (process,) = (process for process in hosts.site.desired if process.service == service)
                    hosts.containers[service] = running(process, image_id=NEW_IMAGE.id)
                    hosts.record(f"up {service}")
            case ("kill" | "stop" | "rm" as verb, *_, container):
                hosts.record(f"{verb} {container.removeprefix('container of ')}")
            case ("load" | "pull" as verb, *_):
                hosts.images[self.host] = NEW_IMAGE
                hosts.record(f"{verb} on {self.host}")
            case ("logs", *_):
                output = hosts.log
            case ("run", *_):  # the doctor examines the host
                output = "== meminfo\nMemTotal: 8388608 kB\n== nofile\n1048576\n"
            case _:
                raise AssertionError(f"unexpected command: docker {' '.join(arguments)}")
        return CompletedProcess(arguments, 0, output, "")


class FakeSite(Site):
    @property
    def desired(self) -> tuple[DesiredProcess, ...]:
        return processes_of(self.plan)


class Hosts:
    """Hosts to which ``spec`` is deployed. They run the processes of ``before`` (default: ``spec``) with the old image.

    ``calls`` lists the Docker commands and the leadership transfers. ``after`` has functions that run after a call.
    """

    def __init__(self, monkeypatch: pytest.MonkeyPatch, spec: str = THREE_HOSTS, *, before: str = "") -> None:
        self.spec = spec
        self.plan = load_deployment(spec, source="cluster.yaml")
        old_plan = load_deployment(before or spec, source="cluster.yaml")
        self.containers = {process.service: running(process) for process in processes_of(old_plan)}
        self.images: dict[str, Image] = {}
        """The hosts that do not have the new image."""
        self.log = ""
        self.calls: list[str] = []
        self.after: dict[str, Callable[[], object]] = {}
        self.progress: list[str] = []
        self.group: Any = scripted_group(old_plan)
        self.group.on_transfer = lambda peer: self.record(f"transfer to {peer}")
        monkeypatch.setattr(rollout, "ChannelPool", lambda **_: nullcontext(self.group.pool))
        monkeypatch.setattr(rollout, "UNHEALTHY_AFTER_S", SHORT_S)
        monkeypatch.setattr(rollout, "LEADER_TIMEOUT_S", SHORT_S)
        monkeypatch.setattr(site, "LOCAL_ENGINE", FakeEngine("this machine", hosts=self))

    @property
    def site(self) -> Site:
        names = [*(host.name for host in self.plan.deployment.hosts), *(c.host for c in self.containers.values())]
        return FakeSite(self.plan, Path("nowhere"), {name: FakeEngine(name, hosts=self) for name in names})

    def record(self, call: str) -> None:
        self.calls.append(call)
        if call in self.after:
            self.after[call]()

    def change(self, *services: str, **fields: Any) -> None:
        """Change the containers of these services, or all containers."""
        self.containers |= {name: replace(self.containers[name], **fields) for name in services or self.containers}

    def deploy(self, **options: Any) -> DeployResult:
        options |= {"spec_text": self.spec, "timeout_s": SHORT_S}
        return roll_out(self.site, Path("cluster.yaml"), **options)

    def monitor(self, *services: str) -> HealthMonitor:
        """Return the monitor of a deploy that changes these services, or all that differ."""
        inventory = fetch_inventory(self.site)
        changes = compare(inventory.desired, inventory.present, dict.fromkeys(self.site.engines, NEW_IMAGE.id))
        chosen = [change for change in changes if not services or change.service in services]
        return HealthMonitor(self.site, self.group.pool, inventory, chosen, SHORT_S, self.progress.append)

    def step(self, *services: str) -> Batch:
        return Batch(tuple(self.monitor(*services).changes))
