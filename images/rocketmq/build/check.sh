#!/bin/sh
# Fails unless rmqkit can use the distribution in /out/rocketmq: the launcher must compile against it, and start a broker
# that stores a message. The broker listens only on 127.0.0.1.
set -eu
# shellcheck source-path=SCRIPTDIR source=common.sh
. "${RMQKIT_ROOT:-}"/rmqkit/build/common.sh
home=$ROOT/out/rocketmq work=$RMQKIT_TMP/check

step "checking that a broker starts"
sh "$ROOT"/rmqkit/build/java.sh launcher listen_on broker_check >/dev/null
error=$(sed -n "s/=no: / does not compile against it: /p" "$ROOT"/out/java/java.env | head -n 1)
[ -z "$error" ] || die "rmqkit's $error"

mkdir "$work"
export CLASSPATH="$ROOT/out/java/*:$home/lib/*"

# Java 8 needs none of these options, and ignores this variable.
opens=$(grep -o -- '--add-.*' "$ROOT"/rmqkit/runtime/jvm-options.table)
export JDK_JAVA_OPTIONS="$opens --add-opens=java.base/java.net=ALL-UNNAMED --add-opens=java.base/sun.net=ALL-UNNAMED"
# The broker would register with the user's NameServers.
unset NAMESRV_ADDR
if ! before_deadline java -Xmx512m -XX:TieredStopAtLevel=1 -Djava.net.preferIPv4Stack=true -Dtls.server.mode=disabled \
    -Duser.home="$work" -Drocketmq.home.dir="$home" -Drmqkit.heartbeatMs=200 \
    ListenOn 127.0.0.1 BrokerCheck "$work/broker.conf" >"$work/stdout" 2>"$work/stderr"; then
    cause=$(grep -m 1 -E 'Exception|Error' "$work/stderr" | cut -c1-200)
    die "its broker does not start${cause:+: $cause}" "$(tail -q -n 20 "$work/stdout" "$work/stderr")"
fi
