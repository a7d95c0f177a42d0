//! What the manual tells an application to do: configure every part with one `Settings`, and publish before it stops.

use std::sync::mpsc;
use std::time::Duration;

use outboxd::outbox::{self, Audit, Initialised};
use outboxd::policy::Settlement;
use outboxd::relay::{Happening, Plan, Stopped, preview_with};
use outboxd::{NewEvent, Outbox, Relay, inbox};

use crate::harness::Servers;
use crate::world::{DEADLINE, World};

const ROUTES: &str = r#"
    [[route]]
    event_type = "order.*"
    exchange = "orders"
    routing_key = "{ordering_key}.{event_type}"

    [[queue]]
    name = "billing"
    bindings = [{ exchange = "orders", routing_key = "eu.#" }]
"#;

/// Returns the row ids of the events that the consumer `billing` has missed.
fn missing_rows(mut outbox: Outbox) -> outboxd::Result<Vec<i64>> {
    let mut rows = Vec::new();
    outbox.audit(&Audit::new("billing"), |missing, _| {
        rows.extend(missing.iter().map(|event| event.id));
        true
    })?;
    Ok(rows)
}

#[test]
fn an_outbox_made_from_settings_audits_by_the_configured_routes() {
    let mut world = World::new();
    world.sql(inbox::schema_sql());
    let history = "
        insert into event_outbox (event_id, event_type, payload, ordering_key, status, created_at, published_at)
        select 'e' || n, 'order.paid', '{}', case when n = 3 then 'us' else 'eu' end, 'PUBLISHED',
            now() - (20 - n) * interval '1 hour', now() - (20 - n) * interval '1 hour'
        from generate_series(1, 3) as n;
        insert into event_inbox select 'billing', event_id, published_at from event_outbox where id = 1";
    world.sql(history);
    let settings = world.builder().toml(ROUTES).unwrap().build().unwrap();

    assert_eq!(missing_rows(Outbox::with(&settings)).unwrap(), [2]);
    assert_eq!(
        missing_rows(Outbox::with(&world.settings())).unwrap_err().kind(),
        outboxd::error::Kind::Configuration
    );
}

#[test]
fn an_audit_reads_the_inbox_in_the_database_of_other_settings() {
    let (mut world, mut consumer) = (World::new(), World::new());
    let row = world.insert_with("order.paid", "{}", "status, published_at", "'PUBLISHED', now()");
    inbox::init_with(&consumer.settings()).unwrap();
    consumer.sql(&format!("insert into event_inbox values ('billing', '{}')", world.row(row).event_id));
    let mut audit = Audit::new("billing").with_inbox(&consumer.settings());
    audit.routing_keys.push("#".into());
    assert_eq!(Outbox::with(&world.settings()).audit(&audit, |_, _| true).unwrap().handled, 1);
}

#[test]
fn init_and_the_preview_use_the_table_and_the_routes_of_the_settings() {
    let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
    let builder = world.builder().table("shop_outbox").min_age(Duration::ZERO);
    let settings = builder.toml(ROUTES).unwrap().build().unwrap();

    assert_eq!(outbox::init_with(&settings).unwrap(), Initialised::Created);
    assert_eq!(outbox::init_with(&settings).unwrap(), Initialised::Unchanged);
    // The table lacks only the trigger.
    assert_eq!(outbox::init_notify_with(&settings).unwrap(), Initialised::Completed);

    let insert = "insert into shop_outbox (event_id, event_type, payload, ordering_key) \
        values ('e1', 'order.paid', '{}', 'eu')";
    world.sql(insert);
    let (preview, findings) = preview_with(&settings, 10).unwrap();
    let plans = Vec::from_iter(preview.events.into_iter().map(|event| event.plan));
    assert_eq!(plans, [Plan::Publish { exchange: "orders".into(), routing_key: "eu.order.paid".into() }]);
    assert!(findings.is_empty(), "{findings:?}");
}

#[test]
fn an_event_that_the_observer_saw_confirmed_is_marked_published_by_the_time_stop_returns() {
    let mut world = World::new();
    let queue = world.queue();
    let settings = world.builder().min_age(Duration::ZERO).build().unwrap();
    let (sender, published) = mpsc::channel();
    let relay = Relay::with(settings).observed_by(move |happening| {
        if let Happening::Decided { event, settlement: Settlement::Published(_) } = happening {
            let _ = sender.send(event.event_id.clone());
        }
    });
    let relay = relay.spawn().unwrap();

    let mut tx = world.client.transaction().unwrap();
    let event_id = outboxd::append(&mut tx, &NewEvent::new(&queue)).unwrap();
    tx.commit().unwrap();
    relay.nudge();
    assert_eq!(published.recv_timeout(DEADLINE).unwrap(), event_id);
    let stopped = relay.stop(DEADLINE);

    assert!(matches!(stopped, Stopped::Ended(total) if total.published == 1), "{stopped:?}");
    assert_eq!(world.published(), 1);
    assert_eq!(world.arrivals(&queue), [event_id]);
}
