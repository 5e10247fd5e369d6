# Reads Compose's `.env`, and fails with one line if it has a wrong value, or a variable RMQ_* that the Compose files do
# not use. Prints the values as NAME=VALUE, for the checks in `rmq`. Needs values.awk, and -v table=broker_keys.txt.
# The names are those of compose/.env.example.

function allow(text,   names, i) { for (i = split(text, names); i > 0; i--) known["RMQ_" names[i]] = 1 }

BEGIN {
    allow("ACL_FILE ALLOW_MESSAGE_LOSS ALLOW_QUEUE_DAMAGE ALLOW_VULNERABLE AUTO_CREATE_TOPICS BROKER_CONFIG")
    allow("BROKER_DIRECT BROKER_HEAP BROKER_JAVA_OPTS BROKER_MEMORY BUILD_IMAGE CA_BUNDLE CLIENT_NETWORKS CLUSTER_HOSTS")
    allow("CLUSTER_NAME CONTROLLER_ADDR CONTROLLER_PEERS DELETE_UNEXPIRED")
    allow("DLEDGER_REF DLEDGER_URL FIXES FLUSH GROUP HEALTH_INTERVAL IMAGE LOG_MAX_FILES LOG_MAX_SIZE MAVEN_SETTINGS N0")
    allow("N0_HOST N0_ID N0_PORT N0_RAFT_HOST N0_RAFT_PORT N0_STORE N0_UID N1 N1_HOST N1_ID N1_PORT N1_RAFT_HOST")
    allow("N1_RAFT_PORT N1_STORE N1_UID N2 N2_HOST N2_ID N2_PORT N2_RAFT_HOST N2_RAFT_PORT N2_STORE N2_UID NAMESRV0")
    allow("NAMESRV0_CONTROLLER_PORT NAMESRV0_HOST NAMESRV0_PORT NAMESRV0_STORE NAMESRV0_UID NAMESRV1 NAMESRV1_PORT")
    allow("NAMESRV1_STORE NAMESRV1_UID NAMESRV2 NAMESRV2_PORT NAMESRV2_STORE NAMESRV2_UID NAMESRV_ADDR NAMESRV_HEAP")
    allow("NAMESRV_JAVA_OPTS NAMESRV_MEMORY NAMESRV_TLS_MODE NOFILE PROXY_HEAP PROXY_PORT PROXY_REMOTING_PORT")
    allow("PULL_POLICY REBUILD_QUEUES REFRESH RELEASE RESTART RETENTION_HOURS ROCKETMQ_REF ROCKETMQ_URL RUNTIME_IMAGE")
    allow("SEND_THREADS SOURCE STOP_GRACE TIMING TLS_CA TLS_CERTIFICATE TLS_KEY VERSION")
}

BEGIN {
    while ((getline line < table) > 0) if (line ~ /^ /) for (i = split(line, words); i > 0; i--) is_key[words[i]] = 1
}

# Returns the value as Compose reads it, or "" if that depends on other variables, escapes or further lines.
function literal(text) {
    text = trimmed(text)
    if (text ~ /^'/) return match(text, /^'[^'\\]*'/) ? substr(text, 2, RLENGTH - 2) : ""
    if (text ~ /^"/) return match(text, /^"[^"\\$]*"/) ? substr(text, 2, RLENGTH - 2) : ""
    sub(/ #.*/, "", text)
    return text ~ /\$/ ? "" : trimmed(text)
}

{
    sub(/^(\357\273\277)?[ \t]*(export[ \t]+)?/, "")
    sub(/\r$/, "")
    name = match($0, /[=: \t]/) ? substr($0, 1, RSTART - 1) : $0
    place = substr(name, 1, 80) " in line " NR " of .env"
    if (name ~ /^RMQ_CONF_/ || name in is_key)
        fail(place " is not a variable of .env.example; use the one that it has for this key of broker.conf, or else RMQ_BROKER_CONFIG")
    if (toupper(name) !~ /^(RMQ|RQM)_/ && name != "TZ") next
    if (!(name in known) && name != "TZ") fail(place " is not a variable of .env.example; " advice(name, known))
    value = literal(sub(/^[^=:]*[=:]/, "") ? $0 : "")
    # No error, because the runbook adds a broker group by appending its lines to a copy of the file.
    if (name in values && value != values[name]) overrides[name] = place " overrides line " line_of[name]
    values[name] = value; line_of[name] = NR
}

function reject(name, value, expected) { refuse(name, value, "is not " expected, "check line " line_of[name] " of .env") }

function check(names, kind, expected,   name) {
    for (name in values)
        if (name ~ "^RMQ_(" names ")$" && values[name] != "" && !is(kind, values[name])) reject(name, values[name], expected)
}

function check_pattern(names, pattern, expected,   name) {
    for (name in values)
        if (name ~ "^RMQ_(" names ")$" && values[name] != "" && values[name] !~ pattern) reject(name, values[name], expected)
}

function megabytes(text) {
    text = java_size(text)
    return int(text) * (text ~ /g$/ ? 1024 : text ~ /m$/ ? 1 : 1 / 1024)
}

function check_memory(prefix,   limit, heap) {
    limit = values[prefix "_MEMORY"]; heap = values[prefix "_HEAP"]
    if (is_size(limit) && heap != "" && megabytes(limit) <= megabytes(heap))
        reject(prefix "_MEMORY", limit, "enough for a heap of " heap)
}

# The values that reach a process unchanged are left to check-variables.awk and make-conf.awk.
END {
    if (has_failed) exit 64
    check(".*_HEAP|BROKER_DIRECT", "size", "a size of at least 16m, like 512m or 8g")
    check(".*_PORT", "port", "a port from 1 to 65535")
    check(".*_HOST", "host", "the IPv4 address or name of a host")
    check("CONTROLLER_ADDR", "list of address", "a list like HOST:PORT;HOST:PORT")
    check("CONTROLLER_PEERS", "list of peer", "a list like n0-10.0.0.1:9877;n1-10.0.0.2:9877")
    check("N[012]_ID", "id", "one letter and a number, like n0")
    check("NAMESRV_TLS_MODE", "tls", "disabled, permissive or enforcing")
    check_pattern("(N|NAMESRV)[012]", "^[01]$", "1 or 0")
    check_pattern("RESTART", "^(no|always|unless-stopped|on-failure(:[0-9]+)?)$", "no, always, unless-stopped or on-failure")
    check_pattern(".*_JAVA_OPTS", "^ *-", "a list of JVM options, which begin with a dash")
    check_memory("RMQ_BROKER")
    check_memory("RMQ_NAMESRV")
    for (name in overrides) print "rmq: warning: " overrides[name] > "/dev/stderr"
    for (name in values) print name "=" values[name]
}
