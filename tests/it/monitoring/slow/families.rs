//! The address `[::]` is reached over IPv4 and IPv6, as far as the host has them.
//!
//! Each relay runs in a network namespace of its own, so it opens nothing to the machine's network, and reaches no server.

use std::fs;

use crate::harness::Proc;
use crate::monitoring::address;
use crate::world::{DEADLINE, OUTBOXD, servers_env};

/// Starts a relay on `[::]:9790`, after the shell has run `setup` in its namespace.
fn start(setup: &str) -> Proc {
    let script = format!("ip link set lo up && {setup} && exec \"$0\" run --metrics-addr '[::]:9790'");
    let arguments = ["--map-root-user", "--net", "sh", "-c", &script, OUTBOXD];
    Proc::spawn("unshare", &arguments, &servers_env("postgres://u@127.0.0.1:1/d", "amqp://127.0.0.1:1"))
}

/// Returns whether `/healthz` answers with 200 at this address of the relay's namespace.
fn is_healthy_at(relay: &Proc, host: &str) -> bool {
    let probe =
        format!("exec 3<>/dev/tcp/{host}/9790 && printf 'GET /healthz HTTP/1.0\\r\\n\\r\\n' >&3 && cat <&3");
    let target = format!("--target={}", relay.id());
    let arguments = [&target, "--user", "--net", "--preserve-credentials", "bash", "-c", &probe];
    Proc::run("nsenter", &arguments, &[], DEADLINE).stdout.starts_with("HTTP/1.1 200")
}

#[test]
fn ipv4_and_ipv6_are_both_served_whatever_bindv6only_is() {
    for bindv6only in [0, 1] {
        let mut relay = start(&format!("echo {bindv6only} >/proc/sys/net/ipv6/bindv6only"));
        assert_eq!(address(&mut relay).to_string(), "[::]:9790");
        for host in ["127.0.0.1", "::1"] {
            assert!(is_healthy_at(&relay, host), "{host} with bindv6only = {bindv6only}:\n{relay}");
        }
    }
}

#[test]
fn ipv4_is_served_where_ipv6_is_disabled() {
    let mut relay = start("echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6");
    address(&mut relay);
    assert!(is_healthy_at(&relay, "127.0.0.1"), "{relay}");
    assert!(!is_healthy_at(&relay, "::1"), "{relay}");
}

/// This library makes `socket` fail as it does on a kernel without IPv6.
const WITHOUT_IPV6: &str = "
    #include <errno.h>
    #include <sys/socket.h>
    #include <sys/syscall.h>
    #include <unistd.h>

    int socket(int domain, int type, int protocol) {
        if (domain == AF_INET6) {
            errno = EAFNOSUPPORT;
            return -1;
        }
        return syscall(SYS_socket, domain, type, protocol);
    }
";

#[test]
fn ipv4_is_served_where_the_kernel_has_no_ipv6() {
    let folder = tempfile::tempdir().unwrap();
    let [source, library] = ["socket.c", "socket.so"].map(|it| format!("{}/{it}", folder.path().display()));
    fs::write(&source, WITHOUT_IPV6).unwrap();
    let compiled = Proc::run("cc", &["-shared", "-fPIC", "-o", &library, &source], &[], DEADLINE);
    assert_eq!(compiled.code, Some(0), "{compiled:?}");

    let mut relay = start(&format!("export LD_PRELOAD='{library}'"));
    assert_eq!(address(&mut relay).to_string(), "0.0.0.0:9790");
    assert!(is_healthy_at(&relay, "127.0.0.1"), "{relay}");
}
