//! Ordinary features run together on healthy servers, for longer than the relay's timers. Each event must arrive once
//! and in its key's order, and the relay must not warn.

use std::collections::{BTreeSet, HashMap};
use std::thread;
use std::time::{Duration, Instant};

use crate::harness::{Direction, Pooler, Postgres, PostgresOptions, Proc, Servers, poll};
use crate::world::{DEADLINE, OUTBOXD, World, init};

/// The backlog lasts this long, which outlasts two sessions, the longest drain and the pause of retention.
const BUSY: Duration = Duration::from_secs(75);

/// The writer keeps this many events on their way.
const BACKLOG: usize = 240;

/// Events are numbered in the order of writing. The remainder of the number chooses the key and the tenant, so each key
/// belongs to one tenant.
const KEYS: usize = 60;

/// The table into which the application writes.
#[derive(Clone, Copy)]
enum Origin {
    Outbox,
    MarkingSource,
    DeletingSource,
    Tenants,
}

struct Setup {
    name: &'static str,
    origin: Origin,
    has_keys: bool,
    has_pooler: bool,
    /// True if `once` runs again and again, instead of one `run`.
    is_once: bool,
    retention: &'static str,
}

const PLAIN: Setup = Setup {
    name: "",
    origin: Origin::Outbox,
    has_keys: true,
    has_pooler: false,
    is_once: false,
    retention: "none",
};

const SETUPS: [Setup; 6] = [
    Setup { name: "tenants", origin: Origin::Tenants, ..PLAIN },
    Setup { name: "tenants with once", origin: Origin::Tenants, has_pooler: true, is_once: true, ..PLAIN },
    Setup { name: "a deleting source", origin: Origin::DeletingSource, retention: "0s", ..PLAIN },
    Setup {
        name: "a marking source",
        origin: Origin::MarkingSource,
        has_keys: false,
        has_pooler: true,
        ..PLAIN
    },
    Setup { name: "the outbox", has_pooler: true, retention: "3s", ..PLAIN },
    Setup { name: "the outbox with once", has_keys: false, is_once: true, retention: "0s", ..PLAIN },
];

#[test]
fn features_work_together_for_longer_than_the_relays_timers() {
    // The transactions of other tests on a shared server could cause a true warning about an old snapshot.
    let server = Postgres::start(&PostgresOptions::default());
    let pooler = Pooler::to(server.port(), &[]);
    thread::scope(|scope| {
        for setup in &SETUPS {
            let mut world = World::on(server.database_from("outbox", init), Servers::shared().amqp_url());
            if setup.has_pooler {
                world.database.url = pooler.url(&world.database.name);
            }
            let thread = thread::Builder::new().name(setup.name.into());
            thread.spawn_scoped(scope, move || setup.play(world)).unwrap();
        }
    });
}

impl Setup {
    fn play(&self, mut world: World) {
        let queue = world.queue();
        self.prepare(&mut world, &queue);
        // A distant broker and small claims make the backlog last, without much work for the machine.
        let broker = world.proxy_broker();
        broker.delay(Direction::ToClient, Duration::from_millis(250));

        let began = Instant::now();
        let mut relay = self.start(&world);
        let mut written = 0;
        let mut arrived: Vec<usize> = Vec::new();
        loop {
            if began.elapsed() < BUSY {
                self.write(&mut world, &queue, written..arrived.len() + BACKLOG);
                written = arrived.len() + BACKLOG;
            } else if arrived.len() >= written {
                break;
            }
            let messages = poll(DEADLINE, || {
                self.supervise(&mut relay, &world);
                Some(world.broker.drain_ready(&queue)).filter(|messages| !messages.is_empty())
            });
            let messages = messages.unwrap_or_else(|| panic!("no further event arrives:\n{relay}"));
            arrived.extend(messages.iter().map(|message| message.text().parse::<usize>().unwrap()));
        }

        assert_eq!(arrived.len(), written);
        assert_eq!(arrived.iter().copied().collect::<BTreeSet<_>>(), (0..written).collect());
        if self.has_keys {
            assert_keys_keep_their_order(&arrived);
        }
        if self.retention != "none" {
            let is_purged =
                || (world.count("WAITING") == 0 && world.published() < written as i64).then_some(());
            assert!(poll(DEADLINE * 2, is_purged).is_some(), "no event was deleted:\n{relay}");
        }
        assert_is_quiet(&relay.output().1);
    }

    /// Creates the source's tables, and writes the configuration.
    fn prepare(&self, world: &mut World, queue: &str) {
        let settings =
            format!("interval = '1s'\nmin_age = '0s'\nbatch_rows = 8\nretention = '{}'", self.retention);
        let done = match self.origin {
            Origin::Outbox => return world.configure(&settings),
            Origin::DeletingSource => "delete",
            Origin::MarkingSource | Origin::Tenants => "sent = true",
        };
        world.configure(&format!(
            r#"{settings}
            [[source]]
            table = "t_*.app"
            pending = "not sent"
            done = "{done}"
            order_by = "id"
            ordering_key = "key"
            event_id = "id"
            event_type = "'{queue}'"
            payload = "id::text""#
        ));
        // With this trigger, a round over the tenants takes 15 s, so that sessions end in the middle of one.
        world.sql(
            "create function slow() returns trigger language plpgsql as
                 'begin perform pg_sleep(0.25); return null; end'",
        );
        for number in 0..self.schemas() {
            world.sql(&format!(
                "create schema t_{number};
                 create table t_{number}.app (id int primary key, key text, sent bool not null default false);
                 create trigger slow after update or delete on t_{number}.app execute function slow()"
            ));
        }
    }

    fn schemas(&self) -> usize {
        if matches!(self.origin, Origin::Tenants) { KEYS } else { 1 }
    }

    fn write(&self, world: &mut World, queue: &str, numbers: std::ops::Range<usize>) {
        let mut statements = Vec::new();
        for number in numbers {
            let key = if self.has_keys { format!("'{}'", number % KEYS) } else { "null".into() };
            statements.push(match self.origin {
                Origin::Outbox => {
                    format!("select outbox_append('{queue}', '{number}', ordering_key => {key})")
                }
                _ => format!("insert into t_{}.app values ({number}, {key})", number % self.schemas()),
            });
        }
        world.sql(&statements.join(";"));
    }

    fn start(&self, world: &World) -> Proc {
        let command: &[&str] = if self.is_once { &["once", "--max-duration", "35s"] } else { &["run"] };
        Proc::spawn(OUTBOXD, &[command, &["--config", world.config_path()]].concat(), &world.env())
    }

    /// Fails as soon as the relay warns. Starts the next `once` if the last one has ended.
    fn supervise(&self, relay: &mut Proc, world: &World) {
        assert_is_quiet(&relay.output().1);
        if relay.is_running() {
            return;
        }
        assert!(self.is_once, "the relay has exited:\n{relay}");
        let ended = std::mem::replace(relay, self.start(world)).wait(DEADLINE);
        assert!(matches!(ended.code, Some(0 | 75)), "{ended:?}");
        assert_is_quiet(&ended.stderr);
    }
}

fn assert_is_quiet(log: &str) {
    for complaint in ["level=warn", "level=error", "outboxd: ", "panicked"] {
        assert!(!log.contains(complaint), "{log}");
    }
}

fn assert_keys_keep_their_order(arrived: &[usize]) {
    let mut last_of_key = HashMap::new();
    for number in arrived {
        let before = last_of_key.insert(number % KEYS, number);
        assert!(before < Some(number), "{number} has arrived after {before:?}");
    }
}
