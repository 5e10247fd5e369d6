#!/bin/sh
# Builds /src/dledger and /src/rocketmq by Maven and leaves the distribution in /out/rocketmq. Published jars (/src/jars)
# and a distribution that fetch.sh has built already (/src/built) are only copied there.
# Proves that the DLedger jar in it is the one built here: the two builds are joined only by a local Maven repository,
# and a version that differs by one digit would silently bring in Maven Central's jar.
set -eu
# shellcheck source-path=SCRIPTDIR source=common.sh
. "${RMQKIT_ROOT:-}"/rmqkit/build/common.sh
NOTES=$ROOT/out/build.env
mkdir -p "$ROOT"/out "$RMQKIT_TMP"
if [ -d "$ROOT"/src/built ]; then
    cp -a "$ROOT"/src/built/. "$ROOT"/out/
    exit
fi
: >"$NOTES"
wanted=$(cat "$ROOT"/src/dledger.wanted) kind=$(cat "$ROOT"/src/dledger.kind)
sum() { sha256sum "$1" | cut -d' ' -f1; }

take_distribution() { # DIR
    cp -a "$1" "$ROOT"/out/rocketmq
    sh "$ROOT"/rmqkit/build/logs-utc-stdout.sh "$ROOT"/out/rocketmq/conf
    # Readable for any uid, whatever the umask of a checkout was. (Here: in the runtime stage it would copy every jar.)
    chmod -R a+rX "$ROOT"/out/rocketmq
}

if [ -d "$ROOT"/src/jars ]; then
    take_distribution "$ROOT"/src/jars
    broker=$(basename "$ROOT"/out/rocketmq/lib/rocketmq-broker-*.jar .jar)
    note rocketmq_version "${broker#rocketmq-broker-}"
    note dledger_version "$wanted"
    note dledger_jar "sha256:$(sum "$ROOT"/out/rocketmq/lib/dledger-[0-9]*.jar)"
    exit
fi

use_ca_bundle
use_maven_settings
remove_installed
# Signatures and the checks of upstream's CI do not change the jars. Their old plugins fail on newer JDKs, and DLedger's
# sources jar lacks the style file.
skip="-Dgpg.skip=true -Dspotbugs.skip=true -Dcheckstyle.skip=true -Djacoco.skip=true"
started=$(date +%s)

if [ "$kind" != central ]; then
    step "compiling DLedger"
    # shellcheck disable=SC2086
    (cd "$ROOT"/src/dledger && mvn_quiet "$ROOT"/out/dledger-build.log clean install -DskipTests $skip) ||
        mvn_failed DLedger "$ROOT"/out/dledger-build.log
    # The jar without classifier, wherever the module lies (older: the root; later: dledger/).
    built=$(find "$ROOT"/src/dledger -path '*/target/dledger-[0-9]*.jar' ! -name '*-sources.jar' ! -name '*-javadoc.jar' \
        ! -name '*-with-dependencies.jar' ! -name '*-tests.jar' | head -n 1)
    [ -n "$built" ] || die "DLedger built, but no target/dledger-VERSION.jar came out of it"
    version=$(basename "$built" .jar)
    version=${version#dledger-}
    [ "$version" = "$wanted" ] || die "RocketMQ's pom asks for DLedger $wanted, but the DLedger source builds $version" \
        "Maven would silently take $wanted from Maven Central, so the build stops here" \
        "name the ref that is version $wanted (--build-arg DLEDGER_REF=...), or a RocketMQ ref that asks for $version"
    built_sum=$(sum "$built")
fi

step "compiling RocketMQ"
# shellcheck disable=SC2086
(cd "$ROOT"/src/rocketmq && mvn_quiet "$ROOT"/out/rocketmq-build.log -Prelease-all -DskipTests clean install -U $skip) ||
    mvn_failed RocketMQ "$ROOT"/out/rocketmq-build.log

broker=$(find "$ROOT"/src/rocketmq/distribution/target -path '*/lib/rocketmq-broker-*.jar' | head -n 1)
[ -n "$broker" ] || die "RocketMQ built, but distribution/target holds no lib/rocketmq-broker-*.jar" \
    "was the profile release-all renamed? found: $(cd "$ROOT"/src/rocketmq/distribution && echo target/*)"
version=$(basename "$broker" .jar)
note rocketmq_version "${version#rocketmq-broker-}"

shipped=$(find "$(dirname "$broker")" -name 'dledger-[0-9]*.jar')
[ "$(printf '%s\n' "$shipped" | grep -c .)" = 1 ] || die "the distribution should hold one DLedger jar; it holds: ${shipped:-none}"
if [ "$kind" != central ] && [ "$(sum "$shipped")" != "$built_sum" ]; then
    die "the DLedger jar in the distribution is not the one that was built" \
        "built:   $built_sum" "shipped: $(sum "$shipped")  $(basename "$shipped")"
fi
note dledger_version "$wanted"
note dledger_jar "sha256:$(sum "$shipped")"
note build_jdk "$(java -version 2>&1 | sed -n 's/.*version "\([^"]*\)".*/\1/p' | head -n 1)"

take_distribution "$(dirname "$(dirname "$broker")")"
remove_installed
note build_seconds "$(($(date +%s) - started))"
say "built in $(($(date +%s) - started)) s: RocketMQ ${version#rocketmq-broker-} with DLedger $wanted ($kind)"
