# shellcheck shell=sh
# The git functions of fetch.sh, which sources this file after common.sh. Tests call them directly.

# git must not prompt during a build.
export GIT_TERMINAL_PROMPT=0 GIT_SSH_COMMAND='ssh -oBatchMode=yes -oConnectTimeout=20'

# git has no timeout of its own.
bounded_git() { before_deadline git "$@"; }

# git_failed WHAT: ends the build with the first error in $RMQKIT_TMP/git.err.
git_failed() {
    said=$(grep -v '^\(warning\|hint\|remote\):' "$RMQKIT_TMP/git.err" | grep -m 1 . |
        sed "s/^\(fatal\|error\): //; s/^unable to access '[^']*': //; s/[[:space:]:]*$//")
    die "$1: ${said:-no answer}" "git said: $(tail -n 3 "$RMQKIT_TMP/git.err")" \
        "check the URL; for a proxy or a CA bundle, see the README of the image"
}

# git_list URL: lists the branches and tags of a repository in $RMQKIT_TMP/refs.
git_list() {
    command -v git >/dev/null || die "there is no git in the PATH"
    before_deadline timeout --foreground 30 git ls-remote --heads --tags "$1" >"$RMQKIT_TMP/refs" 2>"$RMQKIT_TMP/git.err" ||
        git_failed "cannot list $1"
}

# git_has REF: whether the repository of the last git_list has this branch or tag.
git_has() { cut -f 2 "$RMQKIT_TMP/refs" | grep -qxF -e "refs/heads/$1" -e "refs/tags/$1"; }

# git_take URL REF DIR: checks out REF (a branch, tag or commit), without its history if the server supports that.
# Call git_list first.
git_take() {
    git init -q "$3"
    if ! { bounded_git -C "$3" fetch -q --depth 1 "$1" "$2" || git_take_whole "$@"; } >"$RMQKIT_TMP/git.err" 2>&1; then
        ! git_has "$2" || git_failed "cannot fetch $2 from $1"
        die "no branch, tag or commit '$2' in $1" "git said: $(tail -n 3 "$RMQKIT_TMP/git.err")" \
            "branches there: $(sed -n 's:.*refs/heads/::p' "$RMQKIT_TMP/refs" | head -n 12 | tr '\n' ' ')" \
            "set the ref with --build-arg ROCKETMQ_REF=... or DLEDGER_REF=... (Apache's tags of releases: rocketmq-all-4.9.8)"
    fi
    git -C "$3" -c advice.detachedHead=false checkout -q FETCH_HEAD
}

# Plain HTTP servers do not support shallow fetches, and some servers refuse to fetch a commit by its id. Then fetch the whole
# history.
git_take_whole() { # URL REF DIR
    bounded_git -C "$3" fetch -q "$1" "$2" && return 0
    case "$2" in
        *[!0-9a-f]*) return 1 ;;
        ???????*) ;;
        *) return 1 ;;
    esac
    bounded_git -C "$3" fetch -q "$1" '+refs/heads/*:refs/remotes/origin/*' &&
        git -C "$3" rev-parse -q --verify "$2^{commit}" >"$3/.git/FETCH_HEAD"
}

# dledger_ref_for VERSION: prints the ref of a DLedger version: its tag, or the newest commit that wrote that version into
# the pom, because old branches of RocketMQ need versions that were never tagged. Some of them are only on a release
# branch. Call git_list first.
dledger_ref_for() {
    for tag in "v$1" "$1" "dledger-$1" "dledger-all-$1"; do
        if git_has "$tag"; then
            printf '%s\n' "$tag"
            return 0
        fi
    done
    history=$RMQKIT_TMP/dledger-history
    rm -rf "$history"
    bounded_git clone -q --bare "$DLEDGER_URL" "$history" >"$RMQKIT_TMP/git.err" 2>&1 || git_failed "cannot clone $DLEDGER_URL"
    for commit in $(for refs in HEAD --branches; do git -C "$history" log --format=%H "$refs" -- pom.xml; done); do
        git -C "$history" show "$commit:pom.xml" >"$RMQKIT_TMP/pom.xml" 2>/dev/null || continue
        if [ "$(pom_version "$RMQKIT_TMP/pom.xml")" = "$1" ]; then
            printf '%s\n' "$commit"
            return 0
        fi
    done
}
