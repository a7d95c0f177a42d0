//! The steps of "Move to another broker" in `docs/connections.md`. A virtual host stands in for each broker.

use std::fs;

use crate::harness::{Broker, Proc, manual, rabbit, unique};
use crate::world::{DEADLINE, OUTBOXD, World, temp_path};

/// Creates a virtual host with the queue `billing`, and returns its URL.
fn create_broker(vhost: &str) -> String {
    rabbit().add_vhost(vhost);
    rabbit().set_permissions(vhost, "guest", [".*"; 3]);
    let url = rabbit().url().replace("%2F", vhost);
    Broker::open(&url).declare_queue("billing", &[]);
    url
}

/// Appends the events with these numbers, all with one ordering key.
fn append(world: &mut World, first: u32, last: u32) {
    let append = "select outbox_append('billing', n::text, 'order-7')";
    world.sql(&format!("{append} from generate_series({first}, {last}) as n"));
}

/// Runs the printed command, and returns the number of messages that it shows for `billing`.
fn listed_messages(vhost: &str) -> usize {
    let section = manual::section(include_str!("../../../../docs/connections.md"), "Move to another broker");
    let command = manual::block(section, "sh").replace("shop", vhost);
    let words = Vec::from_iter(command.split_whitespace());
    let list = rabbit().tool(words[0], &words[1..]);
    list.lines().find_map(|line| line.strip_prefix("billing\t")).expect(&list).parse().unwrap()
}

#[test]
fn the_documented_steps_move_a_relay_to_another_broker_without_losing_or_reordering_events() {
    let old_vhost = unique("old");
    let mut world = World::with_broker(&create_broker(&old_vhost));
    let (url_file, database_url) = (temp_path(), world.database.url.clone());
    let environment = [("DATABASE_URL", &*database_url), ("AMQP_URL_FILE", url_file.to_str().unwrap())];
    let start_relay =
        || Proc::spawn(OUTBOXD, &["run", "--interval", "100ms", "--min-age", "0s"], &environment);
    fs::write(&url_file, &world.amqp_url).unwrap();
    let mut relay = start_relay();
    append(&mut world, 1, 5);
    world.wait_for_published_by(&relay, 5);

    // Step 1 prepares the new broker. A changed file alone leaves the relay on the old one.
    let new_url = create_broker(&unique("new"));
    let new_broker = Broker::open(&new_url);
    fs::write(&url_file, &new_url).unwrap();
    append(&mut world, 6, 10);
    world.wait_for_published_by(&relay, 10);
    assert_eq!(new_broker.queue_len("billing"), 0);

    // Steps 2 and 3 restart the relay, while the application goes on writing.
    relay.signal("TERM");
    assert_eq!(relay.wait(DEADLINE).code, Some(0));
    append(&mut world, 11, 15);
    let check = Proc::run(OUTBOXD, &["check"], &environment, DEADLINE);
    assert_eq!(check.code, Some(0), "{check:?}");
    let relay = start_relay();
    append(&mut world, 16, 20);
    world.wait_for_published_by(&relay, 20);

    // Steps 4 and 5 empty the old queue, and then switch the consumer.
    let mut handled = world.broker.drain("billing", listed_messages(&old_vhost), DEADLINE);
    assert_eq!(listed_messages(&old_vhost), 0);
    handled.extend(new_broker.drain_ready("billing"));
    let numbers = handled.iter().map(|message| message.text().parse::<u32>().unwrap());
    assert_eq!(Vec::from_iter(numbers), Vec::from_iter(1..=20));
}
