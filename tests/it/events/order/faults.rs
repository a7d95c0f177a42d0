//! Order survives faults in the middle of a key: an unconfirmed event is sent again before the later events of its key.

use std::time::Duration;

use super::oracle::{Oracle, Verdict};
use super::{behind_proxy, insert_keys};
use crate::harness::{Direction, Proc, Proxy, wait_until};
use crate::world::{DEADLINE, World};

/// Before each fault, this many events are written for each of three keys, and as many without a key.
const EACH: i64 = 40;

/// How often a test repeats a fault that takes no time.
const FAULTS: usize = 5;

/// A relay whose confirms take a while.
struct Scene {
    world: World,
    proxy: Proxy,
    queue: String,
    relay: Proc,
    events: i64,
    /// How many events each key has.
    chain: i64,
}

impl Scene {
    fn new(options: &[&str]) -> Scene {
        let (world, proxy, queue) = behind_proxy();
        proxy.delay(Direction::ToClient, Duration::from_millis(4));
        let usual =
            ["--interval", "50ms", "--batch-rows", "60", "--backoff-base", "100ms", "--backoff-max", "200ms"];
        let relay = world.start(&[&usual, options].concat());
        Scene { world, proxy, queue, relay, events: 0, chain: 0 }
    }

    fn lengthen_chains(&mut self) {
        let keys = [Some("a"), Some("b"), None, Some("c")].repeat(EACH as usize);
        self.events += insert_keys(&mut self.world.client, &self.queue, &keys).len() as i64;
        self.chain += EACH;
    }

    /// Writes more events, and waits until the relay has published some of them. A test therefore never runs out of
    /// events before its next fault.
    fn goes_on(&mut self) {
        let from = self.world.published();
        self.lengthen_chains();
        wait_until(&format!("it goes on:\n{}", self.relay), DEADLINE, || {
            (self.world.published() > from + EACH).then_some(())
        });
    }

    /// Drops all traffic in `direction` until the relay has given up on confirms, then lets it send those events again.
    fn loses(&mut self, direction: Direction) {
        self.goes_on();
        self.proxy.swallow(direction, true);
        // This event ensures that one is in flight, because the relay may have finished the others by now.
        self.world.insert(&self.queue, "{}");
        self.events += 1;
        self.awaits_unconfirmed(true);
        self.proxy.swallow(direction, false);
        // The stream is corrupt now that bytes are missing from it.
        self.proxy.reset();
        // A fault while the relay still opens its channels would leave nothing unconfirmed.
        self.awaits_unconfirmed(false);
    }

    fn awaits_unconfirmed(&mut self, any: bool) {
        let sql = "select exists (select from event_outbox where last_error like 'unconfirmed%')";
        wait_until(&format!("unconfirmed events: {any}\n{}", self.relay), DEADLINE, || {
            (self.world.client.query_one(sql, &[]).unwrap().get::<_, bool>(0) == any).then_some(())
        });
    }

    /// Ends the proxy's faults, waits until all events are published, and checks their order.
    fn ends_well(&mut self) {
        self.proxy.heal();
        self.world.wait_for_published_by(&self.relay, self.events);
        let failed = "select count(*) from event_outbox where fail_count > 0";
        assert_eq!(self.world.client.query_one(failed, &[]).unwrap().get::<_, i64>(0), 0);
        let verdict = Oracle::read(&mut self.world.client).check(&self.world.arrivals(&self.queue));
        let Verdict { received, compared, .. } =
            verdict.unwrap_or_else(|story| panic!("{story}\n{}", self.relay));
        assert_eq!((received as i64, compared as i64), (self.events, 3 * (self.chain - 1)), "{}", self.relay);
    }
}

#[test]
fn events_stay_in_order_despite_repeated_connection_resets() {
    let mut scene = Scene::new(&[]);
    for _ in 0..FAULTS {
        scene.goes_on();
        scene.proxy.reset();
    }
    scene.ends_well();
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn events_stay_in_order_despite_lost_confirms() {
        let mut scene = Scene::new(&["--publish-timeout", "3s"]);
        for _ in 0..2 {
            scene.loses(Direction::ToClient);
        }
        scene.ends_well();
    }

    #[test]
    fn a_lost_message_is_sent_again_before_later_events_of_its_key() {
        let mut scene = Scene::new(&["--publish-timeout", "3s"]);
        for _ in 0..2 {
            scene.loses(Direction::ToServer);
        }
        scene.ends_well();
    }

    /// PostgreSQL ends the claims of a frozen relay. When the relay resumes, it must not send more events of those
    /// claims.
    #[test]
    fn a_resumed_relay_sends_no_more_events_from_a_claim_that_it_lost() {
        let mut scene = Scene::new(&["--claim-max-idle", "5s"]);
        scene.goes_on();
        scene.relay.signal("STOP");
        scene.lengthen_chains();
        let free = "select from event_outbox for no key update nowait";
        wait_until("the server has ended its claims", DEADLINE, || scene.world.client.query(free, &[]).ok());
        // The first waiting event of each key becomes DEAD. A relay that continued its lost claim would overtake it.
        let block = "with head as (select min(id) as id from event_outbox \
                 where status = 'WAITING' and ordering_key is not null and last_retried_at is null \
                 group by ordering_key) \
             update event_outbox set status = 'DEAD', available_at = null from head where event_outbox.id = head.id";
        let blocked = scene.world.client.execute(block, &[]).unwrap();
        assert_eq!(blocked, 3);
        let before = scene.world.published();
        scene.relay.signal("CONT");
        // The relay keeps running and sends the events without a key.
        wait_until(&format!("those without a key:\n{}", scene.relay), DEADLINE, || {
            let open = "select count(*) from event_outbox where status = 'WAITING' and ordering_key is null";
            (scene.world.client.query_one(open, &[]).unwrap().get::<_, i64>(0) == 0).then_some(())
        });
        let keyed = scene.world.published();
        assert!(keyed >= before);
        let fixed = "update event_outbox set status = 'WAITING' where status = 'DEAD'";
        // An event whose confirm the relay had received before the freeze is rightly PUBLISHED by now.
        scene.world.client.execute(fixed, &[]).unwrap();
        scene.ends_well();
    }

    #[test]
    fn events_stay_in_order_despite_terminated_database_sessions() {
        let mut scene = Scene::new(&[]);
        let terminate = "select count(pg_terminate_backend(pid)) from pg_stat_activity \
        where datname = current_database() and application_name = 'outboxd'";
        let mut ended = 0;
        for _ in 0..FAULTS {
            scene.goes_on();
            ended += scene.world.client.query_one(terminate, &[]).unwrap().get::<_, i64>(0);
        }
        assert!(ended >= 3, "{ended}");
        scene.ends_well();
    }
}
