"""Finds the Docker resources and temporary folders of an rmqkit process by their owner labels."""

from __future__ import annotations

import subprocess
import tempfile
from pathlib import Path

from rmqkit.cluster.spec.layout import LABEL_CLUSTER, LABEL_OWNER_PID
from rmqkit.resources import TEMP_PREFIX

LISTS = {
    "container": ["docker", "ps", "--all"],
    "network": ["docker", "network", "ls"],
    "volume": ["docker", "volume", "ls"],
}
FORMAT = f'{{{{.Label "{LABEL_OWNER_PID}"}}}}\t{{{{.Label "{LABEL_CLUSTER}"}}}}\t'


def resources_of(pid: int) -> set[str]:
    """List the containers, networks, volumes and temporary folders of process ``pid``, each with its run."""
    found = {str(path) for path in Path(tempfile.gettempdir()).glob(f"{TEMP_PREFIX}{pid}@*")}
    for kind, command in LISTS.items():
        name = "{{.Names}}" if kind == "container" else "{{.Name}}"
        done = subprocess.run(
            [*command, "--filter", f"label={LABEL_CLUSTER}", "--format", FORMAT + name],
            capture_output=True,
            text=True,
            timeout=60,
            check=True,
        )
        for line in done.stdout.splitlines():
            owner, cluster_name, thing = line.split("\t")
            if owner.partition("@")[0] == str(pid):
                found.add(f"{kind} {thing} of cluster {cluster_name}")
    return found
