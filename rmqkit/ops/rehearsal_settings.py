"""Read the settings of a user's cluster for ``rmqkit rehearse``."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

from rmqkit.ops.cluster_yaml import load_deployment
from rmqkit.ops.doctor.parsers import read_properties
from rmqkit.ops.text_files import read_text
from rmqkit.replication import detect_replication

logger = logging.getLogger(__name__)


def read_own_settings(path: Path) -> dict[str, Any]:
    """Read a ``cluster.yaml`` or ``broker.conf`` for a rehearsal, as arguments of ``ClusterSpec.local``.

    The keys in ``config`` and ``nameserver_config`` may still name the user's hosts and paths. Raises UsageError.
    """
    text = read_text(path)
    if path.suffix not in (".yaml", ".yml"):
        config = {key: setting.value for key, setting in read_properties(text, str(path))[0].items()}
        detected = detect_replication({"brokerRole": "ASYNC_MASTER", "dLegerSelfId": "n0", **config})
        assert detected is not None, "every broker with a role has a mode"
        mode, own = detected
        return {"mode": mode.name, "config": config, "peers": (len(own.peers) or None) if mode.has_raft else None}
    spec = load_deployment(text, source=str(path)).spec
    first = spec.groups[0]
    logger.warning("not taken from %s: hosts, ports, stores, names, memory, JVM options, image, acl and tls", path)
    if any((len(g.peers), g.peers[0].config) != (len(first.peers), first.peers[0].config) for g in spec.groups):
        logger.warning("every group gets the size and the keys of %s", first.name)
    return {
        **{name: getattr(spec, name) for name in ("version", "mode", "timing", "nameserver_config")},
        "config": {**spec.config, **first.peers[0].config},
        "groups": len(spec.groups),
        "peers": len(first.peers),
        "nameservers": len(spec.nameservers),
    }
