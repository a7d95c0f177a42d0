//! Limits and settings of the broker that no event is to blame for.

use super::{assert_all, channel_exceptions, narrow, world, writer};
use crate::harness::wait_until;
use crate::world::DEADLINE;

#[test]
fn a_connection_or_channel_limit_exits_with_69_and_is_named_in_the_error() {
    let mut world = world();
    let id = world.insert_with("t", "{}", "created_at, exchange", "'2020-01-01', 'amq.direct'");
    let before = world.row(id);
    let cases = [
        ("max-connections", 0, "2", "connection limit (0)"),
        ("max-channels", 1, "2", "allowed user limit of"),
        ("max-channels", 99, "17", "channel_max"),
        // These limits allow the workers' channels, but not the channel that checks whether the exchange exists.
        ("max-channels", 2, "2", "allowed user limit of"),
        ("max-channels", 99, "16", "channel_max"),
    ];
    for (limit, value, workers, words) in cases {
        let (user, url) = writer(".*");
        narrow().eval(&format!(
            r#"ok = rabbit_auth_backend_internal:set_user_limits(<<"{user}">>, #{{<<"{limit}">> => {value}}}, <<>>)."#
        ));
        world.amqp_url = url;
        let output = world.once(&["--workers", workers], 69);
        assert!(output.stderr.contains(words) && !output.stderr.contains("password"), "{output:?}");
        assert_eq!(world.row(id), before);
    }
}

#[test]
fn the_heartbeat_of_the_url_applies_if_the_broker_proposes_none() {
    let mut world = world();
    let (user, url) = writer(".*");
    world.amqp_url = format!("{url}?heartbeat=7");
    let _relay = world.start(&[]);
    let heartbeat = wait_until("the relay is connected", DEADLINE, || {
        let listed = narrow().ctl(&["list_connections", "user", "timeout"]);
        listed.lines().find_map(|line| Some(line.strip_prefix(&format!("{user}\t"))?.to_owned()))
    });
    assert_eq!(heartbeat, "7");
}

#[test]
fn a_forbidden_default_exchange_does_not_close_a_channel_for_every_event() {
    let mut world = world();
    let (user, url) = writer("^$");
    world.amqp_url = url;
    world.insert_many("t", 200);
    world.once(&[], 75);
    assert_all(&mut world, "t", "FAILED", 1, 200);
    // Each claim tries the exchange again, once on each worker's channel.
    assert!(channel_exceptions(&user) <= 10, "{}", channel_exceptions(&user));
}
