"""Taking a cluster down: rmqkit's removal by label compared with ``docker compose down --volumes``."""

from __future__ import annotations

import subprocess
import tempfile
import time
from pathlib import Path

from _pairs import options, ratio, row

from rmqkit.cluster import Cluster
from rmqkit.cluster.build import image_name
from rmqkit.cluster.cluster import new_cluster_name
from rmqkit.cluster.ownership import reserve_block
from rmqkit.spec.compose import compose_file
from rmqkit.spec.spec import ClusterSpec, local_ports_needed


def main() -> None:
    """Alternate the two, ``--rounds`` times."""
    chosen = options(__doc__ or "", rounds=4)
    ours: list[float] = []
    theirs: list[float] = []
    for _ in range(chosen.rounds):
        context = Cluster.start(version=chosen.version)
        context.__enter__()
        began = time.perf_counter()
        context.__exit__(None, None, None)
        ours.append(time.perf_counter() - began)
        with reserve_block(local_ports_needed()) as block, tempfile.TemporaryDirectory() as folder:
            spec = ClusterSpec.local(
                base_port=block.base, name=new_cluster_name(), version=chosen.version, image=image_name(chosen.version)
            )
            file = Path(folder) / "compose.yml"
            file.write_text(compose_file(spec).text, encoding="utf-8")
            compose = ["docker", "compose", "-f", str(file)]
            subprocess.run([*compose, "up", "-d"], check=True, capture_output=True)
            time.sleep(8)  # roughly the other side's startup time; nothing depends on it
            began = time.perf_counter()
            subprocess.run([*compose, "down", "--volumes"], check=True, capture_output=True)
            theirs.append(time.perf_counter() - began)
    row("Cluster down", ours)
    row("docker compose down --volumes", theirs)
    ratio("rmqkit / compose", ours, theirs)


if __name__ == "__main__":
    main()
