//! An error in an application's trigger may quote a payload. The relay reports the cause, but never the payload.

use std::sync::{Mutex, PoisonError};

use log::{LevelFilter, Log, Metadata, Record};
use outboxd::relay::{Relay, Stop};

use super::{get, shown};
use crate::world::{DEADLINE, World};

/// No output may contain this text.
const PAYLOAD: &str = "payload-marker";

/// Returns SQL for a trigger that runs `statement` only when a row becomes PUBLISHED, so `last_error` can still be
/// written.
fn dies_of(statement: &str) -> String {
    format!(
        "create table audit (id bigint, payload text constraint short check (length(payload) < 5));
         create function look() returns trigger language plpgsql as $$
             begin {statement}; return new; end $$;
         create trigger look before update on event_outbox for each row when (new.status = 'PUBLISHED')
             execute function look()"
    )
}

/// A logger that records the lines of every crate, as an application's logger might.
struct Everything(Mutex<Vec<String>>);

static EVERYTHING: Everything = Everything(Mutex::new(Vec::new()));

impl Log for Everything {
    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &Record<'_>) {
        // The AMQP client logs the messages that it sends. Applications are warned of that.
        if !record.target().starts_with("amiquip") {
            let line = format!("{}: {}", record.target(), record.args());
            self.0.lock().unwrap_or_else(PoisonError::into_inner).push(line);
        }
    }

    fn flush(&self) {}
}

/// The PostgreSQL client logs each notice from the server at level info.
#[test]
fn a_payload_in_a_trigger_warning_does_not_reach_the_applications_log() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert(&queue, PAYLOAD);
    world.sql(&dies_of("raise warning '%', new.payload"));
    log::set_logger(&EVERYTHING).unwrap();
    log::set_max_level(LevelFilter::Info);
    let mut relay = Relay::with(world.settings());
    let tick = relay.tick(&Stop::new());
    log::set_max_level(LevelFilter::Off);
    assert_eq!(tick.tally.published, 1, "{tick:?}");
    relay.close();
    let lines = EVERYTHING.0.lock().unwrap();
    assert!(!lines.iter().any(|it| it.contains(PAYLOAD)), "{lines:?}");
}

/// These tests run a relay for each kind of error.
mod slow {
    use super::*;

    #[test]
    fn a_trigger_error_is_reported_without_the_payload() {
        let inside = [
            ("perform new.payload::integer", "a value has an invalid format for its type"),
            ("perform ('12' || length(new.payload) || new.payload)::json", "SQLSTATE 22P02"),
            ("perform new.payload::timestamptz", "a date or time is invalid or out of range"),
            // PostgreSQL parses the payload as a name or a query, and quotes it in the error.
            ("perform to_tsquery(new.payload || ' ' || new.payload)", "a trigger or another function failed"),
            ("perform ('\"' || new.payload || '\"')::regclass", "SQLSTATE 42P01"),
            ("perform ('\"' || new.payload || '\"')::regtype", "SQLSTATE 42704"),
            ("execute new.payload", "SQLSTATE 42601"),
            (
                "insert into audit values (new.id, new.payload)",
                "a row of table \\\"audit\\\" violates the check constraint \\\"short\\\"",
            ),
            // A message that the trigger raises itself is shown, because the application chose its text.
            ("raise exception 'not while it is closed' using errcode = '22023'", "not while it is closed"),
            ("raise exception 'not while it is closed'", "not while it is closed"),
        ];
        let inside = inside.map(|(statement, words)| (dies_of(statement), words));
        let condition =
            "new.status = 'PUBLISHED' and to_tsquery(new.payload || ' ' || new.payload) is not null";
        let outside = dies_of("null").replace("new.status = 'PUBLISHED'", condition);
        for (case, (trigger, words)) in inside.into_iter().chain([(outside, "SQLSTATE 42601")]).enumerate() {
            let mut world = World::new();
            let queue = world.queue();
            let id = world.insert(&queue, PAYLOAD);
            world.sql(&trigger);
            let (mut relay, address) = shown(&world, &["-vv"]);
            let line = relay.wait_for_line("a confirmed event's status cannot be written", DEADLINE);
            assert!(line.contains(words), "{trigger}: {line}");
            // `init` cannot create an object that a trigger misses, so the line must not advise it.
            assert!(!line.contains("outboxd init"), "{trigger}: {line}");
            let mut told: Vec<String> =
                ["/", "/metrics", "/readyz"].map(|path| get(address, path).body).into();
            relay.signal("TERM");
            let ended = relay.wait(DEADLINE);
            told.extend([ended.stdout, ended.stderr]);
            let noted = world.row(id).last_error.unwrap_or_default();
            assert!(noted.contains(&words.replace("\\\"", "\"")), "{trigger}: {noted}");
            told.push(noted);
            let shown = id.to_string();
            let commands = [
                &["once", "-vv"][..],
                &["once", "--json"],
                &["list"],
                &["list", "--json"],
                &["show", &shown],
                &["show", "--json", &shown],
                &["status"],
                &["status", "--json"],
                &["check"],
            ];
            // The commands describe an error as the relay does, so two cases are enough for them. The first has the
            // payload in the server's message, and the second in its detail and context.
            for command in commands.into_iter().filter(|_| case < 2) {
                let output = world.outboxd(command);
                assert!(output.code.is_some_and(|code| code != 70), "{command:?}: {output:?}");
                told.extend([output.stdout, output.stderr]);
            }
            for text in told {
                assert!(!text.contains(PAYLOAD), "{trigger}: {text}");
            }
        }
    }
}
