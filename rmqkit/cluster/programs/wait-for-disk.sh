# shellcheck shell=sh
# Waits until a stopped disk works again. Argument: the name of its broker.
#
# A container that is just starting has a copy of all mounts for a moment, on a busy machine for seconds. Until it is
# gone, a stopped disk stays stopped, and the broker could not write to it.
set -e
device=$(losetup --noheadings --output NAME --associated "$1")
[ -n "$device" ] || exit 0
folder=$(mktemp -d)
for _ in $(seq 300); do
    mount -t ext4 "$device" "$folder"
    if touch "$folder/lost+found" 2>/dev/null; then works=yes; else works=no; fi
    umount "$folder"
    if [ $works = yes ]; then rmdir "$folder"; exit 0; fi
    sleep 0.1
done
echo "$device is stopped, but is still mounted somewhere"
exit 1
