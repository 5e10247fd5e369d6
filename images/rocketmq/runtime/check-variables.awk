# Fails with one line if an environment variable RMQ_* is unknown or has a wrong value. Needs values.awk.
# Prints shell commands that give switches and sizes their usual spelling. make-conf.awk checks the configuration.

# `variables` are those in `.env` from which the Compose files take the value, if their names differ.
function check(name, kind, expected, variables) {
    known[name] = 1
    if (ENVIRON[name] != "" && !is(kind, ENVIRON[name])) refuse(name, ENVIRON[name], "is not " expected, in_env(variables))
    if (ENVIRON[name] != "" && kind == "switch") print name "=" tolower(ENVIRON[name])
    if (ENVIRON[name] != "" && kind == "size") print name "=" java_size(ENVIRON[name])
}

function check_networks(name, kind, expected,   items, count, i) {
    known[name] = 1
    count = split(ENVIRON[name], items, /[,; \t\r\n]+/)
    for (i = 1; i <= count; i++)
        if (items[i] != "" && !is(kind, items[i]))
            fail(name " has '" substr(items[i], 1, 80) "', which is not " expected "; write a list like " \
                "10.0.1.0/24,10.0.2.7,fd00:1::/64, where each range begins at its first address")
}

# Kubernetes describes each service, such as rmq-broker, in variables of every pod of its namespace.
function describes_service(name) {
    return name ~ /_SERVICE_(HOST|PORT)|_PORT_[0-9]+_(TCP|UDP|SCTP)/ || ENVIRON[name] ~ /^(tcp|udp|sctp):\/\//
}

BEGIN {
    # RocketMQ takes an unknown TLS mode for permissive (TlsMode.parse).
    mode = ENVIRON["RMQ_JAVA_OPTS"]
    if (sub(/.*-Dtls\.server\.mode=/, "", mode)) {
        sub(/[ \t\n].*/, "", mode)
        ENVIRON["tls.server.mode"] = mode
    }

    size = "a size of at least 16m, like 512m or 8g"

    check("RMQ_ALLOW_VULNERABLE", "switch", "true or false")
    check("RMQ_ALLOW_MESSAGE_LOSS", "switch", "true or false")
    check("RMQ_ALLOW_QUEUE_DAMAGE", "switch", "true or false")
    check_networks("RMQ_CLIENT_NETWORKS", "network", "an IP address or a CIDR range")
    check_networks("RMQ_CLUSTER_HOSTS", "host or network", "a host name, an IP address or a CIDR range")
    check("RMQ_FIXES", "switch", "true or false")
    check("RMQ_REBUILD_QUEUES", "switch", "true or false")
    check("RMQ_FAKETIME", "yes", "yes; leave it out for the machine's clock")
    check("RMQ_HEAP", "size", size, "RMQ_*_HEAP")
    check("RMQ_DIRECT", "size", size, "RMQ_BROKER_DIRECT")
    check("tls.server.mode", "tls", "disabled, permissive or enforcing", "RMQ_NAMESRV_TLS_MODE")
    check("RMQ_TIMING", "timing", "a timing profile: stock, fast, or an interval from 100ms to 10000ms")
    check("RMQ_TIMER_SLACK_MS", "slack", "a number of milliseconds from 0 to 999")
    check("RMQ_TCP_TIMEOUT_MS", "count", "a number of milliseconds from 1 to 999999")
    check("RMQ_GRPC_PORT", "port", "a port from 1 to 65535")
    check("RMQ_BROKER_CONFIG", "list of setting", "a list like key=value;key=value")
    check("RMQ_FLUSH", "flush", "ASYNC_FLUSH or SYNC_FLUSH")

    # These are checked where they are used.
    split("RMQ_CGROUP RMQ_CLUSTER_ADDRESSES RMQ_CONF_FILE RMQ_DATA RMQ_JAVA_OPTS RMQ_LIB RMQ_LISTEN_ON", names)
    for (i in names) known[names[i]] = 1
    for (name in ENVIRON)
        if (name ~ /^RMQ_/ && name !~ /^RMQ_CONF_/ && !(name in known) && !describes_service(name))
            fail("this image has no variable " name "; " advice(name, known))
}
