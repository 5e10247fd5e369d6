# shellcheck shell=sh
# Prints facts about a host whose root is mounted at /host.
# Arguments: the names of files below /proc, separated by spaces, and then the path of each store.
for file in $1; do echo "== $file"; cat "/proc/$file" 2>/dev/null; done
shift
for store in "$@"; do
    there="/host$store"
    while [ ! -e "$there" ] && [ "$there" != /host ]; do there=${there%/*}; done
    echo "== $store"; stat -f -c '%T %S %b %a' "$there"
done
echo "== nofile"
# shellcheck disable=SC3045 # dash and BusyBox have these options
ulimit -Hn
