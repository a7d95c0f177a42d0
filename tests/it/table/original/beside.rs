//! The pattern's own table, with the old application still at work on it: it writes WAITING rows by its own clock, and
//! reads WAITING, PUBLISHED and FAILED.

use super::World;
use crate::harness::{Servers, wait_until};
use crate::world::DEADLINE;

/// The time zone of the old application.
const ZONE: &str = "Asia/Tokyo";

const OPTIONS: [&str; 8] = ["--time-zone", ZONE, "--interval", "200ms", "--min-age", "0s", "--grace", "5s"];

/// The nine columns, with this type of status and payload.
fn table(status: &str, payload: &str) -> String {
    format!(
        "create table event_outbox (
            id bigserial primary key, event_id varchar(26) not null unique, event_type varchar(100) not null,
            payload {payload} not null, status {status} not null default 'WAITING',
            created_at timestamp not null, last_retried_at timestamp, expired_at timestamp,
            fail_count integer not null default 0)"
    )
}

const THREE: &str = "create type outbox_status as enum ('WAITING', 'PUBLISHED', 'FAILED')";

/// A database with the old application's session in it.
fn world(sql: &str) -> World {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    world.sql(&format!("set timezone = '{ZONE}'; {sql}"));
    world
}

/// Inserts an event as the old application does, and returns its row id.
fn write(world: &mut World, event_type: &str, status: &str, fail_count: i32) -> i64 {
    let event_id = ulid::Ulid::generate().to_string();
    let sql = format!(
        "insert into event_outbox (event_id, event_type, payload, status, created_at, fail_count) \
         values ('{event_id}', '{event_type}', '{{\"n\":  1.50}}', '{status}', localtimestamp, {fail_count}) \
         returning id"
    );
    world.client.query_one(&sql, &[]).unwrap().get(0)
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    /// The old application sends too, right after its commit, and marks what it has sent.
    #[test]
    fn events_that_the_old_application_marks_published_are_not_sent_again() {
        let mut world = world(&table("varchar(20)", "text"));
        assert_eq!(world.outboxd(&["init", "--time-zone", ZONE]).code, Some(0));
        let queue = world.queue();
        let relay = world.start(&["--time-zone", ZONE, "--interval", "200ms", "--min-age", "10m"]);
        let ids: Vec<i64> = (0..20).map(|_| write(&mut world, &queue, "WAITING", 0)).collect();
        let sql = "update event_outbox set status = 'PUBLISHED', last_retried_at = localtimestamp where id = any($1)";
        world.client.execute(sql, &[&&ids[..10]]).unwrap();
        world.sql("update event_outbox set created_at = created_at - interval '10 min'");
        world.wait_for_published_by(&relay, 20);
        assert_eq!(world.arrivals(&queue).len(), 10);
    }

    #[test]
    fn the_relay_publishes_from_an_existing_table_whose_status_is_varchar_enum_or_text() {
        let widened = format!(
            "{THREE}; alter type outbox_status add value 'DEAD'; alter type outbox_status add value 'EXPIRED'; \
         alter type outbox_status add value 'SKIPPED'"
        );
        for (status, payload) in [("varchar(20)", "text"), ("outbox_status", "json"), ("text", "jsonb")] {
            // The values of an enum cannot be added and used in one transaction.
            let mut world = world("select 1");
            for statement in widened.split("; ") {
                world.sql(statement);
            }
            world.sql(&table(status, payload));
            let queue = world.queue();
            let before = write(&mut world, &queue, "WAITING", 0);
            let given_up = write(&mut world, &queue, "FAILED", 3);
            let once_failed = write(&mut world, &queue, "FAILED", 1);
            assert_eq!(world.outboxd(&["init", "--time-zone", ZONE]).code, Some(0));
            let relay = world.start(&OPTIONS);
            let after = write(&mut world, &queue, "WAITING", 0);
            wait_until(&format!("{status}, {payload}: three are published:\n{relay}"), DEADLINE, || {
                (world.published() == 3).then_some(())
            });
            let found = [before, given_up, once_failed, after].map(|id| world.row(id).status);
            assert_eq!(found, ["PUBLISHED", "DEAD", "PUBLISHED", "PUBLISHED"], "{status}, {payload}");
            let messages = world.broker.drain_ready(&queue);
            assert_eq!(messages.len(), 3);
            if payload != "jsonb" {
                assert_eq!(messages[0].text(), "{\"n\":  1.50}");
            }
            // The old application runs a query like this for its own reports.
            let sql = "select count(*) from event_outbox where status::text in ('WAITING', 'FAILED') \
            or (status::text = 'PUBLISHED' and last_retried_at between localtimestamp - interval '5 minutes' \
                and localtimestamp + interval '5 minutes')";
            assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0), 3, "{status}, {payload}");
        }
    }
}
