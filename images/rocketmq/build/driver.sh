#!/bin/sh
# Compiles rmqkit's Java programs against the RocketMQ that was just built: the Java driver (/out/driver/driver.jar) and
# the broker launcher (/out/driver/launcher.jar). RMQKIT_PROGRAMS selects some of them.
# If one does not compile, the build continues, and BUILD-INFO.json says what is missing.
set -eu
# shellcheck source-path=SCRIPTDIR source=common.sh
. "${RMQKIT_ROOT:-}"/rmqkit/build/common.sh
NOTES=$ROOT/out/driver/driver.env
mkdir -p "$ROOT"/out/driver
: >"$NOTES"

compile() { # NAME
    mkdir "$ROOT"/out/driver/classes
    # -source 8: the runtime image may have an older Java than this one.
    if javac -source 8 -target 8 -nowarn -Xlint:none -encoding UTF-8 -cp "$ROOT/out/rocketmq/lib/*" -d "$ROOT"/out/driver/classes \
        "$ROOT"/rmqkit/"$1"/*.java >"$ROOT"/out/driver/javac.log 2>&1; then
        jar cf "$ROOT"/out/driver/"$1".jar -C "$ROOT"/out/driver/classes .
        chmod 0644 "$ROOT"/out/driver/"$1".jar
        note "$1" yes
    else
        say "NOTE: the $1 does not compile against this version; it is left out:"
        grep error: "$ROOT"/out/driver/javac.log >&2 || tail -n 5 "$ROOT"/out/driver/javac.log >&2
        note "$1" "no: $(grep -m 1 -o 'error: .*' "$ROOT"/out/driver/javac.log || echo 'javac failed')"
    fi
    rm -rf "$ROOT"/out/driver/classes "$ROOT"/out/driver/javac.log
}

for program in ${RMQKIT_PROGRAMS:-driver launcher}; do compile "$program"; done
