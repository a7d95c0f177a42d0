//! `docs/sources.md`: rows of an application's own table become events.

mod adopt;
mod backlog;
mod concurrency;
mod events;
mod listing;
mod marking;
mod migrating;
mod newest;
mod prepared;
mod recipes;
mod refusals;
mod reminders;
mod reports;
mod rounds;
mod stuck;
mod tables;
mod turns;

use std::ops::{Deref, DerefMut};

use crate::harness::{Proc, wait_until};
use crate::world::{DEADLINE, World};

const TABLE: &str =
    "(id serial primary key, key text, body text, extra text default '1', sent bool not null default false)";

const RUN: [&str; 2] = ["--interval", "50ms"];

/// A world with the table `app`, whose events go to one queue.
struct App {
    world: World,
    queue: String,
}

impl App {
    fn new(changes: &[(&str, &str)]) -> Self {
        Self::on(World::new(), changes)
    }

    fn on(world: World, changes: &[(&str, &str)]) -> Self {
        let mut app = Self { queue: world.queue(), world };
        app.sql(&format!("create table app {TABLE}"));
        app.configure(&app.source(changes));
        app
    }

    fn source(&self, changes: &[(&str, &str)]) -> String {
        let event_type = format!("'{}'", self.queue);
        let usual = [
            ("table", "app"),
            ("pending", "not sent"),
            ("done", "sent = true"),
            ("order_by", "id"),
            ("ordering_key", "key"),
            ("event_type", &event_type),
            ("payload", "body"),
        ];
        let all = usual.iter().filter(|it| changes.iter().all(|change| change.0 != it.0)).chain(changes);
        all.fold("[[source]]\n".into(), |text, (key, sql)| format!("{text}{key} = {sql:?}\n"))
    }

    fn number(&mut self, sql: &str) -> i64 {
        self.client.query_one(sql, &[]).unwrap().get(0)
    }

    fn pending(&mut self) -> i64 {
        self.number("select count(*) from app where not sent")
    }

    /// Takes the payloads that have arrived, in their order.
    fn bodies(&self) -> Vec<String> {
        self.broker.drain_ready(&self.queue).iter().map(|it| it.text().into()).collect()
    }

    fn sorted_bodies(&self) -> Vec<String> {
        let mut bodies = self.bodies();
        bodies.sort();
        bodies
    }

    fn await_published(&mut self, count: i64, relay: &Proc) {
        wait_until(&format!("{count} are published:\n{relay}"), DEADLINE, || {
            (self.published() >= count).then_some(())
        });
    }

    /// Waits until the query returns true.
    fn await_true(&mut self, sql: &str, relay: &Proc) {
        wait_until(&format!("{sql}:\n{relay}"), DEADLINE, || {
            self.client.query_one(sql, &[]).unwrap().get::<_, bool>(0).then_some(())
        });
    }
}

impl Deref for App {
    type Target = World;

    fn deref(&self) -> &World {
        &self.world
    }
}

impl DerefMut for App {
    fn deref_mut(&mut self) -> &mut World {
        &mut self.world
    }
}

#[track_caller]
fn says(text: &str, parts: &[&str]) {
    assert!(parts.iter().all(|it| text.contains(it)), "not all of {parts:?} in: {text}");
}
