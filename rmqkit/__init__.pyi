# The public API for type checkers and editors. __init__.py imports these names on first use.
from rmqkit.client.access import read_client_config
from rmqkit.client.consumer import GroupConsumer
from rmqkit.client.group import Sql92
from rmqkit.client.message import OutgoingMessage
from rmqkit.client.outcomes import Acknowledged, OutcomeUnknown, Refused
from rmqkit.client.producer import Producer
from rmqkit.client.pull import FIRST, LAST, StartPosition
from rmqkit.client.transactions import Decision, TransactionProducer
from rmqkit.client.transport.pool import ChannelPool
from rmqkit.cluster.backends.backend import Launcher
from rmqkit.cluster.backends.docker import DockerBackend
from rmqkit.cluster.cluster import Cluster
from rmqkit.cluster.ports import PortBlock
from rmqkit.cluster.spec.spec import AclSpec, ClusterSpec, TlsSpec
from rmqkit.cluster.start import attach_cluster, start_cluster
from rmqkit.deployments.kubernetes.attach import attach_namespace
from rmqkit.drills.artifacts.saved_runs import recheck_run
from rmqkit.drills.checks import Thresholds, VerdictStatus, judge, judge_clients, traces
from rmqkit.drills.load import SteadyTraffic, read_back, record_check_backs, record_transaction
from rmqkit.drills.runs.execution import replica_addresses, run_schedule
from rmqkit.drills.runs.plan import RandomFaults, RunPlan
from rmqkit.drills.runs.start import run_plan
from rmqkit.fixtures.helpers import RmqAdmin, RmqConsumer, RmqProducer
from rmqkit.history import History, load_history, query, record_history
from rmqkit.report import write_report
from rmqkit.services.assessment import Assessment
from rmqkit.services.fixtures.service import RmqService
from rmqkit.services.sandbox import Sandbox, open_sandbox
from rmqkit.settings import Settings

__all__ = [
    "FIRST",
    "LAST",
    "Acknowledged",
    "AclSpec",
    "Assessment",
    "ChannelPool",
    "Cluster",
    "ClusterSpec",
    "Decision",
    "DockerBackend",
    "GroupConsumer",
    "History",
    "Launcher",
    "OutcomeUnknown",
    "OutgoingMessage",
    "PortBlock",
    "Producer",
    "RandomFaults",
    "Refused",
    "RmqAdmin",
    "RmqConsumer",
    "RmqProducer",
    "RmqService",
    "RunPlan",
    "Sandbox",
    "Settings",
    "Sql92",
    "StartPosition",
    "SteadyTraffic",
    "Thresholds",
    "TlsSpec",
    "TransactionProducer",
    "VerdictStatus",
    "attach_cluster",
    "attach_namespace",
    "judge",
    "judge_clients",
    "load_history",
    "open_sandbox",
    "query",
    "read_back",
    "read_client_config",
    "recheck_run",
    "record_check_backs",
    "record_history",
    "record_transaction",
    "replica_addresses",
    "run_plan",
    "run_schedule",
    "start_cluster",
    "traces",
    "write_report",
]
__version__: str
