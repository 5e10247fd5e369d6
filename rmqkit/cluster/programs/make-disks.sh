# shellcheck shell=sh
# Creates and holds a disk for each broker. Arguments: the size, and the names of the brokers.
#
# A disk is a sparse file with ext4 on a loop device. The kernel frees the device when nothing uses it any more: neither
# the broker's container, which mounts it as a volume, nor this one, which keeps it while the broker is down.
set -eu
command -v mkfs.ext4 >/dev/null || { echo 'the image has no mkfs.ext4: build it again (rmqkit build)'; exit 1; }
size=$1; shift
folder=$(mktemp -d)
for name; do
    truncate --size "$size" "$name"
    mkfs.ext4 -q -F -m 0 "$name"
    # If the engine runs in a container, devices that were added after its start have no file there. losetup then prints
    # "/dev/loop9 (lost)". Another cluster that starts now may make the same file first.
    free=$(losetup --find); free=${free%% *}; [ -b "$free" ] || mknod "$free" b 7 "${free#/dev/loop}" || [ -b "$free" ]
    device=$(losetup --find --show "$name")
    exec 3<>"$device"; sleep infinity <&3 & exec 3>&-
    losetup --detach "$device"
    mount -t ext4 "$device" "$folder"; chmod 1777 "$folder"; umount "$folder"
    echo "disk $name $device"
done
echo ready
wait
