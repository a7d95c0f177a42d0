//! One queue confirms nothing, and the events for other queues are still published.
//!
//! These tests read no clock. A relay that waits for the silent queue resets its connection, so they count connections.

use std::collections::HashSet;
use std::time::{Duration, Instant};

use outboxd::relay::{Answer, Stage1};

use crate::harness::{Direction, ExchangeType, Proxy, rabbit, unique, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, World, temp_path};

const TIMEOUT: [&str; 2] = ["--publish-timeout", "2s"];

/// This timeout is for the tests that count connections beside a backlog. A connection is reset unless the relay gets
/// past the backlog to a healthy event in time. That takes about half a second, but far longer on a busy machine.
const LONG_TIMEOUT: [&str; 2] = ["--publish-timeout", "6s"];

/// The backlog exceeds a channel's window, and the number of messages after which RabbitMQ blocks the connection.
const BACKLOG: i64 = 3000;

/// A world with a healthy queue, a silent one, and a proxy that counts the relay's connections.
struct Scene {
    world: World,
    proxy: Proxy,
    healthy: String,
    silent: String,
}

impl Scene {
    fn new() -> Self {
        let mut world = World::with_broker(&rabbit().url());
        let (healthy, silent, proxy) = (world.queue(), world.queue(), world.proxy_broker());
        rabbit().suspend_queue(&silent);
        Self { world, proxy, healthy, silent }
    }

    /// Binds both queues to a new topic exchange, and returns its name.
    fn bind(&self, healthy: &str, silent: &str) -> String {
        let exchange = unique("exchange");
        self.world.broker.declare_exchange(&exchange, ExchangeType::Topic);
        self.world.broker.bind(&self.healthy, &exchange, healthy);
        // A suspended queue takes no binding in some versions of RabbitMQ.
        rabbit().resume_queue(&self.silent);
        self.world.broker.bind(&self.silent, &exchange, silent);
        rabbit().suspend_queue(&self.silent);
        exchange
    }

    /// Writes `count` due events whose `column` is the SQL expression `value`, in which `n` is a rising number.
    fn insert(&mut self, event_type: &str, count: i64, column: &str, value: &str) {
        self.world.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, created_at, {column})
             select gen_random_uuid(), '{event_type}', n::text, '2020-01-01', {value}
             from (select (select coalesce(max(id), 0) from event_outbox) + generate_series(1, {count})) as numbers (n)"
        ));
    }

    fn count(&mut self, condition: &str) -> i64 {
        let sql = format!("select count(*) from event_outbox where {condition}");
        self.world.client.query_one(&sql, &[]).unwrap().get(0)
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        rabbit().resume_queue(&self.silent);
    }
}

/// Lets `write` add a backlog and then a trickle for the silent queue, each with healthy events behind it. `write` takes the
/// numbers of silent and healthy events. The log, the page and the metric must name the destination by `labels`.
fn others_go_on(mut scene: Scene, flags: &[&str], labels: &str, write: impl Fn(&mut Scene, i64, i64)) {
    const ROUNDS: i64 = 20;
    write(&mut scene, BACKLOG, 10);
    let shown = ["--interval", "100ms", "--metrics-addr", "127.0.0.1:0"];
    let mut relay = scene.world.start(&[&LONG_TIMEOUT[..], &shown, flags].concat());
    let address = address(&mut relay);
    scene.world.wait_for_published_by(&relay, 10);
    let marked = scene.count("last_error is not null");
    let sample = format!("outboxd_silent_destination{{{labels}}} 1");
    for round in 1..=ROUNDS {
        write(&mut scene, 1, 1);
        scene.world.wait_for_published_by(&relay, 10 + round);
        // The later rounds must run after the relay has found that the queue is silent.
        if round == ROUNDS / 2 {
            wait_until(&format!("{sample}\n{relay}"), DEADLINE, || {
                get(address, "/metrics").body.contains(&sample).then_some(())
            });
        }
    }
    assert_eq!(get(address, "/").body.matches("confirms nothing").count(), 1);
    assert_eq!(get(address, "/readyz").status, 200);
    assert_eq!(scene.proxy.accepted(), 2, "{relay}");
    assert_eq!(scene.count("fail_count > 0 or available_at > now()"), 0);
    assert!(scene.count("last_error is not null") < marked + 100, "paused rows are not written");
    relay.wait_for_line("confirms nothing", DEADLINE);
    assert_eq!(relay.output().1.matches("confirms nothing").count(), 1, "{relay}");

    rabbit().resume_queue(&scene.silent);
    scene.world.wait_for_published_by(&relay, BACKLOG + 10 + 2 * ROUNDS);
    let arrived: HashSet<String> = scene.world.arrivals(&scene.silent).into_iter().collect();
    assert_eq!(arrived.len() as i64, BACKLOG + ROUNDS);
    relay.wait_for_line("the problems reported earlier for the destinations are gone", DEADLINE);
    assert!(!get(address, "/metrics").body.contains("outboxd_silent_destination{"));
}

#[test]
fn a_silent_queue_delays_other_queues_by_only_one_reconnect() {
    let scene = Scene::new();
    let labels = format!("exchange=\"\",routing_key=\"{}\"", scene.silent);
    others_go_on(scene, &[], &labels, |scene, silent, healthy| {
        scene.world.insert_many(&scene.silent, silent);
        scene.world.insert_many(&scene.healthy, healthy);
    });
}

#[test]
fn a_silent_route_with_a_routing_key_per_order_is_paused_as_one_destination() {
    let scene = Scene::new();
    let exchange = scene.bind("paid.#", "shipped.#");
    let flags = ["--exchange", &exchange, "--routing-key", "{event_type}.{ordering_key}"];
    let labels = format!("exchange=\"{exchange}\",routing_key=\"shipped.*\"");
    others_go_on(scene, &flags, &labels, |scene, silent, healthy| {
        scene.insert("shipped", silent, "ordering_key", "'order-' || n");
        scene.insert("paid", healthy, "ordering_key", "'order-' || n");
    });
}

#[test]
fn a_silent_destination_is_identified_by_the_prefix_of_its_routing_keys() {
    let scene = Scene::new();
    let exchange = scene.bind("us.vip.*", "us.*");
    let labels = format!("exchange=\"{exchange}\",routing_key=\"us.*\"");
    others_go_on(scene, &["--exchange", &exchange], &labels, |scene, silent, healthy| {
        scene.insert("paid", silent, "routing_key", "'us.' || n");
        scene.insert("paid", healthy, "routing_key", "'us.vip.' || n");
    });
}

#[test]
fn thousands_of_customers_beside_a_silent_one_are_sent_and_the_log_never_calls_it_well() {
    let mut scene = Scene::new();
    let exchange = scene.bind("customer.*", "customer.0.big");
    // With this delay, a probe for each customer would take longer than the deadline.
    scene.proxy.delay(Direction::ToClient, Duration::from_millis(20));
    scene.insert("paid", 1, "routing_key", "'customer.0.big'");
    let mut relay =
        scene.world.start(&[&TIMEOUT[..], &["--interval", "100ms", "--exchange", &exchange]].concat());
    let mut published = 0;
    wait_until("the queue is blamed", DEADLINE, || {
        scene.insert("mail", 1, "routing_key", "'customer.mail'");
        published += 1;
        scene.world.wait_for_published_by(&relay, published);
        relay.output().1.contains("other events are still sent").then_some(())
    });
    scene.insert("paid", BACKLOG, "routing_key", "'customer.' || n");
    scene.world.wait_for_published_by(&relay, published + BACKLOG);

    scene.world.sql("delete from event_outbox");
    relay.wait_for_line("forgotten without an answer", DEADLINE);
    relay.signal("TERM");
    let output = relay.wait(DEADLINE);
    assert!(!output.stderr.contains("are gone"), "{output:?}");
}

#[test]
fn a_burst_behind_many_paused_rows_is_reached_while_the_probes_of_new_customers_keep_being_answered() {
    /// A claim of the newest rows cannot reach the first events of these keys, so only a whole pass finds them.
    const BURST: i64 = 6000;
    let mut scene = Scene::new();
    let exchange = scene.bind("customer.*", "customer.0.big");
    let database = scene.world.proxy_database();
    scene.insert("paid", 1, "routing_key", "'customer.0.big'");
    let relay =
        scene.world.start(&[&TIMEOUT[..], &["--interval", "100ms", "--exchange", &exchange]].concat());
    let write_to_new_customer =
        |scene: &mut Scene| scene.insert("paid", 1, "routing_key", "'customer.' || n");
    wait_until("the queue is blamed", DEADLINE, || {
        write_to_new_customer(&mut scene);
        relay.output().1.contains("other events are still sent").then_some(())
    });

    // With this delay, a pass over the paused rows takes longer than a drain.
    database.delay(Direction::ToClient, Duration::from_millis(30));
    scene.insert("paid", 100_000, "routing_key", "'customer.0.big'");
    scene.world.sql(&format!(
        "insert into event_outbox (event_id, event_type, payload, created_at, routing_key, ordering_key)
         select 'burst-' || n, 'audit', '', '2020-01-01', 'customer.audit', 'account-' || n % 300
         from generate_series(1, {BURST}) as n"
    ));
    let mut last_write = Instant::now();
    wait_until("a pass has reached the burst", DEADLINE, || {
        if last_write.elapsed() > Duration::from_millis(300) {
            write_to_new_customer(&mut scene);
            last_write = Instant::now();
        }
        (scene.count("event_id = 'burst-1' and status = 'PUBLISHED'") == 1).then_some(())
    });

    // The keys need up to twenty further claims. Each answered probe allows a claim of the newest rows between them,
    // which by then reads all paused rows. On a busy machine those reads add up to a minute, so the writer stops here.
    database.heal();
    wait_until("the burst is sent", DEADLINE, || {
        (scene.count("ordering_key is not null and status = 'WAITING'") == 0).then_some(())
    });
}

#[test]
fn a_slow_nack_ends_a_probe_without_waiting_for_its_timeout() {
    let mut scene = Scene::new();
    scene.world.insert_many(&scene.silent, 10);
    scene.world.sql("update event_outbox set last_error = 'unconfirmed x1: no confirm from its destination'");
    let relay =
        scene.world.start(&["--publish-timeout", "90s", "--claim-max-idle", "5m", "--interval", "100ms"]);
    wait_until("a nack of the probe would be slow", DEADLINE, || {
        (scene.count("last_retried_at < now() - interval '6 seconds'") > 0).then_some(())
    });
    rabbit().restart_queue(&scene.silent);
    scene.world.wait_for_published_by(&relay, 10);
}

#[test]
fn events_for_a_silent_queue_arrive_in_order_once_the_queue_confirms_again() {
    let mut scene = Scene::new();
    let (healthy, silent) = (scene.healthy.clone(), scene.silent.clone());
    scene.insert(&silent, 300, "ordering_key", "'key-' || n % 3");
    let behind = scene.world.insert_with(&healthy, "{}", "created_at, ordering_key", "'2020-01-01', 'key-0'");
    // With this interval, only the confirm of the relay's probe can start the poll that sends the backlog.
    assert_eq!(scene.world.outboxd(&["init", "--notify"]).code, Some(0));
    let mut relay = scene.world.start(&["--publish-timeout", "5s", "--interval", "1h", "--listen"]);
    relay.wait_for_line("confirms nothing", DEADLINE);
    let expired = scene.world.insert_with(&silent, "{}", "created_at, expired_at", "'2020-01-01', now()");
    wait_until("it expires", DEADLINE, || (scene.world.row(expired).status == "EXPIRED").then_some(()));
    assert_eq!(scene.world.row(behind).status, "WAITING");

    rabbit().resume_queue(&silent);
    scene.world.wait_for_published_by(&relay, 301);
    let (mut seen, mut last) = (HashSet::new(), [0; 3]);
    for message in scene.world.broker.drain_ready(&silent) {
        let number: usize = message.text().parse().unwrap();
        if seen.insert(number) {
            assert!(std::mem::replace(&mut last[number % 3], number) < number, "{number} is late");
        }
    }
    assert_eq!(seen.len(), 300);
}

#[test]
fn a_relay_that_starts_beside_a_silent_queue_keeps_its_first_connection() {
    let mut scene = Scene::new();
    // The relay asks for the routes' queues in the order of their names, and stops at the first that exists.
    let route = |queue: &str| {
        format!("[[route]]\nevent_type = \"{queue}\"\nexchange = \"\"\nrouting_key = \"{queue}\"\n")
    };
    let healthy = format!("{}-healthy", scene.silent);
    scene.world.broker.declare_queue(&healthy, &[]);
    scene.world.configure(&(route(&scene.silent) + &route(&healthy)));
    let relay = scene.world.start(&["--interval", "100ms"]);
    for count in 1..=3 {
        scene.world.insert_many(&healthy, 1);
        scene.world.wait_for_published_by(&relay, count);
    }
    assert_eq!(scene.proxy.accepted(), 1, "{relay}");
}

#[test]
fn once_remembers_a_silent_queue_from_the_previous_run() {
    let mut scene = Scene::new();
    scene.world.insert_many(&scene.silent, BACKLOG);
    let file = temp_path();
    let flags = [&LONG_TIMEOUT[..], &["--metrics-file", file.to_str().unwrap()]].concat();
    for (run, connections) in [(1, 2), (2, 3)] {
        scene.world.insert_many(&scene.healthy, 10);
        let output = scene.world.once(&flags, 75);
        assert_eq!(output.stdout, "claimed 11: published 10, unconfirmed 1\n");
        assert_eq!((scene.world.published(), scene.proxy.accepted()), (run * 10, connections));
        assert_eq!(output.stderr.matches("confirms nothing").count(), 1, "{output:?}");
        assert!(std::fs::read_to_string(&file).unwrap().contains(&scene.silent));
    }
    rabbit().resume_queue(&scene.silent);
    scene.world.once(&TIMEOUT, 0);
    assert_eq!(scene.world.published(), BACKLOG + 20);
}

#[test]
fn once_waits_for_the_late_confirm_of_its_probe_and_then_sends_the_rest() {
    let mut scene = Scene::new();
    scene.world.insert_many(&scene.silent, 100);
    scene.world.sql("update event_outbox set last_error = 'unconfirmed x1: no confirm within 30s, alone'");
    let (silent, mut client) = (scene.silent.clone(), scene.world.database.connect());
    let resume = std::thread::spawn(move || {
        let probed = "select from event_outbox where last_error like 'unconfirmed x2%'";
        wait_until("the probe's claim is settled", DEADLINE, || client.query(probed, &[]).unwrap().pop());
        rabbit().resume_queue(&silent);
    });
    assert_eq!(scene.world.once(&["--publish-timeout", "50s"], 0).stdout, "claimed 100: published 100\n");
    resume.join().unwrap();
    assert_eq!(scene.world.arrivals(&scene.silent).len(), 100);
}

#[test]
fn stage_1_leaves_the_events_of_a_silent_queue_to_the_relay() {
    let mut scene = Scene::new();
    let settings = scene.world.builder().publish_timeout(Duration::from_secs(2)).build().unwrap();
    let stage1 = Stage1::start_with(settings).unwrap();
    let mut publish = |queue: &str| {
        let id = scene.world.insert(queue, "{}");
        stage1.publish_now(&[scene.world.row(id).event_id], DEADLINE).remove(0)
    };
    let mut left = 0;
    for _ in 0..10 {
        match publish(&scene.silent) {
            Answer::Left(_) => left += 1,
            answer => assert!(matches!(answer, Answer::Unknown(_)), "{answer:?}"),
        }
        // On a busy machine, stage 1 may answer before the healthy queue has confirmed its probe.
        let answer = publish(&scene.healthy);
        assert!(matches!(answer, Answer::Published | Answer::Unknown(_) | Answer::Left(_)), "{answer:?}");
    }
    wait_until("stage 1 publishes", DEADLINE, || {
        (publish(&scene.healthy) == Answer::Published).then_some(())
    });
    assert!(left > 0);
    assert_eq!(scene.proxy.accepted(), 2);
}
