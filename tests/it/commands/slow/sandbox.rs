//! `check` warns of certificates and keys that the packaged service cannot read. That needs no server.

use std::fs;

use super::installed::{DEPLOY, FILE, ends, install};
use crate::commands::{Folder, no_broker, no_database};
use crate::harness::{Proc, manual};
use crate::world::{DEADLINE, OUTBOXD, run_in_shell};

/// Returns an `/etc` with the package's unit, the folder `ssl`, and a CA file in each place that the tests name.
fn machine() -> Folder {
    let etc = install(&no_database(), &no_broker());
    for file in ["systemd/system/outboxd.service", "ssl/ca.pem", "ssl/private/ca.pem", "outboxd/ca.pem"] {
        etc.write(file, "");
        etc.set_mode(file, 0o644);
    }
    for (folder, mode) in [("", 0o755), ("ssl", 0o755), ("ssl/private", 0o710), ("outboxd", 0o750)] {
        etc.set_mode(folder, mode);
    }
    etc
}

fn use_ca(etc: &Folder, path: &str) {
    let url = format!("{}?sslmode=verify-full&sslrootcert={path}", no_database());
    etc.write("credstore/outboxd.database_url", &url);
}

/// The files hold no certificate, so `check` always exits with 78.
fn warnings(etc: &Folder) -> Vec<String> {
    about_the_sandbox(&ends(etc, 78, &["check"], &[]).stdout)
}

/// Works like [`warnings`], but all files have a group other than root's.
fn warnings_with_other_group(etc: &Folder) -> Vec<String> {
    let script = r#"mount --bind "$0" /etc && exec "$1" check"#;
    let arguments =
        ["--map-user=0", "--map-group=1000", "--mount", "sh", "-c", script, &etc.path(""), OUTBOXD];
    let output = Proc::run("unshare", &arguments, &[("OUTBOXD_CONFIG", "")], DEADLINE);
    assert_eq!(output.code, Some(78), "{output:?}");
    about_the_sandbox(&output.stdout)
}

fn about_the_sandbox(printed: &str) -> Vec<String> {
    printed.lines().filter(|line| line.starts_with("warning  sandbox")).map(Into::into).collect()
}

#[test]
fn check_names_the_folder_that_keeps_the_service_from_its_ca() {
    let etc = machine();
    std::os::unix::fs::symlink("private/ca.pem", etc.path("ssl/link.pem")).unwrap();
    let in_tmp = tempfile::NamedTempFile::new_in("/tmp").unwrap();
    for (path, obstacle) in [
        ("/etc/outboxd/ca.pem", "may not enter /etc/outboxd"),
        ("/etc/ssl/link.pem", "may not enter /etc/ssl/private"),
        (in_tmp.path().to_str().unwrap(), "hides /tmp"),
        ("Cargo.toml", "is relative"),
    ] {
        use_ca(&etc, path);
        let found = warnings(&etc);
        assert!(found.len() == 1 && found[0].contains(path) && found[0].ends_with(obstacle), "{found:?}");
    }
    for path in ["/etc/ssl/ca.pem", "/etc/outboxd/missing.pem"] {
        use_ca(&etc, path);
        assert_eq!(warnings(&etc), [""; 0], "{path}");
    }
}

#[test]
fn check_warns_of_a_client_key_until_the_unit_has_the_group_of_the_manual() {
    let etc = machine();
    etc.write("ssl/outboxd.key", "");
    etc.set_mode("ssl/outboxd.key", 0o640);
    let (certificate, key) = ("/etc/ssl/ca.pem", "/etc/ssl/outboxd.key");
    let database = format!("{}?sslcert={certificate}&sslkey={key}", no_database());
    let broker = format!("{}?certfile={certificate}&keyfile={key}", no_broker().replace("amqp:", "amqps:"));
    etc.write("credstore/outboxd.database_url", &database);
    etc.write("credstore/outboxd.amqp_url", &broker);
    etc.write("systemd/system/outboxd.service.d/memory.conf", "[Service]\nMemoryMax=1G\n#Group=app");
    let found = warnings_with_other_group(&etc);
    assert!(found.len() == 2 && found[0].contains("(sslkey)") && found[1].contains("(keyfile)"), "{found:?}");

    // The recipe's other lines need a real root user and a running systemd.
    let recipe = manual::block(manual::section(DEPLOY, "Certificates and keys"), "sh");
    let line = recipe.lines().find(|line| line.contains("SupplementaryGroups")).unwrap();
    assert_eq!(run_in_shell(&line.replace("/etc/", &etc.path("")), &[]).code, Some(0));
    assert_eq!(warnings_with_other_group(&etc), [""; 0]);

    // The drop-in file does not help if the key has root's group, or no permission for its group.
    assert_eq!(warnings(&etc).len(), 2);
    etc.set_mode("ssl/outboxd.key", 0o600);
    assert_eq!(warnings_with_other_group(&etc).len(), 2);
    etc.write("systemd/system/outboxd.service.d/user.conf", "[Service]\nDynamicUser=no\nUser=app");
    assert_eq!(warnings(&etc), [""; 0]);
}

#[test]
fn only_a_drop_in_file_that_systemd_applies_to_the_enabled_unit_ends_the_warning() {
    let etc = machine();
    etc.set_mode("ssl/ca.pem", 0o640);
    use_ca(&etc, "/etc/ssl/ca.pem");
    fs::create_dir(etc.path("systemd/system/timers.target.wants")).unwrap();
    std::os::unix::fs::symlink(
        "../outboxd.timer",
        etc.path("systemd/system/timers.target.wants/outboxd.timer"),
    )
    .unwrap();
    for (file, is_applied) in [
        ("outboxd-once.service.d/key.conf", true),
        ("outboxd.service.d/key.conf", false),
        ("outboxd-once@.service.d/key.conf", false),
        ("outboxd-once.service.d/key", false),
        ("outboxd-once.service.d/key.conf.bak", false),
        ("outboxd-once.service.d/.key.conf", false),
    ] {
        for setting in ["SupplementaryGroups=outboxd-key", "User=app"] {
            let path = etc.write(&format!("systemd/system/{file}"), &format!("[Service]\n{setting}"));
            assert_eq!(warnings_with_other_group(&etc).is_empty(), is_applied, "{setting} in {file}");
            fs::remove_file(path).unwrap();
        }
    }
}

#[test]
fn check_does_not_warn_of_a_sandbox_where_cron_or_a_container_runs_the_relay() {
    let etc = machine();
    use_ca(&etc, "/etc/outboxd/ca.pem");
    // After the cron recipe, the configuration has the group of cron's user.
    let warns = || !warnings_with_other_group(&etc).is_empty();
    assert!(warns(), "the URLs in the credential store are for the service");
    let (database, broker) = (etc.read("credstore/outboxd.database_url"), no_broker());
    etc.write(FILE, &format!("database_url = '{database}'\namqp_url = '{broker}'"));
    assert!(!warns());

    assert_eq!(warnings(&etc).len(), 1);
    fs::remove_file(etc.path("systemd/system/outboxd.service")).unwrap();
    assert_eq!(warnings(&etc), [""; 0]);
}
