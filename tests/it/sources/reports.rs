//! What `status`, `check`, the metrics and the page say about sources.

use serde_json::Value;

use super::{App, DEADLINE, TABLE, says};
use crate::harness::{manual, wait_until};
use crate::monitoring::{address, get};
use crate::world::run_in_shell;

impl App {
    fn json(&self, command: &str) -> Value {
        let output = self.outboxd(&[command, "--json", "--config", self.config_path()]);
        serde_json::from_str(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"))
    }

    /// Returns what `status` says about the only source.
    fn status(&self) -> Value {
        self.json("status")["sources"][0].take()
    }

    /// Returns the text and the remedy of each warning and error that `check` has about sources.
    pub(super) fn problems(&self) -> Vec<(String, String)> {
        let (report, text) = (self.json("check"), |it: &Value| it.as_str().unwrap_or_default().to_owned());
        let findings = report["findings"].as_array().unwrap().iter();
        let problems = findings.filter(|it| it["item"] == "source" && it["state"] != "ok");
        problems.map(|it| (text(&it["text"]), text(&it["remedy"]))).collect()
    }

    #[track_caller]
    pub(super) fn problem(&self) -> (String, String) {
        let mut problems = self.problems();
        assert_eq!(problems.len(), 1, "{problems:#?}");
        problems.remove(0)
    }

    /// Creates a schema for each name, with a table `app` that has one pending row.
    fn tenants(&mut self, schemas: &[&str]) {
        for (id, schema) in schemas.iter().enumerate() {
            self.sql(&format!(
                "create schema {schema}; create table {schema}.app {TABLE};
                insert into {schema}.app (id, body) values ({id}, 'x')"
            ));
        }
    }

    /// Logs in from now on as a role that may only read.
    fn only_read(&mut self) {
        let role = self.create_role("select");
        self.sql(&format!("grant select on app to {}", role.name));
        self.database.url = role.url;
    }
}

#[test]
fn the_pending_count_is_unknown_while_one_tenants_table_is_broken() {
    let mut app = App::new(&[("table", "t_*.app"), ("created_at", "now()")]);
    app.tenants(&["t_1", "t_2"]);
    assert_eq!(app.status()["pending"], 2);

    app.sql("alter table t_2.app rename sent to done");
    let status = app.status();
    assert!(status["pending"].is_null() && status["oldest_pending_age_seconds"].is_null(), "{status}");
    says(
        &app.outboxd(&["status", "--config", app.config_path()]).stdout,
        &["t_*.app: pending rows not known"],
    );

    let mut relay = app.start(&["--metrics-addr", "127.0.0.1:0"]);
    let addr = address(&mut relay);
    let page = wait_until("the page shows the source", DEADLINE, || {
        Some(get(addr, "/").body).filter(|page| page.contains("pending rows"))
    });
    says(&page, &[r#"pending rows</dt><dd class="">not known"#]);
    let metrics = get(addr, "/metrics").body;
    assert!(!metrics.contains("{source="), "{metrics}");
}

#[test]
fn status_gives_no_pending_count_if_row_security_hides_rows() {
    let mut app = App::new(&[]);
    app.sql("insert into app (body) values ('a'); alter table app enable row level security");
    app.only_read();
    assert_eq!(app.status()["pending"], Value::Null);
}

#[test]
fn status_does_not_warn_about_the_done_expression_if_a_trigger_may_mark_the_row_as_sent() {
    let mut app = App::new(&[("done", "extra = 'out'")]);
    let trigger = |body: &str| {
        format!(
            "create or replace function note() returns trigger language plpgsql
            as $$ begin perform nextval('calls'); {body} return new; end $$"
        )
    };
    app.sql(&trigger(""));
    app.sql(
        "create sequence calls; insert into app (body) values ('a');
        create trigger note before update on app for each row execute function note()",
    );
    says(&app.status()["warnings"].to_string(), &["`done` leaves rows pending"]);
    app.sql(&trigger("new.sent := new.extra = 'out';"));
    assert_eq!(app.status()["warnings"][0], Value::Null);
    assert_eq!(app.number("select count(*) from calls where is_called"), 0);
}

#[test]
fn check_reports_a_problem_of_many_tenants_once_with_one_remedy_for_all() {
    let mut app =
        App::new(&[("table", "t_*.app"), ("pending", "not sent and body not like {schema} || '%'")]);
    let schemas = ["t_1", "t_10", "t_2", r#""t_O'Neil-%s""#, "t_indexed"];
    app.tenants(&schemas);
    app.sql("create index on t_indexed.app (id) where not sent");
    let (text, remedy) = app.problem();
    says(&text, &["source t_1.app: no index", "the first of 4 tables"]);
    remedy.split("; ").for_each(|statement| app.sql(statement));
    assert_eq!(app.problems(), []);

    schemas.iter().for_each(|it| app.sql(&format!("alter table {it}.app rename key to old")));
    let outages = app.status()["outages"].take();
    assert_eq!(outages.as_array().unwrap().len(), 1, "{outages}");
    let mut relay = app.start(&["--metrics-addr", "127.0.0.1:0", "--interval", "50ms"]);
    let addr = address(&mut relay);
    wait_until("the page shows the outages, and the metric counts tables", DEADLINE, || {
        let is_shown = get(addr, "/").body.contains("t_1.app");
        (is_shown && get(addr, "/metrics").body.contains("\noutboxd_source_outages 5\n")).then_some(())
    });
}

#[test]
fn a_tenant_with_another_fault_is_not_merged_with_the_others() {
    let mut app = App::new(&[("table", "t_*.app")]);
    let schemas = ["t_1", "t_2", "t_3", "t_4", "t_5"];
    app.tenants(&schemas);
    schemas[..4].iter().for_each(|it| app.sql(&format!("alter table {it}.app rename key to old")));
    app.sql("alter table t_5.app rename body to old");
    let outages = app.status()["outages"].take();
    says(&outages[0].to_string(), &["t_1.app", "key", "the first of 4 tables"]);
    says(&outages[1].to_string(), &["t_5.app", "body"]);
}

#[test]
fn a_denied_tenant_and_a_locked_one_spoil_no_report_on_the_others() {
    let mut app = App::new(&[("table", "t_*.app"), ("done", "extra = {schema}")]);
    app.tenants(&["t_1", "t_2", "t_3", "t_4"]);
    let role = app.create_role("all");
    app.sql(&format!(
        "grant usage on schema t_1, t_3, t_4 to {0}; grant all on t_1.app, t_2.app, t_3.app, t_4.app to {0};
        grant all on all sequences in schema public to {0};
        alter table t_4.app add constraint own_name check (extra <> 't_4')",
        role.name
    ));
    app.database.url = role.url;
    app.sql("begin; lock t_3.app");

    let status = app.status();
    says(&status["outages"][0].to_string(), &["t_2.app", "permission denied"]);
    says(&status["outages"][1].to_string(), &["t_3.app", "lock"]);
    assert_eq!(status["outages"][2], Value::Null);
    let predictions =
        ["t_1.app: `done` leaves rows pending", "t_4.app: `done` violates the check constraint"];
    says(&status["warnings"].to_string(), &predictions);

    let problems = format!("{:?}", app.problems());
    says(&problems, &predictions);
    says(&problems, &["t_2.app: the role lacks privileges", "grant usage on schema t_2", "t_3.app"]);
}

#[test]
fn a_report_holds_locks_on_only_one_tenants_tables_at_a_time() {
    let mut app = App::new(&[("table", "t_*.app"), ("pending", "not sent and is_alone(body)")]);
    app.sql(
        "create function is_alone(text) returns bool language plpgsql as $$ begin
            return count(distinct relnamespace) = 1 from pg_locks join pg_class on oid = relation
                where pid = pg_backend_pid() and relnamespace::regnamespace::text like 't\\_%';
        end $$",
    );
    for schema in ["t_1", "t_2", "t_3"] {
        app.sql(&format!(
            "create schema {schema}; create table {schema}.app {TABLE} partition by hash (id);
            create table {schema}.part partition of {schema}.app for values with (modulus 1, remainder 0);
            create index on {schema}.app (id) where not sent; insert into {schema}.app (body) values ('x')"
        ));
    }
    assert_eq!(app.status()["pending"], 3);
    says(&app.json("check").to_string(), &["t_*.app: 3 pending"]);
}

/// A transaction that has read a table, and then waits to lock it as a writer, can deadlock with a migration.
#[test]
fn a_report_plans_done_in_a_transaction_that_has_not_read_the_table() {
    let mut app = App::new(&[("pending", "not sent and note_reading()"), ("done", "sent = is_unread()")]);
    // The server calls an immutable function while it plans.
    app.sql(
        "create function note_reading() returns bool language plpgsql as $$ begin
            return set_config('app.has_read', 'yes', true) = 'yes';
        end $$;
        create function is_unread() returns bool immutable language plpgsql as $$ begin
            assert current_query() !~ 'explain' or current_setting('app.has_read', true) is distinct from 'yes';
            return true;
        end $$;
        insert into app (body) values ('x')",
    );
    let status = app.status();
    assert_eq!(status["pending"], 1);
    assert_eq!(status["outages"][0], Value::Null);
}

#[test]
fn check_takes_few_transactions_for_each_tenant() {
    const TENANTS: i64 = 60;
    let mut app = App::new(&[("table", "t_*.app")]);
    let schemas = Vec::from_iter((0..TENANTS).map(|number| format!("t_{number}")));
    app.tenants(&Vec::from_iter(schemas.iter().map(String::as_str)));
    // A session reports its counts at the latest when it ends. The test's own transaction stays open, and does not count.
    app.sql("begin");
    let commits = |app: &mut App| -> i64 {
        let sql =
            "select xact_commit from pg_stat_database where datname = current_database() and numbackends = 1";
        wait_until("the other sessions have ended", DEADLINE, || {
            app.sql("select pg_stat_clear_snapshot()");
            app.client.query_opt(sql, &[]).unwrap()
        })
        .get(0)
    };

    let before = commits(&mut app);
    says(&app.problem().0, &["no index", "the first of 60 tables"]);
    let count = commits(&mut app) - before;
    assert!(count < 8 * TENANTS, "{count} transactions");
}

#[test]
fn stuck_rows_of_many_tenants_are_one_warning() {
    let mut app = App::new(&[("table", "t_*.app"), ("payload", "key")]);
    app.tenants(&["t_1", "t_2", "t_3", "t_4"]);
    let warnings = app.status()["warnings"].take();
    assert_eq!(warnings.as_array().unwrap().len(), 1, "{warnings}");
    says(&warnings.to_string(), &["t_1.app", "id = '0'", "payload is null", "the first of 4 tables"]);
}

#[test]
fn a_faulty_source_expression_is_reported_with_its_setting_and_a_quoting_hint() {
    let mut app = App::new(&[]);
    app.sql(r#"alter table app add "CreatedAt" timestamptz, add "order" int"#);
    for (key, sql) in [
        ("event_type", "order.paid"),
        ("exchange", "orders"),
        ("done", "body = Sent_Out"),
        ("created_at", "app.CreatedAt"),
        ("order_by", "id, order"),
        ("pending", "id"),
        ("headers", "id"),
        ("payload", "no_such(body)"),
        ("ordering_key", "(key"),
    ] {
        app.configure(&app.source(&[(key, sql)]));
        let outage = app.status()["outages"][0].as_str().unwrap_or(sql).to_owned();
        says(&outage, &[&format!("`{key}` fails: "), "single quotes", "double quotes"]);
    }
}

#[test]
fn check_prints_all_missing_grants_at_once() {
    for (outbox, source) in [("public", "public"), ("relay", "shop")] {
        let mut app = App::new(&[]);
        let role = app.create_role("references");
        app.sql(&format!(
            "insert into app (body) values ('a');
            create index on app (id) where not sent;
            create schema relay;
            create schema shop;
            alter table app set schema {source}"
        ));
        let source = app.source(&[("table", &format!("{source}.app")), ("event_id", "body")]);
        app.configure(&format!("table = '{outbox}.event_outbox'\n{source}"));
        assert_eq!(app.outboxd(&["init", "--config", app.config_path()]).code, Some(0));
        app.database.url = role.url;
        let grants = |app: &App| {
            let report = app.json("check");
            let remedies =
                report["findings"].as_array().unwrap().iter().filter_map(|it| it["remedy"].as_str());
            Vec::from_iter(remedies.filter(|remedy| remedy.starts_with("grant ")).map(String::from))
        };
        grants(&app).iter().for_each(|grant| app.sql(grant));
        assert_eq!(grants(&app), [""; 0], "{outbox}");
        app.once(&[], 0);
        assert_eq!(app.bodies(), ["a"]);
    }
}

#[test]
fn check_advises_a_purge_for_a_corrected_row_only_if_its_event_is_published() {
    let mut app = App::new(&[("event_id", "'it''s'")]);
    app.sql("create index on app (id) where not sent; insert into app (body) values ('wrong')");
    app.once(&[], 0);
    app.sql("update app set sent = false, body = 'right'");
    let (_, remedy) = app.problem();
    let purge = &remedy[remedy.find("outboxd purge").unwrap()..];
    for status in ["WAITING", "DEAD", "EXPIRED"] {
        app.sql(&format!("update event_outbox set status = '{status}', published_at = null"));
        assert!(!app.problem().1.contains("purge"), "{status}");
        run_in_shell(purge, &app.env());
        assert_eq!(app.count(status), 1, "the earlier advice must not delete an unsent event");
    }
    app.sql("update event_outbox set status = 'PUBLISHED', published_at = now()");
    assert_eq!(run_in_shell(purge, &app.env()).code, Some(0));
    app.once(&[], 0);
    let messages = app.broker.drain_ready(&app.queue);
    let sent = Vec::from_iter(messages.iter().map(|it| (it.id(), it.text())));
    assert_eq!(sent, [("it's", "wrong"), ("it's", "right")]);
}

#[test]
fn min_age_hides_no_pending_row_from_the_dry_run_or_from_check() {
    let mut app = App::new(&[("event_type", "'no-such-queue'")]);
    app.sql("insert into app (body) values ('the body')");
    says(&app.once(&["--dry-run", "--payload", "--min-age", "1h"], 0).stdout, &["the body"]);
    says(
        &app.outboxd(&["check", "--config", app.config_path(), "--min-age", "1h"]).stdout,
        &["no-such-queue"],
    );
}

fn notify_statement() -> &'static str {
    manual::block(manual::section(include_str!("../../../docs/performance.md"), "Lower latency"), "sql")
}

#[test]
fn the_manuals_notification_does_not_fail_without_the_outbox_or_its_schema() {
    let mut app = App::new(&[]);
    let role = app.create_role("select");
    for change in [
        "revoke all on schema public from public",
        "drop table event_outbox cascade",
        "drop schema public cascade",
    ] {
        app.sql(&format!("{change}; set local role {}; {}", role.name, notify_statement()));
    }
}

#[test]
fn check_tells_the_writer_of_a_source_how_to_wake_a_listening_relay() {
    let (mut app, advice) = (App::new(&[]), "docs/performance.md");
    assert!(!app.outboxd(&["check", "--listen"]).stdout.contains(advice));
    let said = app.outboxd(&["check", "--listen", "--config", app.config_path()]).stdout;
    assert!(said.lines().any(|line| line.starts_with("ok") && line.contains(advice)), "{said}");
    let notify = notify_statement();
    let relay = app.start(&["--listen", "--interval", "1h"]);
    // The relay polls at its start, and again once it listens. So the later rows need the notification.
    for count in 1..=4 {
        app.sql(&format!("insert into app (body) values ('a'); {notify}"));
        app.await_published(count, &relay);
    }
}

#[test]
fn check_accepts_one_column_as_event_id_ordering_key_and_order() {
    let mut app = App::new(&[("event_id", "id::text"), ("ordering_key", "id")]);
    app.sql("create index on app (id) where not sent");
    assert_eq!(app.problems(), []);
}

#[test]
fn check_warns_that_max_age_does_not_count_the_wait_in_a_source_without_created_at() {
    let mut app = App::new(&[]);
    app.sql("alter table app add written_at timestamptz; create index on app (id) where not sent");
    app.configure(&format!("max_age = '1h'\n{}", app.source(&[])));
    says(&app.problems()[0].0, &["max_age does not count"]);
    app.configure(&format!("max_age = '1h'\n{}", app.source(&[("created_at", "written_at")])));
    assert_eq!(app.problems(), []);
}

#[test]
fn a_skip_by_filter_exits_with_75_only_while_a_source_has_pending_rows_that_it_may_mean() {
    let mut app = App::new(&[]);
    let skip =
        |app: &App, flags: &[&str]| app.outboxd(&[&["skip", "--config", app.config_path()], flags].concat());
    let quiet = skip(&app, &["--type", "bad"]);
    assert_eq!((quiet.code, quiet.stderr.as_str()), (Some(0), ""));

    app.insert("bad", "{}");
    app.sql("insert into app (body, key) values ('x', 'it''s $1'), ('y', null)");
    for flags in [
        &["1"][..],
        &["--status", "dead"],
        &["--cause", "unroutable"],
        &["--type", "bad"],
        &["--key", "other"],
    ] {
        let quiet = skip(&app, flags);
        assert_eq!((quiet.code, quiet.stderr.as_str()), (Some(0), ""), "{flags:?}");
    }
    for (flags, rows) in [
        (&["--all"][..], 2),
        (&["--type", &app.queue], 2),
        (&["--type", &format!("{}*", &app.queue[..1]), "--key", "it's $1"], 1),
    ] {
        let output = skip(&app, flags);
        assert_eq!(output.code, Some(75), "{output:?}");
        says(&output.stderr, &[&format!("pending rows of source app ({rows})")]);
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn check_names_the_vacuum_only_if_a_poll_reads_an_index() {
        let mut app = App::new(&[("pending", "extra = '1'"), ("done", "extra = '2'")]);
        assert!(!app.problems()[0].0.contains("vacuum"));
        app.sql(
            "alter table app set (autovacuum_enabled = off); create index on app (extra, id);
             insert into app (body) select '' from generate_series(1, 60000)",
        );
        app.sql("update app set extra = '2'");
        app.sql("analyze app");
        says(&app.problems()[0].0, &["vacuum the table"]);
        wait_until("a vacuum ends the warning", DEADLINE, || {
            app.sql("vacuum app");
            app.problems().is_empty().then_some(())
        });
    }

    #[test]
    fn check_stops_warning_once_the_suggested_source_index_is_created() {
        let mut app = App::new(&[]);
        app.sql(
            "create table paused (key text);
            alter table app add due timestamptz, drop constraint app_pkey;
            create table parts (like app) partition by hash (id);
            create table part partition of parts for values with (modulus 1, remainder 0);
            create table parent (like app);
            create table child () inherits (parent)",
        );
        for (table, pending, order_by, index) in [
            ("app", "key = 'd' and (due is null or due <= now())", "id", "(due) where key = 'd'"),
            (
                "app",
                "not sent -- yet\nand due <= now() - interval '1 minute'",
                "app.id desc, random()",
                "((app.id) desc) where not sent",
            ),
            (
                "app",
                "extra = 'a' and not exists (select from paused)",
                "due::date",
                "((1)) where extra = 'a'",
            ),
            (
                "app",
                "key = 'a' or (key = 'b' and due < now())",
                "id + 1",
                "((id + 1)) where key = 'a' or key = 'b'",
            ),
            (
                "app",
                "{schema} <> '' and id between 1 and 9 and age(xmin) > 0",
                "(key, id)",
                "where id between 1 and 9",
            ),
            (
                "app",
                "(body = {schema} or body is null) and id > 0",
                "id",
                "(body = 'public' or body is null) and id > 0",
            ),
            ("app", "due < now()", "id", "(due)"),
            ("parts", "not parts.sent", "id", r#"index on "public"."parts""#),
            ("parent", "not sent", "id", r#""child""#),
        ] {
            app.configure(&app.source(&[("table", table), ("pending", pending), ("order_by", order_by)]));
            let (_, statements) = app.problem();
            says(&statements, &[index]);
            statements.split("; ").for_each(|statement| app.sql(statement));
            assert_eq!(app.problems(), [], "{statements}");
        }
        // An index for only one side of an OR would not hold all pending rows.
        app.configure(&app.source(&[("pending", "key = 'c' or due < now()")]));
        says(&app.problem().1, &["add a condition to `pending`"]);
    }

    #[test]
    fn check_warns_if_every_payload_is_the_oid_of_a_large_object() {
        let mut app = App::new(&[]);
        app.sql(
            "create index on app (id) where not sent; insert into app (body) values (lo_from_bytea(0, 'a'))",
        );
        let (text, remedy) = app.problem();
        says(&format!("{text}: {remedy}"), &["OIDs of large objects", "body::oid"]);
        for other in ["7", "9999999999", "text"] {
            app.sql(&format!("delete from app where id > 1; insert into app (body) values ('{other}')"));
            assert_eq!(app.problems(), [], "{other}");
        }
        app.sql("delete from app where id > 1");
        app.configure(&app.source(&[("payload", "body::oid")]));
        assert_eq!(app.problems(), []);
    }

    #[test]
    fn status_warns_of_a_faulty_done_expression_even_for_a_read_only_role() {
        let mut app = App::new(&[]);
        app.sql(
            "alter table app add state text not null default 'new' constraint states check (state in ('new', 'out')),
                add is_new bool generated always as (state = 'new') stored;
            insert into app (body) values ('a')",
        );
        app.only_read();
        for (pending, done, warning) in [
            ("not sent", "body = 'sent'", Some("leaves rows pending")),
            ("not app.sent", "(extra, sent) = ('a, b', default)", Some("leaves rows pending")),
            ("is_new", "state = 'sent'", Some("violates the check constraint states")),
            ("not sent", "sent = true, state = key", Some("not-null constraint of column state")),
            ("not sent", "sent = true, extra = body::int", Some("`done` fails on a pending row")),
            ("not app.sent", "extra = concat(1, 2), \"sent\" = id > 0 -- and, more", None),
            ("is_new", "state = 'out'", None),
            ("not sent", "(extra, sent) = (select 'a', true)", None),
            ("not sent", "sent = true, extra = nextval('app_id_seq')", None),
            ("true", "delete", None),
        ] {
            app.configure(&app.source(&[("pending", pending), ("done", done)]));
            let status = app.status();
            assert_eq!((&status["pending"], &status["outages"][0]), (&1.into(), &Value::Null), "{done}");
            match warning {
                Some(warning) => says(&status["warnings"].to_string(), &[warning]),
                None => assert_eq!(status["warnings"][0], Value::Null, "{done}"),
            }
        }
    }
}

#[test]
fn the_sample_of_a_source_is_its_last_row_although_it_is_ordered_by_a_column_named_version() {
    let mut app = App::new(&[("order_by", "version")]);
    app.sql(
        "alter table app add version int;
        insert into app (version, body, sent) values (2, '[2]', true), (1, '[1]', true)",
    );
    says(&app.once(&["--dry-run", "--payload"], 0).stdout, &["[2]"]);
}
