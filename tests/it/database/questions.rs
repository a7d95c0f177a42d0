//! The questions of a command share transactions. That must neither spoil an answer, nor hold up the application.

use std::io::Read;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use outboxd::outbox::{Filter, Outbox, Skip};
use outboxd::replay::Replay;
use outboxd::testing::questions::together;

use crate::harness::{Pooler, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World};

const COUNT: &str = "select count(*)::text from event_outbox";

/// This statement fails at once if another session has any lock on the table.
const LOCK: &str = "begin; lock table event_outbox nowait; commit";

#[test]
fn a_question_that_is_denied_or_times_out_spoils_no_later_one() {
    let mut world = World::new();
    world.insert_many("any", 3);
    world.sql("create table forbidden (); create table locked (); grant select on locked to public");
    world.database.url = world.create_role("select").url;
    world.sql("begin; lock table locked");

    together(&mut Outbox::with(&world.settings()), |questions| {
        let session = "select pg_backend_pid()::text";
        let first_session = questions.ask(session);
        let denied = "select count(*)::text from forbidden";
        for (statement, state) in [(denied, "42501"), ("select count(*)::text from locked", "55P03")] {
            assert_eq!(questions.ask(statement), Err(state.into()));
            assert_eq!(questions.ask(COUNT), Ok("3".into()));
        }

        assert_eq!(questions.ask_ignoring_errors(denied), Ok(String::new()));
        assert_eq!(questions.ask(COUNT), Ok("3".into()));
        assert_eq!(questions.ask("select current_setting('lock_timeout')"), Ok("2s".into()));

        assert_eq!(questions.ask_ignoring_errors(denied), Ok(String::new()));
        assert_eq!(questions.ask_fact(session), first_session);
    });
}

#[test]
fn a_question_cannot_write() {
    let mut world = World::new();
    world.insert_many("any", 1);
    let delete = "delete from event_outbox returning event_id::text";
    let answer = together(&mut Outbox::with(&world.settings()), |questions| questions.ask(delete));
    assert_eq!(answer, Err("25006".into()));
}

#[test]
fn a_long_run_of_questions_lets_a_waiting_migration_through() {
    let world = World::new();
    let mut migrator = world.database.connect();
    together(&mut Outbox::with(&world.settings()), |questions| {
        assert_eq!(questions.ask(COUNT), Ok("0".into()));
        let migration =
            thread::spawn(move || migrator.batch_execute("alter table event_outbox add note text"));
        let slow_question = "select (count(*) > 0)::text from pg_sleep(0.6), pg_locks \
            where relation = 'event_outbox'::regclass and not granted \
                and database = (select oid from pg_database where datname = current_database())";
        let began = Instant::now();
        while !migration.is_finished() && questions.ask(slow_question) != Ok("true".into()) {
            assert!(began.elapsed() < DEADLINE, "the migration has not begun");
        }
        // The next question may time out behind the migration, but cannot overtake it.
        assert_ne!(questions.ask("select count(note)::text from event_outbox"), Err("42703".into()));
        migration.join().unwrap().unwrap();
    });
}

#[test]
fn a_command_whose_reader_blocks_holds_no_transaction_and_no_lock() {
    let mut world = World::new();
    // Only a finished event is shown without a transaction that tries the row's lock.
    let id = world.insert_with("any", &format!("\"{}\"", "x".repeat(1 << 20)), "status", "'PUBLISHED'");
    let mut show = Command::new(OUTBOXD)
        .args(["show", &id.to_string(), "--payload"])
        .env_clear()
        .envs(world.env())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut output = show.stdout.take().unwrap();
    output.read_exact(&mut [0]).unwrap();

    let is_idle = "select from pg_stat_activity \
        where datname = current_database() and application_name = 'outboxd' and state = 'idle'";
    wait_until("the command's session is idle", DEADLINE, || {
        (world.client.execute(is_idle, &[]).unwrap() == 1).then_some(())
    });
    world.sql(LOCK);

    assert!(show.try_wait().unwrap().is_none(), "the command has not blocked");
    assert!(std::io::copy(&mut output, &mut std::io::sink()).unwrap() > 1 << 20);
    assert!(show.wait().unwrap().success());
}

#[test]
fn a_library_call_leaves_no_lock_and_the_next_call_sees_a_new_event() {
    let mut world = World::new();
    // Autovacuum would lock the table too.
    world.sql("alter table event_outbox set (autovacuum_enabled = false)");
    let mut outbox = Outbox::with(&world.builder().min_age(Duration::ZERO).build().unwrap());
    for events in 0..10 {
        assert_eq!(outbox.backlog().unwrap().due, events);
        world.sql(LOCK);
        world.insert_with("any", "{}", "created_at", "clock_timestamp()");
    }

    let skip = Skip { filter: Filter::default(), head_only: false, reason: None, limit: None, dry_run: true };
    let panicked = catch_unwind(AssertUnwindSafe(|| outbox.skip(&skip, |_| panic!("the callback fails"))));
    assert!(panicked.is_err());
    assert_eq!(outbox.backlog().unwrap().due, 10);
    world.sql(LOCK);
}

#[test]
fn a_long_run_of_questions_lets_the_other_clients_of_a_pooler_through() {
    let pooler = Pooler::to(super::port(&Servers::shared().database().url), &["default_pool_size = 1"]);
    let mut world = World::new();
    world.database.url = pooler.url(&world.database.name);
    let mut other = world.database.connect();
    together(&mut Outbox::with(&world.settings()), |questions| {
        assert_eq!(questions.ask(COUNT), Ok("0".into()));
        let query = thread::spawn(move || other.batch_execute("select"));
        let began = Instant::now();
        while !query.is_finished() {
            assert!(began.elapsed() < DEADLINE, "the other client has not had its turn");
            assert_eq!(questions.ask("select count(*)::text from pg_sleep(0.3)"), Ok("1".into()));
        }
        query.join().unwrap().unwrap();
    });
}

/// The shared id appears only when the event is published, so the warning shows that the search came afterwards.
#[test]
fn once_sends_its_events_before_it_searches_the_backlog_for_shared_ids() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 1);
    world.sql(
        "alter table event_outbox drop constraint event_outbox_pkey;
         create index on event_outbox (id);
         create function share_an_id() returns trigger language plpgsql as $$ begin
             insert into event_outbox (id, event_id, event_type, payload, status)
             overriding system value values (900, 'a', 'any', '{}', 'DEAD'), (900, 'b', 'any', '{}', 'DEAD');
             return null;
         end $$;
         create trigger share_an_id after update on event_outbox
         for each row when (new.status = 'PUBLISHED') execute function share_an_id()",
    );
    let output = world.once(&[], 0);
    assert!(
        output.stdout.contains("published 1") && output.stderr.contains("share the id 900"),
        "{output:?}"
    );
}

#[test]
fn a_replay_holds_no_lock_while_it_waits_or_after_its_end() {
    let mut world = World::new();
    world.sql("alter table event_outbox set (autovacuum_enabled = false)");
    world.insert_many("any", 3);
    world.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
    let settings = world.builder().set("window", 1).build().unwrap();
    for dry_run in [true, false] {
        let mut replay = Replay::to(world.queue());
        replay.dry_run = dry_run;
        let replayed = replay.run_with(&settings, |_| {
            world
                .client
                .batch_execute("begin; set local lock_timeout = '5s'; lock table event_outbox; commit")
                .is_ok()
        });
        assert_eq!(replayed.map(|it| (it.sent, it.stopped)), Ok((3, None)));

        replay.allow_nonempty = true;
        replay.run_with(&settings, |_| true).unwrap();
        world.sql(LOCK);
    }
}

/// A pooler closes its server session if a client exits within a transaction.
#[test]
fn the_commands_work_behind_a_pool_of_one_and_leave_no_transaction_and_no_setting_behind() {
    let pooler = Pooler::to(super::port(&Servers::shared().database().url), &["default_pool_size = 1"]);
    let mut world = World::new();
    world.database.url = pooler.url(&world.database.name);
    let queue = world.queue();
    let id = world
        .insert_with(&queue, "{}", "ordering_key, created_at", "'k', now() - interval '1 hour'")
        .to_string();
    world.insert_many(&queue, 20);

    let mut client = world.database.connect();
    let mut session = || {
        let describe = "select pg_backend_pid() || ' ' || string_agg(name || '=' || setting, ' ' order by name) \
            from pg_settings where name <> 'application_name'";
        let messages = client.simple_query(describe).unwrap();
        messages.iter().find_map(|message| match message {
            postgres::SimpleQueryMessage::Row(row) => row.get(0).map(String::from),
            _ => None,
        })
    };
    let before = session().unwrap();

    let commands: [(&[&str], &str); 10] = [
        (&["list"], "WAITING"),
        (&["show", &id], "no relay is seen"),
        (&["status"], "21"),
        (&["once", "--dry-run"], &queue),
        (&["skip", "--id", &id], "skipped 1"),
        (&["retry", "--id", &id], "retried 1"),
        (&["once"], "published 21"),
        (&["once"], "0 due"),
        (&["alerts"], ""),
        (&["purge", "--older-than", "0s"], "21 events"),
    ];
    for (arguments, printed) in commands {
        let output = world.outboxd(&[arguments, &["--time-zone", "Asia/Tokyo"]].concat());
        assert!(output.code == Some(0) && output.stdout.contains(printed), "{output:?}");
        assert_eq!(session().as_ref(), Some(&before), "{arguments:?}");
    }
}
