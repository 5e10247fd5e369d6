#!/bin/sh
# Compiles rmqkit's Java programs against the RocketMQ that was just built, into /out/driver: the Java driver, the broker
# launcher and the fixes. RMQKIT_PROGRAMS selects some of them.
# If the driver or the launcher does not compile, the build continues, and BUILD-INFO.json says what is missing.
set -eu
# shellcheck source-path=SCRIPTDIR source=common.sh
. "${RMQKIT_ROOT:-}"/rmqkit/build/common.sh
NOTES=$ROOT/out/driver/driver.env
mkdir -p "$ROOT"/out/driver
: >"$NOTES"

compile() { # NAME
    mkdir "$ROOT"/out/driver/classes
    # -source 8: the runtime image may have an older Java than this one.
    if javac -source 8 -target 8 -nowarn -Xlint:none -encoding UTF-8 -cp "$ROOT/out/rocketmq/lib/*:$ROOT/out/driver/*" \
        -d "$ROOT"/out/driver/classes "$ROOT"/rmqkit/"$1"/*.java >"$ROOT"/out/driver/javac.log 2>&1; then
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

# The releases are FIXED_RELEASES of rmqkit/cluster/spec/versions.py.
compile_fixes() {
    if ! ls "$ROOT"/out/rocketmq/lib/rocketmq-broker-4.9.[78].jar "$ROOT"/out/rocketmq/lib/dledger-0.3.1.2.jar >/dev/null 2>&1; then
        note fixes "no: they fit only 4.9.7 and 4.9.8"
        return
    fi
    fetch_byte_buddy
    compile fixes
    [ -f "$ROOT"/out/driver/fixes.jar ] || die "the fixes do not compile against this RocketMQ" "use an unmodified release"
    jar ufm "$ROOT"/out/driver/fixes.jar "$ROOT"/rmqkit/fixes/META-INF/MANIFEST.MF
    chmod 0644 "$ROOT"/out/driver/*.jar
}

fetch_byte_buddy() {
    read -r checksum path <"$ROOT"/rmqkit/fixes/byte-buddy.sha256
    if [ ! -f "$RMQKIT_M2/$path" ]; then
        use_ca_bundle
        use_maven_settings
        mvn_quiet "$RMQKIT_TMP/get.log" org.apache.maven.plugins:maven-dependency-plugin:3.6.1:get -Dtransitive=false \
            -Dartifact="net.bytebuddy:byte-buddy:$(basename "${path%/*}")" || mvn_failed "the agent with the fixes" "$RMQKIT_TMP/get.log"
    fi
    echo "$checksum  $RMQKIT_M2/$path" | sha256sum --quiet -c - ||
        die "$path does not have the checksum in images/rocketmq/fixes/byte-buddy.sha256" "does the mirror serve modified files?"
    cp "$RMQKIT_M2/$path" "$ROOT"/out/driver/byte-buddy.jar
}

for program in ${RMQKIT_PROGRAMS:-driver launcher fixes}; do
    if [ "$program" = fixes ]; then compile_fixes; else compile "$program"; fi
done
