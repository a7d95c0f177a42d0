//! Events that would close the whole connection if the relay did not guard against them.

use super::{
    FRAME_MAX, TLS_PORT, exchange, narrow, routes, saying, states, surplus, user_for_topic, wait_with, world,
    writer,
};
use crate::harness::{Broker, Certificates, ExchangeType, Proc, unique};
use crate::world::World;

/// The options of a relay that polls often and backs off for an hour after a failure.
const RUN: [&str; 6] = ["--interval", "200ms", "--backoff-base", "1h", "--backoff-max", "1h"];

/// Waits until the `innocent` events are published. Checks that only the `guilty` event is held back, with a reason.
fn check(world: &mut World, relay: &mut Proc, guilty: i64, innocent: i64) {
    wait_with(relay, "the innocent are published", || world.published() == innocent);
    wait_with(relay, "the guilty one stays back", || world.row(guilty).backs_off);
    let row = world.row(guilty);
    assert!(row.status != "PUBLISHED" && row.last_error.is_some(), "{row:?}");
    let sql = "select count(*) from event_outbox where id <> $1 and fail_count > 0";
    let blamed: i64 = world.client.query_one(sql, &[&guilty]).unwrap().get(0);
    assert_eq!(blamed, 0, "{relay}");
    assert!(relay.is_running());
}

/// This broker negotiates a small `frame_max`, and closes a connection that sends a larger frame.
#[test]
fn an_event_whose_headers_exceed_frame_max_is_dead_at_once() {
    let mut world = world();
    let queue = world.queue();
    world.insert_many(&queue, 300);
    let headers = format!("'2020-01-01', jsonb_build_object('h', repeat('v', {}))", FRAME_MAX + 1000);
    let guilty = world.insert_with(&queue, "{}", "created_at, headers", &headers);
    world.insert_many(&queue, 300);
    // These events cover every header size near the limit, each with a body of several frames.
    let near = world.queue();
    let sql = "insert into event_outbox (event_id, event_type, payload, created_at, headers) \
        select n, $1, repeat('x', 20000), '2020-01-01', jsonb_build_object('h', repeat('v', $2 - n)) \
        from generate_series(0, 300) as n";
    world.client.execute(sql, &[&near, &(FRAME_MAX as i32)]).unwrap();
    let output = world.once(&[], 75);
    assert!(!output.stderr.contains("connection was lost"), "{output:?}");
    let row = world.row(guilty);
    assert!(
        row.status == "DEAD" && row.last_error.as_ref().unwrap().contains("frame_max is 8192"),
        "{row:?}"
    );
    assert_eq!(surplus(&world, &queue, 600), 0);
    let statuses: Vec<_> = states(&mut world, &near).into_iter().map(|it| it.0).collect();
    assert_eq!(statuses, ["DEAD", "PUBLISHED"]);
}

/// The broker closes the channel while the client is in the middle of a later message.
#[test]
fn the_connection_stays_open_when_the_broker_refuses_a_forbidden_or_oversized_message() {
    const WINDOW: usize = 64;
    let (_, plain) = writer("^amq.default$");
    let tls = plain
        .replace("amqp:", "amqps:")
        .replace(&format!(":{}/", narrow().port()), &format!(":{}/", *TLS_PORT));
    let tls = format!("{tls}?cacertfile={}", Certificates::make().ca().display());
    let forbidden = ("exchange = 'amq.direct'", "(403)");
    let oversized = ("payload = repeat('x', 70000)", "(406)");
    for (url, (change, code)) in [(&plain, forbidden), (&plain, oversized), (&tls, oversized)] {
        let mut world = world();
        world.amqp_url = url.clone();
        let queue = world.queue();
        world.insert_many(&queue, 600);
        let sql = format!(
            "update event_outbox set payload = repeat('x', 30000); update event_outbox set {change} where id % 200 = 50"
        );
        world.sql(&sql);
        let output = world.once(&["--window", &WINDOW.to_string()], 75);
        assert!(!output.stderr.contains("connection was lost"), "{output:?}");
        assert_eq!(states(&mut world, &queue), [("FAILED".into(), 1, 3), ("PUBLISHED".into(), 0, 597)]);
        assert_eq!(saying(&mut world, &queue, &[code]), 3);
        let copies = surplus(&world, &queue, 597);
        assert!(copies <= 3 * 2 * WINDOW, "{code}: {copies}");
    }
}

/// The broker's error names the routing key and is cut at 255 bytes, here inside a character. The client cannot parse
/// it.
#[test]
fn if_the_broker_truncates_its_error_text_mid_character_only_the_faulty_event_fails() {
    let mut world = world();
    let topics = exchange(&world, ExchangeType::Topic);
    world.configure(&routes(&[&topics]));
    world.insert_many(&topics, 300);
    // In the broker's error, the key follows the 34 bytes of "ACCESS_REFUSED - access to topic '".
    let key = format!("'2020-01-01', '{}{}'", "x", "é".repeat(127));
    let guilty = world.insert_with(&topics, "{}", "created_at, routing_key", &key);
    world.insert_many(&topics, 300);
    world.amqp_url = user_for_topic(&topics, &topics);
    let mut relay = world.start(&RUN);
    check(&mut world, &mut relay, guilty, 600);
    surplus(&world, &topics, 600);
}

/// The missing exchange has the longest name that the relay allows, so the error is cut inside the virtual host's name.
#[test]
fn a_missing_exchange_error_cut_inside_a_utf8_character_fails_no_other_event() {
    let vhost = unique("é") + &"é".repeat(30);
    narrow().add_vhost(&vhost);
    narrow().set_permissions(&vhost, "guest", [".*", ".*", ".*"]);
    let encoded: String = vhost.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let mut world = world();
    world.amqp_url = narrow().url().replace("%2F", &encoded);
    world.broker = Broker::open(&world.amqp_url);
    let queue = world.queue();
    world.insert_many(&queue, 300);
    let mut guilty = Vec::new();
    for length in [199, 200] {
        let exchange = format!("'2020-01-01', '{:x<length$}'", "missing");
        guilty.push(world.insert_with(&queue, "{}", "created_at, exchange", &exchange));
    }
    world.insert_many(&queue, 300);
    let relay = world.start(&RUN);
    wait_with(&relay, "the innocent are published", || world.published() == 600);
    let published: Vec<_> = states(&mut world, &queue).into_iter().filter(|it| it.0 == "PUBLISHED").collect();
    assert_eq!(published, [("PUBLISHED".to_owned(), 0, 600)]);
    for id in guilty {
        wait_with(&relay, "the guilty one says why", || {
            let row = world.row(id);
            row.status != "PUBLISHED" && row.last_error.is_some()
        });
    }
}

/// RabbitMQ 3.10 ends the connection over this routing key; later ones return the message.
#[test]
fn an_event_that_always_closes_the_connection_blocks_no_other_even_with_a_short_backoff() {
    let mut world = world();
    let queue = world.queue();
    world.insert_with(&queue, "{}", "created_at, routing_key", "'2020-01-01', 'amq.rabbitmq.reply-to.x.y'");
    world.insert_many(&queue, 9);
    let relay = world.start(&["--interval", "200ms", "--backoff-base", "10ms", "--backoff-max", "10ms"]);
    wait_with(&relay, "the others are published", || world.published() >= 9);
}
