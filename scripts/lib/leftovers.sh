# shellcheck shell=bash
# Finds what the tests leave behind on the machine. Needs $SYSTEM, $VENV, $WORK (a temporary folder) and $HAVE_DOCKER.

# The cache folder of the process backend (rmqkit/cluster/backends/distribution.py).
processes_cache() {
    local base=${XDG_CACHE_HOME:-}
    case $base in /*) ;; *) base=${HOME:-/}/.cache ;; esac
    printf '%s\n' "${RMQKIT_CACHE:-$base/rmqkit}"
}

# list_resources: prints everything that rmqkit or its tests create outside this checkout, one per line: containers,
# networks, volumes, namespaces, folders, mounts, cgroups and processes. Fails if Docker does not answer, because an
# empty list would look like a clean machine.
list_resources() {
    local filter program
    for filter in ${HAVE_DOCKER:+label=rmqkit.run name=rmqkit}; do
        docker ps -a --filter "$filter" --format 'container {{.Names}} ({{.Image}}) {{.Label "rmqkit.run"}}' || return
        docker network ls --filter "$filter" --format 'network {{.Name}}' || return
        docker volume ls --filter "$filter" --format 'volume {{.Name}}' || return
    done
    find /run/netns -maxdepth 1 -name 'rmqkit-*' -printf 'namespace %p\n' 2>/dev/null || true
    find "${TMPDIR:-/tmp}" -maxdepth 1 -name 'rmqkit-*' ! -name 'rmqkit-engine.*' | sed 's/^/folder /'
    find "$(processes_cache)/v1/runs" -mindepth 1 -maxdepth 1 2>/dev/null | sed 's/^/run /' || true
    if [ "$SYSTEM" != Linux ]; then
        pgrep -lf "$(processes_cache)/v1/runs" | sed 's/^/process /' || true
        return
    fi
    awk '$2 ~ /rmqkit/ { print "mount", $2 }' /proc/self/mounts
    # The namespaces and mounts of scripts/kubernetes have no names on the host. They last as long as these processes.
    find /sys/fs/cgroup -maxdepth 2 -name 'rmqkit-*' -printf 'cgroup %p\n' 2>/dev/null || true
    grep -so ':pids:/rmqkit-[^/]*' /proc/[0-9]*/cgroup | sed -E 's|/proc/([0-9]+).*/|process \1 in |' || true
    for program in $(grep -als "^$VENV/" /proc/[0-9]*/cmdline || true); do
        echo "process ${program//[^0-9]/} $(tr '\0' ' ' <"$program")"
    done
}

is_running() { [ -d "/proc/$1" ] || kill -0 "$1" 2>/dev/null; }

# Drops resources whose owner is still running (the name contains the owner's pid). Our tests have exited by now, so these
# belong to another run on this machine. The exception is the Kubernetes that this script owns.
drop_other_runs() {
    local line
    while IFS= read -r line; do
        [[ $line != *rmqkit-kubernetes-$$-* && $line =~ rmqkit-([a-z]+-)?([0-9]+)[@-] ]] &&
            is_running "${BASH_REMATCH[2]}" && continue
        printf '%s\n' "$line"
    done
}

remember_resources() { list_resources >"$WORK/resources"; }

# Fails if a resource exists now that did not exist at remember_resources.
check_no_leftovers() {
    local now left
    now=$(list_resources) || return
    left=$(comm -13 <(sort -u "$WORK/resources") <(sort -u <<<"$now") | drop_other_runs)
    [ -z "$left" ] || { printf 'left behind (rmqkit down --stale removes what has no owner any more):\n%s\n' "$left"; return 1; }
}
