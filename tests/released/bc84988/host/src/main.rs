//! A host of outboxd at bc84988, frozen. It uses the builder with everything that `docs/rust.md` shows, and asserts what
//! that page promises. It compiles, exits with 0, and leaves the messages of `messages.json` in the queues.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queues `billing`, `refunds` and
//! `replayed`. There is no queue `nobody.wants`.
#![deny(deprecated)]

use std::error::Error;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use outboxd::config::{Builder, Config, Problems, Settings, Source};
use outboxd::outbox::{self, Audit, Audited, Missing};
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::{Answer, Happening, Relay, Stage1, Stop, Stopped};
use outboxd::replay::{Replay, Replayed, Rows};
use outboxd::route::{Destination, Pattern, Route, Template};
use outboxd::{append, append_all, inbox, NewEvent};
use serde_json::json;

type Result<T> = std::result::Result<T, Box<dyn Error>>;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

/// The host's configuration file. `builder` overrides `max_failures`, and the route of `order.refunded`.
const FILE: &str = r#"
max_failures = 5

[[route]]
event_type = "order.*"
exchange = ""
routing_key = "billing"
headers = { task = "{event_type}", id = "{event_id}" }
body = '{"pattern": "{event_type}", "data": {payload}}'
"#;

fn main() -> Result<()> {
    let database_url = std::env::var("DATABASE_URL")?;
    let config = configure(&database_url, &std::env::var("AMQP_URL")?)?;
    let mut client = Client::connect(&database_url, NoTls)?;
    outbox::init(&config.database)?;
    outbox::init_notify(&config.database)?;
    inbox::init(&config.database)?;
    client.batch_execute("create table own_outbox (id text primary key, content text, processed_at timestamptz)")?;

    reports_wrong_options(&config);
    relays_in_its_own_loop(&config, &mut client)?;
    relays_a_source_in_the_background(&config, &mut client)?;
    publishes_at_once(&config, &mut client)?;
    audits_and_replays(&config)?;
    listens_and_keeps_no_history(&config, &mut client)?;
    println!("the host of bc84988 works");
    Ok(())
}

fn configure(database_url: &str, amqp_url: &str) -> Result<Config> {
    let mut config = Config::new(database_url, amqp_url)?;
    config.database.open_timeout = PATIENCE;
    config.broker.open_timeout = PATIENCE;
    config.routing.routes.push(Route {
        event_type: Pattern::parse("order.refunded")?,
        destination: Destination { routing_key: Template::parse("refunds")?, ..config.routing.fallback.clone() },
    });
    Ok(config)
}

/// `set` takes anything that can be written as text, and wins over the file. Routes in code come before the file's.
fn builder(config: &Config) -> std::result::Result<Builder, Problems> {
    let builder = config.clone().builder().set("max_failures", 1).set("grace", format!("{}s", PATIENCE.as_secs()));
    builder.set("publish_timeout", "45s").set("claim_max_idle", "5m").toml(FILE)
}

fn source() -> Source {
    Source::new("own_outbox")
        .set("pending", "processed_at is null")
        .set("done", "processed_at = now()")
        .set("order_by", "id")
        .set("event_id", String::from("id"))
        .set("event_type", "'order.paid'")
        .set("ordering_key", "'order-7'")
        .set("payload", "content")
}

fn paid(event_id: &str) -> NewEvent {
    NewEvent::new("order.paid").payload(json!({ "order": 7 })).ordering_key("order-7").event_id(event_id)
}

fn reports_wrong_options(config: &Config) {
    let builder = || config.clone().builder();
    assert!(builder().toml("not TOML").is_err());
    let problems: Problems = builder().set("no_such_setting", 1).set("workers", 0).build().unwrap_err();
    assert_eq!(problems.0.len(), 2, "{problems}");
    let problems = builder().source(Source::new("own_outbox")).build().unwrap_err();
    assert!(problems.to_string().contains("pending"), "{problems}");
}

fn relays_in_its_own_loop(config: &Config, client: &mut Client) -> Result<()> {
    let mut relay = Relay::with(builder(config)?.set("min_age", "0s").build()?);
    let stop = Stop::new();

    // The consumer handles this event and no other. An audit counts from here on.
    let mut tx = client.transaction()?;
    assert!(append(&mut tx, &NewEvent::new("")).is_err());
    let event = paid("appended").ordered().header("tenant", "acme").priority(3).correlation_id("request-1");
    let event_id: String = append(&mut tx, &event.reply_to("answers"))?;
    assert!(inbox::first_time(&mut tx, "billing", &event_id)?);
    tx.commit()?;
    let tick = relay.tick(&stop);
    assert!(tick.tally.published == 1 && tick.trouble.is_none(), "{tick:?}");

    let mut tx = client.transaction()?;
    let refund = NewEvent::new("order.refunded").payload("7").content_type("text/plain").content_encoding("identity");
    let ids: Vec<String> = append_all(&mut tx, &[refund.event_id("refunded"), NewEvent::new("nobody.wants")])?;
    assert_eq!(ids.len(), 2);
    // An async host calls the SQL function with its own client.
    let sql = "select outbox_append($1, $2, event_id => 'by-sql')";
    assert_eq!(tx.query_one(sql, &[&"order.paid", &"[7]"])?.get::<_, &str>(0), "by-sql");
    tx.commit()?;
    let drained = relay.drain(&stop, PATIENCE);
    assert_eq!((drained.tally.published, drained.tally.failed, drained.tally.dead), (2, 0, 1), "{drained:?}");
    relay.close();
    Ok(())
}

/// `min_age` is 0 because of the source. The second poll is an hour away, so the second row needs the nudge.
fn relays_a_source_in_the_background(config: &Config, client: &mut Client) -> Result<()> {
    let settings: Settings = builder(config)?.set("interval", "1h").source(source()).build()?;
    let published = Arc::new(AtomicU64::new(0));
    let counter = Arc::clone(&published);
    client.execute("insert into own_outbox values ('moved-1', '1')", &[])?;
    let relay = Relay::with(settings)
        .observed_by(move |happening| {
            if let Happening::Settled { tally, .. } = happening {
                counter.fetch_add(tally.published, Ordering::SeqCst);
            }
        })
        .spawn()?;
    wait_until("the first row is published", || Ok(relay.status().total.published == 1))?;

    client.execute("insert into own_outbox values ('moved-2', '2')", &[])?;
    relay.nudge();
    wait_until("the second row is published", || Ok(relay.status().total.published == 2))?;
    let status = relay.status();
    assert!(status.last_tick.is_some() && status.trouble.is_none() && status.panicked.is_none(), "{status:?}");
    match relay.stop(PATIENCE) {
        Stopped::Ended(total) => assert_eq!(total.published, 2),
        Stopped::Panicked(reason) => panic!("{reason}"),
        Stopped::LeftBehind => panic!("the relay did not stop"),
    }
    assert_eq!(published.load(Ordering::SeqCst), 2);
    assert!(client.query("select from own_outbox where processed_at is null", &[])?.is_empty());
    Ok(())
}

fn publishes_at_once(config: &Config, client: &mut Client) -> Result<()> {
    let stage1 = Stage1::start_with(builder(config)?.build()?)?;
    let mut tx = client.transaction()?;
    let event_id = append(&mut tx, &paid("at-once"))?;
    let later = NewEvent::new("order.paid").ordering_key("order-8").available_in(Duration::from_secs(3600));
    append(&mut tx, &later.event_id("later"))?;
    append(&mut tx, &NewEvent::new("nobody.wants").event_id("unwanted"))?;
    tx.commit()?;

    let clone = stage1.clone();
    let answers = thread::spawn(move || clone.publish_now(&[event_id], PATIENCE)).join().expect("no panic");
    assert_eq!(answers, [Answer::Published]);
    // The answer comes before the row is marked.
    wait_until("the row is marked", || Ok(status(client, "at-once")?.as_deref() == Some("PUBLISHED")))?;
    let answers = stage1.publish_now(&["at-once", "later", "never written"], PATIENCE);
    assert_eq!(answers, [Answer::AlreadyPublished, Answer::NotDue, Answer::NotFound]);

    let answers = stage1.publish_now(&["unwanted"], PATIENCE);
    assert!(matches!(answers[..], [Answer::Refused(_)]), "{answers:?}");
    wait_until("the row is DEAD", || Ok(status(client, "unwanted")?.as_deref() == Some("DEAD")))?;
    assert_eq!(stage1.publish_now(&["unwanted"], PATIENCE), [Answer::Finished("DEAD".into())]);
    Ok(())
}

fn audits_and_replays(config: &Config) -> Result<()> {
    let settings = builder(config)?.build()?;
    let mut audit = Audit::new("billing");
    audit.grace = Duration::ZERO;
    let (mut rows, mut event_ids) = (Rows::default(), Vec::new());
    let audited: Audited = Relay::with(settings.clone()).outbox().audit(&audit, |missing: &[Missing], _| {
        rows.extend(missing.iter().map(|event| event.id));
        event_ids.extend(missing.iter().map(|event| event.event_id.clone()));
        true
    })?;
    assert_eq!(event_ids, ["by-sql", "moved-1", "moved-2", "at-once"], "{audited:?}");
    assert_eq!((audited.handled, audited.missing), (1, 4));

    let mut replay = Replay::to("replayed");
    replay.rows = Some(rows.named(audit.selection()));
    let replayed: Replayed = replay.run_with(&settings, |_| true)?;
    assert!(replayed.sent == 4 && replayed.is_complete(), "{replayed:?}");
    Ok(())
}

fn listens_and_keeps_no_history(config: &Config, client: &mut Client) -> Result<()> {
    let listening = config.clone().listening();
    let settings = builder(&listening)?.set("interval", "1s").set("retention", "0s").build()?;
    let stop = Stop::new();
    let running = thread::spawn({
        let (settings, stop) = (settings.clone(), stop.clone());
        move || Relay::with(settings).run(&stop)
    });
    let mut tx = client.transaction()?;
    append(&mut tx, &paid("deleted"))?;
    tx.commit()?;
    wait_until("the row is deleted", || Ok(status(client, "deleted")?.is_none()))?;
    stop.request();
    assert_eq!(running.join().expect("no panic").published, 1);

    let answers = Stage1::start_with(settings)?.publish_now(&["deleted"], PATIENCE);
    assert_eq!(answers, [Answer::PublishedOrNotFound]);
    Ok(())
}

fn status(client: &mut Client, event_id: &str) -> Result<Option<String>> {
    let row = client.query_opt("select status::text from event_outbox where event_id = $1", &[&event_id])?;
    Ok(row.map(|row| row.get(0)))
}

fn wait_until(what: &str, mut condition: impl FnMut() -> Result<bool>) -> Result<()> {
    let deadline = Instant::now() + PATIENCE;
    while !condition()? {
        if Instant::now() > deadline {
            return Err(format!("waited in vain until {what}").into());
        }
        thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}
