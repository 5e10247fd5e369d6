# shellcheck shell=bash
# Provides the cluster for the stage kubernetes of scripts/test. Needs setup.sh and $WORK (a temporary folder).

# kubernetes_is_given: succeeds if KUBECONFIG names a cluster for tests, and says which cluster the stage uses.
kubernetes_is_given() {
    local context
    [ -n "${KUBECONFIG:-}" ] || return 1
    if ! context=$("$ROOT/scripts/kubernetes" check 2>/dev/null); then
        say "ignoring KUBECONFIG: kubectl finds neither a kind cluster nor an instance of scripts/kubernetes in it"
        return 1
    fi
    say "using the context $context from KUBECONFIG; the tests drain and kill its nodes"
}

# Docker brings containerd, runc and iptables. If something is still missing, scripts/kubernetes names it.
kubernetes_tools_ensure() {
    hash ip sysctl 2>/dev/null || ! _engine_may_install iproute2 >/dev/null || _engine_apt iproute2 procps
}

# kubernetes_start: starts an instance, and exports its variables.
kubernetes_start() {
    # Only the child is redirected, because run_interruptible may exit, which prints the summary.
    # shellcheck disable=SC2016  # the inner shell expands them
    run_interruptible sh -c 'exec "$@" >"$0"' "$WORK/kubernetes.env" "$ROOT/scripts/kubernetes" up --owner $$ || return
    eval "$(<"$WORK/kubernetes.env")"
}

# kubernetes_stop: removes the instance of kubernetes_start, and never one that the caller's variables name.
kubernetes_stop() (
    [ -s "$WORK/kubernetes.env" ] || exit 0
    trap '' INT TERM HUP
    eval "$(<"$WORK/kubernetes.env")"
    rm "$WORK/kubernetes.env"
    "$ROOT/scripts/kubernetes" down
)
