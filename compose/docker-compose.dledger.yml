# Apache RocketMQ with DLedger (Raft): NameServer namesrv0, namesrv1, namesrv2; RaftNode00 of n0, n1, n2.
#
# Run it from the folder above, with nothing prepared. The first time builds the image from source (minutes).
#
#     docker compose -f compose/docker-compose.dledger.yml up -d --wait
#     docker compose -f compose/docker-compose.dledger.yml ps
#     docker compose -f compose/docker-compose.dledger.yml down         # keeps the stores
#     docker compose -f compose/docker-compose.dledger.yml down -v      # deletes them, with every message
#
# Change it by the variables below, in the shell or in a file `.env` beside this one; do not edit it.
#
# Mind
#   - Linux only: host network. Ports are open on every interface, without a password: set a firewall.
#   - A broker's host (RMQ_N0_HOST, ...) is where clients AND other brokers reach it. Followers copy topics and
#     consumer offsets from the address that their leader advertises: one that only clients reach seems to work,
#     and loses topics and offsets at the first failover.
#   - 40911-40913 lie in the range from which Linux takes ports for outgoing connections, so that one of them
#     may be taken when a broker starts: sysctl -w net.ipv4.ip_local_reserved_ports=40911-40913
#   - A store belongs to its peer and to its uid: keep both when you move it.
#
# On three hosts: the same file on each, and a `.env` that says who is where (.env.example has every variable).
# All hosts need the same image: build it on one, then `docker save | docker load`. On the host of n1, for example:
#
#     RMQ_NAMESRV0=0
#     RMQ_NAMESRV1=1
#     RMQ_NAMESRV2=0
#     RMQ_N0=0
#     RMQ_N1=1
#     RMQ_N2=0
#     RMQ_N0_HOST=10.0.0.1
#     RMQ_N1_HOST=10.0.0.2
#     RMQ_N2_HOST=10.0.0.3
#     RMQ_NAMESRV_ADDR=10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876
#
# Variables: name, default, meaning
#
#   What runs on this host
#     RMQ_NAMESRV0           1              1: runs on this host; 0: does not
#     RMQ_NAMESRV1           0
#     RMQ_NAMESRV2           0
#     RMQ_N0                 1
#     RMQ_N1                 1
#     RMQ_N2                 1
#     RMQ_NAMESRV0_STORE     namesrv0-data  volume, or a directory of this host that the uid may write to
#     RMQ_NAMESRV1_STORE     namesrv1-data
#     RMQ_NAMESRV2_STORE     namesrv2-data
#     RMQ_N0_STORE           n0-data
#     RMQ_N1_STORE           n1-data
#     RMQ_N2_STORE           n2-data
#
#   Addresses and ports
#     RMQ_NAMESRV0_HOST      127.0.0.1       where brokers reach this NameServer
#     RMQ_NAMESRV0_PORT      9876            listen port of the NameServer
#     RMQ_NAMESRV1_PORT      9876
#     RMQ_NAMESRV2_PORT      9876
#     RMQ_NAMESRV_ADDR       127.0.0.1:9876  all NameServers: 10.0.0.1:9876;10.0.0.2:9876;10.0.0.3:9876
#     RMQ_N0_HOST            127.0.0.1       address for clients and other brokers (brokerIP1)
#     RMQ_N1_HOST            127.0.0.1
#     RMQ_N2_HOST            127.0.0.1
#     RMQ_N0_RAFT_HOST       127.0.0.1       address for the group's other peers, if not the host
#     RMQ_N1_RAFT_HOST       127.0.0.1
#     RMQ_N2_RAFT_HOST       127.0.0.1
#     RMQ_N0_RAFT_PORT       40911           port for the group's own traffic
#     RMQ_N1_RAFT_PORT       40912
#     RMQ_N2_RAFT_PORT       40913
#     RMQ_N0_PORT            30911           client port; this port minus 2 is used too: keep brokers 10 apart
#     RMQ_N1_PORT            30921
#     RMQ_N2_PORT            30931
#
#   Names and users
#     RMQ_CLUSTER_NAME       RaftCluster  name of the cluster
#     RMQ_GROUP              RaftNode00   name of the group, which RocketMQ calls broker name
#     RMQ_N0_ID              n0           id in the group: one letter and a number
#     RMQ_N1_ID              n1
#     RMQ_N2_ID              n2
#     RMQ_NAMESRV0_UID       21001        user id of the process: not 0, and unique
#     RMQ_NAMESRV1_UID       21002
#     RMQ_NAMESRV2_UID       21003
#     RMQ_N0_UID             21101
#     RMQ_N1_UID             21102
#     RMQ_N2_UID             21103
#
#   Resources and behaviour
#     RMQ_NOFILE             16384           limit of open files (production: 655350); not above the engine's own
#     RMQ_RESTART            unless-stopped  restart policy; `no` for failover drills
#     RMQ_STOP_GRACE         30s             time for a clean stop
#     RMQ_HEALTH_INTERVAL    5s              time between two health checks
#     RMQ_LOG_MAX_SIZE       50m             size at which a container's log is rotated
#     RMQ_LOG_MAX_FILES      5               how many rotated logs are kept
#     RMQ_NAMESRV_HEAP       256m            heap of a NameServer (production: 4g)
#     RMQ_NAMESRV_JAVA_OPTS                  further JVM options
#     RMQ_BROKER_JAVA_OPTS
#     RMQ_BROKER_HEAP        512m            heap of a broker (production: 8g)
#     RMQ_BROKER_DIRECT                      direct memory of a broker; empty: as much as heap
#     RMQ_TIMING             stock           time to replace a dead leader: stock, or heartbeats such as 500ms
#     RMQ_SEND_THREADS       auto            threads that take messages; auto: one for each core
#     RMQ_NAMESRV_MEMORY     0               memory limit, such as 16g; 0: none. Page cache counts too
#     RMQ_BROKER_MEMORY      0
#
#   The image, and how it is built
#     RMQ_VERSION            store_with_dledger                            a version, such as 4.9.8, or a branch; the image's tag
#     RMQ_IMAGE              rmqkit/rocketmq:store_with_dledger            image that every process runs
#     RMQ_PULL_POLICY        never                                         `missing`: take the image from a registry of your own
#     RMQ_SOURCE             auto                                          git, release, path; auto: a number is a release, a branch git
#     RMQ_RELEASE            4.5.1                                         release to build, if not from git
#     RMQ_ROCKETMQ_URL       https://github.com/apache/rocketmq.git        git repository
#     RMQ_DLEDGER_URL        https://github.com/openmessaging/dledger.git
#     RMQ_ROCKETMQ_REF       store_with_dledger                            branch, tag or commit
#     RMQ_DLEDGER_REF                                                      branch, tag or commit; empty: as RocketMQ asks
#     RMQ_REFRESH                                                          any new text looks at the sources again
#     RMQ_BUILD_IMAGE        maven:3.9-eclipse-temurin-8                   base image with JDK and Maven
#     RMQ_RUNTIME_IMAGE      eclipse-temurin:8-jre                         base image with a JRE
#     RMQ_CA_BUNDLE          /dev/null                                     certificates of a company's proxy, for the build
#     RMQ_MAVEN_SETTINGS     /dev/null                                     Maven's settings.xml, for the build

name: rocketmq-dledger

# Settings shared by all processes.
x-process: &process
  image: "${RMQ_IMAGE:-rmqkit/rocketmq:${RMQ_VERSION:-store_with_dledger}}"
  # Nothing here needs a privilege, and nothing runs as root.
  cap_drop:
    - ALL
  security_opt:
    - "no-new-privileges:true"
  # The image is built here, never pulled from a registry under this name.
  pull_policy: ${RMQ_PULL_POLICY:-never}
  # Clients, peers and followers must all reach a broker under the one address that it advertises.
  network_mode: host
  # A process that dies is back within seconds, often as the leader again. For a failover drill set
  # RMQ_RESTART=no, or the killed leader returns before another is elected.
  restart: ${RMQ_RESTART:-unless-stopped}
  # A clean stop takes about 5 s, on 5.3.2 about 14 s. A broker killed while stopping checks its last files at the
  # next start.
  stop_grace_period: ${RMQ_STOP_GRACE:-30s}
  # Each store file and connection needs a descriptor. Nothing starts above the engine's own limit.
  ulimits:
    nofile:
      soft: ${RMQ_NOFILE:-16384}
      hard: ${RMQ_NOFILE:-16384}
  # Looks whether the process listens on its ports, without starting a JVM.
  healthcheck:
    test:
      - CMD
      - rmq
      - health
    interval: ${RMQ_HEALTH_INTERVAL:-5s}
    timeout: "3s"
    retries: 3
    start_period: "30s"
  logging:
    driver: json-file
    options:
      max-size: ${RMQ_LOG_MAX_SIZE:-50m}
      max-file: ${RMQ_LOG_MAX_FILES:-5}

# Shared by all NameServers. RMQ_CONF_<key>=<value> becomes a line of namesrv.conf.
x-nameserver-environment: &nameserver-environment
  RMQ_HEAP: ${RMQ_NAMESRV_HEAP:-256m}
  RMQ_JAVA_OPTS: ${RMQ_NAMESRV_JAVA_OPTS:-}

# Shared by all brokers of the group. RMQ_CONF_<key>=<value> becomes a line of broker.conf; any key of
# RocketMQ can be added in a second file, given with another `-f`.
x-broker-environment: &broker-environment
  RMQ_HEAP: ${RMQ_BROKER_HEAP:-512m}
  RMQ_DIRECT: ${RMQ_BROKER_DIRECT:-}
  RMQ_JAVA_OPTS: ${RMQ_BROKER_JAVA_OPTS:-}
  RMQ_TIMING: ${RMQ_TIMING:-stock}
  RMQ_CONF_brokerClusterName: ${RMQ_CLUSTER_NAME:-RaftCluster}
  RMQ_CONF_brokerName: ${RMQ_GROUP:-RaftNode00}
  # All NameServers, separated by ';'. A broker registers with each one.
  RMQ_CONF_namesrvAddr: "${RMQ_NAMESRV_ADDR:-${RMQ_NAMESRV0_HOST:-127.0.0.1}:${RMQ_NAMESRV0_PORT:-9876}}"
  RMQ_CONF_storePathRootDir: /var/lib/rocketmq/store
  RMQ_CONF_storePathCommitLog: /var/lib/rocketmq/store/commitlog
  RMQ_CONF_enableDLegerCommitLog: "true"
  RMQ_CONF_dLegerGroup: ${RMQ_GROUP:-RaftNode00}
  # The same text for every member. Use IP addresses: before RocketMQ 4.8.0 a host must not contain '-'.
  RMQ_CONF_dLegerPeers: "${RMQ_N0_ID:-n0}-${RMQ_N0_RAFT_HOST:-${RMQ_N0_HOST:-127.0.0.1}}:${RMQ_N0_RAFT_PORT:-40911};${RMQ_N1_ID:-n1}-${RMQ_N1_RAFT_HOST:-${RMQ_N1_HOST:-127.0.0.1}}:${RMQ_N1_RAFT_PORT:-40912};${RMQ_N2_ID:-n2}-${RMQ_N2_RAFT_HOST:-${RMQ_N2_HOST:-127.0.0.1}}:${RMQ_N2_RAFT_PORT:-40913}"
  RMQ_CONF_recheckReputOffsetFromCq: "true"
  RMQ_CONF_brokerRole: SLAVE
  RMQ_CONF_sendMessageThreadPoolNums: ${RMQ_SEND_THREADS:-auto}

services:
  namesrv0:
    <<: *process
    # The only build of this file: every service runs the image that it makes. Brokers depend on this service, so
    # that it is built first, also where it does not run (0 replicas).
    build:
      context: ../images/rocketmq
      args:
        VERSION: ${RMQ_VERSION:-store_with_dledger}
        SOURCE: ${RMQ_SOURCE:-auto}
        RELEASE: "${RMQ_RELEASE:-${RMQ_VERSION:-4.5.1}}"
        ROCKETMQ_URL: "${RMQ_ROCKETMQ_URL:-https://github.com/apache/rocketmq.git}"
        ROCKETMQ_REF: "${RMQ_ROCKETMQ_REF:-${RMQ_VERSION:-store_with_dledger}}"
        DLEDGER_URL: "${RMQ_DLEDGER_URL:-https://github.com/openmessaging/dledger.git}"
        DLEDGER_REF: ${RMQ_DLEDGER_REF:-}
        REFRESH: ${RMQ_REFRESH:-}
        BUILD_IMAGE: "${RMQ_BUILD_IMAGE:-maven:3.9-eclipse-temurin-8}"
        RUNTIME_IMAGE: "${RMQ_RUNTIME_IMAGE:-eclipse-temurin:8-jre}"
      secrets:
        - ca_bundle
        - maven_settings
    command:
      - namesrv
    user: ${RMQ_NAMESRV0_UID:-21001}
    environment:
      <<: *nameserver-environment
      RMQ_CONF_listenPort: ${RMQ_NAMESRV0_PORT:-9876}
    volumes:
      - "${RMQ_NAMESRV0_STORE:-namesrv0-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv0
    deploy:
      replicas: ${RMQ_NAMESRV0:-1}
    mem_limit: ${RMQ_NAMESRV_MEMORY:-0}

  namesrv1:
    <<: *process
    command:
      - namesrv
    user: ${RMQ_NAMESRV1_UID:-21002}
    environment:
      <<: *nameserver-environment
      RMQ_CONF_listenPort: ${RMQ_NAMESRV1_PORT:-9876}
    volumes:
      - "${RMQ_NAMESRV1_STORE:-namesrv1-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv1
    deploy:
      replicas: ${RMQ_NAMESRV1:-0}
    mem_limit: ${RMQ_NAMESRV_MEMORY:-0}

  namesrv2:
    <<: *process
    command:
      - namesrv
    user: ${RMQ_NAMESRV2_UID:-21003}
    environment:
      <<: *nameserver-environment
      RMQ_CONF_listenPort: ${RMQ_NAMESRV2_PORT:-9876}
    volumes:
      - "${RMQ_NAMESRV2_STORE:-namesrv2-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv2
    deploy:
      replicas: ${RMQ_NAMESRV2:-0}
    mem_limit: ${RMQ_NAMESRV_MEMORY:-0}

  n0:
    <<: *process
    command:
      - broker
    user: ${RMQ_N0_UID:-21101}
    # A broker that finds no NameServer at its start registers 10 s later. Not required: it may run elsewhere.
    depends_on:
      namesrv0:
        condition: service_started
        required: false
      namesrv1:
        condition: service_started
        required: false
      namesrv2:
        condition: service_started
        required: false
    environment:
      <<: *broker-environment
      RMQ_CONF_listenPort: ${RMQ_N0_PORT:-30911}
      RMQ_CONF_brokerIP1: ${RMQ_N0_HOST:-127.0.0.1}
      RMQ_CONF_dLegerSelfId: ${RMQ_N0_ID:-n0}
      RMQ_CONF_brokerId: "1"
    volumes:
      - "${RMQ_N0_STORE:-n0-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N0_ID:-n0}
    deploy:
      replicas: ${RMQ_N0:-1}
    mem_limit: ${RMQ_BROKER_MEMORY:-0}

  n1:
    <<: *process
    command:
      - broker
    user: ${RMQ_N1_UID:-21102}
    # A broker that finds no NameServer at its start registers 10 s later. Not required: it may run elsewhere.
    depends_on:
      namesrv0:
        condition: service_started
        required: false
      namesrv1:
        condition: service_started
        required: false
      namesrv2:
        condition: service_started
        required: false
    environment:
      <<: *broker-environment
      RMQ_CONF_listenPort: ${RMQ_N1_PORT:-30921}
      RMQ_CONF_brokerIP1: ${RMQ_N1_HOST:-127.0.0.1}
      RMQ_CONF_dLegerSelfId: ${RMQ_N1_ID:-n1}
      RMQ_CONF_brokerId: "2"
    volumes:
      - "${RMQ_N1_STORE:-n1-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N1_ID:-n1}
    deploy:
      replicas: ${RMQ_N1:-1}
    mem_limit: ${RMQ_BROKER_MEMORY:-0}

  n2:
    <<: *process
    command:
      - broker
    user: ${RMQ_N2_UID:-21103}
    # A broker that finds no NameServer at its start registers 10 s later. Not required: it may run elsewhere.
    depends_on:
      namesrv0:
        condition: service_started
        required: false
      namesrv1:
        condition: service_started
        required: false
      namesrv2:
        condition: service_started
        required: false
    environment:
      <<: *broker-environment
      RMQ_CONF_listenPort: ${RMQ_N2_PORT:-30931}
      RMQ_CONF_brokerIP1: ${RMQ_N2_HOST:-127.0.0.1}
      RMQ_CONF_dLegerSelfId: ${RMQ_N2_ID:-n2}
      RMQ_CONF_brokerId: "3"
    volumes:
      - "${RMQ_N2_STORE:-n2-data}:/var/lib/rocketmq"
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N2_ID:-n2}
    deploy:
      replicas: ${RMQ_N2:-1}
    mem_limit: ${RMQ_BROKER_MEMORY:-0}

# `docker compose down` keeps the stores; `down -v` deletes them, and with them every message.
volumes:
  namesrv0-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv0
  namesrv1-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv1
  namesrv2-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: nameserver
      rmqkit.peer: namesrv2
  n0-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N0_ID:-n0}
  n1-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N1_ID:-n1}
  n2-data:
    labels:
      rmqkit.version: ${RMQ_VERSION:-store_with_dledger}
      rmqkit.role: broker
      rmqkit.group: ${RMQ_GROUP:-RaftNode00}
      rmqkit.peer: ${RMQ_N2_ID:-n2}

# Files that the build may read; they never become part of the image. /dev/null means none.
secrets:
  ca_bundle:
    file: ${RMQ_CA_BUNDLE:-/dev/null}
  maven_settings:
    file: ${RMQ_MAVEN_SETTINGS:-/dev/null}
