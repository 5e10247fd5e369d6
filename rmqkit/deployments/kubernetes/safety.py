"""Whether a pod may be broken: its labels must consent, and it must come back with its data."""

from collections.abc import Iterable, Sequence
from pathlib import PurePosixPath
from typing import Final, NamedTuple

from rmqkit.client.transport.connect import parse_address
from rmqkit.cluster.spec.layout import LABEL_ENVIRONMENT, LABEL_HOST
from rmqkit.deployments.kubernetes.api import Api, Object
from rmqkit.deployments.kubernetes.inventory import Inventory, labels_of, name_of
from rmqkit.errors import (
    ReadOnlyClusterError,
)

NO_CONSENT: Final = "a namespace is read-only without --allow-faults (--rmq-allow-faults)"


def check_staging(api: Api, inventory: Inventory, addresses: Iterable[str]) -> None:
    """Raise ReadOnlyClusterError unless each pod or its namespace is labelled as staging, and neither otherwise."""
    label = f"{LABEL_ENVIRONMENT}=staging"
    namespace = api.call("get", "namespaces", api.namespace)
    for address in addresses:
        found = inventory.resolve(address)
        if len(found) != 1:
            what = f"the server at {address} is not one of the pods in {api.place}, so the cluster is read-only"
            raise ReadOnlyClusterError(what, hint="the namespace and the selector must cover the whole cluster")
        pod, _port = found[0]
        environments = {labels_of(item).get(LABEL_ENVIRONMENT) for item in (pod, namespace)} - {None}
        if not environments:
            hint = f"if tests may break this cluster: {api.kubectl} label namespace {api.namespace} {label}"
            raise ReadOnlyClusterError(f"{api.place} is not labelled as staging, so it is read-only", hint=hint)
        others = environments - {"staging"}
        if others:
            what = f"pod {name_of(pod)} in {api.place} is labelled as {others.pop()}, so it is read-only"
            raise ReadOnlyClusterError(what, hint=f"use a cluster that has the label {label}")


class Obstacles(NamedTuple):
    """Why a container must not be restarted, and why its pod must not be replaced; "" if it may."""

    restart: str = ""
    replacement: str = ""


def find_obstacles(pod: Object, container: Object, *, address: str, stores: Sequence[str]) -> Obstacles:
    """Check that a process would come back at its address, and with the data in the folders ``stores``."""
    name = f"pod {name_of(pod)}"
    spec = pod["spec"]
    is_pinned = bool(spec.get("nodeSelector", {}).keys() & {"kubernetes.io/hostname", LABEL_HOST})
    restart = ""
    replacement = ""
    if parse_address(address)[0] == pod["status"].get("podIP") and not (spec.get("hostNetwork") and is_pinned):
        replacement = f"{name} would come back at a different address; set brokerIP1 to its DNS name"
    if not any(owner["kind"] == "StatefulSet" for owner in pod["metadata"].get("ownerReferences", ())):
        replacement = f"{name} would not come back under its name, because it does not belong to a StatefulSet"
    if spec["restartPolicy"] != "Always":
        restart = f"{name} would stay down, because its restartPolicy is {spec['restartPolicy']}"
    for store in stores:
        volume = _volume_of(pod, container, PurePosixPath(store))
        if not volume:
            restart = f"{name} would lose its data, because {store} is not on a volume"
        elif "persistentVolumeClaim" not in volume and not ("hostPath" in volume and is_pinned):
            replacement = f"{name} would lose its data, because {store} is not on a persistent volume"
    return Obstacles(restart, restart or replacement)


def _volume_of(pod: Object, container: Object, folder: PurePosixPath) -> Object | None:
    mounts = [item for item in container.get("volumeMounts", ()) if folder.is_relative_to(item["mountPath"])]
    if not mounts:
        return None
    innermost = max(mounts, key=lambda item: len(item["mountPath"]))
    volumes = {item["name"]: item for item in pod["spec"].get("volumes", ())}
    return volumes.get(innermost["name"])
