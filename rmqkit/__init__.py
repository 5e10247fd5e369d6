"""rmqkit: integration and failover tests with real Apache RocketMQ clusters.

The names in ``__all__`` are imported on first use, because pytest loads this package in every run.
"""

from importlib import import_module

__version__ = "0.1.0"

_MODULES = {
    "Cluster": "rmqkit.cluster.cluster",
    "ClusterSpec": "rmqkit.spec.spec",
    "History": "rmqkit.history",
    "SteadyTraffic": "rmqkit.load",
    "Thresholds": "rmqkit.checks",
    "Verdict": "rmqkit.checks",
    "VerdictStatus": "rmqkit.checks",
    "inject": "rmqkit.faults",
    "judge": "rmqkit.checks",
    "kill_leader": "rmqkit.faults",
    "read_back": "rmqkit.load",
}
__all__ = list(_MODULES)


def __getattr__(name: str) -> object:
    if name not in _MODULES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return getattr(import_module(_MODULES[name]), name)
