# shellcheck shell=bash
# Finds Docker Engine and Compose v2 for scripts/test and scripts/drill, or installs and starts them if allowed by
# INSTALL_ENGINE=1 (--install-engine) or CI=true. Source this file; it is safe under `set -euo pipefail`.
#
#   engine_ensure    makes sure that Docker Engine is running, or exits with an error and advice
#   compose_ensure   makes sure that `docker compose` is v2 and `docker buildx` is installed
#   engine_stop      stops the engine if engine_ensure started it

# shellcheck source=scripts/lib/debian.sh
. "$(dirname "${BASH_SOURCE[0]}")/debian.sh"

# The folder with dockerd.pid and dockerd.log. It exists only if we started the engine. The caller may choose its name.
ENGINE_STATE=${ENGINE_STATE:-}
# The Debian release that provides the Compose and buildx plugins if the installed release has no Compose v2.
ENGINE_PLUGIN_SUITE=trixie

_engine_say() { printf '    %s\n' "$*" >&2; }

# _engine_die MESSAGE DETAILS ADVICE...: prints a short error and exits with 4 (a prerequisite is missing).
_engine_die() {
    printf 'rmqkit: %s\n' "$1" >&2
    [ -z "${2:-}" ] || printf '%s\n' "$2" | sed 's/^/    /' >&2
    shift 2
    printf 'What to do: ' >&2
    printf '%s\n' "$@" | sed '2,$s/^/            /' >&2
    exit 4
}

HAVE_TIMEOUT=$(command -v timeout || true) # macOS lacks it

_engine_is_up() { ${HAVE_TIMEOUT:+timeout 20} docker info >/dev/null 2>&1; }

# _engine_may_install NAME: succeeds if this run may install NAME. Otherwise prints advice and fails.
_engine_may_install() {
    if [ "${SYSTEM:-}" = Darwin ]; then
        echo "install $1, for example with Homebrew"
    elif [ "${INSTALL_ENGINE:-}" != 1 ] && [ "${CI:-}" != true ]; then
        echo "install $1, or run again with --install-engine (root, on Debian or Ubuntu) to install it"
    elif [ "$(id -u)" != 0 ]; then
        echo "run as root to have $1 installed, or install it yourself"
    elif [ -z "$(debian_id)" ]; then
        echo "install $1: this script supports only Debian and Ubuntu"
    else
        return 0
    fi
    return 1
}

# _engine_apt PACKAGES...: installs packages. Shows apt's output only on failure.
_engine_apt() {
    local log started_at=$SECONDS
    log=$(mktemp)
    if ! { DEBIAN_FRONTEND=noninteractive apt-get update -q &&
        DEBIAN_FRONTEND=noninteractive apt-get install -q -y --no-install-recommends "$@"; } >"$log" 2>&1 </dev/null; then
        local last
        last=$(tail -n 12 "$log")
        rm -f "$log"
        _engine_die "apt-get could not install: $*" "$last" "look at the lines above: is the Debian mirror reachable?"
    fi
    rm -f "$log"
    _engine_say "installed $* ($((SECONDS - started_at)) s)"
}

engine_ensure() {
    local advice
    if command -v docker >/dev/null && _engine_is_up; then
        _engine_say "Docker Engine $(docker version --format '{{.Server.Version}}' 2>/dev/null) answers"
        return 0
    fi
    local seen
    seen=$(docker info 2>&1 | grep -i -E 'cannot connect|error|denied|not found' | head -n 3 || true)
    # The user chose that engine, so do not start a different one.
    local variable
    for variable in DOCKER_HOST DOCKER_CONTEXT; do
        [ -z "${!variable:-}" ] || [ -n "${RMQKIT_DOCKERD_OPTIONS:-}" ] || _engine_die "the Docker Engine of $variable=${!variable} does not answer" \
            "$seen" "start that engine, or unset $variable to use this machine's"
    done
    case "$seen" in
        *denied*) _engine_die "no permission to talk to Docker Engine" "$seen" \
            "add your user to the group 'docker' (and log in again), or run as root" ;;
    esac
    advice=$(_engine_may_install "Docker Engine") || _engine_die "no Docker Engine answers (docker info)" "$seen" "$advice"
    if ! command -v dockerd >/dev/null || ! command -v docker >/dev/null || ! command -v iptables >/dev/null; then
        # The base images need debootstrap. Installing it now saves a second apt run.
        _engine_apt docker.io iptables iproute2 debootstrap
        # Since Debian 13, docker.io contains only the engine and merely recommends the CLI.
        command -v docker >/dev/null || _engine_apt docker-cli
        # With systemd, the package starts the engine itself. We leave that engine running.
        local try
        for try in 1 2 3 4 5; do
            [ -d /run/systemd/system ] || break
            _engine_is_up && { _engine_say "Docker Engine was started by its package"; return 0; }
            sleep "$try"
        done
    fi
    _engine_start
}

_engine_start() {
    local started_at=$SECONDS pid
    ENGINE_STATE=${ENGINE_STATE:-$(mktemp -d "${TMPDIR:-/tmp}/rmqkit-engine.XXXXXX")}
    mkdir -p "$ENGINE_STATE"
    # Use a new session, so that Ctrl-C does not stop the engine while the clean-up still needs it.
    # shellcheck disable=SC2086  # the options must be split into words
    setsid dockerd --pidfile "$ENGINE_STATE/dockerd.pid" ${RMQKIT_DOCKERD_OPTIONS:-} >"$ENGINE_STATE/dockerd.log" 2>&1 </dev/null &
    pid=$!
    while ! _engine_is_up; do
        if [ $((SECONDS - started_at)) -ge 60 ] || ! kill -0 "$pid" 2>/dev/null; then
            local last
            last=$(grep -v 'level=info' "$ENGINE_STATE/dockerd.log" | tail -n 6)
            engine_stop
            _engine_die "Docker Engine was installed but does not come up (waited $((SECONDS - started_at)) s)" \
                "${last:-dockerd wrote nothing}" "start it by hand to see why: dockerd --debug"
        fi
        sleep 0.3
    done
    _engine_say "Docker Engine $(docker version --format '{{.Server.Version}}') started for this run ($((SECONDS - started_at)) s)"
}

# A zombie has ended. The shell that started the engine may be gone, and not every container has an init that reaps it.
_engine_runs() { grep -qsE '^State:[[:space:]]+[A-Y]' "/proc/$1/status"; }

engine_stop() {
    [ -n "$ENGINE_STATE" ] || return 0
    local pid started_at=$SECONDS children=''
    pid=$(cat "$ENGINE_STATE/dockerd.pid" 2>/dev/null || true)
    # Do not kill a process that has reused the pid.
    if [ -n "$pid" ] && [ "$(cat "/proc/$pid/comm" 2>/dev/null)" = dockerd ]; then
        children=$(cat "/proc/$pid/task/$pid/children" 2>/dev/null || true)
        kill -TERM "$pid" 2>/dev/null || true
        # dockerd stops its containers first, then containerd. Wait for both daemons to exit.
        local each
        for each in $pid $children; do
            while _engine_runs "$each" && [ $((SECONDS - started_at)) -lt 45 ]; do sleep 0.2; done
            if _engine_runs "$each"; then
                _engine_say "pid $each of the engine does not end; killing it"
                kill -KILL "$each" 2>/dev/null || true
            fi
        done
        _engine_say "Docker Engine stopped ($((SECONDS - started_at)) s)"
    fi
    rm -rf "$ENGINE_STATE"
    ENGINE_STATE=
}

_compose_v2() { docker compose version --short 2>/dev/null | grep -Eq '^v?([2-9]|[1-9][0-9])\.'; }
_buildx() { docker buildx version >/dev/null 2>&1; }

compose_ensure() {
    local started_at=$SECONDS advice
    if ! _compose_v2 || ! _buildx; then
        advice=$(_engine_may_install "the Docker plugins compose (v2) and buildx") || _engine_die \
            "Docker has no Compose v2 or no buildx" \
            "docker compose: $(docker compose version --short 2>&1 | head -n 1); docker buildx: $(docker buildx version 2>&1 | head -n 1)" "$advice"
        if [ "$(debian_id)" = ubuntu ]; then
            _engine_apt docker-compose-v2 docker-buildx
        else
            _compose_from_debian
        fi
        if ! _compose_v2 || ! _buildx; then
            _engine_die "Compose v2 and buildx were installed, but docker does not find them" \
                "docker compose: $(docker compose version --short 2>&1 | head -n 1); docker buildx: $(docker buildx version 2>&1 | head -n 1)" \
                "look at ${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins: are they there, and executable?"
        fi
    fi
    _engine_say "Docker Compose $(docker compose version --short), buildx $(docker buildx version | awk '{print $2}') ($((SECONDS - started_at)) s)"
}

# Debian 12 only has Compose v1. The next release's packages run on it, because they only need libc. apt downloads them
# with a temporary configuration: it verifies signatures and checksums as usual, but leaves the machine's package lists
# and sources untouched.
_compose_from_debian() {
    local root mirror plugins last suite=$ENGINE_PLUGIN_SUITE keyring=/usr/share/keyrings/debian-archive-keyring.gpg
    mirror=$(debian_mirror)
    [ -n "$mirror" ] || _engine_die "this machine's apt names no Debian mirror" "(apt-get indextargets)" \
        "install the Docker plugins compose (v2) and buildx by hand into ~/.docker/cli-plugins"
    [ -r "$keyring" ] || _engine_die "Debian's archive keys are missing" "$keyring" "apt-get install debian-archive-keyring"
    root=$(mktemp -d "${TMPDIR:-/tmp}/rmqkit-plugins.XXXXXX") ||
        _engine_die "no temporary folder can be made in ${TMPDIR:-/tmp}" "" "make room there, or set TMPDIR"
    mkdir -p "$root"/{lists/partial,cache/archives/partial,deb,unpacked}
    # check-valid-until=no accepts an outdated mirror. Signatures are still verified.
    echo "deb [signed-by=$keyring check-valid-until=no] $mirror $suite main" >"$root/sources.list"
    : >"$root/status"
    local -a own=(-o "Dir::Etc::sourcelist=$root/sources.list" -o Dir::Etc::sourceparts=/dev/null -o "Dir::State::lists=$root/lists"
        -o "Dir::Cache=$root/cache" -o "Dir::State::status=$root/status" -o APT::Sandbox::User=root -o Acquire::Languages=none)
    if ! (apt-get -q "${own[@]}" update && cd "$root/deb" &&
        apt-get -q "${own[@]}" download docker-compose docker-buildx) >"$root/log" 2>&1; then
        last=$(tail -n 8 "$root/log")
        rm -rf "$root"
        _engine_die "the packages docker-compose and docker-buildx of Debian $suite could not be downloaded" "$last" \
            "install the Docker plugins compose (v2) and buildx by hand into ~/.docker/cli-plugins"
    fi
    plugins=${DOCKER_CONFIG:-$HOME/.docker}/cli-plugins
    mkdir -p "$plugins"
    local deb
    for deb in "$root"/deb/*.deb; do dpkg-deb -x "$deb" "$root/unpacked"; done
    install -m 0755 "$root"/unpacked/usr/libexec/docker/cli-plugins/* "$plugins/"
    rm -rf "$root"
}
