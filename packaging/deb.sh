#!/bin/sh
# Builds the Debian package, and prints its path. Run it in the repository's folder.
#
#   BINARY       what to pack (target/release/outboxd). With it, nothing is compiled
#   MANUAL       the program packaging/manual.rs, which writes the man pages and shell completions. Without it, cargo
#                builds that program; or, with BINARY, the package has neither
#   OUT          the folder where the package goes (target)
#   COMPRESSION  xz, gzip, zstd or none (xz)
#   MAINTAINER   the control file's Maintainer
#
# The same sources, binary and time (SOURCE_DATE_EPOCH, else that of the last commit) make the same package.
set -eu
umask 022

target=${CARGO_TARGET_DIR:-target}
binary=${BINARY:-$target/release/outboxd}
out=${OUT:-$target}
maintainer=${MAINTAINER:-outboxd <root@localhost>}
[ -x "$binary" ] || {
    echo "deb.sh: there is no $binary: run make build, or say BINARY=..." >&2
    exit 1
}

version=$(sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -n 1 | tr - '~')
# A given binary may be for another processor. Its ELF header has the processor's number at byte 18.
case $(od -A n -t u2 -j 18 -N 2 "$binary" | tr -d ' ') in
62) architecture=amd64 ;;
183) architecture=arm64 ;;
*) architecture=$(dpkg --print-architecture) ;;
esac
epoch=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
export SOURCE_DATE_EPOCH="$epoch"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
root=$work/root
doc=$root/usr/share/doc/outboxd

install -d "$root/DEBIAN" "$root/usr/bin" "$root/usr/lib/systemd/system" "$doc/examples"
install -d -m 750 "$root/etc/outboxd"
install -m 755 "$binary" "$root/usr/bin/outboxd"
install -m 644 packaging/*.service packaging/*.timer "$root/usr/lib/systemd/system"
# It may come to hold passwords.
install -m 640 packaging/outboxd.toml "$root/etc/outboxd/outboxd.toml"
install -m 644 packaging/outboxd.cron "$doc/examples"
# These files are needed to set up a relay, and a small system may leave out /usr/share/doc.
install -D -m 644 -t "$root/usr/share/outboxd" packaging/roles.sql packaging/recommended.toml

# Installs a file of the manual, and whatever it links to.
install_linked() {
    [ ! -e "$doc/$1" ] || return 0
    install -D -m 644 "$1" "$doc/$1"
    case $1 in *.md) ;; *) return 0 ;; esac
    for link in $(grep -o ']([^)#]*' "$1" | cut -c 3- | grep -v :); do
        install_linked "$(realpath -m -s --relative-to=. "$(dirname "$1")/$link")"
    done
}
for page in README.md CHANGELOG.md docs/*.md; do
    install_linked "$page"
done

# Man pages and shell completions.
if [ -n "${MANUAL:-}" ]; then
    "$MANUAL" "$root/usr/share"
elif [ -z "${BINARY:-}" ]; then
    "${CARGO:-cargo}" run --locked --example manual -- "$root/usr/share"
else
    echo "deb.sh: the package gets no man pages and no shell completions. To have them, run" \
        "cargo build --locked --example manual, and add MANUAL=$target/debug/examples/manual" >&2
fi
[ ! -d "$root/usr/share/man" ] || gzip -9n "$root"/usr/share/man/man*/*

# The Apache licence is on every Debian system.
{
    printf 'outboxd may be used under the MIT licence or the Apache License 2.0, as you like.\n\n'
    cat LICENSE-MIT
    printf '\nThe Apache License 2.0 is in /usr/share/common-licenses/Apache-2.0.\n'
} >"$doc/copyright"
printf 'outboxd (%s) unstable; urgency=medium\n\n  * See CHANGELOG.md.\n\n -- %s  %s\n' \
    "$version" "$maintainer" "$(LC_ALL=C date -u -R -d "@$epoch")" | gzip -9n >"$doc/changelog.gz"

# The package depends on the libraries that the binary is linked with, and a static binary has none.
mkdir -p "$work/control/debian"
printf 'Source: outboxd\n\nPackage: outboxd\nArchitecture: any\n' >"$work/control/debian/control"
if libraries=$(cd "$work/control" && dpkg-shlibdeps -O "$root/usr/bin/outboxd" 2>/dev/null); then
    depends=$(echo "$libraries" | sed -n 's/^shlibs:Depends=//p')
else
    depends="libc6, libgcc-s1, libssl3"
fi

cat >"$root/DEBIAN/control" <<END
Package: outboxd
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -k -s --apparent-size "$root" | cut -f 1)
Depends: $depends
Recommends: ca-certificates
Section: net
Priority: optional
Description: relay of the transactional outbox, PostgreSQL to RabbitMQ
 It moves events that applications have committed to an outbox table in
 PostgreSQL to RabbitMQ: at least once, and never without the broker's
 confirm. Nothing is started or enabled by installing it.
END
[ -n "$depends" ] || sed -i '/^Depends:/d' "$root/DEBIAN/control"
echo /etc/outboxd/outboxd.toml >"$root/DEBIAN/conffiles"
for script in postinst prerm postrm; do
    install -m 755 "packaging/debian/$script" "$root/DEBIAN/$script"
done
(cd "$root" && find usr -type f -exec md5sum {} + | LC_ALL=C sort -k 2 >DEBIAN/md5sums)
find "$root" -exec touch -h -d "@$epoch" {} +

mkdir -p "$out"
package=$out/outboxd_${version}_$architecture.deb
dpkg-deb --root-owner-group -Z"${COMPRESSION:-xz}" --build "$root" "$package" >/dev/null
echo "$package"
