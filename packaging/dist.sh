#!/bin/sh
# Builds static binaries for Linux, and leaves their archives and SHA256SUMS in target/dist. Run it in the repository's
# folder. `sha256sum -c SHA256SUMS` checks the archives.
#
#   ARCHS  the processors to build for (x86_64 aarch64)
#
# Zig compiles OpenSSL and links, because one download of it serves every processor.
set -eu
umask 022

mkdir -p "${CARGO_TARGET_DIR:-target}"
target=$(cd "${CARGO_TARGET_DIR:-target}" && pwd)
out=$target/dist
zig=$target/dist-tools/zig
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1)
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM

[ -x "$zig/bin/pip" ] || python3 -m venv "$zig"
"$zig/bin/pip" install --quiet --disable-pip-version-check cargo-zigbuild==0.24.1 ziglang==0.17.1
export PATH="$zig/bin:$PATH"

# After link-time optimisation with musl, the getrandom crate does not find the C library's function, and falls back to
# /dev/urandom. An empty root has no such file, so the crate is told to ask the kernel itself.
export RUSTFLAGS="${RUSTFLAGS:-} --cfg getrandom_backend=\"linux_raw\""

# mimalloc keeps freed memory for seconds, which during a drain is half as much again as the relay needs. With this, it
# returns blocks of 128 KiB or more to the kernel at once.
export MIMALLOC_DEFINES=MI_DEFAULT_ARENA_PURGE_IMMEDIATE_SIZE=128

rm -rf "$out"
mkdir "$out"
for arch in ${ARCHS:-x86_64 aarch64}; do
    triple=$arch-unknown-linux-musl
    sh packaging/dist-cargo.sh "$triple" zigbuild --release --locked --features static --bin outboxd

    name=outboxd-$version-$arch-linux
    folder=$work/$name
    install -d "$folder/systemd"
    install -m 755 "$target/$triple/release/outboxd" "$folder"
    install -m 644 LICENSE-* packaging/outboxd.toml "$folder"
    install -D -m 644 -t "$folder/share" packaging/roles.sql packaging/recommended.toml
    install -m 644 packaging/*.service packaging/*.timer "$folder/systemd"
    python3 packaging/dist-licences.py "$triple" >"$folder/LICENSE-THIRD-PARTY"

    tar --create --directory "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$epoch" \
        --use-compress-program='gzip -9n' --file "$out/$name.tar.gz" "$name"
done
(cd "$out" && sha256sum -- *.tar.gz >SHA256SUMS)
ls -d "$out"/*
