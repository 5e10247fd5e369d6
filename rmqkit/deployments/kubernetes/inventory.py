"""The pods and Services of a namespace, and which container an address leads to. This module does no I/O."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from rmqkit.client.transport.connect import parse_address
from rmqkit.deployments.kubernetes.api import Object

_NAMESERVER: Final = re.compile(r"name-?(srv|serv)")
_NAMESERVER_PORT: Final = 9876


@dataclass(frozen=True, slots=True)
class Inventory:
    """The pods and Services of a namespace."""

    namespace: str
    pods: Sequence[Object]
    services: Sequence[Object]

    def resolve(self, address: str) -> list[tuple[Object, int]]:
        """Return each pod and port that an address may lead to, as the cluster's DNS and Services would."""
        host, port = parse_address(address)
        found = {}
        for pod in self.pods:
            if self._has_address(pod, host, port):
                found[name_of(pod)] = (pod, port)
        for service in self.services:
            target = self._target_port(service, host, port)
            if target is None:
                continue
            for pod in self._selected(service):
                found[name_of(pod)] = (pod, _ports(pod).get(str(target), target))
        return list(found.values())

    def container_at(self, address: str) -> tuple[Object, Object] | None:
        """Return the pod and the container at an address; None unless there is exactly one."""
        found = self.resolve(address)
        if len(found) != 1:
            return None
        pod, port = found[0]
        containers = pod["spec"]["containers"]
        by_port = [item for item in containers if port in _port_numbers(item)]
        by_name = [item for item in containers if "broker" in item["name"] or _NAMESERVER.search(item["name"])]
        candidates = by_port or by_name or containers
        if len(candidates) != 1:
            return None
        return pod, candidates[0]

    def nameservers(self) -> list[str]:
        """Return the most stable address of each NameServer: the pods with port 9876, or else by container name."""
        found = [(pod, _NAMESERVER_PORT) for pod in self.pods if _NAMESERVER_PORT in _ports(pod).values()]
        if not found:
            found = list(self._nameservers_by_name())
        addresses = [self._own_address(pod, port) for pod, port in found]
        return [address for address in addresses if address]

    def _nameservers_by_name(self) -> Iterator[tuple[Object, int]]:
        for pod in self.pods:
            for container in pod["spec"]["containers"]:
                if _NAMESERVER.search(container["name"]):
                    ports = _port_numbers(container) or [_NAMESERVER_PORT]
                    yield pod, ports[0]

    def _short_name(self, host: str) -> str:
        return re.sub(rf"\.{self.namespace}(\.svc(\..*)?)?$", "", host)

    def _has_address(self, pod: Object, host: str, port: int) -> bool:
        if pod["spec"].get("hostNetwork") and port not in _ports(pod).values():
            return False  # other pods of its node have the same IP address
        return _dns_name(pod) in (self._short_name(host), host) or host in (name_of(pod), pod["status"].get("podIP"))

    def _target_port(self, service: Object, host: str, port: int) -> Any:
        """Return the number or name of the port to which a Service forwards an address; None if it does not."""
        spec = service["spec"]
        balancers = service["status"].get("loadBalancer", {}).get("ingress", ())
        hosts = [item.get("ip") or item.get("hostname") for item in balancers]
        hosts.append(spec.get("clusterIP"))
        is_service = self._short_name(host) == name_of(service) or host in hosts
        if is_service and spec.get("clusterIP") == "None":
            return port
        is_node = any(host == pod["status"].get("hostIP") for pod in self.pods)
        for item in spec.get("ports", ()):
            if (is_service and item["port"] == port) or (is_node and item.get("nodePort") == port):
                return item["targetPort"]
        return None

    def _own_address(self, pod: Object, port: int) -> str:
        """Return an address that leads only to this pod, by name if possible; "" if there is none."""
        hosts = []
        if not pod["spec"].get("hostNetwork"):
            names = [*map(name_of, self.services), _dns_name(pod)]
            hosts = [f"{name}.{self.namespace}.svc" for name in names if name]
        hosts.append(pod["status"].get("podIP", ""))
        for host in hosts:
            address = f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
            if host and self.resolve(address) == [(pod, port)]:
                return address
        return ""

    def _selected(self, service: Object) -> list[Object]:
        selector = service["spec"].get("selector")
        return [pod for pod in self.pods if selector and selector.items() <= labels_of(pod).items()]


def name_of(item: Object) -> str:
    return str(item["metadata"]["name"])


def labels_of(item: Object) -> Mapping[str, str]:
    return item["metadata"].get("labels") or {}


def _dns_name(pod: Object) -> str:
    spec = pod["spec"]
    if "hostname" in spec and "subdomain" in spec:
        return f"{spec['hostname']}.{spec['subdomain']}"
    return ""


def _port_numbers(container: Object) -> list[int]:
    return [port["containerPort"] for port in container.get("ports", ())]


def _ports(pod: Object) -> dict[str, int]:
    ports = (port for container in pod["spec"]["containers"] for port in container.get("ports", ()))
    return {port.get("name", str(port["containerPort"])): port["containerPort"] for port in ports}
