//! A released program gives a URL its file, password command and password lifetime with the methods of `Secret`.

use std::fs;
use std::time::Duration;

use outboxd::config::{Config, Secret};
use outboxd::relay::{Relay, Stop};

use crate::commands::rotation::Guarded;
use crate::commands::{Folder, PASSWORD};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World, temp_path};

#[test]
fn a_secret_gets_a_rotated_database_password_from_its_file_or_its_command() {
    let mut guarded = Guarded::new("scram-sha-256");
    let folder = Folder::new();
    let mut config = Config::new(&guarded.url, &guarded.world.amqp_url).unwrap();
    let from_file = Secret::from_file(folder.write("url", &guarded.url_with("old"))).unwrap();
    let by_command = Secret::new(guarded.url_with("old")).with_password_command("echo new");
    folder.write("url", &guarded.url_with("new"));
    guarded.rotate("new");
    for url in [by_command, from_file] {
        config.database.url = url;
        let id = guarded.world.insert(&guarded.queue, "{}");
        Relay::new(config.clone()).tick(&Stop::new());
        assert_eq!(guarded.world.row(id).status, "PUBLISHED");
    }

    guarded.rotate("newer");
    let refusal = |config: &Config| outboxd::outbox::init(&config.database).unwrap_err().to_string();
    for (text, words) in [("", "cannot be read now (it is empty)"), (PASSWORD, "expected")] {
        let (file, told) = (folder.write("url", text), refusal(&config));
        assert!(told.contains(&file) && told.contains(words) && !told.contains(PASSWORD), "{told}");
    }
    config.database.url = Secret::new(&guarded.url).with_password_command("echo new");
    assert!(refusal(&config).contains("the password from the password command"));
}

/// The password command hangs until the test releases it, which happens after a tick has published.
#[test]
fn a_slow_password_command_delays_no_event() {
    let mut world = World::new();
    let proxy = world.proxy_broker();
    let (queue, gate, seen) = (world.queue(), temp_path(), temp_path());
    let password = url::Url::parse(&world.amqp_url).unwrap().password().unwrap().to_owned();
    let command = format!(
        "while [ -e {} ]; do echo waits >>{}; sleep 0.05; done; echo {password}",
        gate.display(),
        seen.display()
    );
    let mut config = Config::new(&world.database.url, &world.amqp_url).unwrap();
    config.broker.url =
        config.broker.url.with_password_command(command).with_password_lifetime(Duration::from_secs(9));
    let mut relay = Relay::new(config);
    let mut publish = || {
        world.insert(&queue, "{}");
        let tick = relay.tick(&Stop::new());
        assert!(tick.trouble.is_none() && tick.tally.published == 1, "{tick:?}");
    };
    publish();
    fs::write(&gate, "").unwrap();
    wait_until("the command hangs", DEADLINE, || {
        publish();
        fs::metadata(&seen).ok()
    });
    publish();
    fs::remove_file(&gate).unwrap();
    wait_until("the successor is open", DEADLINE, || (proxy.live() == 2).then_some(()));
    wait_until("it takes over", DEADLINE, || {
        publish();
        (proxy.live() == 1).then_some(())
    });
    assert_eq!(proxy.accepted(), 2);
}
