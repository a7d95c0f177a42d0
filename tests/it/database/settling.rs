//! A settle meets locks, errors, and rows that another session has changed since the claim.

use super::{Batch, EVENTS, RUN, TERMINATE_CLAIMS, goes_on, lines};
use crate::harness::wait_until;
use crate::world::{DEADLINE, World, assert_no_complaint};

#[test]
fn a_settle_that_fails_with_a_transient_error_is_retried_without_duplicates() {
    for code in ["40P01", "57014", "25006"] {
        let mut world = World::new();
        let queue = world.queue();
        world.sql(&format!(
                "create sequence calls;
                 create function refuse() returns trigger language plpgsql as $$
                     begin
                         -- The first call is the test update.
                         if nextval('calls') = 2 then raise exception 'not now' using errcode = '{code}'; end if;
                         return new;
                     end $$;
                 create trigger refuse before update on event_outbox for each row execute function refuse()"
            ));
        world.insert_many(&queue, EVENTS);
        let relay = world.start(&RUN);
        wait_until(&format!("{code}: all are published:\n{relay}"), DEADLINE, || {
            (world.published() == EVENTS).then_some(())
        });
        let counted = "select count(*) from event_outbox where fail_count > 0 or last_error is not null";
        assert_eq!(world.client.query_one(counted, &[]).unwrap().get::<_, i64>(0), 0, "{code}");
        goes_on(&mut world, &queue, &relay);
        assert_eq!(world.arrivals(&queue).len() as i64, EVENTS + 1, "{code}");
        // An error that the retry overcomes is not logged.
        assert_eq!(lines(&relay, "SQLSTATE"), 0, "{relay}");
    }
}

#[test]
fn a_settle_does_not_overwrite_rows_that_another_session_finished_after_the_claim() {
    let mut batch = Batch::unconfirmed(World::new(), &[]);
    // The relay is stopped, so that it cannot claim the rows again before they are changed.
    batch.relay.signal("STOP");
    let client = &mut batch.world.client;
    client.query_one(TERMINATE_CLAIMS, &[]).unwrap();
    let rows = client.query("select id from event_outbox where status = 'WAITING' order by id", &[]).unwrap();
    let id = |n: usize| rows[n].get::<_, i64>(0);
    for (sql, n) in [
        ("delete from event_outbox where id = $1", 0),
        ("update event_outbox set status = 'SKIPPED' where id = $1", 1),
        ("update event_outbox set status = 'EXPIRED', last_error = 'by hand' where id = $1", 2),
        ("update event_outbox set status = 'PUBLISHED', published_at = 'epoch' where id = $1", 3),
    ] {
        // The rows are free as soon as the server has ended the session.
        assert_eq!(client.execute(sql, &[&id(n)]).unwrap(), 1, "{sql}");
    }
    batch.relay.signal("CONT");
    batch.broker.heal();
    batch.world.wait_for_published_by(&batch.relay, EVENTS + 1 - 3);
    goes_on(&mut batch.world, &batch.queue, &batch.relay);
    let world = &mut batch.world;
    assert_eq!(world.row(id(1)).status, "SKIPPED");
    assert_eq!(world.row(id(2)).last_error.as_deref(), Some("by hand"));
    let untouched = "select published_at = 'epoch' from event_outbox where id = $1";
    assert!(world.client.query_one(untouched, &[&id(3)]).unwrap().get::<_, bool>(0));
    assert_eq!(world.arrivals(&batch.queue).len() as i64, EVENTS + 1);
    assert!(lines(&batch.relay, "level=error ") <= 1, "{}", batch.relay);
}

/// A claim and a settle set the options that they need, whatever the defaults of the database or the role are.
#[test]
fn the_relay_overrides_the_databases_default_isolation_and_timeouts() {
    const MANY: i64 = 1_000;
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, MANY);
    let name = world.database.name.clone();
    let version = "select current_setting('server_version_num')::int < 190000";
    let has_old_strings: bool = world.client.query_one(version, &[]).unwrap().get(0);
    for (setting, value) in [
        ("default_transaction_isolation", "serializable"),
        ("statement_timeout", "17s"),
        ("lock_timeout", "17s"),
        ("idle_in_transaction_session_timeout", "17s"),
        ("standard_conforming_strings", if has_old_strings { "off" } else { "on" }),
    ] {
        world.sql(&format!("alter database {name} set {setting} = '{value}'"));
    }
    // Timeouts short enough to expire would also end healthy work on a busy machine, so a trigger looks for them.
    let inherited = "create function inherited() returns trigger language plpgsql as $$ begin
            assert '17s' not in (current_setting('statement_timeout'), current_setting('lock_timeout'),
                current_setting('idle_in_transaction_session_timeout'));
            return null;
        end $$;
        create trigger inherited before update on event_outbox execute function inherited()";
    world.sql(inherited);
    let options = [&RUN[..], &["--batch-rows", "50", "--time-zone", "Asia/Tokyo"]].concat();
    let relays: Vec<_> = (0..2).map(|_| world.start(&options)).collect();
    world.wait_for_published_by(&relays[0], MANY);
    for relay in &relays {
        assert_no_complaint(&relay.output().1);
    }
    assert_eq!(world.arrivals(&queue).len() as i64, MANY);
}

/// The per-row fallback shortens the timeouts and makes deferred constraints immediate. This trigger defers one again.
#[test]
fn deferred_triggers_run_with_the_normal_timeouts_after_a_claim_is_settled_row_by_row() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, EVENTS);
    let bad = world.insert(&queue, "{}");
    let sql = format!(
        "create table limits (statement text, lock text);
         create function note() returns trigger language plpgsql as $$ begin
             insert into limits select current_setting('statement_timeout'), current_setting('lock_timeout');
             return null;
         end $$;
         create constraint trigger note after update on event_outbox deferrable initially deferred
             for each row execute function note();
         create function refuse() returns trigger language plpgsql as $$ begin
             if old.id = {bad} then raise exception 'not this one'; end if;
             set constraints note deferred;
             return new;
         end $$;
         create trigger refuse before update on event_outbox for each row execute function refuse()"
    );
    world.sql(&sql);
    world.once(&[], 75);
    let noted =
        world.client.query("select statement, lock, count(*) from limits group by 1, 2", &[]).unwrap();
    let noted: Vec<(String, String, i64)> =
        noted.iter().map(|it| (it.get(0), it.get(1), it.get(2))).collect();
    assert_eq!(noted, [("5s".into(), "2s".into(), EVENTS)]);
}
