//! A synchronous standby that is gone. A commit then waits for ever, and keeps its session even after its client has left.

use crate::database::{RUN, amqp_url};
use crate::harness::{Postgres, PostgresOptions, together, wait_until};
use crate::world::{DEADLINE, World, init};

const SOURCE: &str = r#"
[[source]]
table = "app"
pending = "not sent"
done = "sent = true"
order_by = "id"
event_type = "event_type"
payload = "'{}'"
"#;

const WAITING: &str = "commits wait for a synchronous standby";

fn waiting_commits(world: &mut World) -> i64 {
    let sql = "select count(*) from pg_stat_activity where wait_event = 'SyncRep'";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// These cases mostly wait, so they run in parallel.
#[test]
fn no_commit_piles_up_behind_a_missing_synchronous_standby() {
    together(&[
        relays_claim_nothing_while_a_commit_waits_for_a_synchronous_standby,
        the_eraser_adds_no_commit_while_one_waits_for_a_synchronous_standby,
    ]);
}

fn relays_claim_nothing_while_a_commit_waits_for_a_synchronous_standby() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    world.sql("set synchronous_commit = local");
    world.sql("create table app (id serial primary key, event_type text, sent bool not null default false)");
    world.insert(&queue, "{}");
    server.set_synchronous_standby_names("gone");
    let mut relay = world.start(&RUN);
    wait_until("the settle's commit waits", DEADLINE, || (waiting_commits(&mut world) == 1).then_some(()));
    relay.wait_for_line(WAITING, 2 * DEADLINE);

    // Neither the running relay nor a new one claims this event or moves this row.
    world.insert(&queue, "{}");
    world.sql(&format!("insert into app (event_type) values ('{queue}')"));
    for configuration in ["", SOURCE] {
        world.configure(configuration);
        let output = world.once(&[], 69);
        assert!(output.stderr.contains(WAITING), "{output:?}");
    }
    assert_eq!((waiting_commits(&mut world), world.broker.queue_len(&queue)), (1, 1), "{relay}");

    server.set_synchronous_standby_names("");
    world.wait_for_published_by(&relay, 2);
    assert_eq!(world.arrivals(&queue).len(), 2);
}

fn the_eraser_adds_no_commit_while_one_waits_for_a_synchronous_standby() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    world.sql("set synchronous_commit = local");
    world.insert_with("t", "token", "status, headers", r#"'SKIPPED', '{"x-outboxd-secret": true}'"#);
    server.set_synchronous_standby_names("gone");
    // This session stands for an earlier pass. Its commit counts as hanging once it has waited for ten seconds.
    let mut earlier = world.database.connect();
    earlier.batch_execute("set application_name = outboxd").unwrap();
    let writing = std::thread::spawn(move || earlier.batch_execute("create table waits ()"));
    let sql = "select count(*) from pg_stat_activity where wait_event = 'SyncRep' and query_start < now() - interval '10s'";
    wait_until("the commit hangs", DEADLINE, || {
        (world.client.query_one(sql, &[]).unwrap().get::<_, i64>(0) == 1).then_some(())
    });
    let mut relay = world.start(&RUN);
    relay.wait_for_line("cannot erase secret events", DEADLINE);
    assert_eq!(waiting_commits(&mut world), 1, "{relay}");

    server.set_synchronous_standby_names("");
    writing.join().unwrap().unwrap();
    let sql = "select payload <> 'token' from event_outbox";
    wait_until("the event is erased", DEADLINE, || {
        world.client.query_one(sql, &[]).unwrap().get::<_, bool>(0).then_some(())
    });
}
