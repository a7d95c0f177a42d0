//! A topic permission denies some routing keys. Events with other keys are published, with few duplicates.

use std::collections::HashSet;

use crate::harness::{ExchangeType, rabbit, unique};
use crate::world::World;

/// Publishes 4,000 events, of which every tenth is denied, with this route. Returns the number of duplicates.
fn duplicates_beside_denied_events(routing_key: &str) -> usize {
    let mut world = World::with_broker(&rabbit().url());
    let (user, name) = (unique("user"), world.queue());
    world.broker.declare_exchange(&name, ExchangeType::Topic);
    world.broker.bind(&name, &name, "#");
    rabbit().add_user(&user, "guest");
    rabbit().set_permissions("/", &user, [".*", ".*", ".*"]);
    rabbit().allow_only_topic(&user, &name, "paid.*");
    world.amqp_url = world.amqp_url.replace("guest:", &format!("{user}:"));
    world.sql(
        "insert into event_outbox (event_id, event_type, payload, created_at)
         select n, case n % 10 when 0 then 'refunded' else 'paid' end, '{}', '2020-01-01' from generate_series(1, 4000) as n",
    );
    let output =
        world.once(&["--exchange", &name, "--routing-key", routing_key, "--backoff-base", "10m"], 75);
    assert_eq!(output.stdout, "claimed 4000: published 3600, failed 400\n");
    let arrived = world.arrivals(&name);
    assert_eq!(arrived.iter().collect::<HashSet<_>>().len(), 3600);
    arrived.len() - 3600
}

#[test]
fn many_denied_events_cause_no_more_duplicates_than_one_closed_channel() {
    for routing_key in ["{event_type}", "{event_type}.{event_id}"] {
        let duplicates = duplicates_beside_denied_events(routing_key);
        assert!(duplicates <= 512, "{routing_key}: {duplicates}");
    }
}
