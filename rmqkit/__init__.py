"""rmqkit: integration and failover tests with real Apache RocketMQ clusters.

docs/api.md describes the public API. Its names are imported on first use, because pytest loads rmqkit in every run.
"""

from importlib import import_module

__version__ = "0.1.0"

_EXPORTS = {
    "drills.artifacts.saved_runs": ["recheck_run"],
    "drills.checks": ["Thresholds", "VerdictStatus", "judge", "judge_clients", "traces"],
    "client.access": ["read_client_config"],
    "client.consumer": ["GroupConsumer"],
    "client.group": ["Sql92"],
    "client.message": ["OutgoingMessage"],
    "client.outcomes": ["Acknowledged", "OutcomeUnknown", "Refused"],
    "client.producer": ["Producer"],
    "client.pull": ["FIRST", "LAST", "StartPosition"],
    "client.transactions": ["Decision", "TransactionProducer"],
    "cluster.backends.backend": ["Launcher"],
    "cluster.backends.docker": ["DockerBackend"],
    "deployments.kubernetes.attach": ["attach_namespace"],
    "cluster.cluster": ["Cluster"],
    "cluster.ports": ["PortBlock"],
    "services.sandbox": ["Sandbox", "open_sandbox"],
    "cluster.start": ["attach_cluster", "start_cluster"],
    "fixtures.helpers": ["RmqAdmin", "RmqConsumer", "RmqProducer"],
    "services.fixtures.service": ["RmqService"],
    "history": ["History", "load_history", "query", "record_history"],
    "drills.load": ["SteadyTraffic", "read_back", "record_check_backs", "record_transaction"],
    "report": ["write_report"],
    "drills.runs.execution": ["replica_addresses", "run_schedule"],
    "drills.runs.plan": ["RandomFaults", "RunPlan"],
    "drills.runs.start": ["run_plan"],
    "services.assessment": ["Assessment"],
    "settings": ["Settings"],
    "cluster.spec.spec": ["AclSpec", "ClusterSpec", "TlsSpec"],
    "client.transport.pool": ["ChannelPool"],
}
_MODULES = {name: f"rmqkit.{module}" for module, names in _EXPORTS.items() for name in names}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)
