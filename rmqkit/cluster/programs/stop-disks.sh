# shellcheck shell=sh
# Freezes brokers and stops their disks. Arguments: the text of stop-disk.pl, whether to flush the configuration
# (true or false), the ids of the containers, and the names of the brokers. Ids and names are separated by spaces.
#
# All brokers must stop within a few ms, because DLedger flushes every 10 ms. `docker pause` takes 100 ms or more, and
# the time differs between containers. So the script freezes their control groups itself (cgroup v1 or v2).
#
# The request stops the whole file system that a folder is on. So it is only made in a folder where this script has just
# mounted the loop device of one of its own files, and only if the folder is on that device.
set -e
stop_disk=$1 flush_config=$2 ids=$3 names=$4
groups=
for id in $ids; do
    # find fails if another container ends at the same time.
    group=$(find /cgroup -path "*$id*" -name freezer.state 2>/dev/null || :)
    group=${group:-$(find /cgroup -path "*$id*" -name cgroup.freeze 2>/dev/null || :)}
    [ -n "$group" ] || { echo "container $id has no control group that can be frozen"; exit 1; }
    groups="$groups $group"
done
for group in $groups; do
    case $group in *.state) echo FROZEN >"$group";; *) echo 1 >"$group";; esac
done
for name in $names; do
    device=$(losetup --noheadings --output NAME --associated "$name")
    folder=$(mktemp -d)
    mount -t ext4 "$device" "$folder"
    if [ "$flush_config" = true ] && [ -d "$folder/store/config" ]; then
        # Controller mode has two such files beside the folder.
        find "$folder/store" \( -path "$folder/store/config*" -o -name 'epochFile*' -o -name 'brokerIdentity*' \) \
            -exec sync {} +
    fi
    # A stopped disk works again when nobody has it mounted any more: it must not stay mounted here.
    perl -e "$stop_disk" "$folder" "$device" || { umount "$folder"; exit 1; }
    umount "$folder"
    rmdir "$folder"
done
