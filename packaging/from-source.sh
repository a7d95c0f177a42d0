#!/bin/sh
# Does the work of `make build` (argument `build`) and of `make install` (arguments `install FOLDER`).
#
# `sudo make install` does not build: root usually has no cargo, and would leave files that the user cannot replace.
# So a build records what it has made of which sources, and such an installation takes only a binary that still matches.
set -eu

cargo=${CARGO:-cargo}
# The record is not in CARGO_TARGET_DIR, because sudo drops that variable.
record=target/last-build
build_and_install="make build && sudo make install"
[ -z "${PREFIX:-}${DESTDIR:-}" ] || build_and_install="$build_and_install, with the same PREFIX and DESTDIR"

stop() {
    echo "$1" >&2
    exit 1
}

sources_checksum() {
    find Cargo.toml Cargo.lock build.rs sql src -type f ! -name '.*' -exec cksum {} + | LC_ALL=C sort | cksum
}

# describe SOURCES_CHECKSUM: prints the record for $binary.
describe() {
    printf '%s\n' "$binary" "$(cksum <"$binary")" "$1"
}

build() {
    sh tests/prerequisites.sh build
    sources=$(sources_checksum)
    # Cargo's settings may put the binary anywhere, so its path is taken from cargo's report, if that has one.
    report=$($cargo build --release --locked --message-format json-render-diagnostics)
    binary=$(printf '%s\n' "$report" | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p')
    binary=${binary:-${CARGO_TARGET_DIR:-target}/release/outboxd}
    { mkdir -p target && describe "$sources" >$record; } ||
        echo "cannot write $record, so sudo make install will not find this build" >&2
}

find_last_build() {
    remedy="as a user who has cargo, run: $build_and_install"
    [ -f $record ] || stop "make build has not run here; $remedy"
    read -r binary <$record
    if [ ! -f "$binary" ] || [ "$(describe "$(sources_checksum)")" != "$(cat $record)" ]; then
        stop "the sources or the binary have changed since the last make build; $remedy"
    fi
}

is_sudo_in_clone_of_another_user() {
    [ -n "${SUDO_USER:-}" ] && [ -z "$(find . -prune -user "$(id -u)")" ]
}

# install_into FOLDER
install_into() {
    if ! (umask 022 && mkdir -p "$1") || [ ! -w "$1" ]; then
        stop "this user may not write to $1; run: $build_and_install, or: make install PREFIX=~/.local"
    fi
    if is_sudo_in_clone_of_another_user || ! $cargo --version >/dev/null 2>&1; then
        find_last_build
    else
        build
    fi
    install -m 755 "$binary" "$1/outboxd"
    echo "installed $1/outboxd"
}

case "$*" in
build) build ;;
# Some shells, such as zsh, leave the tilde of PREFIX=~/.local as it is.
'install ~/'*) install_into "$HOME/${2#??}" ;;
'install '*) install_into "$2" ;;
esac
