"""What ``rmqkit render`` refuses although ``cluster.yaml`` is valid: unsafe clusters, and changes that lose stores."""

from dataclasses import replace
from pathlib import Path
from typing import Final

from rmqkit.cluster.replication import MODES
from rmqkit.cluster.spec.broker_conf import broker_config
from rmqkit.cluster.spec.layout import LOOPBACK
from rmqkit.cluster.spec.versions import in_ranges, release, vulnerabilities
from rmqkit.deployments.deployment import DeploymentPlan, PodNetwork
from rmqkit.errors import UsageError, plural
from rmqkit.user_files import SETTINGS_MB, parse_json, read_text

PLACEMENT_FILE: Final = "placement.json"
_PROTECTING_KEYS: Final = ("allAckInSyncStateSet", "brokerRole", "enableSplitMetadata", "recheckReputOffsetFromCq")


def check_start(plan: DeploymentPlan, *, on_kubernetes: bool) -> None:
    """Raise UsageError for a deployment that the image would not start."""
    deployment = plan.deployment
    is_local = not on_kubernetes and all(host.address in (LOOPBACK, "localhost") for host in deployment.hosts)
    if not (deployment.client_networks or is_local):
        raise UsageError(
            "the cluster would listen beyond 127.0.0.1, but `client_networks` does not say who may connect",
            hint="add this line, with the networks of your clients and of rmqkit: client_networks: [10.0.1.0/24]",
        )
    if vulnerabilities(deployment.version) and not (deployment.allow_vulnerable or is_local):
        raise UsageError(
            f"RocketMQ {deployment.version} has known vulnerabilities, and will refuse to listen beyond 127.0.0.1",
            hint="change `version`, or accept the risk with `allow_vulnerable: true`",
        )
    damages_queues = MODES[deployment.mode].has_raft and in_ranges(release(deployment.version), ["5.2.0.."])
    if damages_queues and not deployment.allow_queue_damage:
        raise UsageError(
            f"on RocketMQ {deployment.version}, a kill can damage the queues of a DLedger broker (docs/known-bugs.md)",
            hint="use `version: 4.9.8`, or accept the risk with `allow_queue_damage: true`",
        )
    misses_fixes = deployment.brokers.fixes and deployment.has_unfixed_version
    if (misses_fixes or not MODES[deployment.mode].has_raft) and not (deployment.allow_message_loss or is_local):
        raise UsageError(
            f"RocketMQ {deployment.version} in the mode {deployment.mode} can lose messages (docs/known-bugs.md)",
            hint="use `version: 4.9.8` in the mode dledger, or accept the risk with `allow_message_loss: true`",
        )


def check_keys(plan: DeploymentPlan) -> None:
    """Raise UsageError if ``config`` turns off a key that protects acknowledged messages in a failover."""
    spec = plan.spec
    unsafe = set()
    if spec.nameserver_config.get("enableElectUncleanMaster") == "true":
        unsafe.add("enableElectUncleanMaster=true")
    for group, peer in spec.brokers().values():
        safe = broker_config(spec.replace(config={}), group, replace(peer, config={}))
        config = broker_config(spec, group, peer)
        unsafe |= {f"{key}={config[key]}" for key in _PROTECTING_KEYS if key in safe and config[key] != safe[key]}
        if int(config.get("minInSyncReplicas", 0)) < int(safe.get("minInSyncReplicas", 0)):
            unsafe.add(f"minInSyncReplicas={config['minInSyncReplicas']}")
        if "storePathDLedgerCommitLog" in config:  # backups and repairs look for the log in the store
            unsafe.add("storePathDLedgerCommitLog")
    if unsafe:
        raise UsageError(f"{', '.join(sorted(unsafe))} can lose messages", hint="remove it from `config`")


def placement(plan: DeploymentPlan, *, on_kubernetes: bool) -> dict[str, str]:
    """Return the facts that must stay as they are for each broker and controller to find its store and its peers."""
    deployment = plan.deployment
    facts = {"name": deployment.name, "mode": deployment.mode}
    facts["network"] = f"Kubernetes ({deployment.kubernetes.network})" if on_kubernetes else "Compose"
    controllers = {server.name: server.controller_port for server in plan.spec.nameservers if server.controller_port}
    facts["controllers"] = str(len(controllers))
    for group in plan.spec.groups:
        facts[f"group {group.name}"] = plural(len(group.peers), "replica")
    ports = {service: str(port) for service, port in controllers.items()}
    for service, (_, peer) in plan.spec.brokers().items():
        ports[service] = f"{peer.listen_port} and {peer.replication_port}"
    for service, numbers in ports.items():
        facts[f"ports of {service}"] = numbers
        if not on_kubernetes or deployment.kubernetes.network is PodNetwork.HOST:
            host = deployment.host(plan.host_of[service])
            facts[f"host of {service}"] = f"{host.name} at {host.address}"
            facts[f"store of {service}"] = host.store
    return facts


def check_placement(folder: Path, facts: dict[str, str]) -> None:
    """Raise UsageError if ``facts`` change or remove one that was rendered into ``folder``."""
    path = folder / PLACEMENT_FILE
    if not path.is_file():
        return
    hint = "follow docs/production.md, section 'Make a rolling change', and then render with --allow-moves"
    try:
        before = dict(parse_json(read_text(path, limit_mb=SETTINGS_MB, hint=hint)))
    except (ValueError, TypeError) as error:
        raise UsageError(f"{path} is damaged, so changes that lose messages cannot be found", hint=hint) from error
    changed = [name for name, value in before.items() if facts.get(name) != value]
    if changed:
        raise UsageError(
            f"this change of the deployment in {folder} can lose messages",
            details=[f"{name}: was {before[name]}, now {facts.get(name, 'removed')}" for name in changed[:20]],
            hint=hint,
        )
