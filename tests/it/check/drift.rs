//! Changes to the table that raise no error: row security, dropped indexes, open grants, a cached sequence.

use super::{Told, run};
use crate::harness::{Proc, wait_until};
use crate::monitoring::{address, get};
use crate::world::{DEADLINE, OUTBOXD, World, servers_env};

/// Adds one event and a tenant policy to the outbox. Returns the URL of a role without a tenant.
fn secured(world: &mut World) -> String {
    let role = world.create_role("select, update");
    world.insert(&world.queue(), "{}");
    let sql = "alter table event_outbox add tenant text default 'north', enable row level security;
        create policy own on event_outbox using (tenant = current_setting('app.tenant', true))";
    world.sql(sql);
    role.url
}

#[test]
fn status_warns_of_row_security_unless_the_policies_allow_every_row() {
    let mut world = World::new();
    let url = secured(&mut world);
    for (policies, is_named) in [
        ("using (current_user like 'relay%')", false),
        ("using (tenant = 'south' or current_user like 'relay%')", false),
        ("using (current_user = 'other')", true),
        ("using (tenant = 'north')", true),
        ("using (coalesce(tenant, 'north') = 'north')", true),
        ("using (concat(tenant) <> 'south')", true),
        ("for select using (true)", true),
        ("using (true); create policy few on event_outbox as restrictive using (id < 9)", true),
    ] {
        let sql =
            format!("drop policy if exists p on event_outbox; create policy p on event_outbox {policies}");
        world.sql(&sql);
        let output = run(&["status"], &servers_env(&url, &world.amqp_url));
        assert_eq!(output.stdout.contains("row security"), is_named, "{policies}: {output:?}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn an_outbox_hidden_by_row_security_is_reported_as_an_error_and_not_as_empty() {
        let mut world = World::new();
        let (url, amqp_url) = (secured(&mut world), world.amqp_url.clone());
        let environment = servers_env(&url, &amqp_url);
        let names_it = |command: &[&str]| {
            let output = run(command, &environment);
            assert!(format!("{output:?}").contains("row security"), "{output:?}");
            output.code
        };
        for command in ["once", "status", "check"] {
            assert_eq!(names_it(&[command]), Some(77), "{command}");
        }
        names_it(&["once", "--dry-run"]);
        let flags = ["run", "--interval", "200ms", "--metrics-addr", "127.0.0.1:0"];
        let mut relay = Proc::spawn(OUTBOXD, &flags, &environment);
        let addr = address(&mut relay);
        relay.wait_for_line("row security hides", DEADLINE);
        wait_until("not ready", DEADLINE, || {
            get(addr, "/readyz").body.contains("row security").then_some(())
        });
        assert!(get(addr, "/").body.contains("ow security hides"));
        assert!(get(addr, "/metrics").body.contains("outboxd_up{server=\"database\"} 0"));

        // This policy makes every statement fail, with an error that does not mention policies.
        let failing = "alter policy own on event_outbox using (tenant = current_setting('app.tenant'))";
        world.sql(failing);
        assert!(names_it(&["once"]) != Some(0) && names_it(&["status"]) != Some(0));

        let fix = Told::by(&[], &environment).about("grants").pop().unwrap().2;
        world.sql(&fix);
        wait_until("ready", DEADLINE, || (get(addr, "/readyz").status == 200).then_some(()));
        world.wait_for_published(1);
        assert_eq!(run(&["once"], &environment).stderr, "");
        world.sql(&Told::by(&[], &environment).about("sequence").pop().unwrap().2);
        assert_eq!(Told::by(&[], &environment).ends(0).document["warnings"], 0);
    }

    #[test]
    fn run_logs_each_missing_index_once_even_if_it_is_dropped_while_running() {
        let mut world = World::new();
        world.sql("drop index event_outbox_held");
        let mut relay = world.start(&["--interval", "100ms"]);
        assert!(relay.wait_for_line("lacks the index", DEADLINE).contains("event_outbox_held"));
        world.sql("drop index event_outbox_refused");
        relay.wait_for_line("event_outbox_refused", DEADLINE);
        assert_eq!(relay.output().1.matches("lacks the index").count(), 2, "{relay}");
    }

    #[test]
    fn check_reports_public_grants_and_a_cached_sequence_and_suggests_the_fix() {
        let mut world = World::new();
        let role = "do $$ begin create role web_anon; exception when duplicate_object then null; end $$";
        world.sql(role);
        for (sql, item, expected, words) in [
            ("grant insert on event_outbox to public", "grants", "warning", "public"),
            ("grant select (payload) on event_outbox to web_anon", "grants", "error", "open to web_anon:"),
            ("alter sequence event_outbox_id_seq cache 20", "order", "warning", "cache of 20"),
        ] {
            world.sql(sql);
            let (state, text, fix) = Told::of(&world, &[])
                .ends(if expected == "error" { 78 } else { 0 })
                .about(item)
                .pop()
                .unwrap();
            assert!(state == expected && text.contains(words), "{sql}: {text}");
            world.sql(fix.rsplit(": ").next().unwrap());
        }
        let shut_out = "grant select, insert, update, delete on event_outbox to web_anon; alter table event_outbox enable row level security";
        for sql in ["", shut_out] {
            world.sql(sql);
            assert_eq!(Told::of(&world, &[]).document["warnings"], 0);
        }
    }
}
