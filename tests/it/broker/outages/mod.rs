//! One fault at a time, from a killed broker to a slow link. Each test checks the same guarantees: no event is lost, no
//! attempt is spent, only messages in flight are duplicated, every PUBLISHED event has arrived, and the process leaks
//! no thread or file descriptor.

mod network;
mod resources;
mod slow;

use std::collections::BTreeSet;
use std::time::Duration;

use self::resources::Resources;
use crate::harness::{Broker, Direction, Message, Proc, Proxy, Rabbit, Servers, wait_until};
use crate::world::{DEADLINE, World};

/// The options of every relay in these tests, apart from workers and timeouts. A claim holds many more events than are
/// in flight at any time.
const RUN: [&str; 10] = [
    "--interval",
    "1s",
    "--min-age",
    "0s",
    "--batch-rows",
    "200",
    "--backoff-base",
    "1s",
    "--backoff-max",
    "2s",
];

/// The options of a relay with short timeouts for confirms and for connecting.
const HASTY: [&str; 8] =
    ["--workers", "2", "--window", "16", "--publish-timeout", "2s", "--open-timeout", "3s"];

/// The maximum number of messages that a `HASTY` relay has in flight: one window for each worker.
const IN_FLIGHT: usize = 32;

/// The warm-up has more events than one claim, so that the relay has opened all its sessions and threads afterwards.
const WARM_UP: i64 = 600;

/// The number of events in a drain that a fault is to interrupt.
const EVENTS: i64 = 6_000;

/// The number of events in such a drain if a proxy slows it down.
const SLOW_EVENTS: i64 = 3_000;

/// The text that the relay logs once when a broker outage begins.
const DOWN: &str = "sending is paused until it ends, and events use up no attempts";

/// The text that the relay logs when the outage ends.
const UP: &str = "the broker is usable again after";

/// A fault of the broker that lasts until this value is dropped. Create it after the test's own connection. Otherwise
/// that connection's drop waits forever when the test fails.
struct Fault<'a> {
    rabbit: &'a Rabbit,
    end: fn(&Rabbit),
}

impl Fault<'_> {
    fn frozen(rabbit: &Rabbit) -> Fault<'_> {
        rabbit.freeze();
        Fault { rabbit, end: Rabbit::thaw }
    }

    fn stopped(rabbit: &Rabbit) -> Fault<'_> {
        rabbit.stop_app();
        Fault { rabbit, end: Rabbit::start_app }
    }

    fn alarmed(rabbit: &Rabbit) -> Fault<'_> {
        rabbit.memory_alarm(true);
        Fault { rabbit, end: |rabbit| rabbit.memory_alarm(false) }
    }
}

impl Drop for Fault<'_> {
    fn drop(&mut self) {
        (self.end)(self.rabbit);
    }
}

/// A running relay that has published its warm-up events, with the threads and descriptors that it held then.
struct Scene {
    world: World,
    queue: String,
    relay: Proc,
    base: Resources,
    inserted: i64,
    arrived: Vec<Message>,
}

impl Scene {
    /// Starts a relay that connects to the broker of this URL.
    fn on(amqp_url: &str, options: &[&str]) -> Scene {
        Scene::in_world(World::with_broker(amqp_url), options)
    }

    /// Starts a relay that connects to the shared broker through a proxy, with these parameters in its URL. The test's
    /// own connection bypasses the proxy.
    fn behind(proxy: &Proxy, parameters: &str, options: &[&str]) -> Scene {
        let mut world = World::new();
        world.amqp_url = format!("{}{parameters}", through(proxy, &world.amqp_url));
        Scene::in_world(world, options)
    }

    fn in_world(mut world: World, options: &[&str]) -> Scene {
        let queue = world.queue();
        world.insert_many(&queue, WARM_UP);
        let relay = world.start(&[&RUN[..], options].concat());
        world.wait_for_published_by(&relay, WARM_UP);
        let base = Resources::at_rest(&relay);
        Scene { world, queue, relay, base, inserted: WARM_UP, arrived: Vec::new() }
    }

    /// Writes further events.
    fn insert(&mut self, count: i64) {
        self.world.insert_many(&self.queue, count);
        self.inserted += count;
    }

    /// Writes further events, and waits until some of them are PUBLISHED.
    fn drain(&mut self, count: i64) {
        let before = self.inserted;
        self.insert(count);
        self.world.wait_for_more_published_than(before);
    }

    /// Asserts that the fault interrupted the drain before all events were published.
    fn was_in_the_middle(&mut self) {
        let published = self.world.published();
        assert!(published < self.inserted, "all were sent before the fault:\n{}", self.relay);
    }

    /// Waits until no claim is open, so that the rows are free for other relays.
    fn frees_its_rows(&mut self) {
        let free = "select count(*) from (select 1 from event_outbox for update nowait) as t";
        wait_until(&format!("no row is locked:\n{}", self.relay), DEADLINE, || {
            self.world.client.query_one(free, &[]).ok()
        });
    }

    /// Waits until the relay has ended the threads of the lost connection, although the broker does not answer. These
    /// are at least one for each of the two workers and one for the client. An attempt to reconnect needs fewer.
    fn lets_go(&self) {
        Resources { threads: self.base.threads - 3, ..self.base }.return_to(&self.relay);
    }

    /// Asserts that every event that is PUBLISHED at this moment has arrived in the queue.
    fn is_truthful(&mut self) {
        let sql = "select event_id::text from event_outbox where status = 'PUBLISHED'";
        let published = self.world.client.query(sql, &[]).unwrap();
        self.arrived.extend(self.world.broker.drain_ready(&self.queue));
        let arrived = ids(&self.arrived);
        let invented = published.iter().filter(|row| !arrived.contains(row.get::<_, &str>(0))).count();
        assert_eq!(invented, 0, "so many are PUBLISHED and have not arrived:\n{}", self.relay);
    }

    /// Waits until every event is PUBLISHED, and checks all guarantees. `twice` is the maximum number of duplicates.
    fn recovers(&mut self, twice: usize) {
        self.world.wait_for_published_by(&self.relay, self.inserted);
        self.base.return_to(&self.relay);
        assert!(self.relay.is_running(), "{}", self.relay);
        let counted = "select count(*) from event_outbox where fail_count > 0 or status <> 'PUBLISHED'";
        let counted: i64 = self.world.client.query_one(counted, &[]).unwrap().get(0);
        assert_eq!(counted, 0, "infrastructure was counted as a failure:\n{}", self.relay);
        self.is_truthful();
        assert_eq!(ids(&self.arrived).len() as i64, self.inserted, "{}", self.relay);
        let surplus = self.arrived.len() - self.inserted as usize;
        assert!(surplus <= twice, "{surplus} came twice, {twice} may:\n{}", self.relay);
        assert!(!self.relay.output().1.contains("panic"), "{}", self.relay);
    }

    /// Opens the test's own connection again, which may have ended with the broker.
    fn reconnect(&mut self) {
        self.world.broker = Broker::open(&self.world.amqp_url);
    }
}

/// Returns a proxy in front of the shared broker.
fn proxy() -> Proxy {
    Proxy::to(port(Servers::shared().amqp_url()))
}

/// Returns a proxy in front of the shared broker that delays confirms, so that a fault can interrupt a drain while all
/// its windows are full.
fn slow_proxy() -> Proxy {
    let proxy = proxy();
    proxy.delay(Direction::ToClient, Duration::from_millis(20));
    proxy
}

fn port(amqp_url: &str) -> u16 {
    url::Url::parse(amqp_url).unwrap().port().unwrap_or(5672)
}

/// Returns the URL that reaches the same broker through the proxy.
fn through(proxy: &Proxy, amqp_url: &str) -> String {
    let mut url = url::Url::parse(amqp_url).unwrap();
    url.set_port(Some(proxy.port())).unwrap();
    url.into()
}

fn ids(messages: &[Message]) -> BTreeSet<&str> {
    messages.iter().map(Message::id).collect()
}

/// Counts the lines of the relay's log that contain this text.
fn lines(relay: &Proc, text: &str) -> usize {
    relay.output().1.lines().filter(|line| line.contains(text)).count()
}
