# shellcheck shell=sh
# Writes a tar archive of a broker's store to standard output. Argument: the folder of the store.
#
# `docker cp` copies every byte, but store files are mostly holes (160 MB of index, 64 MB to 1 GB of data, 6 MB for each
# queue). GNU tar with --sparse asks the file system where the holes are and writes only the rest.
cd "$1" 2>/dev/null || exec tar --create --file=- --files-from=/dev/null
exec 3>&1
# The order matters if the broker is writing: later files then contain everything that earlier ones refer to.
set -- dledger-*/checkpoint* dledger-*/currterm* dledger-*/index dledger-*/data commitlog consumequeue config abort
export LC_ALL=C
errors=$(for path; do [ ! -e "$path" ] || echo "$path"; done | tar --create --sparse --file=- --files-from=- 2>&1 >&3)
code=$?
# tar exits with 1 if a file changed, and with 2 if one is gone. A running broker renames its checkpoint and term files,
# and removes its abort file, so these may be gone. Any other error is a failure.
gone='(/(checkpoint|currterm)[^/:]*|: abort): Cannot (stat|open): No such file or directory$'
gone="$gone|File removed before we read it$|file changed as we read it$"
if [ "$code" = 2 ] && ! printf '%s\n' "$errors" | grep -qvE "$gone|Exiting with failure status"; then code=1; fi
printf '%s\n' "$errors" >&2
[ "$code" -le 1 ]
