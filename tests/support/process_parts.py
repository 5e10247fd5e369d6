"""Fakes for the process backend: a Java that only sleeps, and a distribution with empty jars."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster import Cluster
from rmqkit.cluster.backends.cache import Cache
from rmqkit.cluster.backends.compiler import listen_on_folder
from rmqkit.cluster.backends.distribution import INFO_FILE, Distribution, publish
from rmqkit.cluster.backends.java import Java
from rmqkit.cluster.backends.process import ProcessBackend
from rmqkit.cluster.peers import from_spec
from rmqkit.cluster.spec.spec import ClusterSpec

NOT_ROOT = "its owner is not root"
USER = 21999
"""Nobody's number; the kit's own brokers have 21101 and up."""
# The user may read every file, because Python and these tests may be in a folder that only root can read. It
# has no other root privileges. Without the bit, access(2) ignores the capability.
READS = "-all,+dac_read_search"
AS_USER = [
    *("setpriv", "--reuid", str(USER), "--regid", str(USER), "--clear-groups", "--securebits=+no_setuid_fixup"),
    *(f"--inh-caps={READS}", f"--ambient-caps={READS}", f"--bounding-set={READS}"),
]

# Prints its limits, environment and arguments, and then sleeps. Not in Python, which other users may be unable to read.
SLEEPING_JAVA = """#!/bin/sh
echo limits "$(ulimit -n)" "$(($(ulimit -d) * 1024))"
echo home "$HOME" tool "${JAVA_TOOL_OPTIONS:-None}"
printf '%s\\n' "$@"
exec sleep 86400
"""


def fake_java(home: Path, version: str = "17.0.15", *, program: str = SLEEPING_JAVA, jdk: bool = True) -> Java:
    """Create a fake Java installation, laid out like JAVA_HOME."""
    (home / "bin").mkdir(parents=True)
    for name in ("java", *(["javac"] if jdk else [])):
        (home / "bin" / name).write_text(program, encoding="utf-8")
        (home / "bin" / name).chmod(0o755)
    (home / "release").write_text(f'IMPLEMENTOR="x"\nJAVA_VERSION="{version}"\n', encoding="utf-8")
    return Java(home.resolve(), version, jdk)


def fake_distribution(cache: Cache, version: str = "4.9.8", *, release: str = "") -> Distribution:
    """Publish a fake distribution, as a real build would."""
    made = cache.root / "made" / version
    for name in ("lib/rocketmq-broker.jar", "conf/logback_broker.xml"):
        (made / "rocketmq" / name).parent.mkdir(parents=True, exist_ok=True)
        (made / "rocketmq" / name).write_text(name, encoding="utf-8")
    info = {
        "version": version,
        "source": "release",
        "rocketmq_version": release or version,
        "dledger_version": "0.3.1.2",
        "build_jdk": "17.0.15",
    }
    (made / INFO_FILE).write_text(json.dumps(info), encoding="utf-8")
    listen_on_folder(cache).mkdir(parents=True, exist_ok=True)  # a fake Java cannot compile it
    return publish(cache, version, made)


def cluster_of(machine: ProcessBackend, spec: ClusterSpec, up: Mapping[str, str], pool: ChannelPool) -> Cluster:
    """Return the running cluster of run ``r``. It has no real broker, so this does not wait until it is ready."""
    return Cluster(
        peer_set=from_spec(spec),
        nameservers=[spec.namesrv_addr],
        pool=pool,
        spec=spec,
        backend=machine,
        name="r",
        process_ids=up,
    )
