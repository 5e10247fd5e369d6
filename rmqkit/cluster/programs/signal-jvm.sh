# shellcheck shell=sh
# usage: signal-jvm.sh SIGNAL [EXCEPT]
# Sends a signal to the JVM of this container, and prints "PID@START_TIME STATE", or "none" if there is no JVM. The signal
# 0 changes nothing, and the JVM EXCEPT is left alone. Many images have no ps, so this reads /proc.
signal=$1 except=${2:-} jvm='' state=''
cgroup=$(cat /proc/self/cgroup) || exit
for process in /proc/[0-9]*; do
    { read -r stat <"$process/stat"; } 2>/dev/null || continue
    case $stat in *' (java) '[!ZX]*) ;; *) continue ;; esac
    # With shareProcessNamespace, the processes of other containers are visible, too.
    [ "$(cat "$process/cgroup" 2>/dev/null)" = "$cgroup" ] || continue
    ! grep -qs MQAdminStartup "$process/cmdline" || continue
    if [ -n "$jvm" ]; then
        echo "the container runs more than one JVM" >&2
        exit 1
    fi
    # shellcheck disable=SC2086
    set -- $stat
    jvm=$1@${22} state=$3
done
[ -z "$jvm" ] || kill -0 "${jvm%@*}" || exit # it may belong to another user
# Print first: this script may end together with the JVM.
echo "${jvm:-none} $state"
[ -z "$jvm" ] || [ "$jvm" = "$except" ] || kill "-$signal" "${jvm%@*}"
