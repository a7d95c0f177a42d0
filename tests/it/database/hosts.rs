//! Several database hosts in one URL. Standbys are skipped, a dead or silent host does not use up the time of the next,
//! and the relay follows a failover.

use std::time::Instant;

use super::{RUN, amqp_url, goes_on, lines, port};
use crate::harness::{Behaviour, Hostile, Postgres, PostgresOptions, Proc, Servers, free_port, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, init, outboxd_on, servers_env};

fn list(ports: &[u16], database: &str) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    format!("postgres://postgres@{}/{database}", hosts.join(","))
}

#[test]
fn the_error_for_a_url_with_only_a_standby_says_that_it_is_a_standby() {
    let primary = Postgres::start(&PostgresOptions::default());
    let database = primary.database_from("outbox", init);
    let standby = primary.standby();
    let url = standby.url(&database.name);
    let environment = servers_env(&url, amqp_url());
    for arguments in [&["once"][..], &["enqueue", "x"]] {
        let output = Proc::run(OUTBOXD, arguments, &environment, DEADLINE);
        assert_eq!(output.code, Some(69), "{output:?}");
        assert!(output.stderr.contains("primary server, not"), "{output:?}");
    }
    let output = Proc::run(OUTBOXD, &["alerts"], &environment, DEADLINE);
    assert!(output.code == Some(75) && output.stdout.contains("the database is a standby"), "{output:?}");
}

#[test]
fn a_primary_that_is_read_only_by_default_is_read_from_when_there_is_no_better_server() {
    let mut world = World::new();
    let (queue, name, open) = (world.queue(), world.database.name.clone(), port(&world.database.url));
    world.insert(&queue, "{}");
    world.sql(&format!("alter database {name} set default_transaction_read_only = on"));
    for (ports, query) in [
        (&[free_port(), open][..], ""),
        (&[open, free_port()], ""),
        (&[open], "?target_session_attrs=read-write"),
        (&[open], "?target_session_attrs=primary"),
    ] {
        world.database.url = list(ports, &name) + query;
        assert!(world.outboxd(&["list"]).stdout.contains(&queue), "{ports:?} {query}");
        assert!(world.once(&["--min-age", "0s"], 69).stderr.contains("read-only by default"));
    }
}

/// The server that does not answer may be the new primary.
#[test]
fn a_read_only_primary_is_not_used_while_another_host_is_unreachable() {
    let mut server = Postgres::start(&PostgresOptions::default());
    let database = server.database_from("outbox", init);
    database.connect().batch_execute("alter system set default_transaction_read_only = on").unwrap();
    server.restart();
    for (other, query, code) in
        [(free_port(), "", 69), (free_port(), "?target_session_attrs=primary", 0), (server.port(), "", 0)]
    {
        let url = list(&[server.port(), other], &database.name) + query;
        let output = outboxd_on(&url, &["list"]);
        assert_eq!(output.code, Some(code), "{url}: {output:?}");
        assert_eq!(output.stderr.contains("default_transaction_read_only"), code != 0, "{output:?}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn the_relay_moves_to_the_next_host_if_its_server_becomes_read_only() {
        let server = Postgres::start(&PostgresOptions::default());
        let mut world = World::new();
        let open = port(&world.database.url);
        let mut admin = postgres::Client::connect(&server.url("postgres"), postgres::NoTls).unwrap();
        admin.batch_execute(&format!("create database {}", world.database.name)).unwrap();
        init(&server.url(&world.database.name));
        world.database.url = list(&[server.port(), open], &world.database.name);
        let queue = world.queue();
        let relay = world.start(&RUN);
        let on_first = "select count(*) from pg_stat_activity where application_name = 'outboxd'";
        wait_until(&format!("it works on the first:\n{relay}"), DEADLINE, || {
            (admin.query_one(on_first, &[]).unwrap().get::<_, i64>(0) > 0).then_some(())
        });
        let id = world.insert(&queue, "{}");
        admin.batch_execute("alter system set default_transaction_read_only = on").unwrap();
        admin.batch_execute("select pg_reload_conf()").unwrap();
        // The relay moves once its sessions have reached the end of their lifetime.
        wait_until(&format!("it works on the second:\n{relay}"), DEADLINE * 2, || {
            (world.row(id).status == "PUBLISHED").then_some(())
        });
        let id = world.insert(&queue, "{}");
        world.once(&["--min-age", "0s"], 0);
        assert_eq!(world.row(id).status, "PUBLISHED");
    }

    #[test]
    fn the_third_database_host_is_reached_in_time_after_a_dead_and_a_silent_one() {
        let silent = Hostile::start(Behaviour::Silent);
        let mut world = World::new();
        let queue = world.queue();
        let id = world.insert(&queue, "{}");
        let hosts = [free_port(), silent.port(), port(&world.database.url)];
        world.database.url = list(&hosts, &world.database.name);
        let started = std::time::Instant::now();
        world.once(&[], 0);
        assert!(started.elapsed().as_secs() < 20, "{:?}", started.elapsed());
        assert_eq!(world.row(id).status, "PUBLISHED");
        assert!(silent.accepted() > 0);
    }

    #[test]
    fn if_no_database_host_is_usable_the_error_comes_in_time_with_the_reason_for_each() {
        let silent = Hostile::start(Behaviour::Silent);
        let dead = free_port();
        let missing = port(&Servers::shared().database().url);
        let url = list(&[dead, silent.port(), missing], "nowhere");
        let environment = servers_env(&url, amqp_url());
        let started = std::time::Instant::now();
        let output = Proc::run(OUTBOXD, &["once"], &environment, DEADLINE);
        assert!(started.elapsed().as_secs() < 20, "{:?}", started.elapsed());
        assert_eq!(output.code, Some(69), "{output:?}");
        let line = output.stderr.lines().last().unwrap();
        for expected in [
            format!("127.0.0.1:{dead} failed: error connecting to server"),
            format!("127.0.0.1:{} took longer than", silent.port()),
            "database \"nowhere\" does not exist".into(),
        ] {
            assert!(line.contains(&expected), "{expected}: {line}");
        }
    }

    #[test]
    fn the_relay_skips_a_standby_and_uses_it_after_its_promotion() {
        let mut primary = Postgres::start(&PostgresOptions::default());
        let mut world = World::on(primary.database_from("outbox", init), amqp_url());
        let standby = primary.standby();
        // The standby is first in the URL, and must not be used until it is promoted.
        world.database.url = list(&[standby.port(), primary.port()], &world.database.name);
        let queue = world.queue();
        world.insert(&queue, "{}");
        let mut relay = world.start(&[&RUN[..], &["-v"]].concat());
        world.wait_for_published_by(&relay, 1);
        // The test waits until the standby has replayed the update.
        let mut follower =
            postgres::Client::connect(&standby.url(&world.database.name), postgres::NoTls).unwrap();
        let published = "select count(*) from event_outbox where status = 'PUBLISHED'";
        wait_until("the standby has followed", DEADLINE, || {
            (follower.query_one(published, &[]).unwrap().get::<_, i64>(0) == 1).then_some(())
        });
        let outage_began = Instant::now();
        primary.kill();
        let line = relay.wait_for_line("sending is paused until it ends", DEADLINE);
        let (last, of_standby) = (world.database.url.clone(), format!("127.0.0.1:{}", standby.port()));
        wait_until(&format!("both are tried:\n{relay}"), DEADLINE, || {
            (lines(&relay, "msg=\"outage continues\"") >= 10).then_some(())
        });
        let told = relay.output().1;
        assert!(
            told.contains(&of_standby) && told.contains("database does not allow writes"),
            "{line}\n{told}"
        );
        assert!(!told.contains(&last), "{told}");
        // The relay tries once at each poll, which is every 200 ms. A few more attempts may come as the outage begins.
        let attempts = lines(&relay, "msg=\"outage continues\"") as u128;
        assert!(attempts <= outage_began.elapsed().as_millis() / 200 + 3, "{relay}");
        follower.query_one("select pg_promote()", &[]).unwrap();
        relay.wait_for_line("the database is usable again after", DEADLINE);
        world.client = follower;
        goes_on(&mut world, &queue, &relay);
        assert_eq!(world.arrivals(&queue).len(), 2);
    }
}
