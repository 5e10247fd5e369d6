# Prints a checked broker.conf, namesrv.conf or configuration of a proxy, or fails with one line. Needs values.awk.
# First come the mounted file's lines (if any). Then come the variables RMQ_CONF_key=value, which replace the file's line
# of that key, and the defaults that nobody gave.
#   -v role=     broker, namesrv or proxy       -v file=   the mounted file, or ""
#   -v version=  the image's version, or ""     -v table=  broker_keys.txt
#   -v cores=    the value of `auto`            DEFAULTS   lines of key=value (a variable: -v cannot carry line breaks)
# Java reads the result with Properties.load, hence the escaping: a value arrives in the broker as it was given.

function key_of(line) {
    sub(/^[ \t\f]+/, "", line)
    return match(line, /[=: \t\f]/) ? substr(line, 1, RSTART - 1) : line
}

function value_of(line) {
    sub(/^[ \t\f]*[^=: \t\f]*[ \t\f]*[=:]?[ \t\f]*/, "", line)
    return line
}

function continued(line) { return match(line, /\\+$/) && RLENGTH % 2 == 1 }

function escaped(text) {
    gsub(/\\/, "&&", text); gsub(/\t/, "\\t", text)
    if (text ~ /^ /) text = "\\" text
    return text
}

function release_number(text,   parts) {
    split(text, parts, ".")
    return parts[1] * 1000000 + parts[2] * 1000 + parts[3]
}

function read_table(   line, column, names, i, type, is_own, newest) {
    while ((getline line < table) > 0) {
        split(line, column, /  +/)
        if (column[1] == "newest") newest = column[2]
        if (column[1] == "type") {
            lowest[column[2]] = column[3]; highest[column[2]] = column[4]
            pattern[column[2]] = "^(" column[5] ")$"; description[column[2]] = column[6]
        }
        if (column[1] == "keys") { type = column[2]; is_own = index(column[3], role) }
        if (line !~ /^ /) continue
        for (i = split(line, names); i > 0; i--) {
            type_of[names[i]] = type
            if (is_own) own_keys[names[i]] = 1
        }
    }
    # A newer release, a branch or a checkout may have added keys. The table lacks the keys of older proxies.
    is_listed = version ~ /^[0-9]+\.[0-9]+\.[0-9]+$/ && release_number(version) <= release_number(newest)
    knows_all_keys = role == "proxy" ? version == newest : is_listed || version == "" || version == "store_with_dledger"
}

function is_text(key) { return !(key in type_of) || type_of[key] == "text" }

function has_type(value, type) {
    if (value !~ pattern[type]) return 0
    return lowest[type] == "-" || (value + 0 >= lowest[type] + 0 && value + 0 <= highest[type] + 0)
}

# Records a setting, and returns its value in the one spelling that the entrypoint and RocketMQ both read.
function accept(key, value, source) {
    if (knows_all_keys && !(key in own_keys))
        fail(substr(key, 1, 80) " is not a known key of " role ".conf; " source "; " advice(key, own_keys))
    if (key ~ /Addr$|Peers$|^deleteWhen$/) gsub(/[ \t]*;[ \t]*/, ";", value)
    if (value ~ /^(".*"|'.*')$/) refuse(key, value, "has quotes, which RocketMQ would take as part of the value", source)
    if (key ~ /Path/ && value ~ /^[~$]/) refuse(key, value, "is not a whole path, and RocketMQ expands neither ~ nor $", source)
    if (!is_text(key)) {
        value = trimmed(value)
        if (!has_type(value, type_of[key])) refuse(key, value, "is not " description[type_of[key]], source)
        if (type_of[key] == "switch") value = tolower(value)
        if (type_of[key] == "threads" && value == "auto") value = cores
    }
    values[key] = value; sources[key] = source
    return value
}

function source_of(key, variable) {
    if (variable == "RMQ_BROKER_CONFIG") return in_env(variable)
    return "check " variable (key in compose ? ", or " in_env(compose[key]) : "")
}

function read_environment(   rows, i, key, name) {
    for (name in ENVIRON) if (name ~ /^RMQ_CONF_/ && name != "RMQ_CONF_FILE") {
        env[substr(name, 10)] = ENVIRON[name]; variable_of[substr(name, 10)] = name
    }
    for (i = split(ENVIRON["RMQ_BROKER_CONFIG"], rows, ";"); i > 0; i--) {
        rows[i] = trimmed(rows[i])
        if (rows[i] == "") continue
        key = key_of(rows[i])
        if (variable_of[key] == "RMQ_BROKER_CONFIG") fail("RMQ_BROKER_CONFIG sets " key " twice; keep one of them")
        # The Compose files have no variable for this key, so RMQ_BROKER_CONFIG may change it.
        if (key != "enablePropertyFilter" && env[key] != "" && env[key] != trimmed(value_of(rows[i])))
            fail("RMQ_BROKER_CONFIG sets " key ", which is already set; remove it, and look for its variable in .env.example")
        env[key] = value_of(rows[i]); variable_of[key] = "RMQ_BROKER_CONFIG"
    }
    for (key in env) {
        name = variable_of[key]
        if (key == "") fail("the variable RMQ_CONF_ lacks a key: RMQ_CONF_<key>=value")
        if (env[key] ~ /[\n\r]/) fail("the value of " name " has a line break; a configuration value is one line")
        # Properties.load reads Latin-1 and RocketMQ offers no other way in.
        if (env[key] ~ /[\200-\377]/) fail("the value of " name " is not ASCII; write it as \\uXXXX in a mounted file (RMQ_CONF_FILE)")
        keys[++count] = key
    }
}

# Java would keep spaces and a comment as part of the value, and so read `true ` as false.
function print_entry(entry, number,   key, value, source, earlier) {
    key = key_of(entry); value = value_of(entry); source = "check line " number " of " file
    if (key in env) return
    if (!is_text(key)) sub(/[ \t]*#.*|[ \t]+;.*/, "", value)
    if (value ~ /[ \t]#|[ \t];[ \t]/) fail("a comment would become part of " key "; " source ", and give the comment its own line")
    if (key value ~ /[^\t -~]/) fail("a setting is not ASCII; " source ", save the file as UTF-8, and write other characters as \\uXXXX")
    if (value !~ /\\[ \t]+$/) value = trimmed(value)
    earlier = values[key]
    value = accept(key, value, source)
    if (key in line_of && value != earlier) fail(key " has another value in line " line_of[key] "; " source ", and keep one of them")
    line_of[key] = number
    print key "=" value
}

function print_file(   got, record, lines, total, i, line, number, entry) {
    while ((got = (getline record < file)) > 0) {
        if (!number) sub(/^\357\273\277/, "", record)
        sub(/\r$/, "", record)
        total = split(record, lines, "\r")
        if (!total) { total = 1; lines[1] = "" }
        for (i = 1; i <= total; i++) {
            line = lines[i]; number++
            if (entry == "" && line ~ /^[ \t\f]*([#!;]|$)/) { sub(/^[ \t\f]*;/, "#", line); print line; continue }
            sub(/^[ \t\f]+/, "", line)
            if (continued(line)) { entry = entry substr(line, 1, length(line) - 1); continue }
            print_entry(entry line, number)
            entry = ""
        }
    }
    if (got < 0) fail("cannot read the configuration file " file)
    if (entry != "") print_entry(entry, number)
}

# In one order whatever the environment's, so that two starts write the same file.
function print_environment(   i, j, key) {
    for (i = 2; i <= count; i++) for (j = i; j > 1 && keys[j] < keys[j - 1]; j--) { key = keys[j]; keys[j] = keys[j - 1]; keys[j - 1] = key }
    for (i = 1; i <= count; i++) {
        key = keys[i]
        print key "=" escaped(accept(key, env[key], source_of(key, variable_of[key])))
    }
}

function print_defaults(   rows, total, i, key, root) {
    if ("storePathRootDir" in values) root = "storePathRootDir" in env ? escaped(values["storePathRootDir"]) : values["storePathRootDir"]
    total = split(ENVIRON["DEFAULTS"], rows, "\n")
    for (i = 1; i <= total; i++) {
        key = key_of(rows[i])
        if (key in values) continue
        # The commit log stays under a root that was given: only a root of our own has our own path below it.
        if (key == "storePathCommitLog" && root != "") print key "=" root "/commitlog"
        else print rows[i]
    }
}

function reject(key, problem) { refuse(key, values[key], problem, sources[key]) }

function check(key, kind, expected) {
    if (values[key] != "" && !is(kind, values[key])) reject(key, "is not " expected)
}

function check_peers(key, own_id,   peers, total, i, id, address, seen, on_loopback) {
    check(key, "list of peer", "a list like n0-10.0.0.1:40911;n1-10.0.0.2:40912")
    for (i = split(values[key], peers, ";"); i > 0; i--) {
        if (peers[i] == "") continue
        id = substr(peers[i], 1, index(peers[i], "-") - 1)
        address = substr(peers[i], length(id) + 2)
        if (seen[id]++) reject(key, "has the id " id " twice")
        if (seen[address]++) reject(key, "has the address " address " twice")
        if (address ~ /^(127\.|localhost:)/) on_loopback++
        total++
    }
    if (on_loopback && on_loopback < total) reject(key, "mixes loopback with other addresses")
    if (total && own_id != "" && !(own_id in seen)) reject(key, "lacks the id of this process, " own_id)
}

function check_names_and_addresses(   word, port, addresses, all) {
    word = "a name of letters, digits, '.', '-' and '_'"
    port = "a port from 1 to 65535"
    addresses = "a list like HOST:PORT;HOST:PORT"
    check("brokerClusterName", "name", word)
    check("brokerName", "name", word)
    check("dLegerSelfId", "id", "one letter and a number, like n0")
    check("listenPort", "port", port)
    check("grpcServerPort", "port", port)
    check("remotingListenPort", "port", port)
    check("brokerIP1", "host", "the IPv4 address or name of a host")
    check("namesrvAddr", "list of address", addresses)
    check("controllerAddr", "list of address", addresses)
    all = ENVIRON["RMQ_CLUSTER_ADDRESSES"]
    if (all != "" && !is("list of host or address", all))
        refuse("RMQ_CLUSTER_ADDRESSES", all, "is not a list of addresses", in_env("RMQ_NAMESRV_ADDR and RMQ_*_HOST"))
    check_peers("dLegerPeers", values["dLegerSelfId"])
    check_peers("controllerDLegerPeers", values["controllerDLegerSelfId"])
}

BEGIN {
    # The variables in `.env` from which the Compose files take each key.
    compose["fileReservedTime"] = "RMQ_RETENTION_HOURS"
    compose["cleanFileForciblyEnable"] = "RMQ_DELETE_UNEXPIRED"
    compose["autoCreateTopicEnable"] = "RMQ_AUTO_CREATE_TOPICS"
    compose["flushDiskType"] = "RMQ_FLUSH"
    compose["sendMessageThreadPoolNums"] = "RMQ_SEND_THREADS"
    compose["brokerClusterName"] = "RMQ_CLUSTER_NAME"
    compose["brokerName"] = "RMQ_GROUP"
    compose["dLegerSelfId"] = "RMQ_*_ID"
    compose["listenPort"] = "RMQ_*_PORT"
    compose["grpcServerPort"] = "RMQ_PROXY_PORT"
    compose["remotingListenPort"] = "RMQ_PROXY_REMOTING_PORT"
    compose["brokerIP1"] = "RMQ_*_HOST"
    compose["namesrvAddr"] = "RMQ_NAMESRV_ADDR, or else RMQ_*_HOST and RMQ_*_PORT"
    compose["controllerAddr"] = "RMQ_CONTROLLER_ADDR, or else RMQ_*_CONTROLLER_PORT"
    compose["dLegerPeers"] = "RMQ_*_ID, RMQ_*_HOST and RMQ_*_RAFT_PORT"
    compose["controllerDLegerPeers"] = "RMQ_CONTROLLER_PEERS, or else RMQ_*_CONTROLLER_PORT"

    read_table()
    read_environment()
    if (file != "") print_file()
    print_environment()
    print_defaults()
    check_names_and_addresses()
}
