//! `Outbox::retry`, `skip` and `purge` keep to their statuses without the checks of the command line, and also if an
//! event changes while they run.

use std::time::Duration;

use outboxd::config::Pattern;
use outboxd::error::Kind;
use outboxd::outbox::{Changes, Deadline, Filter, Purge, Reference, Retry, Skip, Status};
use outboxd::relay::Reason;
use outboxd::{Outbox, Settings};

use super::{DEAD, EXPIRED, FAILED, PUBLISHED, SKIPPED, WAITING, contents, sending, write};
use crate::world::World;

#[derive(Debug, Clone, Copy)]
enum Command {
    Retry,
    Skip,
    Purge,
}

fn open(url: &str) -> Outbox {
    Outbox::with(&Settings::builder(url, "amqp://localhost").build().unwrap())
}

fn run(url: &str, command: Command, statuses: &[Status], go_on: impl FnMut(&Changes) -> bool) -> Changes {
    try_run(url, command, Filter { statuses: statuses.to_vec(), ..Filter::default() }, go_on).unwrap()
}

fn try_run(
    url: &str,
    command: Command,
    filter: Filter,
    go_on: impl FnMut(&Changes) -> bool,
) -> outboxd::error::Result<Changes> {
    let mut outbox = open(url);
    let (limit, dry_run) = (None, false);
    match command {
        Command::Retry => {
            outbox.retry(&Retry { filter, deadline: Deadline::Keep, rate: None, limit, dry_run }, go_on)
        }
        Command::Skip => outbox.skip(&Skip { filter, head_only: false, reason: None, limit, dry_run }, go_on),
        Command::Purge => {
            let finished_before = Duration::from_secs(600);
            outbox.purge(&Purge { filter, finished_before, limit, after: None, dry_run }, go_on)
        }
    }
}

#[test]
fn a_filter_cannot_make_a_command_take_a_status_that_it_must_leave_alone() {
    let mut world = World::new();
    for kind in [WAITING, FAILED, DEAD, PUBLISHED, EXPIRED, SKIPPED] {
        write(&mut world, kind);
    }
    let before = contents(&mut world);
    for (command, statuses) in [
        (Command::Purge, &[Status::Waiting, Status::Failed][..]),
        (Command::Skip, &[Status::Published, Status::Skipped]),
        (Command::Retry, &[Status::Waiting]),
    ] {
        assert_eq!(run(&world.database.url, command, statuses, |_| true).matched, 0, "{command:?}");
        assert_eq!(contents(&mut world), before, "{command:?}");
    }
}

#[test]
fn a_retry_of_published_events_needs_their_ids_or_a_period_with_a_fixed_end() {
    use outboxd::outbox::{Reference, When};

    let mut world = World::new();
    let rows = [(); 2].map(|()| write(&mut world, PUBLISHED));
    let published = Filter { statuses: vec![Status::Published], ..Filter::default() };
    let since = Filter { published_since: Some(When::At(std::time::UNIX_EPOCH)), ..published.clone() };
    let until = |end| Filter { published_until: Some(end), ..since.clone() };
    let retry = |filter| try_run(&world.database.url, Command::Retry, filter, |_| true);
    for filter in [published.clone(), since.clone(), until(When::Ago(Duration::ZERO))] {
        assert_eq!(retry(filter).unwrap_err().kind(), outboxd::error::Kind::Invalid);
    }
    assert_eq!(retry(Filter { events: vec![Reference::Row(rows[0])], ..published }).unwrap().changed, 1);
    assert_eq!(retry(until(When::At(std::time::SystemTime::now()))).unwrap().changed, 1);
}

/// The row that the command takes first seems to be damaged. The callback for that row runs after the command has found
/// the other row, and before it changes that row.
#[test]
fn a_command_leaves_an_event_that_has_changed_since_the_command_found_it() {
    let mut world = World::new();
    let (damaged, other) = (1, 2);
    world.sql(&format!(
        "create function refuse() returns trigger language plpgsql as $$ begin raise data_corrupted; end $$;
         create trigger refuse before update or delete on event_outbox for each row when (old.id = {damaged})
             execute function refuse()",
    ));
    for (command, kind, change) in [
        (Command::Purge, PUBLISHED, "status = 'FAILED', published_at = null"),
        (Command::Purge, PUBLISHED, "published_at = now()"),
        (Command::Skip, WAITING, "status = 'PUBLISHED'"),
        (Command::Retry, DEAD, "status = 'PUBLISHED'"),
        (Command::Retry, DEAD, "status = 'FAILED', available_at = now()"),
    ] {
        world.sql("truncate event_outbox restart identity");
        write(&mut world, kind);
        write(&mut world, kind);
        let mut expected = None;
        let mut changes = Changes::default();
        let result = try_run(&world.database.url.clone(), command, Filter::default(), |so_far| {
            changes = so_far.clone();
            expected.get_or_insert_with(|| {
                world.sql(&format!("update event_outbox set {change} where id = {other}"));
                contents(&mut world)
            });
            true
        });
        assert_eq!(result.is_ok(), matches!(command, Command::Purge), "{result:?}");
        assert_eq!((changes.matched, changes.changed, changes.kept), (2, 0, 1), "{command:?} after {change}");
        assert_eq!(Some(contents(&mut world)), expected, "{command:?} after {change}");
    }
}

#[test]
fn a_command_leaves_the_events_that_are_written_while_it_runs() {
    let mut world = World::new();
    for (command, kind, status) in
        [(Command::Retry, DEAD, "DEAD"), (Command::Skip, DEAD, "DEAD"), (Command::Purge, SKIPPED, "SKIPPED")]
    {
        world.sql("truncate event_outbox restart identity");
        world.insert_many("t", 1_500);
        world.sql(&format!("update event_outbox set status = '{status}'"));
        let mut later = None;
        let changes = run(&world.database.url.clone(), command, &[], |_| {
            later.get_or_insert_with(|| write(&mut world, kind));
            true
        });
        assert_eq!(
            (changes.changed, world.row(later.unwrap()).status.as_str()),
            (1_500, status),
            "{command:?}"
        );
    }
}

#[test]
fn a_purge_keeps_the_cutoff_of_its_start() {
    let mut world = World::new();
    world.insert_many("t", 1_001);
    world.sql("update event_outbox set status = 'PUBLISHED'");
    let changes = run(&world.database.url.clone(), Command::Purge, &[], |_| {
        world.sql("update event_outbox set published_at = now() - interval '600 seconds'");
        true
    });
    assert_eq!(changes.changed, 1_000);
}

#[test]
fn an_interrupted_skip_has_unblocked_none_of_its_events() {
    let mut world = World::new();
    for limit in [None, Some(2_400)] {
        world.sql("truncate event_outbox restart identity");
        let queue = world.queue();
        world.insert_many(&queue, 2_500);
        world.sql(
            "update event_outbox set ordering_key = id % 50; update event_outbox set status = 'DEAD' where id <= 50",
        );
        let mut outbox = open(&world.database.url);
        let skip = Skip { filter: Filter::default(), head_only: false, reason: None, limit, dry_run: false };
        let changes = outbox.skip(&skip, |so_far| so_far.changed == 0).unwrap();
        assert_eq!((changes.changed, changes.stopped_at.is_some()), (1_000, true));
        world.outboxd(&["once"]);
        assert_eq!((world.published(), world.count("DEAD")), (0, 50));
    }
}

/// The callback stands for the time that the search takes, before the first match and between two batches.
#[test]
fn a_rate_does_not_count_the_time_of_the_search() {
    let mut world = World::new();
    world.insert_many("other", 5_000);
    world.insert_many("wanted", 1_500);
    world.sql("update event_outbox set status = 'DEAD'");
    let mut outbox = open(&world.database.url);
    let filter = Filter { event_types: vec![Pattern::parse("wanted").unwrap()], ..Filter::default() };
    let retry = Retry { filter, deadline: Deadline::Keep, rate: Some(1e6), limit: None, dry_run: false };
    let mark_as_unchanged = "update event_outbox set created_at = now() where status = 'DEAD' and id > 5000";
    let changes = outbox.retry(&retry, |_| world.client.batch_execute(mark_as_unchanged).is_ok()).unwrap();
    let backdated =
        world.client.execute("select from event_outbox where available_at < created_at", &[]).unwrap();
    assert_eq!((changes.changed, backdated), (1_500, 0));
}

#[test]
fn a_callback_stops_a_purge_at_a_kept_row_but_not_at_the_end_of_the_table() {
    let mut world = World::new();
    let [kept, _] = [PUBLISHED; 2].map(|kind| write(&mut world, kind));
    world.sql("create table receipt (event bigint references event_outbox); insert into receipt values (1)");
    let changes = run(&world.database.url, Command::Purge, &[], |_| false);
    assert_eq!((changes.matched, changes.changed, changes.stopped_at), (1, 0, Some(kept)));
    world.sql("drop table receipt");
    let changes = run(&world.database.url, Command::Purge, &[], |_| false);
    assert_eq!((changes.changed, changes.stopped_at), (2, None));
}

/// The progress line and the hints rely on this to bound their search.
#[test]
fn a_callback_stops_the_dry_run_of_a_skip_that_has_found_nothing_yet() {
    let mut world = World::new();
    world.insert_many("t", 5_001);
    let filter = Filter { error: Some("none".into()), ..Filter::default() };
    let skip = Skip { filter, head_only: false, reason: None, limit: Some(1), dry_run: true };
    assert_eq!(open(&world.database.url).skip(&skip, |_| false).unwrap().stopped_at, Some(5_000));
}

#[test]
fn a_skip_keeps_to_its_limit_while_further_events_begin_to_match() {
    let mut world = World::new();
    world.insert_many("t", 2_000);
    world.sql("update event_outbox set status = 'DEAD' where id not between 2 and 400");
    let filter = Filter { statuses: vec![Status::Dead], ..Filter::default() };
    let skip = Skip { filter, head_only: false, reason: None, limit: Some(1_500), dry_run: false };
    let fail_others = "update event_outbox set status = 'DEAD' where status = 'WAITING'";
    open(&world.database.url).skip(&skip, |_| world.client.batch_execute(fail_others).is_ok()).unwrap();
    assert_eq!(world.count("SKIPPED"), 1_500);
}

#[test]
fn a_skip_begins_with_the_events_that_a_relay_would_send_next() {
    let mut world = World::new();
    world.insert_many("t", 1_500);
    let skip =
        Skip { filter: Filter::default(), head_only: false, reason: None, limit: None, dry_run: false };
    open(&world.database.url).skip(&skip, |_| false).unwrap();
    assert_eq!([world.row(1).status, world.row(1_500).status], ["SKIPPED", "WAITING"]);
}

#[test]
fn a_skip_counts_a_blocking_event_that_is_sent_before_its_turn() {
    let mut world = World::new();
    world.insert_many("t", 1_500);
    world.sql("update event_outbox set ordering_key = id, available_at = now() + interval '1 hour'");
    let skip =
        Skip { filter: Filter::default(), head_only: false, reason: None, limit: None, dry_run: false };
    let send = "update event_outbox set status = 'PUBLISHED' where id = 1";
    let error =
        open(&world.database.url).skip(&skip, |_| world.client.batch_execute(send).is_ok()).unwrap_err();
    assert_eq!(
        error.what(),
        "skipped only 1499 of the selected events: 1 locked or changed by another session"
    );
}

#[test]
fn an_interrupted_skip_keeps_a_refused_first_event_whose_back_off_has_ended() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_with("no-such-queue", "{}", "ordering_key, status, fail_count", "'k', 'FAILED', 1");
    world.insert_many(&queue, 1_500);
    world.sql("update event_outbox set ordering_key = 'k'");
    let skip =
        Skip { filter: Filter::default(), head_only: false, reason: None, limit: None, dry_run: false };
    open(&world.database.url).skip(&skip, |so_far| so_far.changed == 0).unwrap();
    world.once(&[], 75);
    assert_eq!((world.count("SKIPPED"), world.published()), (1_000, 0));
}

/// The relay runs after the skip's first change, and sends all that it can.
#[test]
fn a_relay_that_runs_in_the_middle_of_a_skip_sends_only_the_first_events_of_each_key() {
    let mut world = World::new();
    let queue = world.queue();
    world.insert_many(&queue, 1_200);
    world.sql("update event_outbox set ordering_key = id % 20");
    let result = try_run(&world.database.url, Command::Skip, Filter::default(), |so_far| {
        if so_far.changed > 0 {
            world.once(&[], 0);
        }
        true
    });
    let after_a_gap = "select from event_outbox as sent join event_outbox as skipped using (ordering_key)
        where sent.status = 'PUBLISHED' and skipped.status = 'SKIPPED' and skipped.id < sent.id limit 1";
    assert_eq!(world.client.execute(after_a_gap, &[]).unwrap(), 0);
    assert_eq!((world.count("SKIPPED"), world.published()), (1_000, 200));
    assert!(result.unwrap_err().what().contains("200 locked or changed"));
}

#[test]
fn a_retry_or_skip_fails_if_it_leaves_an_event_but_not_if_it_is_repeated() {
    let mut world = World::new();
    for command in [Command::Retry, Command::Skip] {
        world.sql("truncate event_outbox restart identity");
        let [free, locked, published] = [DEAD, DEAD, PUBLISHED].map(|kind| write(&mut world, kind));
        let _relay = sending(&world, locked);
        let run_on = |ids: &[i64]| {
            let filter =
                Filter { events: ids.iter().copied().map(Reference::Row).collect(), ..Filter::default() };
            try_run(&world.database.url, command, filter, |_| true)
        };
        assert_eq!([(); 2].map(|()| run_on(&[free]).unwrap().changed), [1, 0], "{command:?}");
        for (ids, why) in [
            (&[][..], "1 locked"),
            (&[locked], "row 2 is DEAD"),
            (&[free, published], "row 3 is PUBLISHED"),
            (&[99], "there is no event 99"),
        ] {
            let error = run_on(ids).unwrap_err();
            assert!(error.kind() == Kind::Unchanged && error.what().contains(why), "{command:?}: {error}");
        }
    }
}

#[test]
fn a_filter_with_only_a_cause_selects_the_events_that_failed_for_that_reason() {
    let mut world = World::new();
    let rows = ["NO_ROUTE (312)", "NOT_FOUND (404): unroutable"]
        .map(|error| world.insert_with("t", "{}", "status, last_error", &format!("'DEAD', '{error}'")));
    let filter = Filter { cause: Some(Reason::Unroutable), ..Filter::default() };
    assert!(!filter.is_empty());
    try_run(&world.database.url, Command::Skip, filter, |_| true).unwrap();
    assert_eq!(rows.map(|row| world.row(row).status), ["SKIPPED", "DEAD"]);
}
