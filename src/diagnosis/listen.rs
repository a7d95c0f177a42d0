//! With `listen`: checks the trigger, and that a NOTIFY from another session arrives.

use std::time::{Duration, Instant};

use crate::outbox::Listener;
use crate::settings::Settings;
use crate::shell;
use crate::text;

use crate::finding::Finding;

/// How long a message may take.
const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// The payload of the test notification.
const TEST: &str = "outboxd check";

pub(super) fn look(Settings { database, listen_url, .. }: &Settings) -> Vec<Finding> {
    let mut listener = Listener::new(database, listen_url.as_ref());
    let told = match listener.open() {
        Ok(told) => told,
        Err(error) => return vec![Finding::of("notify", &error)],
    };
    let trigger = match told {
        true => Finding::ok("trigger", "sends a NOTIFY for each statement that writes events"),
        false => Finding::warning(
            "trigger",
            "the table has no NOTIFY trigger: events wait for the next poll, unless their writer notifies",
            format!("make it with: {}", shell::outboxd("init --notify", &database.table)),
        ),
    };
    let heard = hear(&mut listener);
    listener.close();
    vec![trigger, heard]
}

fn hear(listener: &mut Listener) -> Finding {
    let began = Instant::now();
    if let Err(error) = listener.tell(TEST) {
        return Finding::of("notify", &error);
    }
    while let Some(left) = HEARD_WITHIN.checked_sub(began.elapsed()) {
        match listener.wait(left) {
            Ok(heard) if heard.iter().any(|it| it == TEST) => {
                let took = text::duration(began.elapsed());
                return Finding::ok(
                    "notify",
                    format!("a message on {} was heard after {took}", listener.channel()),
                );
            }
            Ok(_) => {}
            Err(error) => return Finding::of("notify", &error),
        }
    }
    Finding::warning(
        "notify",
        format!(
            "a message on {} was not heard within {HEARD_WITHIN:?}: events wait for the next poll",
            listener.channel()
        ),
        "is a transaction pooler in between? set listen_url to an address that leads to the server directly",
    )
}
