//! Commands that are given no settings use those of the packaged service. Each run has an `/etc` of its own.

use super::{Folder, PASSWORD, no_broker, no_database};
use crate::harness::{Output, Proc};
use crate::world::{DEADLINE, OUTBOXD, World};

const FILE: &str = "outboxd/outboxd.toml";

/// This script drops all capabilities, so that file modes also apply to root.
const WITH_OWN_ETC: &str =
    r#"mount --bind "$0" /etc && exec setpriv --bounding-set=-all --inh-caps=-all "$@""#;

fn ends(etc: &Folder, code: i32, arguments: &[&str], environment: &[(&str, &str)]) -> Output {
    let namespace = ["--map-root-user", "--mount", "sh", "-c", WITH_OWN_ETC, &etc.path(""), OUTBOXD];
    let environment = [&[("OUTBOXD_CONFIG", "")], environment].concat();
    let output = Proc::run("unshare", &[&namespace, arguments].concat(), &environment, DEADLINE);
    assert_eq!(output.code, Some(code), "{arguments:?} {environment:?}: {output:?}");
    assert!(!format!("{output:?}").contains(PASSWORD), "{output:?}");
    output
}

fn install(database_url: &str, amqp_url: &str) -> Folder {
    let etc = Folder::new();
    etc.write(FILE, "table = 'packaged'\nmin_age = '0s'");
    etc.write("credstore/outboxd.database_url", database_url);
    etc.write("credstore/outboxd.amqp_url", amqp_url);
    etc
}

#[test]
fn commands_without_settings_use_the_packaged_files_and_name_them() {
    let world = World::new();
    let (etc, queue) = (install(&world.database.url, &world.amqp_url), world.queue());
    for command in [&["init"][..], &["enqueue", &queue], &["list"], &["once"], &["check"], &["status"]] {
        let told = ends(&etc, 0, command, &[("PGHOST", ""), ("PGDATA", "/x")]).stderr;
        assert!(told.contains("/etc/outboxd/outboxd.toml, /etc/credstore/outboxd.database_url"), "{told}");
    }
    assert_eq!(world.arrivals(&queue).len(), 1);
    let alerts = ends(&etc, 0, &["alerts"], &[]);
    assert_eq!(alerts.stdout + &alerts.stderr, "", "cron mails every line");

    // An instance of the template unit has its own configuration file and its own credentials.
    etc.write("outboxd/shop.toml", "table = 'packaged'");
    let of_instance = ["list", "--config", "/etc/outboxd/shop.toml"];
    ends(&etc, 78, &of_instance, &[]);
    etc.write("credstore/outboxd.shop.database_url", &world.database.url);
    assert!(ends(&etc, 0, &of_instance, &[]).stdout.contains(&queue));

    // As in the service, the file overrides the credential store, which then need not be readable.
    etc.write(FILE, &format!("database_url = '{}'", world.database.url));
    etc.set_mode("credstore/outboxd.database_url", 0);
    etc.write("default/outboxd", &format!("#OUTBOXD_WINDOW=1\nLANG=C\nAMQP_URL={}", no_broker()));
    let told = ends(&etc, 0, &["list"], &[]).stderr;
    assert!(
        told.contains("also gets AMQP_URL from /etc/default/outboxd") && !told.contains("credstore"),
        "{told}"
    );
}

#[test]
fn an_explicit_config_or_url_disables_the_packaged_settings() {
    let (database, broker) = (no_database(), no_broker());
    let etc = install(&database, &broker);
    let is_used = |flags: &[&str], environment: &[(&str, &str)]| {
        ends(&etc, 0, &[&["init", "--print"], flags].concat(), environment).stdout.contains("packaged")
    };
    assert!(is_used(&[], &[("OUTBOXD_WORKERS", "1")]));
    assert!(!is_used(&["--config", "/dev/null"], &[]) && !is_used(&["--database-url", &database], &[]));
    for variable in [
        ("OUTBOXD_CONFIG", "/dev/null"),
        ("DATABASE_URL", &database),
        ("DATABASE_URL", ""),
        ("AMQP_URL", &broker),
        ("AMQP_URL_FILE", &etc.write("own/amqp_url", &broker)),
        ("CREDENTIALS_DIRECTORY", &etc.path("own")),
        ("PGDATABASE", "test"),
        ("PGSERVICE", "test"),
    ] {
        assert!(!is_used(&[], &[variable]), "{variable:?}");
    }
}

#[test]
fn a_user_who_cannot_read_the_packaged_settings_is_shown_the_sudo_command() {
    let etc = install(&no_database(), &no_broker());
    for (closed, named) in [("outboxd", FILE), (FILE, FILE), ("credstore", "credstore/outboxd.database_url")]
    {
        etc.set_mode(closed, 0);
        let told = ends(&etc, 78, &["list", "--type", "order.*"], &[]).stderr;
        assert!(told.contains(&format!("/etc/{named}: this user may not")), "{told}");
        assert!(told.ends_with("sudo outboxd list --type 'order.*'\n"), "{told}");
        let told = ends(&etc, 78, &["check", "--amqp-password-command", PASSWORD], &[]).stdout;
        assert!(told.contains("sudo outboxd check ..."), "{told}");
        ends(&etc, 0, &["init", "--print"], &[]);
        etc.set_mode(closed, 0o700);
    }
    // Without the package's configuration file, the credential store is not read.
    std::fs::remove_file(etc.path(FILE)).unwrap();
    assert!(ends(&etc, 78, &["list"], &[]).stderr.contains("database_url: missing"));
}
