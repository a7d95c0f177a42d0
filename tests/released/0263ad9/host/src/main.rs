//! A host of outboxd at 0263ad9, frozen. It uses the names that are new in that release, and configures every part of the
//! library with one `Settings`. It compiles, exits with 0, and leaves the messages of `messages.json` in the queue.
//!
//! `DATABASE_URL` names an empty database, and `AMQP_URL` a broker with the empty queue `billing`.
#![deny(deprecated)]

use std::time::{Duration, Instant};

use outboxd::config::{Group, Source, SETTINGS};
use outboxd::outbox::{self, Audit, Initialised, Missing, OldSnapshot, ServerInfo};
use outboxd::postgres::{Client, NoTls};
use outboxd::relay::{self, Answer, Finding, Plan, Preview, State, Stop, WakeUp};
use outboxd::{inbox, Config, Error, NewEvent, Outbox, Relay, Result, Settings, Stage1};
use serde_json::json;

/// The crate's `Result` takes another error type as its second parameter.
type Checked<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// The limit of every wait. Only a failure reaches it.
const PATIENCE: Duration = Duration::from_secs(45);

const ROUTES: &str = r#"
[[route]]
event_type = "order.*"
exchange = ""
routing_key = "billing"
content_type = ""
"#;

fn main() -> Checked {
    let database_url = std::env::var("DATABASE_URL")?;
    let mut config = Config::new(&database_url, &std::env::var("AMQP_URL")?)?;
    config.database.open_timeout = PATIENCE;
    config.broker.open_timeout = PATIENCE;
    let builder = config.clone().builder().set("min_age", "0s").set("publish_timeout", "45s");
    let settings: Settings = builder.set("claim_max_idle", "5m").toml(ROUTES)?.build()?;
    let mut client = Client::connect(&database_url, NoTls)?;

    creates_the_table(&settings)?;
    inbox::init(&config.database)?;
    describes_the_server_and_the_settings(&Settings::from(config.clone()))?;
    publishes_at_once(&settings, &mut client)?;
    wakes_up_and_previews(&settings, &mut client)?;
    audits_by_its_routes(&settings)?;
    previews_a_source(config, &mut client)?;
    println!("the host of 0263ad9 works");
    Ok(())
}

fn paid(event_id: &str) -> NewEvent {
    NewEvent::new("order.paid").payload(json!({ "order": 7 })).ordering_key("order-7").event_id(event_id)
}

fn creates_the_table(settings: &Settings) -> Result<()> {
    let missing: Error = relay::preview_with(settings, 1).unwrap_err();
    assert!(missing.to_string().contains("event_outbox"), "{missing}");
    assert_eq!(outbox::init_with(settings)?, Initialised::Created);
    outbox::init_notify_with(settings)?;
    assert_eq!(outbox::init_with(settings)?, Initialised::Unchanged);
    Ok(())
}

fn describes_the_server_and_the_settings(settings: &Settings) -> Result<()> {
    let mut outbox = Outbox::with(settings);
    let ServerInfo { version, read_only } = outbox.server()?;
    assert!(!version.is_empty() && !read_only);
    let a_year = Duration::from_secs(365 * 24 * 3600);
    let snapshots: Vec<OldSnapshot> = outbox.old_snapshots(a_year, 1_000_000_000)?;
    assert_eq!(snapshots, []);
    let database_url = SETTINGS.iter().find(|setting| setting.name == "database_url");
    assert_eq!(database_url.map(|setting| setting.group), Some(Group::Servers));
    Ok(())
}

fn publishes_at_once(settings: &Settings, client: &mut Client) -> Checked {
    let stage1 = Stage1::start_with(settings.clone())?;
    let mut tx = client.transaction()?;
    let event_id = outboxd::append(&mut tx, &paid("handled"))?;
    assert!(inbox::first_time(&mut tx, "billing", &event_id)?);
    tx.commit()?;
    assert_eq!(stage1.publish_now(&[event_id], PATIENCE), [Answer::Published]);

    // The answer comes before the row is marked.
    let deadline = Instant::now() + PATIENCE;
    while client.query("select from event_outbox where status = 'PUBLISHED'", &[])?.is_empty() {
        assert!(Instant::now() < deadline, "the row is not marked");
        std::thread::sleep(Duration::from_millis(10));
    }
    Ok(())
}

fn wakes_up_and_previews(settings: &Settings, client: &mut Client) -> Checked {
    let stop = Stop::new();
    let _wake_up = WakeUp::start_with(settings, &stop)?;
    let mut tx = client.transaction()?;
    outboxd::append(&mut tx, &paid("missed"))?;
    tx.commit()?;
    // A listener nudges for each commit, and when it begins to listen.
    assert!(stop.wait_for_nudge(Instant::now() + PATIENCE));

    let (preview, findings): (Preview, Vec<Finding>) = relay::preview_with(settings, 10)?;
    let plans = Vec::from_iter(preview.events.into_iter().map(|event| event.plan));
    assert_eq!(plans, [Plan::Publish { exchange: String::new(), routing_key: "billing".into() }]);
    assert_eq!(findings, []);

    let mut relay = Relay::with(settings.clone());
    assert_eq!(relay.drain(&stop, PATIENCE).tally.published, 1);
    relay.close();
    Ok(())
}

/// Only an outbox that knows the routes finds events by this routing key.
fn audits_by_its_routes(settings: &Settings) -> Result<()> {
    let mut audit = Audit::new("billing");
    audit.grace = Duration::ZERO;
    audit.routing_keys = vec!["billing".into()];
    let mut event_ids = Vec::new();
    Outbox::with(settings).audit(&audit, |missing: &[Missing], _| {
        event_ids.extend(missing.iter().map(|event| event.event_id.clone()));
        true
    })?;
    assert_eq!(event_ids, ["missed"]);
    Ok(())
}

fn previews_a_source(config: Config, client: &mut Client) -> Checked {
    let source = Source::new("own_outbox")
        .set("pending", "true")
        .set("done", "delete")
        .set("event_type", "'order.paid'")
        .set("payload", "content");
    let settings = config.builder().source(source).build()?;
    let (_, findings) = relay::preview_with(&settings, 10)?;
    assert!(findings.iter().any(|finding| matches!(finding.state, State::Error(_))), "{findings:?}");

    client.batch_execute("create table own_outbox (content text); insert into own_outbox values ('7')")?;
    let (preview, _) = relay::preview_with(&settings, 10)?;
    let events = Vec::from_iter(preview.events.iter().map(|event| (event.id, event.event_type.as_str())));
    assert_eq!(events, [(0, "order.paid")]);
    Ok(())
}
