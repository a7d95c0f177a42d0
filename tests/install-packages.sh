#!/bin/sh
# Installs the Debian packages that its arguments name, and leaves none of their services running or enabled.
# It needs root. tests/prerequisites.sh runs nothing else with sudo.
set -eu
umask 022
# dpkg needs these folders, and `su` keeps the PATH of an ordinary user, which lacks them.
PATH=$PATH:/usr/sbin:/sbin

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
# Ubuntu's needrestart would otherwise restart the user's services after the installation.
export NEEDRESTART_SUSPEND=1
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

# With -y alone, apt-get would remove the user's packages that conflict with ours.
apt-get install -y --no-remove --no-install-recommends "$@"
