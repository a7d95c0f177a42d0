//! A machine has production's settings in the package's files, and staging's elsewhere. In a shell without variables, a
//! command that was printed for staging acts on staging, or fails.

use super::installed::{FILE, ends, on_machine};
use crate::commands::{Folder, PASSWORD, changed};
use crate::world::World;

const CONFIG: (&str, &str) = ("OUTBOXD_CONFIG", "/etc/outboxd/outboxd.toml");

/// What a printed command does in a shell without variables.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Pasted {
    Works,
    Fails,
}

struct Machine {
    etc: Folder,
    production: World,
    staging: World,
}

impl Machine {
    /// `production_in` is the file in `/etc` that has production's URL.
    fn new(production_in: &str) -> Machine {
        let (etc, mut production, mut staging) = (Folder::new(), World::new(), World::new());
        for world in [&mut production, &mut staging] {
            world.insert_with("order.paid", "{}", "status", "'DEAD'");
        }
        etc.write(FILE, "interval = '1m'");
        let url = &production.database.url;
        etc.write(
            production_in,
            &if production_in == FILE { format!("database_url = '{url}'") } else { url.clone() },
        );
        etc.write("staging/database_url", &staging.database.url);
        Machine { etc, production, staging }
    }

    /// Returns the two commands with which `alerts` and `show` offer to give up staging's event.
    fn printed(&self, variables: &[(&str, &str)]) -> [String; 2] {
        let variables = [variables, &[("AMQP_URL", &self.staging.amqp_url)]].concat();
        let alert = ends(&self.etc, 75, &["alerts"], &variables).stdout;
        let shown = ends(&self.etc, 0, &["show", "row:1"], &variables).stdout;
        [alert, shown].map(|text| text.rsplit_once("run: ").unwrap().1.trim().into())
    }

    /// Pastes each command into a shell without variables, and into one with the variables that it was printed with.
    #[track_caller]
    fn assert_pasted(&mut self, variables: &[(&str, &str)], expected: Pasted) {
        for command in self.printed(variables) {
            for (shell, expected) in [(&[][..], expected), (variables, Pasted::Works)] {
                let output = on_machine(&self.etc, &["sh", "-c", &command], shell);
                let pasted = if output.code == Some(0) { Pasted::Works } else { Pasted::Fails };
                let skipped = [self.production.count("SKIPPED"), self.staging.count("SKIPPED")];
                let expected_skipped = [0, i64::from(expected == Pasted::Works)];
                assert_eq!((pasted, skipped), (expected, expected_skipped), "{command}: {output:?}");
                self.staging.sql("update event_outbox set status = 'DEAD'");
            }
        }
    }
}

#[test]
fn a_command_names_the_file_from_which_its_url_came() {
    for production_in in ["outboxd/database_url", "credstore/outboxd.database_url", FILE] {
        let mut machine = Machine::new(production_in);
        machine.assert_pasted(&[CONFIG, ("DATABASE_URL_FILE", "/etc/staging/database_url")], Pasted::Works);
    }
    let mut machine = Machine::new("credstore/outboxd.database_url");
    machine.assert_pasted(&[CONFIG, ("CREDENTIALS_DIRECTORY", "/etc/staging")], Pasted::Works);
    // The service's URL would come before that of the cron recipe.
    machine.etc.write("outboxd/database_url", &machine.staging.database.url);
    machine.assert_pasted(&[CONFIG, ("DATABASE_URL_FILE", "/etc/outboxd/database_url")], Pasted::Works);
}

#[test]
fn a_command_fails_without_the_variable_from_which_its_url_came() {
    for production_in in ["credstore/outboxd.database_url", FILE] {
        let mut machine = Machine::new(production_in);
        let url = changed(&machine.staging.database.url, |url| {
            let password = url.password().unwrap_or(PASSWORD).to_owned();
            url.set_password(Some(&password)).unwrap();
        });
        for config in [CONFIG, ("OUTBOXD_CONFIG", "/dev/null")] {
            machine.assert_pasted(&[config, ("DATABASE_URL", &url)], Pasted::Fails);
        }
    }
}

#[test]
fn a_command_repeats_the_libpq_variables_that_complete_its_url() {
    let mut machine = Machine::new("credstore/outboxd.database_url");
    let url = url::Url::parse(&machine.staging.database.url).unwrap();
    let (port, name) = (url.port().unwrap().to_string(), machine.staging.database.name.clone());
    let libpq = [
        ("PGHOST", url.host_str().unwrap()),
        ("PGPORT", &port),
        ("PGUSER", url.username()),
        ("PGDATABASE", &name),
    ];
    machine.assert_pasted(&[&libpq[..], &[("OUTBOXD_CONFIG", "/dev/null")]].concat(), Pasted::Fails);
    machine.assert_pasted(&[&libpq[..], &[CONFIG]].concat(), Pasted::Works);

    let server = changed(url.as_str(), |url| url.set_path(""));
    machine.etc.write(FILE, &format!("database_url = '{server}'"));
    machine.assert_pasted(&[CONFIG, ("PGDATABASE", &name)], Pasted::Works);

    // The URL is in the file that a command finds by itself, and which a packaged unit gets a copy of.
    let stored = "/etc/credstore/outboxd.database_url";
    for file in ["credstore/outboxd.database_url", "outboxd.service/database_url"] {
        machine.etc.write(file, &server);
    }
    for file in [FILE, "outboxd.service/outboxd.toml"] {
        machine.etc.write(file, "interval = '1m'");
    }
    machine.assert_pasted(&[CONFIG, ("DATABASE_URL_FILE", stored), ("PGDATABASE", &name)], Pasted::Works);
    let unit = [
        ("OUTBOXD_CONFIG", "/etc/outboxd.service/outboxd.toml"),
        ("CREDENTIALS_DIRECTORY", "/etc/outboxd.service"),
    ];
    machine.assert_pasted(&[&unit[..], &[("PGDATABASE", &name)]].concat(), Pasted::Works);
}

#[test]
fn a_command_does_not_repeat_a_url_that_stands_in_place_of_its_file() {
    let machine = Machine::new(FILE);
    machine.etc.write("closed/file", "");
    let mistake = format!("postgres://app:{PASSWORD}@127.0.0.1:1/app");
    let variables = [CONFIG, ("DATABASE_URL_FILE", &mistake)];
    // In a folder that the user may not enter, every relative path seems to exist.
    let line = "cd /etc/closed && chmod 0 . && outboxd check; chmod 700 /etc/closed";
    let printed = on_machine(&machine.etc, &["sh", "-c", line], &variables).stdout;
    assert!(printed.contains("DATABASE_URL_FILE=${DATABASE_URL_FILE:?} outboxd list"), "{printed}");
}

#[test]
fn a_command_has_no_variables_where_no_other_url_can_be_found() {
    let machine = Machine::new("elsewhere");
    let url = &machine.staging.database.url;
    let plain = "outboxd skip --status dead --config /etc/outboxd/outboxd.toml";
    // These are the ways of a container, and that of the cron recipe.
    assert_eq!(machine.printed(&[CONFIG, ("DATABASE_URL", url)])[0], plain);
    assert_eq!(machine.printed(&[CONFIG, ("DATABASE_URL_FILE", "/etc/staging/database_url")])[0], plain);
    machine.etc.write("outboxd/database_url", url);
    assert_eq!(machine.printed(&[CONFIG, ("DATABASE_URL_FILE", "/etc/outboxd/database_url")])[0], plain);

    std::fs::remove_file(machine.etc.path(FILE)).unwrap();
    assert_eq!(machine.printed(&[("DATABASE_URL", url)])[0], "outboxd skip --status dead");
}
