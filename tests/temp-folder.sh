#!/bin/sh
# Prints the folder for the temporary files of the demo and the tests: TMPDIR if they can work there, and otherwise /tmp.
folder=$(realpath "${TMPDIR:-/tmp}" 2>/dev/null)

# The path becomes a part of URLs, of command lines, and of a socket's address, which has room for 107 bytes.
is_plain() {
    printf '%s\n' "$folder" | LC_ALL=C grep -Eqx '/[A-Za-z0-9/._-]{1,60}'
}

# Root runs PostgreSQL as the user nobody, who may not enter a private folder.
is_open_to_servers() {
    [ "$(id -u)" -ne 0 ] || setpriv --reuid 65534 --regid 65534 --clear-groups test -x "$folder"
}

if is_plain && [ -w "$folder" ] && is_open_to_servers; then
    echo "$folder"
else
    echo /tmp
fi 2>/dev/null
