//! Connecting to the database, and database faults. In every case no event is lost, every PUBLISHED event has arrived,
//! no attempt is spent, and the relay recovers by itself.

mod conditions;
mod deleting;
mod distance;
mod environment;
mod full_disk;
mod hosts;
mod idle;
mod migrations;
mod ordinary_day;
mod overwriting;
mod phases;
mod plans;
mod poll_file;
mod pooler;
mod prepared;
mod psql;
mod questions;
mod races;
mod refusing;
mod refusing_bounds;
mod repeated_hosts;
mod restarts;
mod restore;
mod scheduled;
mod settling;
mod short_lived;
mod slow;
mod sql_texts;
mod statements;
mod test_update;
mod tls;
mod zones;

use std::collections::BTreeSet;
use std::process::Command;

use postgres::Client;

use crate::harness::{Direction, Proc, Proxy, Servers, wait_until};
use crate::world::{DEADLINE, World};

/// The number of events in a test's batch. It is less than one window, so that all of them are in flight at once.
const EVENTS: i64 = 60;

/// Options of every relay here.
const RUN: [&str; 4] = ["--interval", "200ms", "--min-age", "0s"];

/// This statement ends the relay's sessions that are in a claim.
const TERMINATE_CLAIMS: &str = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
    where datname = current_database() and application_name = 'outboxd' and state <> 'idle'";

/// The end of a query for the relay's sessions that have locked rows.
const CLAIMS: &str = "from pg_stat_activity \
    where datname = current_database() and application_name = 'outboxd' and backend_xid is not null";

/// A relay with a batch in flight, and a proxy in front of the broker that holds back the confirms or the messages.
struct Batch {
    world: World,
    queue: String,
    relay: Proc,
    broker: Proxy,
}

impl Batch {
    /// Returns a batch whose events are all sent and none confirmed.
    fn unconfirmed(world: World, options: &[&str]) -> Batch {
        let batch = Batch::held(world, options, Direction::ToClient);
        wait_until(&format!("all are sent:\n{}", batch.relay), DEADLINE, || {
            (i64::from(batch.world.broker.queue_len(&batch.queue)) == EVENTS).then_some(())
        });
        batch
    }

    /// Returns a batch whose events are all claimed, while none has reached the broker.
    fn unsent(world: World, options: &[&str]) -> Batch {
        Batch::held(world, options, Direction::ToServer)
    }

    fn held(mut world: World, options: &[&str], held: Direction) -> Batch {
        let broker = world.proxy_broker();
        let queue = world.queue();
        world.insert(&queue, "{}");
        let relay = world.start(&[&RUN[..], options].concat());
        world.wait_for_published_by(&relay, 1);
        assert_eq!(world.broker.drain_ready(&queue).len(), 1);
        broker.stall(held);
        world.insert_many(&queue, EVENTS);
        // This query locks no row, because the claim would skip a locked one.
        let claimed = format!("select from event_outbox where xmax in (select backend_xid {CLAIMS})");
        wait_until(&format!("all are claimed:\n{relay}"), DEADLINE, || {
            (world.client.execute(&claimed, &[]).unwrap() as i64 == EVENTS).then_some(())
        });
        Batch { world, queue, relay, broker }
    }

    /// Returns the process id of the session that holds the claim.
    fn backend(&mut self) -> i32 {
        self.world.client.query_one(&format!("select pid {CLAIMS}"), &[]).unwrap().get(0)
    }

    /// Waits until every event is PUBLISHED. Checks that each arrived, with at most `twice` duplicates in all.
    fn recovers(&mut self, twice: usize) {
        wait_until(&format!("all are published:\n{}", self.relay), DEADLINE * 2, || {
            (self.world.published() == EVENTS + 1).then_some(())
        });
        let counted = "select count(*) from event_outbox where fail_count > 0";
        assert_eq!(self.world.client.query_one(counted, &[]).unwrap().get::<_, i64>(0), 0, "{}", self.relay);
        let arrived = self.world.arrivals(&self.queue);
        let distinct: BTreeSet<&String> = arrived.iter().collect();
        assert_eq!(distinct.len() as i64, EVENTS, "{}", self.relay);
        let surplus = arrived.len() - distinct.len();
        assert!(surplus <= twice, "{surplus} came twice, {twice} may:\n{}", self.relay);
        assert!(!self.relay.output().1.contains("panic"), "{}", self.relay);
        goes_on(&mut self.world, &self.queue, &self.relay);
    }
}

/// Writes another event, and waits until the relay has published it.
fn goes_on(world: &mut World, queue: &str, relay: &Proc) {
    let id = world.insert(queue, "{}");
    wait_until(&format!("it goes on:\n{relay}"), DEADLINE * 2, || {
        (world.row(id).status == "PUBLISHED").then_some(())
    });
}

/// Waits until the server has ended the claims of a relay that is gone or frozen.
fn wait_for_free_rows(client: &mut Client) {
    let sql = "select from event_outbox for share nowait";
    wait_until("the server frees the rows", DEADLINE, || client.execute(sql, &[]).ok());
}

/// Sends a signal to one process of a server that the test started itself.
pub fn signal(pid: i32, name: &str) {
    let sent = Command::new("kill").args(["-s", name, &pid.to_string()]).status().unwrap();
    assert!(sent.success(), "kill -s {name} {pid}");
}

fn port(url: &str) -> u16 {
    url::Url::parse(url).unwrap().port().unwrap()
}

/// Returns the URL with another port.
fn with_port(url: &str, port: u16) -> String {
    let mut url = url::Url::parse(url).unwrap();
    url.set_port(Some(port)).unwrap();
    url.into()
}

/// Returns a world whose relays reach the shared database through a proxy. The test's own session bypasses it.
fn behind_a_proxy() -> (World, Proxy) {
    let mut world = World::new();
    let proxy = world.proxy_database();
    (world, proxy)
}

/// Counts the lines of the relay's log that contain this text.
fn lines(relay: &Proc, text: &str) -> usize {
    relay.output().1.lines().filter(|line| line.contains(text)).count()
}

/// The shared broker's URL.
fn amqp_url() -> &'static str {
    Servers::shared().amqp_url()
}
