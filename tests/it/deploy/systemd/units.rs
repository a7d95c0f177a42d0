//! The units in the package.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use crate::harness::{coverage_variable, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, temp_path};

/// The unit files. The services come first, because `verify` takes the first four.
const UNITS: [&str; 6] = [
    "outboxd.service",
    "outboxd-once.service",
    "outboxd@.service",
    "outboxd-once@.service",
    "outboxd.timer",
    "outboxd@.timer",
];

fn analyze(arguments: &[&str]) -> String {
    let output = Command::new("systemd-analyze")
        .args(arguments)
        .output()
        .unwrap_or_else(|error| panic!("systemd-analyze is not there ({error}); make test-slow installs it"));
    let said =
        format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "systemd-analyze {arguments:?}: {said}");
    said
}

/// Expects the units in a folder to pass `systemd-analyze verify` and `security`, when they start this binary.
pub fn verify(units: &Path, binary: &Path) {
    let folder = tempfile::tempdir().unwrap();
    // The binary may not exist where the package installs it, and a unit would split its real path at a space.
    let link = folder.path().join("outboxd");
    symlink(binary, &link).unwrap();
    let paths = UNITS.map(|name| {
        let unit = fs::read_to_string(units.join(name)).unwrap();
        let path = folder.path().join(name);
        fs::write(&path, unit.replace("/usr/bin/outboxd", link.to_str().unwrap())).unwrap();
        path.to_str().unwrap().replace("@.", "@shop.")
    });
    let said = analyze(&[&["verify", "--man=no"][..], &paths.each_ref().map(String::as_str)].concat());
    assert!(!said.contains("outboxd"), "{said}");
    for service in &paths[..4] {
        // The threshold is in tenths, so the exposure level may be at most 1.3.
        let said = analyze(&["security", "--offline=true", "--threshold=13", service]);
        assert!(said.contains("exposure level"), "{said}");
    }
}

/// Systemd counts a death by SIGHUP as a clean exit.
#[test]
fn the_service_restarts_after_any_exit_except_for_a_wrong_command_line_or_configuration() {
    let unit = fs::read_to_string("packaging/outboxd.service").unwrap();
    for expected in ["Restart=always", "RestartPreventExitStatus=64 78"] {
        assert!(unit.lines().any(|line| line == expected), "the unit lacks {expected}");
    }
}

/// The page on `once` advises `DynamicUser=no` and a `User=`. With `RemoveIPC=yes`, the end of each run would then
/// delete that user's shared memory. A dynamic user needs no such line, because `DynamicUser=yes` implies it.
#[test]
fn a_service_removes_shared_memory_only_while_its_user_is_a_dynamic_one() {
    for name in &UNITS[..4] {
        let unit = fs::read_to_string(format!("packaging/{name}")).unwrap();
        assert!(unit.lines().any(|line| line == "DynamicUser=yes"), "{name}");
        assert!(!unit.lines().any(|line| line.starts_with("RemoveIPC=")), "{name}");
    }
}

#[test]
fn each_service_with_a_memory_limit_also_limits_the_arenas_of_the_allocator() {
    for name in &UNITS[..4] {
        let unit = fs::read_to_string(format!("packaging/{name}")).unwrap();
        for expected in ["MemoryMax=256M", "Environment=MALLOC_ARENA_MAX=2"] {
            assert!(unit.lines().any(|line| line == expected), "{name} lacks {expected}");
        }
    }
}

#[test]
fn a_template_unit_differs_from_its_plain_unit_only_in_its_files_and_user() {
    let read = |name: &str| {
        let text = fs::read_to_string(format!("packaging/{name}")).unwrap();
        text.split_inclusive('\n')
            .filter(|it| !it.starts_with('#') && !it.starts_with("Description="))
            .collect::<String>()
    };
    for template in UNITS.iter().filter(|it| it.contains('@')) {
        let expected = read(&template.replace('@', ""))
            .replace("/etc/outboxd/outboxd.toml", "/etc/outboxd/%i.toml")
            .replace(":outboxd.", ":outboxd.%i.")
            .replace("/etc/default/outboxd", "/etc/default/outboxd-%i")
            .replace("outboxd-once.service", "outboxd-once@%i.service")
            .replace("DynamicUser=yes\n", "DynamicUser=yes\nUser=outboxd-%i\n");
        assert_eq!(read(template), expected);
    }
}

/// What systemd starts must be a command line that the binary knows.
#[test]
fn the_exec_start_line_of_each_service_is_a_valid_command() {
    for name in &UNITS[..2] {
        let unit = fs::read_to_string(format!("packaging/{name}")).unwrap();
        let line = unit.lines().find_map(|line| line.strip_prefix("ExecStart=/usr/bin/outboxd ")).unwrap();
        let line = line.replace("${CREDENTIALS_DIRECTORY}", "/nonexistent");
        let output = Command::new(OUTBOXD)
            .args(line.split(' '))
            .env_clear()
            .envs(coverage_variable())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert_eq!(output.status.code(), Some(78), "{name}: {said}");
        assert!(said.contains("/nonexistent/outboxd.toml"), "{name}: {said}");
    }
}

/// This test takes several seconds.
mod slow {
    use super::*;

    /// The test uses the largest settings, and counts threads while connections are being replaced.
    #[test]
    fn the_relay_needs_fewer_threads_than_its_unit_allows() {
        let mut world = World::new();
        let (queue, proxy) = (world.queue(), world.proxy_broker());
        let unit = fs::read_to_string("packaging/outboxd.service").unwrap();
        let allowed =
            unit.lines().find_map(|it| it.strip_prefix("TasksMax=")).unwrap().parse::<usize>().unwrap();
        let file = temp_path();
        let largest = ["--workers", "32", "--listen", "--retention", "1d", "--metrics-addr", "127.0.0.1:0"];
        let quick = ["--interval", "50ms", "--batch-rows", "50", "--metrics-file", file.to_str().unwrap()];
        let relay = world.start(&[&largest[..], &quick].concat());
        let threads = || fs::read_dir(format!("/proc/{}/task", relay.id())).unwrap().count();
        let (mut most, mut written, mut seen) = (0, 0, 0);
        for _ in 0..3 {
            world.insert_many(&queue, 500);
            written += 500;
            wait_until(&format!("{written} are published:\n{relay}"), DEADLINE, || {
                most = most.max(threads());
                let published = world.published();
                if published > seen && published < written {
                    seen = published;
                    proxy.reset();
                }
                (published == written).then_some(())
            });
        }
        assert!(most > 32, "{most}");
        // The margin allows for threads that take longer to exit on a slower machine.
        assert!(most * 3 / 2 <= allowed, "{most} of {allowed}");
    }
}
