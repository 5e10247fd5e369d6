# shellcheck shell=sh
# Gives empty store directories of root to their users. Arguments: pairs of a directory and a uid.
status=0
while [ $# -gt 0 ]; do
    owner=$(stat -c %u "$1") || exit 1
    empty=$([ -n "$(ls -A "$1")" ] || echo yes)
    if [ "$owner" = "$2" ] || { [ "$owner" = 0 ] && [ "$empty" ] && chown "$2" "$1"; }; then
        [ -z "$empty" ] || echo "empty $1"
    else echo "taken $1 $owner"; status=3
    fi
    shift 2
done
exit $status
