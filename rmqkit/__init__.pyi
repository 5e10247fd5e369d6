# The public API for type checkers and editors. __init__.py imports these names on first use.
from rmqkit.checks import Thresholds, Verdict, VerdictStatus, judge
from rmqkit.cluster.cluster import Cluster
from rmqkit.faults import inject, kill_leader
from rmqkit.history import History
from rmqkit.load import SteadyTraffic, read_back
from rmqkit.spec.spec import ClusterSpec

__all__ = [
    "Cluster",
    "ClusterSpec",
    "History",
    "SteadyTraffic",
    "Thresholds",
    "Verdict",
    "VerdictStatus",
    "inject",
    "judge",
    "kill_leader",
    "read_back",
]
__version__: str
