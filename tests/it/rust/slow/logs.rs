//! What the library and its clients write to the log of an application that filters nothing.

use std::fs;

use crate::broker::tls::url_for;
use crate::harness::{Proc, rabbit, unique, wait_until};
use crate::rust::compile::compile;
use crate::world::{DEADLINE, World, temp_path};

#[test]
fn no_password_reaches_the_log_at_the_level_trace() {
    let source = r#"
        fn main() -> Result<(), Box<dyn std::error::Error>> {
            env_logger::init();
            let [database, amqp, command] = [1, 2, 3].map(|place| std::env::args().nth(place).unwrap());
            let builder = outboxd::Settings::builder(&database, &amqp).set("amqp_password_command", command);
            let settings = builder.interval(std::time::Duration::from_millis(200)).build()?;
            outboxd::Relay::with(settings).run(&outboxd::relay::Stop::new());
            Ok(())
        }
    "#;
    let program = compile("passwords", source, &[]);
    let mut world = World::with_broker(&rabbit().url());
    let (queue, user, file) = (world.queue(), unique("rotated"), temp_path());
    let set_password = |password: &str| {
        fs::write(&file, password).unwrap();
        rabbit().add_user(&user, password);
        rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
    };
    set_password("marker-1");
    let command = format!("cat {}", file.display());
    let host =
        Proc::spawn(program, &[&world.database.url, &url_for(&user), &command], &[("RUST_LOG", "trace")]);
    world.insert(&queue, "\"marker-payload\"");
    world.wait_for_published_by(&host, 1);

    // Deleting the user closes its connections. The next password is as long as a large token.
    rabbit().delete_user(&user);
    set_password(&"marker-2".repeat(400));
    wait_until("the relay logs in again", DEADLINE, || {
        (host.output().1.matches("StartOk").count() > 1).then_some(())
    });
    world.insert(&queue, "{}");
    world.wait_for_published_by(&host, 2);

    let log = host.kill().stderr;
    let as_numbers = format!("{:?}", b"marker").replace(['[', ']'], "");
    assert_eq!(log.lines().find(|line| line.contains("marker") || line.contains(&as_numbers)), None);
}

#[test]
fn a_dropped_handle_logs_one_line_and_a_stopped_one_does_not() {
    let source = r#"
        fn main() -> Result<(), Box<dyn std::error::Error>> {
            env_logger::init();
            let (database, amqp) = (std::env::var("DATABASE_URL")?, std::env::var("AMQP_URL")?);
            let settings = outboxd::Settings::builder(&database, &amqp).build()?;
            outboxd::Relay::with(settings.clone()).spawn()?.nudge();
            eprintln!("next case");
            let _ = outboxd::Relay::with(settings).spawn()?.stop(std::time::Duration::ZERO);
            Ok(())
        }
    "#;
    let program = compile("dropped", source, &[]);
    let world = World::new();
    let environment = [&world.env()[..], &[("RUST_LOG", "info")]].concat();
    let log = Proc::run(program, &[], &environment, DEADLINE).stderr;
    let cases = Vec::from_iter(log.split("next case"));
    let expected: [&[&str]; 2] = [&["INFO"], &[]];
    assert_eq!(cases.len(), expected.len(), "{log}");
    for (case, levels) in cases.into_iter().zip(expected) {
        let lines = case.lines().filter(|line| line.contains("RelayHandle was dropped"));
        let logged = lines.filter_map(|line| line.trim_start_matches('[').split(' ').next());
        assert_eq!(Vec::from_iter(logged), levels, "{log}");
    }
}

#[test]
fn an_idle_stage_1_logs_an_outage_that_keeps_it_from_marking_an_event() {
    let source = r#"
        fn main() -> Result<(), Box<dyn std::error::Error>> {
            env_logger::init();
            let [database, amqp, event_id] = [1, 2, 3].map(|place| std::env::args().nth(place).unwrap());
            let stage1 = outboxd::Stage1::start_with(outboxd::Settings::builder(&database, &amqp).build()?)?;
            stage1.publish_now(&[event_id], std::time::Duration::MAX);
            loop {
                std::thread::park();
            }
        }
    "#;
    let program = compile("stage1", source, &[]);
    let mut world = World::new();
    let (queue, proxy) = (world.queue(), world.proxy_database());
    world.sql(
        "create sequence tries;
        create function refuse() returns trigger language plpgsql as
            $$ begin perform nextval('tries'); raise exception 'not now'; end $$;
        create trigger refuse before update on event_outbox for each row
            when (new.status = 'PUBLISHED') execute function refuse()",
    );
    let id = world.insert(&queue, "{}");
    let event_id = world.row(id).event_id;
    let mut host =
        Proc::spawn(program, &[&world.database.url, &world.amqp_url, &event_id], &[("RUST_LOG", "warn")]);
    // The call's own tick makes fewer tries than this.
    let sql = "select from tries where last_value > 5";
    wait_until("the idle thread tries again", DEADLINE, || world.client.query(sql, &[]).unwrap().pop());
    proxy.refuse(true);
    proxy.reset();
    host.wait_for_line("outage began", DEADLINE);
}
