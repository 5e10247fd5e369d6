# shellcheck shell=sh
# Decides what a build uses, and whether it may fall back to a release. No other code decides this: fetch.sh sources this
# file, and so does rmqkit (BuildRequest.sources). It runs no other program.
#
# Reads the build arguments, of which an empty one was not named by the user, and fills in the defaults. Afterwards SOURCE
# is not auto, and FALLBACK_RELEASE is the release to use if the build from git fails, or empty if that is an error.
# CHECK_BRANCH is yes for the default branch, which the user did not choose: its build must pass check.sh.

: "${VERSION:=store_with_dledger}" "${SOURCE:=auto}" "${DLEDGER_REF:=}"
named=${ROCKETMQ_URL:-}${ROCKETMQ_REF:-}${DLEDGER_URL:-}$DLEDGER_REF

case $VERSION in
    # This branch was merged into 4.5.
    store_with_dledger) version_is=default release=4.5.1 ;;
    *[!0-9.]* | .* | *. | *..* | *.*.*.*) version_is=ref release=$VERSION ;;
    *.*.*) version_is=number release=$VERSION ;;
    *) version_is=ref release=$VERSION ;;
esac
: "${RELEASE:=$release}" "${ROCKETMQ_REF:=$VERSION}"
: "${ROCKETMQ_URL:=https://github.com/apache/rocketmq.git}" "${DLEDGER_URL:=https://github.com/openmessaging/dledger.git}"

CHECK_BRANCH=no
FALLBACK_RELEASE=
# shellcheck disable=SC2034  # the results
if [ "$SOURCE" = auto ]; then
    SOURCE=git
    if [ -z "$named" ] && [ "$version_is" = number ]; then
        SOURCE=release
    elif [ -z "$named" ] && [ "$version_is" = default ]; then
        CHECK_BRANCH=yes
        [ "${FALLBACK:-}" = false ] || FALLBACK_RELEASE=$RELEASE
    fi
fi
