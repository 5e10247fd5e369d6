# Functions for the other awk programs. Older versions of mawk do not know {m,n} in regular expressions.

function fail(text) {
    gsub(/[\r\n]/, " ", text)
    print "rmq: " text > "/dev/stderr"
    has_failed = 1 # awk still runs the block END
    exit 64
}

# `source` says where to correct the value.
function refuse(name, value, problem, source) {
    if (tolower(name "=" value) ~ /(secret|passw|access_?key|token|credential|authenticationuser|socksproxyconfig|exporterheader)/)
        value = "***"
    fail(name "='" substr(value, 1, 300) "' " problem (source == "" ? "" : "; " source))
}

function in_env(variables) { return variables == "" ? "" : "in .env, check " variables }

# The number of characters to insert, delete or replace (Levenshtein).
function distance(a, b,   row, i, j, diagonal, best) {
    for (j = 0; j <= length(b); j++) row[j] = j
    for (i = 1; i <= length(a); i++) {
        diagonal = row[0]
        row[0] = i
        for (j = 1; j <= length(b); j++) {
            best = diagonal + (substr(a, i, 1) != substr(b, j, 1))
            if (row[j] + 1 < best) best = row[j] + 1
            if (row[j - 1] + 1 < best) best = row[j - 1] + 1
            diagonal = row[j]
            row[j] = best
        }
    }
    return row[length(b)]
}

# Suggests the index of `known` that is nearest to `name`, unless over a third of the name would change.
function advice(name, known,   each, best, least, edits) {
    name = tolower(substr(name, 1, 80))
    least = int(length(name) / 3) + 1
    for (each in known) {
        edits = distance(name, tolower(each))
        if (edits < least || (edits == least && each < best)) { least = edits; best = each }
    }
    return best == "" ? "check its spelling, or leave it out" : "did you mean " best "?"
}

function trimmed(text) {
    sub(/^[ \t\f]+/, "", text)
    return match(text, /.*[^ \t\f]/) ? substr(text, 1, RLENGTH) : ""
}

# Writes 8Gi, 8GB and 8 GiB as 8g.
function java_size(text) {
    text = tolower(text)
    if (text ~ /^[0-9]+ ?[kmg]i?b?$/) gsub(/[ ib]/, "", text)
    return text
}

function between(text, low, high) { return text ~ /^(0|[1-9][0-9]*)$/ && text + 0 >= low && text + 0 <= high }

function is_size(text) {
    text = java_size(text)
    if (sub(/g$/, "", text)) return between(text, 1, 9999)
    if (sub(/k$/, "", text)) return between(text, 16384, 999999999)
    return sub(/m$/, "", text) && between(text, 16, 9999999)
}

# The servers use only IPv4 (java.net.preferIPv4Stack).
function is_host(text,   bytes, i) {
    if (text !~ /^[0-9.]*$/) return text ~ /^[A-Za-z0-9][A-Za-z0-9._-]*$/
    if (split(text, bytes, ".") != 4) return 0
    for (i = 1; i <= 4; i++) if (!between(bytes[i], 0, 255)) return 0
    return text != "0.0.0.0"
}

function is_address(text) {
    return match(text, /:[0-9]+$/) && is_host(substr(text, 1, RSTART - 1)) && is("port", substr(text, RSTART + 1))
}

# Puts the groups of an IPv6 address into `groups` as numbers, and returns how many it has; 0 if it is invalid.
function ipv6_groups(text, groups,   count, i, j, zeros) {
    if (text ~ /::/) {
        count = gsub(/[^:]+/, "&", text)
        if (count > 7) return 0
        for (zeros = ":"; count < 8; count++) zeros = zeros "0:"
        if (text ~ /^::/) sub(/^:/, "", zeros)
        if (text ~ /::$/) sub(/:$/, "", zeros)
        sub(/::/, zeros, text)
    }
    if (split(tolower(text), groups, ":") != 8) return 0
    for (i = 1; i <= 8; i++) {
        text = groups[i]
        if (text !~ /^[0-9a-f]+$/ || length(text) > 4) return 0
        groups[i] = 0
        for (j = 1; j <= length(text); j++) groups[i] = groups[i] * 16 + index("123456789abcdef", substr(text, j, 1))
    }
    # Java takes ::ffff:a00:1 for the IPv4 address 10.0.0.1.
    return groups[1] + groups[2] + groups[3] + groups[4] + groups[5] == 0 && groups[6] == 65535 ? 0 : 8
}

# An address or a CIDR range. 10.0.0.5/24 is neither: it may mean one host or all 256.
function is_network(text,   parts, groups, count, width, prefix, i, free) {
    if (split(text, parts, "/") > 2) return 0
    width = parts[1] ~ /:/ ? 16 : 8
    count = width == 16 ? ipv6_groups(parts[1], groups) : split(parts[1], groups, ".")
    prefix = text ~ /\// ? parts[2] : count * width
    if (count != width / 2 || !between(prefix, 0, count * width)) return 0
    for (i = 1; i <= count; i++) {
        free = i * width - prefix
        if (!between(groups[i], 0, 2 ^ width - 1) || (free > 0 && groups[i] % 2 ^ (free > width ? width : free))) return 0
    }
    return 1
}

function is_list(kind, text,   items, i) {
    sub(/;[ \t]*$/, "", text)
    for (i = split(text, items, ";"); i > 0; i--) if (!is(kind, trimmed(items[i]))) return 0
    return text != ""
}

function is(kind, text) {
    if (kind == "switch") return tolower(text) ~ /^(true|false)$/
    if (kind == "size") return is_size(text)
    if (kind == "timing") return text ~ /^(stock|fast)$/ || (sub(/ms$/, "", text) && between(text, 100, 10000))
    if (kind == "slack") return between(text, 0, 999)
    if (kind == "count") return between(text, 1, 999999)
    if (kind == "yes") return tolower(text) ~ /^(yes|true)$/
    if (kind == "flush") return text ~ /^A?SYNC_FLUSH$/
    if (kind == "setting") return text ~ /^[A-Za-z][A-Za-z0-9]* *=[^=]*$/
    if (kind == "tls") return text ~ /^(disabled|permissive|enforcing)$/
    if (kind == "name") return text ~ /^[A-Za-z0-9._-]+$/
    if (kind == "id") return sub(/^[A-Za-z]/, "", text) && between(text, 0, 999999)
    if (kind == "port") return between(text, 1, 65535)
    if (kind == "host") return is_host(text)
    if (kind == "network") return is_network(text)
    if (kind == "host or network") return is_host(text) || is_network(text)
    if (kind == "address") return is_address(text)
    if (kind == "peer") return sub(/^[A-Za-z][0-9]+-/, "", text) && is_address(text)
    if (kind == "host or address") return is_host(text) || is_address(text)
    return sub(/^list of /, "", kind) && is_list(kind, text)
}
