#!/bin/sh
# Creates the store directories of one host. Run it as root. It never changes a directory that has files.
set -eu

create_store() { # DIRECTORY UID
    mkdir -p "$1"
    owner=$(stat -L -c %u "$1")
    [ "$owner" != "$2" ] || return 0
    files=$(ls -A "$1")
    if [ -n "$files" ]; then
        echo "$1 has files and belongs to user $owner, but its process runs as user $2." >&2
        echo "If it is this process's own store, run chown -R $2 on it. Otherwise choose another store." >&2
        exit 1
    fi
    chown "$2" "$1"
}
