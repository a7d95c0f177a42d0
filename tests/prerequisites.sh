#!/bin/sh
# Checks what building and testing need, on Debian 12 or newer. As root it installs what is missing;
# otherwise it prints the line to run. It says nothing when nothing is missing. With the word `build`, it checks only
# what building needs, with `dist` what building static binaries needs, and with `demo` what building and the two servers
# need. With `page`, `matrix`, `compat`, `bench`, `interop` or `dist-check`, it also checks what that target of the
# Makefile needs.
set -eu

packages=
missing=

# need WHAT PACKAGE: remembers something that is missing, and the package that brings it.
need() {
    missing="$missing
  $1 (package $2)"
    packages="$packages $2"
}

has() {
    command -v "$1" >/dev/null 2>&1
}

# Debian keeps the servers' programs out of PATH.
has_postgres() {
    for program in /usr/lib/postgresql/*/bin/postgres; do
        [ -x "$program" ] && [ -x "${program%/*}/initdb" ] && return 0
    done
    has postgres && has initdb
}

has_rabbitmq() {
    for program in /usr/lib/rabbitmq/lib/rabbitmq_server-*/sbin/rabbitmq-server; do
        [ -x "$program" ] && return 0
    done
    has rabbitmq-server
}

has cc || need "a C compiler and linker" gcc
# The linker needs the C library's own files, which a compiler without its recommended packages lacks.
[ -n "$(find /usr/include -maxdepth 2 -name stdio.h 2>/dev/null)" ] || need "the C library's headers" libc6-dev
has pkg-config || need "pkg-config" pkg-config
{ has pkg-config && pkg-config --exists openssl; } || [ -e /usr/include/openssl/ssl.h ] ||
    need "OpenSSL's headers" libssl-dev
if [ "${1:-}" != build ] && [ "${1:-}" != dist ]; then
    has_postgres || need "the PostgreSQL server" postgresql
    has_rabbitmq || need "the RabbitMQ broker" rabbitmq-server
    has setpriv || need "setpriv" util-linux
    [ -x /bin/kill ] || need "the kill program" procps
fi
if [ "${1:-}" != build ] && [ "${1:-}" != dist ] && [ "${1:-}" != demo ]; then
    has pgbouncer || [ -x /usr/sbin/pgbouncer ] || need "the PgBouncer pooler" pgbouncer
    has psql || need "psql" postgresql-client
    has amqp-get || need "the amqp- commands of the tutorial" amqp-tools
    has curl || need "curl" curl
    has openssl || need "the openssl program" openssl
    has ip || need "the ip program" iproute2
    has promtool || need "promtool" prometheus
    has systemd-analyze || need "systemd-analyze" systemd
    has dpkg-deb && has strip || need "dpkg-deb and strip" "dpkg binutils"
    has script || need "script" bsdutils
fi
[ "${1:-}" != page ] || has chromium || need "the Chromium browser" "chromium fonts-dejavu-core"
[ "${1:-}" != matrix ] || has mmdebstrap || need "mmdebstrap" mmdebstrap
[ "${1:-}" != compat ] || has git || need "git" git
[ "${1:-}" != bench ] || { has npm && has git; } || need "Node.js and git" "npm git"
if [ "${1:-}" = dist ]; then
    python3 -c 'import ensurepip' 2>/dev/null || need "Python with venv" python3-venv
    perl -MIPC::Cmd -e '' 2>/dev/null || need "Perl, which configures OpenSSL" perl
fi
[ "${1:-}" != dist-check ] || has qemu-aarch64-static || need "qemu-user" qemu-user-static
if [ "${1:-}" = interop ]; then
    python3 -c 'import ensurepip' 2>/dev/null || need "Python with venv" python3-venv
    has npm || need "Node.js" npm
    for package in cli xml amqp symfony-amqp-messenger symfony-event-dispatcher symfony-serializer symfony-property-access symfony-yaml; do
        dpkg -s "php-$package" >/dev/null 2>&1 || need "a part of PHP or Symfony" "php-$package"
    done
    for package in activerecord railties pg; do
        dpkg -s "ruby-$package" >/dev/null 2>&1 || need "a part of Rails" "ruby-$package"
    done
    has sql-migrate || need "sql-migrate" sql-migrate
    dpkg -s libpq-dev >/dev/null 2>&1 || need "libpq, which Diesel links to" libpq-dev
    has javac || need "a Java compiler" default-jdk-headless
    for package in rabbitmq-client postgresql-jdbc hikaricp tomcat10 spring-aop spring-jdbc spring-transaction eclipselink hibernate3 javassist; do
        dpkg -s "lib$package-java" >/dev/null 2>&1 || need "a library for Java" "lib$package-java"
    done
    dpkg -s golang-go >/dev/null 2>&1 || need "a Go compiler" golang-go
    for package in lib-pq jackc-pgx-v4 jinzhu-gorm; do
        dpkg -s "golang-github-$package-dev" >/dev/null 2>&1 || need "a library for Go" "golang-github-$package-dev"
    done
fi

# A folder's name is in PATH only after the next login, so rustup's own folder is looked at too.
if ! has cargo && [ ! -x "${CARGO_HOME:-${HOME:-/root}/.cargo}/bin/cargo" ]; then
    echo "cargo is missing: install a Rust toolchain (1.85 or newer) from rustup.rs" >&2
    exit 1
fi

[ -n "$packages" ] || exit 0

echo "missing:$missing" >&2
install="apt-get install -y --no-install-recommends$packages"

if [ "$(id -u)" -ne 0 ]; then
    echo "install it with:" >&2
    echo "  sudo apt-get update && sudo $install" >&2
    exit 1
fi

if ! has apt-get; then
    echo "this system has no apt-get: install the above with its own package manager" >&2
    exit 1
fi

has_unfinished_packages() {
    dpkg-query --show --showformat '${db:Status-Status}\n' | grep -q -e unpacked -e half-
}

# apt-get would also finish these packages, and their services would then be disabled as if they were ours.
if has_unfinished_packages; then
    echo "an earlier installation is unfinished; first run: dpkg --configure -a && apt-get install -f" >&2
    exit 1
fi

# Lists the links with which systemd and SysV init start services, sockets and timers.
boot_links() {
    find /etc/systemd /etc/rc?.d -type l ! -path '/etc/rc?.d/K*' 2>/dev/null || true
}

# Only new links are changed, so a service that was there before stays as it is.
disable_new_services() {
    boot_links | grep -vxF "$links_before" | while read -r link; do
        case $link in
        # An upgrade would enable a SysV service again if it had no link at all, so its start link becomes a stop link.
        /etc/rc?.d/S*) mv "$link" "${link%/*}/K${link#/etc/rc?.d/S}" ;;
        *) rm "$link" && echo "disabled ${link##*/}" ;;
        esac
    done
}

export DEBIAN_FRONTEND=noninteractive
apt-get update

# The tests start servers of their own, so the packages must not start or enable system services, nor create a
# database cluster.
links_before=$(boot_links)
policy=/usr/sbin/policy-rc.d
cluster=/etc/postgresql-common/createcluster.d/outboxd-tests.conf
made_policy=

restore() {
    # Neither a second Ctrl-C nor a failed step may keep the later steps from running.
    trap '' HUP INT PIPE TERM
    set +e
    # After an interruption, the next use of apt-get would finish the packages, and so start and enable their services.
    if has_unfinished_packages; then
        dpkg --configure --pending ||
            echo "some packages are unfinished: remove them, or apt-get may later enable their services" >&2
    fi
    disable_new_services
    [ -z "$made_policy" ] || rm -f "$policy"
    rm -f "$cluster"
}
trap restore EXIT
trap 'exit 1' HUP INT PIPE TERM

if [ ! -e "$policy" ]; then
    made_policy=yes
    printf '#!/bin/sh\nexit 101\n' >"$policy"
    chmod 755 "$policy"
fi
mkdir -p "${cluster%/*}"
echo "create_main_cluster = false" >"$cluster"

# shellcheck disable=SC2086 # This is a list of words.
$install
