//! A source whose condition `pending` waits for a due time, beside many rows that are not due.

use super::App;

const DUE: &str = "not sent and due <= now()";
const DUE_OR_NULL: &str = "not sent and (due is null or due <= now())";
const COALESCED: &str = "not sent and coalesce(due, '-infinity') <= now()";

/// These queries count what has been read of the source: its rows with their index entries, and its pages.
const ROWS: &str = "select (pg_stat_get_tuples_returned('app'::regclass) + sum(idx_tup_read))::int8
    from pg_stat_user_indexes where relname = 'app'";
const PAGES: &str = "select pg_stat_get_blocks_fetched('app'::regclass)";

/// Returns a source with this many reminders. Unless `done` deletes, it also has twice as many sent rows.
fn with_reminders(pending: &str, done: &str, reminders: u32) -> App {
    let mut app = App::new(&[("pending", pending), ("done", done)]);
    let history = if done == "delete" { 0 } else { 2 * reminders };
    app.sql(&format!(
        "alter table app add due timestamptz, set (autovacuum_enabled = false);
        insert into app (sent, due)
            select true, case when n % 3 > 0 then now() - n * interval '1 s' end from generate_series(1, {history}) as n;
        insert into app (body, due)
            select 'later', now() + (1 + random()) * interval '1 day' from generate_series(1, {reminders});
        analyze app"
    ));
    app
}

/// Returns by how much one poll raises a `counter`, which is `ROWS` or `PAGES`.
fn read_by_a_poll(app: &mut App, counter: &str) -> i64 {
    let count = |app: &mut App| {
        app.wait_for_statistics();
        app.sql("select pg_stat_force_next_flush()");
        app.number(counter)
    };
    let before = count(app);
    app.once(&[], 0);
    count(app) - before
}

#[track_caller]
fn assert_polls_are_cheap_with_the_proposed_index(mut app: App) {
    let (text, index) = app.problem();
    assert!(text.contains("model or migrations"), "{text}");
    app.sql(&index);
    assert_eq!(app.problems(), [], "{index}");
    for upkeep in ["analyze app", "vacuum app"] {
        app.sql(upkeep);
        let read = read_by_a_poll(&mut app, ROWS);
        assert!(read < 100, "after {upkeep}, an idle poll read {read} rows with: {index}");
    }
}

#[test]
fn an_idle_poll_reads_no_reminder_with_the_index_that_check_proposes() {
    assert_polls_are_cheap_with_the_proposed_index(with_reminders(COALESCED, "sent = true", 2_000));
}

#[test]
fn a_row_is_sent_if_it_is_due_or_has_no_due_time() {
    let mut app = with_reminders(DUE_OR_NULL, "sent = true", 1);
    for due in ["now()", "null"] {
        app.sql(&format!("insert into app (body, due) values ('{due}', {due})"));
        app.once(&[], 0);
        assert_eq!(app.bodies(), [due]);
    }
}

#[test]
fn check_asks_for_no_further_index_beside_a_few_reminders() {
    assert_eq!(with_reminders("due <= now()", "delete", 100).problems(), []);
    let mut app = with_reminders(DUE, "sent = true", 100);
    app.sql("create index on app (id) where not sent");
    assert_eq!(app.problems(), []);
}

#[test]
fn an_idle_poll_does_not_read_the_history_through_an_index_on_the_due_time() {
    let mut app = with_reminders(DUE, "sent = true", 100);
    app.sql(
        "insert into app (sent, due) select true, now() - n * interval '1 s' from generate_series(5000, 1, -1) as n;
        create index on app (id) where not sent;
        create index on app (due);
        analyze app",
    );
    let read = read_by_a_poll(&mut app, ROWS);
    assert!(read < 500, "an idle poll read {read} rows");
}

#[test]
fn an_idle_poll_does_not_read_the_empty_pages_of_a_table_that_was_once_large() {
    let mut app = with_reminders("due <= now()", "delete", 0);
    app.sql(
        "insert into app (body, due) select repeat('x', 1500), now() + interval '1 day' from generate_series(1, 2500);
        delete from app where id < 2500;
        create index on app (due)",
    );
    app.sql("vacuum analyze app");
    let read = read_by_a_poll(&mut app, PAGES);
    assert!(read < 100, "an idle poll read {read} of 500 pages");
}

#[test]
fn a_row_is_sent_whenever_postgresql_finds_it_pending() {
    let mut app = with_reminders("due <= now() and app.case is null or body = 'later'", "delete", 1);
    app.sql(r#"alter table app add "case" int"#);
    app.once(&[], 0);
    assert_eq!(app.bodies(), ["later"]);
}

#[test]
fn an_idle_poll_beside_a_plain_index_on_the_due_time_costs_at_most_a_scan() {
    let mut app = with_reminders(DUE, "sent = true", 2_000);
    app.sql(
        "insert into app (sent, due) select true, now() - random() * interval '9 days' from generate_series(1, 4000);
        create index on app (due);
        analyze app",
    );
    let read = read_by_a_poll(&mut app, PAGES);
    assert!(read <= 2 * app.number("select pg_relation_size('app') / 8192"), "{read} pages");
}

#[test]
fn check_proposes_an_index_beside_one_that_only_contains_a_column_of_pending() {
    let mut app = App::new(&[("pending", "not sent and extra < '5'")]);
    app.sql(
        "insert into app (key, body, sent)
        select repeat(md5(n::text), 10), repeat('x', 1500), true from generate_series(1, 3000) as n",
    );
    app.sql("vacuum analyze app");
    for (index, problems) in
        [("(extra)", 1), ("(key, sent, extra)", 1), ("(sent)", 0), ("(id) where not sent", 0)]
    {
        app.sql(&format!("drop index if exists own; create index own on app {index}"));
        assert_eq!(app.problems().len(), problems, "{index}");
    }
}

#[test]
fn check_judges_an_index_alike_during_a_backlog() {
    let mut app = App::new(&[("pending", "not sent and extra < '5'")]);
    app.sql(
        "insert into app (body, sent) select 'x', n <= 2000 from generate_series(1, 6000) as n; analyze app",
    );
    for (index, problems) in [("(extra)", 1), ("(sent, id)", 0)] {
        app.sql(&format!("drop index if exists own; create index own on app {index}"));
        assert_eq!(app.problems().len(), problems, "{index}");
    }
}

/// Under row security, no index is searched for a comparison of times with and without a zone, which is not leakproof.
#[test]
fn check_does_not_propose_an_index_that_exists() {
    let mut app =
        with_reminders("not app.sent and extra in ('1', '2') and due <= now()", "sent = true", 2_000);
    let role = app.create_role("all");
    app.sql(&format!(
        "alter table app alter due type timestamp, alter extra type varchar(9), enable row level security;
        create policy all_rows on app using (id > 0 or current_user <> '');
        grant all on app to {}",
        role.name
    ));
    app.database.url = role.url;
    app.configure(&format!("time_zone = 'UTC'\n{}", std::fs::read_to_string(app.config_path()).unwrap()));
    let proposal =
        |app: &App| app.problems().into_iter().map(|it| it.1).find(|it| it.starts_with("create index"));
    let index = proposal(&app).unwrap();
    app.sql(&index);
    assert_eq!(proposal(&app), None);
}

/// This test fills several large tables.
mod slow {
    use super::*;

    #[test]
    fn an_idle_poll_stays_cheap_in_a_large_table_whatever_index_the_poller_had() {
        for (pending, done, own_index) in [
            (DUE, "sent = true", "(due)"),
            (COALESCED, "sent = true", "(id) where not sent"),
            ("due <= current_timestamp", "delete", "(key)"),
            ("due is null or due <= now()", "delete", "(key)"),
        ] {
            let mut app = with_reminders(pending, done, 100_000);
            app.sql(&format!("create index on app {own_index}"));
            assert_polls_are_cheap_with_the_proposed_index(app);
        }
    }
}
