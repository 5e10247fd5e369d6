"""The default ports, users, labels and configuration of clusters."""

from collections.abc import Mapping
from typing import Final

LABEL_CLUSTER: Final = "rmqkit.run"
"""The cluster that created the object. Faults also add it to the comments of their firewall rules."""
LABEL_OWNER_PID: Final = "rmqkit.owner-pid"
"""The process that owns the object. If it has ended, the object is stale."""
LABEL_HOST: Final = "rmqkit.host"
"""The host of the owner process, because process ids are only valid on one machine."""
LABEL_STARTED_FROM: Final = "rmqkit.started-from"
"""``user@host:/folder``. Commands use this label to choose a cluster if none is named."""
LABEL_KEPT: Final = "rmqkit.kept"
"""``yes`` on clusters that keep running after their owner has ended."""
LABEL_CREATOR: Final = "rmqkit.creator"
"""On sidecars: the process that started the sidecar and its host, separated by a space."""
LABEL_PURPOSE: Final = "rmqkit.purpose"
"""On sidecars: the change that the sidecar makes to the cluster."""
LABEL_SPEC: Final = "rmqkit.spec"
"""``ClusterSpec.to_json()``, so that the labels are enough to attach to a cluster."""
LABEL_ENVIRONMENT: Final = "rmqkit.environment"
"""On Kubernetes: ``staging`` or ``production``. Faults need the first."""
LABEL_VERSION: Final = "rmqkit.version"
LABEL_ROLE: Final = "rmqkit.role"
LABEL_PEER: Final = "rmqkit.peer"
LABEL_GROUP: Final = "rmqkit.group"
LABEL_SERVICE: Final = "com.docker.compose.service"
"""Compose's own label: the name of the service in the Compose file."""

ROLE_NET: Final = "net"
ROLE_NAMESERVER: Final = "nameserver"
ROLE_BROKER: Final = "broker"
ROLE_PROXY: Final = "proxy"

CONTROLLER_PORT: Final = 9877
"""The controller's port in RocketMQ's conf/controller."""

LOOPBACK: Final = "127.0.0.1"
EVERYWHERE: Final = "0.0.0.0/0,::/0"
"""As RMQ_CLUSTER_HOSTS, this lets everyone connect to every port of the image."""

VIP_OFFSET: Final = 2
"""A broker with the listen port L opens its fast ("VIP") port on L-2."""
HA_OFFSET: Final = 1
"""A broker advertises L+1 for classic replication, although it does not open this port in DLedger mode."""

NET_UID: Final = 21000
NAMESERVER_UID: Final = 21001
PROXY_UID: Final = 21100
BROKER_UID: Final = 21101
"""The first user id of brokers. These ids belong to no account on typical hosts, and fit into user namespaces."""

PROXY_OFFSET: Final = 17
"""The distance of the proxy's port from a local cluster's first port. The first broker's ten ports have room for it."""

PRODUCTION_CONFIG: Final[Mapping[str, str]] = {
    # The tutorial recommends one thread for each core. The image's entrypoint resolves `auto`.
    "sendMessageThreadPoolNums": "auto",
    # RocketMQ's defaults, so that each has a variable in the Compose files.
    "fileReservedTime": "72",
    "autoCreateTopicEnable": "true",
    # By default, a disk that is 85% full loses its oldest messages, even unread ones.
    "cleanFileForciblyEnable": "false",
}

KEY_VARIABLES: Final = {
    "autoCreateTopicEnable": "RMQ_AUTO_CREATE_TOPICS",
    "cleanFileForciblyEnable": "RMQ_DELETE_UNEXPIRED",
    "fileReservedTime": "RMQ_RETENTION_HOURS",
    "flushDiskType": "RMQ_FLUSH",
    "sendMessageThreadPoolNums": "RMQ_SEND_THREADS",
}
"""The keys of broker.conf that have a variable of their own in the Compose files."""

TEST_CONFIG: Final[Mapping[str, str]] = {
    # The lowest value that brokers accept (10 to 60 s), so that a lost registration is repeated sooner.
    "registerNameServerPeriod": "10000",
    # The value in conf/dledger. On a machine with two cores, 2 threads reach a fifth to a third less throughput.
    "sendMessageThreadPoolNums": "16",
    # 64 MiB data files instead of 1 GiB, so that stores can be copied. The key was renamed after 4.5; brokers ignore
    # the one that they do not know (MixAll.properties2Object).
    "mapedFileSizeCommitLog": "67108864",
    "mappedFileSizeCommitLog": "67108864",
    # rmqkit reads each replica directly. Without this key, followers of 5.0 and later reject pull requests
    # (PullMessageProcessor.rejectRequest). In earlier versions it only changes the broker that a response suggests.
    "slaveReadEnable": "true",
    # 42 MB index files (by key and id) instead of 420 MB, so that stores can be copied. Brokers add files as needed.
    "maxHashSlotNum": "500000",
    "maxIndexNum": "2000000",
    # From 5.0 on, a broker writes its whole timer wheel (39 MB) every second, even if nothing changed
    # (TimerMessageStore.TimerFlushService). That takes a sixth of a core when idle. A killed broker recovers later
    # changes when it starts.
    "timerFlushIntervalMs": "10000",
    # Brokers of 5.x keep a core busy for this long after their start, because TransactionMetricsFlushService waits for
    # its first flush in an empty loop. The default is 3000.
    "transactionMetricFlushInterval": "200",
    # Since 5.4.0, followers copy topics in pages by default, and may miss the newest one (rocketmq #11041).
    "enableSplitMetadata": "false",
    # Without this key, a consumer with an SQL92 filter fails at its start.
    "enablePropertyFilter": "true",
    # Allows the type of the topics that a sandbox creates for gRPC clients.
    "enableMixedMessageType": "true",
}

TEST_JAVA_OPTS: Final = (
    "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Dtls.server.mode=disabled"
    " -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote -Drmqkit.drainSeconds=0"
)
"""JVM options of test clusters. They reduce the processor time of four JVMs that start together on a small machine, at
the price of peak throughput.

The C1 compiler and the serial collector need fewer threads. Bytecode verification took an eighth of a start's processor
time.

TLS is off because each server that accepts TLS generates a certificate when it starts, and a broker has three servers
(NettyRemotingServer's constructor, TlsHelper.buildSslContext). The three 2,048-bit RSA keys took more than half of a
start's processor time. The options of a ``TlsSpec`` come later and override this.

A broker with the fixes stops without waiting for its clients, so that a service's tests meet the outage."""

TEST_TIMER_SLACK_MS: Final = 5
"""How many ms later than requested the kernel may wake a sleeping thread of a test cluster.

A broker has a dozen loops that look for work every millisecond (ReputMessageService, DLedgerEntryPusher), which takes a
third of a core when idle. With this value it takes less than a fifth, and sends are not slower. A higher value would
save little more, and delay the delivery of messages."""


def proxy_java_opts(java_opts: str) -> str:
    """Let the JVM of a proxy also accept TLS, which the gRPC clients for Java and Go use by default."""
    return java_opts.replace("-Dtls.server.mode=disabled", "-Dtls.server.mode=permissive")


def controllers(nameservers: int) -> int:
    """Return how many NameServers have a controller inside: all, or all but one, because an even number is no safer."""
    return nameservers - (nameservers + 1) % 2
