//! An alarm that stays red hides the next problem. So each test raises an alert, and then does what its line says,
//! until the alert is gone. `queues.rs` and `servers.rs` do the same for their alerts.

use super::sources::with_source;
use super::{assert_alerts, assert_printed, assert_quiet, run, write};
use crate::harness::unique;
use crate::world::{World, run_in_shell};

const LAST_WEEK: &str = "now() - interval '7 days'";

/// Expects only this alert. Returns its line.
#[track_caller]
fn raised(world: &World, item: &str) -> String {
    assert_printed(world, &[], 75, &[item])
}

/// Runs the command in `text` that begins with `outboxd {start}`, and returns what it prints.
#[track_caller]
fn follow(world: &World, text: &str, start: &str) -> String {
    let command =
        &text[text.find(&format!("outboxd {start}")).unwrap_or_else(|| panic!("{start} in {text}"))..];
    let output = run_in_shell(command.split([';', '\n']).next().unwrap(), &world.env());
    assert_eq!(output.code, Some(0), "{output:?}");
    output.stdout
}

#[test]
fn due_ends_when_a_relay_runs() {
    let mut world = World::new();
    world.insert(&world.queue(), "{}");
    assert!(follow(&world, &raised(&world, "due"), "show").contains("no relay is seen"));
    world.once(&[], 0);
    assert_quiet(&world, &[]);
}

#[test]
fn expired_ends_with_a_skip_that_changes_only_the_last_error() {
    let mut world = World::new();
    let expire = |world: &mut World, id: &str| {
        world.sql(&format!(
            "insert into event_outbox (event_id, event_type, payload, expired_at) values ('{id}', 't', '{{}}', now())"
        ));
        world.once(&[], 0);
    };
    let column = |world: &mut World, value: &str| -> Vec<String> {
        let sql = format!("select array_agg(({value})::text order by id) from event_outbox as outbox");
        world.client.query_one(&sql, &[]).unwrap().get(0)
    };
    let skipped = |world: &World, arguments: &[&str]| {
        let output = world.outboxd(&[&["skip"], arguments].concat());
        assert_eq!(output.code, Some(0), "{output:?}");
        output.stdout.lines().next().unwrap().to_owned()
    };
    for id in ["named", "cancelled", "other"] {
        expire(&mut world, id);
    }
    world.sql("select outbox_cancel('cancelled')");
    let before = column(&mut world, "to_jsonb(outbox) - 'last_error'");

    assert_eq!(skipped(&world, &["--all"]), "skipped 0 events");
    assert_eq!(skipped(&world, &["named", "cancelled", "--reason", "seen"]), "skipped 1 event");
    assert_eq!(skipped(&world, &["named"]), "skipped 0 events");
    let alert = raised(&world, "expired");
    assert!(follow(&world, &alert, "list").contains("EXPIRED"));
    assert!(
        alert.contains("1 event has expired") && follow(&world, &alert, "skip").contains("skipped 1 event")
    );
    assert_quiet(&world, &[]);

    assert_eq!(column(&mut world, "to_jsonb(outbox) - 'last_error'"), before);
    let marks = column(&mut world, "split_part(last_error, '; was: expired_at passed', 1)");
    assert_eq!(marks, ["skipped by hand: seen", "cancelled by the application", "skipped by hand"]);
    world.sql("drop index event_outbox_expired");
    assert_quiet(&world, &[]);
    expire(&mut world, "next");
    assert_alerts(&world, &[], 75, &["expired"]);
}

#[test]
fn unknown_status_ends_when_the_status_is_corrected() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter status drop not null");
    write(&mut world, 1, "status", "null");
    assert!(follow(&world, &raised(&world, "unknown_status"), "show").contains("set its status to WAITING"));
    world.sql("update event_outbox set status = 'WAITING'");
    assert_quiet(&world, &[]);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn dead_ends_with_a_retry_or_a_skip() {
        let mut world = World::new();
        for command in ["retry", "skip"] {
            write(&mut world, 2, "status, created_at", &format!("'DEAD', {LAST_WEEK}"));
            follow(&world, &raised(&world, "dead"), command);
            assert_quiet(&world, &[]);
        }
    }

    #[test]
    fn an_ignored_alert_hides_no_other_and_check_names_it() {
        let mut world = World::new();
        let check = |world: &World| world.outboxd(&["check", "--config", world.config_path()]).stdout;
        world.configure("alert_ignore = ['due', 'expired']");
        assert!(check(&world).contains("switches off these alerts: due, expired"));
        world.insert("t", "{}");
        write(&mut world, 1, "status", "'DEAD'");
        assert_alerts(&world, &[], 75, &["dead"]);
        for name in ["expird", "broker"] {
            world.configure(&format!("alert_ignore = ['{name}']"));
            let output = run(&world, &[]);
            assert!(output.code == Some(78) && output.stderr.contains("held_back, expired"), "{output:?}");
        }
        world.configure("alerts_ignore = ['dead']");
        assert!(run(&world, &[]).stderr.contains("did you mean alert_ignore?"));
        world.configure("routes = []");
        assert!(run(&world, &[]).stderr.contains("write [[route]] above each route"));
    }

    #[test]
    fn future_ends_when_the_events_are_corrected_or_skipped() {
        let mut world = World::new();
        write(
            &mut world,
            2,
            "created_at, available_at",
            "now() + interval '9 hours', now() + interval '9 hours'",
        );
        follow(&world, &raised(&world, "future"), "show");
        world.sql("update event_outbox set created_at = now(), available_at = now() where id = 1");
        assert_eq!(world.outboxd(&["skip", "row:2"]).code, Some(0));
        assert_quiet(&world, &[]);
    }

    #[test]
    fn read_only_is_about_the_whole_database_and_ends_when_the_parameter_is_reset() {
        let mut world = World::new();
        let (name, role) = (world.database.name.clone(), world.create_role("select, update"));
        let owner = std::mem::replace(&mut world.database.url, role.url);
        world.sql(&format!("alter role {} set default_transaction_read_only = on", role.name));
        assert_quiet(&world, &[]);

        world.database.url = owner;
        world.sql(&format!("alter database {name} set default_transaction_read_only = on"));
        assert!(raised(&world, "read_only").starts_with("the database is read-only by default"));

        // A site may make its database read-only for people, and writable for the roles of its programs.
        let program = world.create_role("select, update");
        world.sql(&format!("alter role {} set default_transaction_read_only = off", program.name));
        let owner = std::mem::replace(&mut world.database.url, program.url);
        assert_quiet(&world, &[]);

        world.database.url = owner;
        world.sql(&format!("alter database {name} reset default_transaction_read_only"));
        assert_quiet(&world, &[]);
    }

    #[test]
    fn source_ends_when_the_stuck_row_is_corrected_and_source_late_when_a_relay_runs() {
        let mut world = with_source("not is_sent");
        world.sql("insert into mails (body, created_at) values (null, now())");
        assert!(raised(&world, "source").contains("payload"));
        world.sql(&format!("update mails set body = '{{}}', created_at = {LAST_WEEK}"));
        assert!(raised(&world, "source_late").contains("only a relay whose configuration"));
        world.once(&["--routing-key", &world.queue()], 0);
        assert_quiet(&world, &[]);
    }

    #[test]
    fn held_back_ends_when_the_scheduled_event_is_skipped() {
        let mut world = World::new();
        let queue = world.queue();
        let reminder =
            world.insert_with(&queue, "{}", "ordering_key, available_at", "'k', now() + interval '30 days'");
        world.insert_with(&queue, "{}", "ordering_key, created_at", &format!("'k', {LAST_WEEK}"));
        let shown = follow(&world, &raised(&world, "held_back"), "show");
        follow(&world, &shown, "skip");
        assert_quiet(&world, &[]);
        world.once(&[], 0);
        assert_eq!((world.row(reminder).status.as_str(), world.published()), ("SKIPPED", 1));
    }

    #[test]
    fn refused_ends_when_the_events_are_retried() {
        let (mut world, queue) = (World::new(), unique("late"));
        world.insert(&queue, "{}");
        for _ in 0..2 {
            world.end_backoff();
            world.once(&["--backoff-base", "10m"], 75);
        }
        let line = raised(&world, "refused");
        assert!(follow(&world, &line, "list").contains("there is no queue"));
        world.broker.declare_queue(&queue, &[]);
        follow(&world, &line, "retry");
        assert_quiet(&world, &[]);
    }

    #[test]
    fn row_security_ends_with_the_statement_in_its_line() {
        let mut world = World::new();
        write(&mut world, 1, "status", "'SKIPPED'");
        world.database.url = world.create_role("select, update").url;
        world.sql(
            "alter table event_outbox enable row level security;
            create policy visible on event_outbox using (event_type = 't')",
        );
        let line = raised(&world, "row_security");
        let statement = &line[line.find("create policy").unwrap_or_else(|| panic!("{line}"))..];
        world.sql(statement.split(';').next().unwrap());
        assert_quiet(&world, &[]);
    }
}
