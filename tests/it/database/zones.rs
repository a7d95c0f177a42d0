//! Times that are stored without a zone, when the database, the session and the application each live in another one.

use std::time::{SystemTime, UNIX_EPOCH};

use super::{EVENTS, RUN, amqp_url};
use crate::harness::{Proc, Servers, describe, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// The original outbox table, whose timestamp columns have no time zone.
const ZONELESS: &str = "create table event_outbox (
    id bigserial primary key, event_id varchar(26) not null unique, event_type varchar(100) not null,
    payload json not null, status varchar(20) not null default 'WAITING', created_at timestamp not null,
    last_retried_at timestamp, expired_at timestamp, fail_count integer not null default 0)";

/// Returns a world whose outbox has no time zones. The database has one default zone, the relay's sessions get another
/// from their options, and `init` is told a third.
fn world() -> World {
    let mut world = World::on(Servers::shared().database(), amqp_url());
    let name = world.database.name.clone();
    world.sql(&format!("alter database {name} set timezone = 'America/New_York'"));
    world.sql(ZONELESS);
    assert_eq!(world.outboxd(&["init", "--time-zone", "Asia/Tokyo"]).code, Some(0));
    world.database.url += "?options=-c%20TimeZone%3DAmerica/Caracas";
    world
}

/// Writes an event as an application in this zone would. `age` and `life` are SQL intervals relative to its clock.
fn write(world: &mut World, zone: &str, event_type: &str, age: &str, life: &str) -> i64 {
    let sql = format!(
        "insert into event_outbox (event_id, event_type, payload, created_at, expired_at)
         values ($1, $2, '{{}}', (clock_timestamp() at time zone '{zone}') - interval '{age}',
             (clock_timestamp() at time zone '{zone}') + {life}::interval) returning id"
    );
    let event_id = ulid::Ulid::generate().to_string();
    world.client.query_one(&sql, &[&event_id, &event_type]).unwrap().get(0)
}

fn status(world: &mut World, id: i64) -> String {
    world.row(id).status
}

/// Returns the seconds from now to the column's time, read in this zone.
fn distance(world: &mut World, zone: &str, column: &str, id: i64) -> f64 {
    let sql = format!(
        "select extract(epoch from {column} - (clock_timestamp() at time zone '{zone}'))::float8 \
         from event_outbox where id = $1"
    );
    world.client.query_one(&sql, &[&id]).unwrap().get(0)
}

fn now_s() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

/// These zones lie ahead of the relay's and behind it, with and without daylight saving time.
const ZONES: [&str; 2] = ["Asia/Tokyo", "America/Los_Angeles"];

#[test]
fn without_time_zone_every_command_refuses_a_table_whose_deadlines_have_no_zone() {
    let mut world = world();
    let queue = world.queue();
    let id = write(&mut world, "America/Los_Angeles", &queue, "5 minutes", "'1 hour'");
    for command in ["once", "init", "check", "alerts", "status", "enqueue x", "skip --all"] {
        let output = world.outboxd(&Vec::from_iter(command.split(' ')));
        assert_eq!(output.code, Some(78), "{command}: {output:?}");
        let told = output.stdout + &output.stderr;
        assert!(
            told.contains("zone is America/Caracas") && !told.contains("time_zone = "),
            "{command}: {told}"
        );
    }
    world.start(&[]).wait_for_line("set time_zone", DEADLINE);
    let printed = world.outboxd(&["init", "--print"]).stdout;
    world.sql("drop function outbox_append; alter table event_outbox alter payload type text");
    assert!(describe(&world.client.batch_execute(&printed).unwrap_err()).contains("--time-zone"));

    assert_eq!(status(&mut world, id), "WAITING");
    world.once(&["--time-zone", "America/Los_Angeles"], 0);
    assert_eq!(status(&mut world, id), "PUBLISHED");
}

#[test]
fn a_created_at_without_a_zone_needs_time_zone_only_beside_max_age() {
    let mut world = world();
    world.sql("alter table event_outbox alter expired_at type timestamptz");
    let queue = world.queue();
    // In any zone but the session's, the first event would be hours old, or dated hours ahead, and so be due.
    let young = write(&mut world, "America/Caracas", &queue, "0 seconds", "null");
    let due = write(&mut world, "America/Caracas", &queue, "5 minutes", "null");
    world.once(&["--max-age", "1h"], 78);
    assert_eq!(world.outboxd(&["check", "--max-age", "1h"]).code, Some(78));
    assert!(world.once(&[], 0).stderr.contains("without a time zone (created_at, last_retried_at)"));
    assert_eq!([young, due].map(|id| status(&mut world, id)), ["WAITING", "PUBLISHED"]);
}

#[test]
fn the_append_function_writes_in_the_zone_that_init_was_given_and_not_in_its_callers() {
    let mut world = world();
    for (zone, is_printed) in [("Europe/Berlin", false), ("America/Los_Angeles", true)] {
        let check = |world: &World| world.outboxd(&["check", "--exchange", "amq.topic", "--time-zone", zone]);
        let before = check(&world);
        assert!(before.code == Some(78) && before.stdout.contains("does not write its times"), "{before:?}");
        if is_printed {
            let printed = world.outboxd(&["init", "--print", "--time-zone", zone]).stdout;
            world.sql("alter table event_outbox alter payload type text");
            world.sql(&printed);
        } else {
            assert_eq!(world.outboxd(&["init", "--time-zone", zone]).code, Some(0));
        }
        assert_eq!(check(&world).code, Some(0));

        world.sql(
            "truncate event_outbox restart identity; select outbox_append('t', '{}', expires_in => '1 hour')",
        );
        assert!(distance(&mut world, zone, "created_at", 1).abs() < 60.0);
        assert!((distance(&mut world, zone, "expired_at", 1) - 3600.0).abs() < 60.0);
    }
}

#[test]
fn message_timestamps_account_for_daylight_saving_time() {
    let mut world = world();
    let queue = world.queue();
    let sql = "insert into event_outbox (event_id, event_type, payload, created_at) \
        values ('summer', $1, '{}', '2024-07-01 12:00'), ('winter', $1, '{}', '2024-01-01 12:00')";
    world.client.execute(sql, &[&queue]).unwrap();
    world.once(&["--time-zone", "Europe/Berlin"], 0);
    let times: Vec<_> = world.broker.drain_ready(&queue).iter().map(|it| it.timestamp.unwrap()).collect();
    // 10:00 and 11:00 UTC.
    assert_eq!(times, [1_719_828_000, 1_704_106_800]);
}

#[test]
fn timestamps_are_written_in_the_configured_time_zone() {
    let mut world = world();
    let zone = "Asia/Tokyo";
    let enqueued =
        world.outboxd(&["enqueue", "x", "--expires-in", "1h", "--delay", "30m", "--time-zone", zone]);
    assert_eq!(enqueued.code, Some(0), "{enqueued:?}");
    let id: i64 = world.client.query_one("select id from event_outbox", &[]).unwrap().get(0);
    assert!(distance(&mut world, zone, "created_at", id).abs() < 60.0);
    assert!((distance(&mut world, zone, "expired_at", id) - 3600.0).abs() < 60.0);
    let status = world.outboxd(&["status", "--json", "--time-zone", zone]);
    assert!(status.stdout.contains("\"scheduled\":1"), "{status:?}");

    // This event fails, and is due again after its backoff. `last_retried_at` has no zone, but `available_at` has one.
    let missing = crate::harness::unique("missing");
    let refused = write(&mut world, zone, &missing, "5 minutes", "null");
    let options =
        ["--time-zone", zone, "--backoff-base", "100ms", "--backoff-max", "100ms", "--max-failures", "1000"];
    let relay = world.start(&[&RUN[..], &options].concat());
    wait_until(&format!("it is refused twice:\n{relay}"), DEADLINE, || {
        (world.row(refused).fail_count >= 2).then_some(())
    });
    world.broker.declare_queue(&missing, &[]);
    wait_until(&format!("it is published:\n{relay}"), DEADLINE, || {
        (world.row(refused).status == "PUBLISHED").then_some(())
    });
    assert!(distance(&mut world, zone, "last_retried_at", refused).abs() < 60.0);
}

#[test]
fn status_and_list_compute_ages_in_the_configured_time_zone() {
    let mut world = world();
    for age in ["1 hour", "10 seconds"] {
        write(&mut world, "Asia/Tokyo", "order.paid", age, "null");
    }
    let shown = |zone: &str| {
        let output = world.outboxd(&["status", "--json", "--time-zone", zone]);
        let json: serde_json::Value = serde_json::from_str(&output.stdout).unwrap();
        json.to_string()
    };
    let tokyo = shown("Asia/Tokyo");
    assert!(tokyo.contains("\"due\":1") && tokyo.contains("\"younger_than_min_age\":1"), "{tokyo}");
    // Read as UTC, both events are dated hours ahead, which counts as old enough.
    assert!(shown("UTC").contains("\"due\":2"));

    let listed = |zone: &str| {
        let output = world.outboxd(&["list", "--json", "--older-than", "30m", "--time-zone", zone]);
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout.matches("order.paid").count()
    };
    assert_eq!((listed("Asia/Tokyo"), listed("UTC")), (1, 0));
}

#[test]
fn late_confirms_are_written_in_the_applications_zone() {
    let mut world = world();
    let queue = world.queue();
    world.sql(
        "create sequence calls;
             create function refuse() returns trigger language plpgsql as $$ begin
                 if nextval('calls') = 1 then raise exception 'not now' using errcode = '40001'; end if;
                 return new;
             end $$;
             create trigger refuse before update on event_outbox for each row execute function refuse()",
    );
    let ids: Vec<i64> =
        (0..EVENTS).map(|_| write(&mut world, "Asia/Tokyo", &queue, "5 minutes", "null")).collect();
    let relay = world.start(&[&RUN[..], &["--time-zone", "Asia/Tokyo"]].concat());
    world.wait_for_published_by(&relay, EVENTS);
    assert!(distance(&mut world, "Asia/Tokyo", "last_retried_at", ids[0]).abs() < 60.0);
    assert_eq!(world.arrivals(&queue).len() as i64, EVENTS);
}

#[test]
fn an_unknown_time_zone_exits_with_78_and_a_clear_error() {
    let world = world();
    let amqp = servers_env(&world.database.url, amqp_url());
    for command in [&["once"][..], &["enqueue", "x"], &["status"]] {
        let arguments = [command, &["--time-zone", "Mars/Olympus"]].concat();
        let output = Proc::run(OUTBOXD, &arguments, &amqp, DEADLINE);
        let told = format!("{}{}", output.stdout, output.stderr);
        assert_eq!(output.code, Some(78), "{output:?}");
        assert!(
            told.contains("the server does not know this time zone: check the setting time_zone"),
            "{output:?}"
        );
    }
    let quoted = world.outboxd(&["enqueue", "x", "--time-zone", "UTC'; drop table event_outbox; --"]);
    assert!(quoted.stderr.contains("expected none, or a time zone"), "{quoted:?}");
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn event_age_and_expiry_are_computed_in_the_configured_time_zone() {
        for zone in ZONES {
            let mut world = world();
            let queue = world.queue();
            let due = write(&mut world, zone, &queue, "5 minutes", "null");
            let young = write(&mut world, zone, &queue, "1 minute", "null");
            let alive = write(&mut world, zone, &queue, "5 minutes", "'10 minutes'");
            let over = write(&mut world, zone, &queue, "5 minutes", "'-1 second'");
            let output = world.once(&["--min-age", "3m", "--time-zone", zone], 0);
            let found = [due, young, alive, over].map(|id| status(&mut world, id));
            assert_eq!(found, ["PUBLISHED", "WAITING", "PUBLISHED", "EXPIRED"], "{zone}: {output:?}");
            for message in world.broker.drain_ready(&queue) {
                // The message's timestamp is the true moment of the event's creation.
                let age = now_s().abs_diff(message.timestamp.unwrap());
                assert!((290..400).contains(&age), "{zone}: {age} s");
                if let Some(expiration) = message.expiration {
                    let left: u64 = expiration.parse().unwrap();
                    assert!((500_000..=600_000).contains(&left), "{zone}: {left} ms");
                }
            }
            assert!(distance(&mut world, zone, "last_retried_at", due).abs() < 60.0, "{zone}");
            let output = world.once(&["--min-age", "0s", "--max-age", "50s", "--time-zone", zone], 0);
            assert_eq!(status(&mut world, young), "EXPIRED", "{zone}: {output:?}");
        }
    }
}
