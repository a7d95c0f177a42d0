//! A session reaches the end of its 30 seconds, and no second connection is free.

use std::time::SystemTime;

use crate::database::pooler::behind_mock_pooler;
use crate::database::{RUN, amqp_url, goes_on, lines};
use crate::harness::{Pooler, Postgres, PostgresOptions, free_port, together, wait_until};
use crate::world::{DEADLINE, World, init};

/// These cases share the wait for the end of a session's lifetime.
#[test]
fn a_relay_goes_on_if_no_second_connection_is_free() {
    together(&[
        a_relay_that_gets_no_new_session_keeps_its_old_one_without_its_statements,
        a_relay_keeps_its_old_session_if_a_proxy_hides_the_code_of_a_full_server,
        a_kept_session_notices_a_wider_column,
        a_session_is_not_kept_on_a_server_that_has_become_read_only,
        a_relay_behind_a_session_pooler_with_one_connection_closes_its_session_before_the_next_login,
    ]);
}

fn a_relay_that_gets_no_new_session_keeps_its_old_one_without_its_statements() {
    let mut world = World::new();
    let queue = world.queue();
    let role = world.create_role("select, update");
    // The errors of several hosts are combined, and must still show that one of them is full.
    world.database.url = role.url.replace('@', &format!("@127.0.0.1:{},", free_port()));
    // Each settle records when its session prepared the oldest of its statements.
    world.sql(
        "create table oldest (prepare_time timestamptz);
         create function record_oldest() returns trigger language plpgsql security definer as
             'begin insert into oldest select min(prepare_time) from pg_prepared_statements; return null; end';
         create trigger record_oldest after update on event_outbox for each row execute function record_oldest()",
    );
    let relay = world.start(&RUN);
    goes_on(&mut world, &queue, &relay);
    world.sql(&format!("alter role {} connection limit 0", role.name));

    let are_prepared_again =
        "select from oldest having max(prepare_time) - min(prepare_time) > interval '15 seconds'";
    wait_until("the session has prepared its statements again", DEADLINE, || {
        goes_on(&mut world, &queue, &relay);
        world.client.query(are_prepared_again, &[]).unwrap().pop()
    });
    assert_eq!([lines(&relay, "outage"), lines(&relay, "keeps its old session")], [0, 1], "{relay}");

    world.sql(&format!("alter role {} connection limit -1", role.name));
    let freed = SystemTime::now();
    let are_all_new = "select from pg_stat_activity where usename = $1 having min(backend_start) > $2";
    wait_until("the kept session is replaced", DEADLINE, || {
        world.client.query(are_all_new, &[&role.name, &freed]).unwrap().pop()
    });
}

fn a_relay_keeps_its_old_session_if_a_proxy_hides_the_code_of_a_full_server() {
    let mut world = World::new();
    let queue = world.queue();
    behind_mock_pooler(&mut world, "XX000", "sorry, too many clients already", |_, sessions| sessions > 0);
    let mut relay = world.start(&RUN);
    relay.wait_for_line("keeps its old session", DEADLINE);
    let outages = lines(&relay, "outage");
    goes_on(&mut world, &queue, &relay);
    assert_eq!(lines(&relay, "outage"), outages, "{relay}");
}

fn a_kept_session_notices_a_wider_column() {
    let mut world = World::new();
    let queue = world.queue();
    let role = world.create_role("select, update");
    world.database.url = role.url;
    world.sql("alter table event_outbox alter last_error type varchar(20)");
    let relay = world.start(&RUN);
    goes_on(&mut world, &queue, &relay);

    world.sql(&format!("alter role {} connection limit 0", role.name));
    world.sql("alter table event_outbox alter last_error type text");
    wait_until("the relay no longer shortens an error", DEADLINE, || {
        world.insert("unroutable", "{}");
        goes_on(&mut world, &queue, &relay);
        world.client.query("select from event_outbox where length(last_error) > 20", &[]).unwrap().pop()
    });
    assert_eq!(lines(&relay, "outage"), 0, "{relay}");
}

/// Another server may have become the primary, and only a login can choose it.
fn a_session_is_not_kept_on_a_server_that_has_become_read_only() {
    let server = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    let role = world.create_role("select, update");
    world.database.url = role.url;
    let relay = world.start(&RUN);
    goes_on(&mut world, &queue, &relay);

    world.sql(&format!("alter role {} connection limit 0", role.name));
    world.sql("alter system set default_transaction_read_only = on");
    world.sql("select pg_reload_conf()");
    let has_no_session = "select from pg_stat_activity where usename = $1 having count(*) = 0";
    wait_until("the relay has closed its session", DEADLINE, || {
        world.client.query(has_no_session, &[&role.name]).unwrap().pop()
    });
    assert_eq!(lines(&relay, "keeps its old session"), 0, "{relay}");
}

fn a_relay_behind_a_session_pooler_with_one_connection_closes_its_session_before_the_next_login() {
    let server = Postgres::start(&PostgresOptions::default());
    let pooler = Pooler::to(server.port(), &["pool_mode = session", "default_pool_size = 1"]);
    let mut world = World::on(server.database_from("outbox", init), amqp_url());
    let queue = world.queue();
    world.database.url = pooler.url(&world.database.name);
    let relay = world.start(&RUN);
    wait_until("the first session has ended", DEADLINE, || pooler.log().find("client close request"));
    goes_on(&mut world, &queue, &relay);
    assert_eq!([lines(&relay, "outage"), lines(&relay, "keeps its old session")], [0, 0], "{relay}");
}
