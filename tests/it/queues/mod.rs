//! `[[queue]]`, and each command that reads it (`docs/queues.md`).

mod alert;
mod audit;
mod declare;
mod give_up;

use serde_json::Value;

use crate::audit::shop::Shop;
use crate::harness::{Database, Servers};
use crate::world::{outboxd_on, temp_path};

/// A shop with two consumers: `billing` is bound for `order.#`, and a route sends `pin` straight to `mailer`. The broker
/// has both queues, under names of their own. Tests write published events into the table, so the queues stay empty.
struct Consumers {
    shop: Shop,
    billing: String,
    mailer: String,
}

impl Consumers {
    fn new() -> Consumers {
        let shop = Shop::new();
        let consumers = Consumers { billing: shop.queue.clone(), mailer: shop.world.queue(), shop };
        consumers.configure("", "");
        consumers
    }

    /// Writes the configuration, with further text for billing's binding, and further keys for the mailer's queue.
    fn configure(&self, of_binding: &str, of_mailer: &str) {
        let Consumers { shop, billing, mailer } = self;
        shop.world.configure(&format!(
            "[[route]]\nevent_type = 'pin'\nexchange = ''\nrouting_key = '{mailer}'
             [[route]]\nevent_type = '*'\nexchange = 'amq.topic'
             [[queue]]\nname = '{billing}'\nconsumer = 'billing'\ndeclare = false
             bindings = [{{ exchange = 'amq.topic', routing_key = 'order.#' {of_binding} }}]
             [[queue]]\nname = '{mailer}'\nconsumer = 'mailer'\ndeclare = false\n{of_mailer}"
        ));
    }

    /// Writes an event that was published `minutes` ago, and that these consumers have handled at once.
    fn publish(&mut self, event_id: &str, event_type: &str, minutes: u32, handled_by: &[&str]) {
        let time = format!("now() - interval '{minutes} minutes'");
        self.shop.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, status, created_at, published_at)
             values ('{event_id}', '{event_type}', '{{}}', 'PUBLISHED', {time}, {time});
             insert into event_inbox select unnest(array{}::text[]), '{event_id}', {time}",
            format!("{handled_by:?}").replace('"', "'")
        ));
    }

    /// Moves the mailer's inbox to a database of its own. Returns that database, and the file with its URL.
    fn with_own_database(&self) -> (Database, tempfile::TempPath) {
        let database = Servers::shared().database();
        assert_eq!(outboxd_on(&database.url, &["init", "--inbox"]).code, Some(0));
        let file = temp_path();
        std::fs::write(&file, &database.url).unwrap();
        self.configure("", &format!("inbox_url_file = {file:?}"));
        (database, file)
    }

    /// Expects `alerts` to raise exactly these alerts, each written as its item and, if it has a queue, that queue's consumer.
    #[track_caller]
    fn assert_alerts(&self, flags: &str, expected: &[&str]) {
        let code = if expected.is_empty() { 0 } else { 75 };
        let json = self.shop.json(code, &format!("outboxd alerts {flags}"), serde_json::json!({}));
        let named = |alert: &Value| {
            let words =
                format!("{} {}", alert["item"].as_str().unwrap(), alert["queue"].as_str().unwrap_or(""));
            words.replace(&self.billing, "billing").replace(&self.mailer, "mailer").trim().to_owned()
        };
        assert_eq!(Vec::from_iter(json["alerts"].as_array().unwrap().iter().map(named)), expected, "{json}");
    }
}
