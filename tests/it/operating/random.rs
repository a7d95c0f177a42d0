//! For random rows and filters, `retry`, `skip` and `purge` change exactly the events that a model selects.
//! `PROPTEST_RNG_SEED` chooses other cases.

use std::cell::RefCell;
use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::{select, subsequence};
use proptest::test_runner::{Config, RngSeed, TestRunner};
use proptest::{collection, option};
use serde_json::Value;

use crate::world::World;

const STATUSES: &[&str] = &["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"];
const UNROUTABLE: &str = "NO_ROUTE (312): there is no queue";
const RETRIED: &str = "retried by hand; was DEAD";

/// All times are in hours before the test's start. Rows have odd hours and filters have even ones, so the test's speed
/// does not matter.
#[derive(Debug, Clone)]
struct Row {
    status: &'static str,
    event_type: &'static str,
    key: Option<&'static str>,
    error: Option<&'static str>,
    fail_count: i32,
    created: i32,
    attempted: Option<i32>,
    available: Option<i32>,
    deadline: Option<i32>,
    published: Option<i32>,
}

#[derive(Debug, Clone)]
struct Line {
    command: &'static str,
    statuses: Vec<&'static str>,
    ids: Option<Vec<i64>>,
    type_prefix: Option<&'static str>,
    key: Option<&'static str>,
    /// This flag selects the rows whose error is [`UNROUTABLE`].
    error_flag: Option<&'static str>,
    older_than: Option<i32>,
    newer_than: Option<i32>,
    /// The period reaches from six to two hours ago.
    has_period: bool,
    deadline_flag: Option<&'static str>,
}

const ROWS: i64 = 80;

fn past() -> impl Strategy<Value = i32> {
    select(&[1, 3, 5, 7][..])
}

fn past_or_future() -> impl Strategy<Value = Option<i32>> {
    option::of(select(&[-3, -1, 1, 5][..]))
}

fn sometimes<S: Strategy>(strategy: S) -> impl Strategy<Value = Option<S::Value>> {
    option::weighted(0.25, strategy)
}

prop_compose! {
    fn rows()(
        status in select(STATUSES),
        event_type in select(&["a.x", "a_x", "b"][..]),
        key in option::of(select(&["k", "k2"][..])),
        error in option::weighted(0.8, select(&[UNROUTABLE, RETRIED, "too large"][..])),
        fail_count in 0..2,
        created in past(),
        attempted in sometimes(past()),
        available in past_or_future(),
        deadline in past_or_future(),
        published in option::of(past()),
    ) -> Row {
        let published = published.filter(|_| status == "PUBLISHED");
        Row { status, event_type, key, error, fail_count, created, attempted, available, deadline, published }
    }
}

prop_compose! {
    fn lines(command: &'static str, statuses: &'static [&'static str])(
        statuses in subsequence(statuses, 0..=2),
        ids in sometimes(collection::vec(1..=ROWS, 40)),
        type_prefix in sometimes(select(&["a", "a_"][..])),
        key in sometimes(Just("k")),
        error_flag in sometimes(select(&["--error=Queue", "--cause=unroutable"][..])),
        older_than in sometimes(select(&[2, 4][..])),
        newer_than in sometimes(Just(6)),
        deadline_flag in sometimes(select(&["--no-deadline", "--expires-in=1h"][..])),
    ) -> Line {
        let (is_retry, is_purge) = (command == "retry", command == "purge");
        let has_period = is_retry && statuses.contains(&"PUBLISHED") && ids.is_none();
        let for_expired = statuses.contains(&"EXPIRED").then_some("--no-deadline");
        Line {
            older_than: older_than.or(is_purge.then_some(2)),
            newer_than: newer_than.filter(|_| !is_purge),
            deadline_flag: deadline_flag.or(for_expired).filter(|_| is_retry),
            command, statuses, ids, type_prefix, key, error_flag, has_period,
        }
    }
}

impl Row {
    /// Returns when the row began to age, which for a scheduled event is its due time.
    fn aged_from(&self) -> i32 {
        let is_back_off = self.fail_count > 0
            || (self.error.is_some() && self.attempted.is_some() && self.attempted >= self.available);
        let schedule = self.available.filter(|_| self.status == "WAITING" && !is_back_off);
        schedule.map_or(self.created, |due| due.min(self.created))
    }

    /// Returns when the row was published, or reached another status that a purge takes.
    fn finished(&self) -> i32 {
        let latest =
            |times: &[Option<i32>]| times.iter().flatten().copied().filter(|it| *it > 0).min().unwrap();
        match self.status {
            "PUBLISHED" => {
                self.published.unwrap_or(latest(&[Some(self.created), self.attempted, self.available]))
            }
            _ => latest(&[Some(self.created), self.attempted, self.available, self.deadline]),
        }
    }
}

impl Line {
    fn words(&self) -> Vec<String> {
        let mut words = vec![self.command.to_owned(), "--json".into()];
        words.extend((self.command != "purge").then(|| "--all".into()));
        words.extend(self.statuses.iter().map(|status| format!("--status={status}")));
        words.extend(self.ids.iter().flatten().map(|id| format!("--id={id}")));
        words.extend(self.type_prefix.map(|prefix| format!("--type={prefix}*")));
        words.extend(self.key.map(|key| format!("--key={key}")));
        words.extend(self.older_than.map(|hours| format!("--older-than={hours}h")));
        words.extend(self.newer_than.map(|hours| format!("--newer-than={hours}h")));
        words.extend(self.error_flag.into_iter().chain(self.deadline_flag).map(String::from));
        if self.has_period {
            let until = chrono::Utc::now() - chrono::TimeDelta::hours(2);
            words.extend(["--since=6h".into(), until.format("--until=%FT%TZ").to_string()]);
        }
        words
    }

    fn selects(&self, id: i64, row: &Row) -> bool {
        let age = if self.command == "purge" { row.finished() } else { row.aged_from() };
        self.statuses().contains(&row.status)
            && self.ids.as_ref().is_none_or(|ids| ids.contains(&id))
            && self.type_prefix.is_none_or(|prefix| row.event_type.starts_with(prefix))
            && self.key.is_none_or(|key| row.key == Some(key))
            && (self.error_flag.is_none() || row.error == Some(UNROUTABLE))
            && self.older_than.is_none_or(|hours| age > hours)
            && self.newer_than.is_none_or(|hours| row.created < hours)
            && (!self.has_period || (row.status == "PUBLISHED" && (2..6).contains(&row.finished())))
            && (self.command != "retry" || self.retries(row))
    }

    fn statuses(&self) -> &[&str] {
        match self.command {
            _ if !self.statuses.is_empty() => &self.statuses,
            "skip" if self.ids.is_some() => &["WAITING", "FAILED", "DEAD", "EXPIRED"],
            "skip" => &["WAITING", "FAILED", "DEAD"],
            "purge" => &["PUBLISHED", "EXPIRED", "SKIPPED"],
            _ if self.ids.is_some() => &["FAILED", "DEAD", "SKIPPED"],
            _ => &["FAILED", "DEAD"],
        }
    }

    fn retries(&self, row: &Row) -> bool {
        if row.deadline > Some(0) && self.deadline_flag.is_none() {
            return false;
        }
        if row.status != "FAILED" {
            return true;
        }
        let was_retried = row.error == Some(RETRIED) && row.fail_count == 0 && row.attempted.is_none();
        let changes_deadline =
            row.deadline > Some(0) || (row.deadline.is_some() && self.deadline_flag == Some("--no-deadline"));
        match row.available.is_none_or(|hours| hours > 0) {
            true => (!was_retried || changes_deadline) && (self.ids.is_some() || !self.statuses.is_empty()),
            false => !was_retried || self.ids.is_some(),
        }
    }
}

/// Replaces the table's rows, and returns the text of each by its id.
fn fill(world: &mut World, rows: &[Row]) -> BTreeMap<i64, String> {
    let text = |text: Option<&str>| text.map_or("null".into(), |text| format!("'{text}'"));
    let time =
        |hours: Option<i32>| hours.map_or("null".into(), |hours| format!("now() - interval '{hours}h'"));
    let values = Vec::from_iter((1..).zip(rows).map(|(id, row): (i64, _)| {
        let texts = [Some(row.status), Some(row.event_type), row.key, row.error].map(text).join(", ");
        let times = [Some(row.created), row.attempted, row.available, row.deadline, row.published].map(time);
        format!("({id}, 'e{id}', '', {}, {texts}, {})", row.fail_count, times.join(", "))
    }));
    world.sql(&format!(
        "delete from event_outbox;
         insert into event_outbox (id, event_id, payload, fail_count, status, event_type, ordering_key, last_error,
             created_at, last_retried_at, available_at, expired_at, published_at) overriding system value values {}",
        values.join(", ")
    ));
    read(world, "outbox")
}

fn read(world: &mut World, value: &str) -> BTreeMap<i64, String> {
    let rows =
        world.client.query(&format!("select id, {value}::text from event_outbox as outbox"), &[]).unwrap();
    rows.iter().map(|row| (row.get(0), row.get(1))).collect()
}

fn changed_since(world: &mut World, before: &BTreeMap<i64, String>) -> Vec<i64> {
    let now = read(world, "outbox");
    before.keys().copied().filter(|id| before.get(id) != now.get(id)).collect()
}

fn run(world: &World, line: &Line, further: &[&str]) -> Value {
    let words = line.words();
    let output =
        world.outboxd(&Vec::from_iter(words.iter().map(String::as_str).chain(further.iter().copied())));
    serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
}

fn check(world: &mut World, rows: &[Row], line: &Line) {
    const STATE: &str =
        "(status, fail_count, left(last_error, 15), expired_at > now(), available_at > now())";
    let meant = Vec::from_iter((1..).zip(rows).filter(|(id, row)| line.selects(*id, row)).map(|it| it.0));
    let before = fill(world, rows);
    let dry_run = run(world, line, &["--dry-run"]);
    assert_eq!(changed_since(world, &before), [0; 0], "the dry run");
    let counted = dry_run["matched"].as_u64().unwrap() - dry_run["past_deadline"].as_u64().unwrap();
    let report = run(world, line, &[]);
    assert_eq!(changed_since(world, &before), meant);
    assert_eq!([Some(counted), report["changed"].as_u64()], [Some(meant.len() as u64); 2]);
    let examples = report["examples"].as_array().unwrap().iter().map(|it| it["id"].as_i64().unwrap());
    assert_eq!(Vec::from_iter(examples), meant[..meant.len().min(10)]);
    let end = read(world, STATE);

    let before = fill(world, rows);
    let limit = meant.len() / 2 + 1;
    for expected in [&meant[..limit.min(meant.len())], &meant] {
        run(world, line, &[&format!("--limit={limit}")]);
        assert_eq!(changed_since(world, &before), expected, "with a limit of {limit}");
    }
    assert_eq!(read(world, STATE), end);
}

fn check_random_lines(command: &'static str, statuses: &'static [&'static str]) {
    let mut config =
        Config { cases: 16, max_shrink_iters: 40, failure_persistence: None, ..Config::default() };
    if config.rng_seed == RngSeed::Random {
        config.rng_seed = RngSeed::Fixed(1);
    }
    let world = RefCell::new(World::new());
    let cases = (lines(command, statuses), collection::vec(rows(), ROWS as usize));
    let result = TestRunner::new(config).run(&cases, |(line, rows)| {
        check(&mut world.borrow_mut(), &rows, &line);
        Ok(())
    });
    result.unwrap();
}

#[test]
fn retry_changes_exactly_the_selected_events() {
    check_random_lines("retry", &["FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"]);
}

#[test]
fn skip_changes_exactly_the_selected_events() {
    check_random_lines("skip", &["WAITING", "FAILED", "DEAD", "EXPIRED"]);
}

#[test]
fn purge_deletes_exactly_the_selected_events() {
    check_random_lines("purge", &["DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"]);
}
