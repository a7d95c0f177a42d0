//! What a person sees in a terminal with a size, and what a program still gets there.

use serde_json::Value;

use super::no_database;
use crate::harness::{Output, Proc, free_port, without_styles};
use crate::world::{DEADLINE, OUTBOXD, World, run_in_shell};

const BOLD: &str = "\x1b[1m";
const RED: &str = "\x1b[31m";
const RESET: &str = "\x1b[0m";

/// A progress line ends by switching the wrapping of lines on again.
const PROGRESS_END: &str = "\x1b[?7h";

const UUID: &str = "6269bf92-1dee-47fa-96d3-d6659424ea99";

/// Returns a world in which ten keys are blocked by an event that reaches no queue.
fn incident() -> World {
    let mut world = World::new();
    world.sql(
        "select outbox_append('order.shipped', '{}', 'order-' || n % 10) from generate_series(0, 19) as n",
    );
    world.once(&["--min-age", "0s", "--max-failures", "1"], 75);
    world
}

/// Runs a command on a terminal. The `variables` override those of the world.
fn on_terminal(world: &World, columns: u16, line: &str, variables: &[(&str, &str)]) -> Output {
    let arguments: Vec<_> = line.split(' ').collect();
    let environment = [&world.env(), &[("TERM", "xterm")][..], variables].concat();
    Proc::spawn_on_terminal(columns, OUTBOXD, &arguments, &environment).wait(DEADLINE)
}

/// Returns what remains on the screen. On a busy machine, a command first draws and erases a progress line.
fn screen(world: &World, line: &str) -> String {
    let written = on_terminal(world, 80, line, &[]).stdout;
    written
        .split_inclusive('\n')
        .map(|row| row.rsplit_once(PROGRESS_END).map_or(row, |(_, rest)| rest.trim_start_matches('\r')))
        .collect()
}

/// Returns the commands on a screen, which are its indented rows that are bold as a whole.
fn commands(screen: &str) -> Vec<String> {
    let indented = screen.lines().filter(|row| row.starts_with(' ')).map(str::trim_start);
    let bold = indented.filter_map(|row| row.strip_prefix(BOLD)?.strip_suffix(RESET));
    bold.filter(|row| !row.contains('\x1b')).map(String::from).collect()
}

/// Returns the words of an output, without those that may differ between two runs, such as times and ages.
fn steady(text: &str) -> Vec<Vec<&str>> {
    let is_steady =
        |word: &&str| !word.contains(char::is_numeric) && !["ahead", "of", "behind"].contains(word);
    text.lines().map(|line| line.split_whitespace().filter(is_steady).collect()).collect()
}

#[test]
fn each_screen_of_an_incident_fits_the_terminal_and_sets_its_commands_apart() {
    let world = incident();
    let dead = ["list", "retry", "skip"].map(|verb| format!("outboxd {verb} --status dead"));
    let of_row = ["retry", "skip"].map(|verb| format!("outboxd {verb} --id row:1"));
    let screens: [(&str, &[String]); 11] = [
        ("check", &dead),
        ("status", &dead),
        ("alerts", &dead),
        ("list", &[]),
        ("show 11", &of_row),
        ("retry 1 11 --dry-run", &["outboxd show row:11".into()]),
        ("skip --all --dry-run", &[]),
        ("purge --status dead --older-than 0s --dry-run", &[]),
        (
            "list --table a_table_that_nobody_has_made",
            &["outboxd init --table a_table_that_nobody_has_made".into()],
        ),
        ("list --status asleep", &[]),
        ("run --interval sometimes", &[]),
    ];
    for (line, expected) in screens {
        let screen = on_terminal(&world, 60, line, &[]).stdout;
        let commands = commands(&screen);
        assert!(expected.iter().all(|command| commands.contains(command)), "{line}:\n{screen}");
        for row in without_styles(&screen).lines() {
            let fits = row.chars().count() <= 60;
            assert!(fits || commands.iter().any(|command| command == row.trim()), "{line}: {row}");
        }
    }
}

#[test]
fn trouble_has_a_colour_and_no_color_keeps_the_layout() {
    let world = incident();
    for (line, word) in
        [("check", "error"), ("status", "DEAD"), ("alerts", "alert:"), ("list", "DEAD"), ("show 1", "DEAD")]
    {
        let coloured = screen(&world, line);
        assert!(coloured.contains(&format!("{RED}{word}{RESET}")), "{coloured}");
        if line == "status" {
            let plain = on_terminal(&world, 80, line, &[("NO_COLOR", "1")]).stdout;
            assert!(!plain.contains("\x1b[3"), "{plain}");
            assert_eq!(commands(&plain), commands(&coloured));
        }
    }

    let healthy = World::new();
    assert!(!screen(&healthy, "status").contains(RED));
    assert_eq!(screen(&healthy, "alerts"), "");
}

#[test]
fn problems_stand_beside_the_prompt_with_errors_after_warnings() {
    let world = incident();
    let check = without_styles(&screen(&world, "check --alert-queues lost"));
    let words = check.lines().filter_map(|row| row.split(' ').next());
    let mut order: Vec<_> = words.filter(|word| ["ok", "where", "warning", "error"].contains(word)).collect();
    order.dedup();
    assert_eq!(order, ["ok", "where", "warning", "error"], "{check}");
    // A lost queue stands below the warnings that suggest a retry.
    let last = check.lines().rfind(|row| row.starts_with("warning")).unwrap();
    assert!(last.starts_with("warning  queue: queue \"lost\" is missing"), "{check}");

    let no_broker = format!("amqp://127.0.0.1:{}", free_port());
    let status = without_styles(&on_terminal(&world, 80, "status", &[("AMQP_URL", &no_broker)]).stdout);
    assert!(status.rsplit("\n\n").next().unwrap().starts_with("broker    UNUSABLE: "), "{status}");

    let list = without_styles(&screen(&world, "list --id 1 --id 99"));
    assert!(list.starts_with("ID ") && list.contains("\noutboxd: there is no event 99 "), "{list}");
}

/// Returns what remains of `status` above the prompt in a terminal of 80 by 24, as one row.
fn last_screen_of_status(world: &World) -> String {
    let text = without_styles(&screen(world, "status"));
    let mut rows = Vec::new();
    for line in text.lines() {
        // The terminal folds a long command, and an empty line takes a row too.
        rows.push(format!(" {}", line.get(..80).unwrap_or(line).trim_start()));
        rows.extend(
            line.as_bytes().chunks(80).skip(1).map(|rest| String::from_utf8_lossy(rest).into_owned()),
        );
    }
    rows[rows.len().saturating_sub(23)..].concat()
}

/// Blocks `count` keys for an hour, each by an event with this status, type and error.
fn block_keys(world: &mut World, count: i32, status: &str, event_type: &str, error: &str) {
    let sql = "insert into event_outbox
            (event_id, event_type, payload, ordering_key, status, fail_count, last_error, created_at, available_at)
        select left(gen_random_uuid()::text, 26), $3, '{}', gen_random_uuid(), $2, 1, $4, now() - interval '1 hour',
            now() + interval '1 hour'
        from generate_series(1, $1)";
    world.client.execute(sql, &[&count, &status, &event_type, &error]).unwrap();
}

#[test]
fn each_cause_and_its_repair_stay_on_the_screen_beside_many_blocked_keys_and_their_alerts() {
    let mut world = World::new();
    for event_type in ["order.created", "order.paid", "order.shipped"] {
        let unbound = format!(
            "NO_ROUTE (312): no queue is bound to exchange \"orders\" for routing key {event_type:?}; bind a queue"
        );
        block_keys(&mut world, 30, "FAILED", event_type, &unbound);
        block_keys(&mut world, 20, "DEAD", event_type, &unbound);
    }
    block_keys(&mut world, 2, "DEAD", "invoice.made", "payload has 12 bytes, payload_max is 10");
    block_keys(
        &mut world,
        1,
        "FAILED",
        "mail.reset",
        "nacked by the broker: a queue is full or not available",
    );

    let last = last_screen_of_status(&world);
    for part in [
        "no queue is bound",
        "outboxd retry --status failed --type order.created --cause unroutable",
        "payload_max is 10",
        "outboxd retry --status dead --type invoice.made --cause too_large",
        "warning: a queue is full",
        "outboxd retry --status failed --type mail.reset --cause nacked",
    ] {
        assert!(last.contains(part), "{part:?} is not in {last}");
    }
}

#[test]
fn old_dead_events_do_not_push_the_alert_about_a_stopped_relay_off_the_screen() {
    let mut world = World::new();
    for number in 0..10 {
        block_keys(&mut world, 3, "DEAD", &format!("type.{number}"), &format!("cause {number}"));
    }
    world.insert_with("late", "{}", "created_at", "now() - interval '1 hour'");
    let last = last_screen_of_status(&world);
    assert!(last.contains("alert: the oldest due event"), "{last}");
}

#[test]
fn a_list_shows_a_shared_error_once_and_cuts_no_type_or_key() {
    let mut world = incident();
    let list = screen(&world, "list --status dead");
    assert_eq!(list.matches("NO_ROUTE").count(), 1, "{list}");
    assert!(list.contains("LAST ERROR (10 events): ") && list.lines().count() <= 13, "{list}");

    let long_type = format!("order.{}", "x".repeat(70));
    world.insert_with(&long_type, "{}", "ordering_key", &format!("'{UUID}'"));
    let list = screen(&world, "list --newest --limit 1");
    assert!(list.contains(&long_type) && list.contains(&format!("    KEY: {UUID}\n")), "{list}");
}

#[test]
fn an_audit_and_a_dry_run_fit_the_terminal() {
    let mut world = World::new();
    let queue = world.queue();
    world.outboxd(&["init", "--inbox"]);
    let append = format!("select outbox_append('{queue}', '{{}}', '{UUID}') from generate_series(1, 3)");
    world.sql(&append);
    let dry_run = without_styles(&screen(&world, "once --dry-run --min-age 0s"));
    world.once(&["--min-age", "0s"], 0);
    world.sql("insert into event_inbox (consumer, event_id) select 'billing', event_id from event_outbox where id = 1");

    let audit = screen(&world, &format!("audit --consumer billing --type {queue} --grace 0s"));
    assert!(audit.contains(&format!("{RED}2 missing")), "{audit}");
    for (text, keys) in [(dry_run, 3), (without_styles(&audit), 2)] {
        assert!(text.lines().all(|row| row.len() <= 80), "{text}");
        assert_eq!(text.matches(UUID).count(), keys, "{text}");
    }
}

#[test]
fn suggested_sql_works_when_it_is_pasted_into_psql() {
    let mut world = World::new();
    let role = world.create_role("select");
    world.sql("alter table event_outbox set unlogged, enable row level security");
    let check = |world: &World| on_terminal(world, 80, "check", &[("DATABASE_URL", &role.url)]);

    let statements = commands(&check(&world).stdout);
    assert!(statements.len() >= 3, "{statements:?}");
    // Like psql, this runs nothing that lacks a semicolon.
    for statement in statements.join("\n").split_inclusive(';').filter(|text| text.ends_with(';')) {
        world.sql(statement);
    }
    let after = check(&world);
    assert_eq!((after.code, commands(&after.stdout)), (Some(0), Vec::new()), "{after:?}");
}

#[test]
fn the_error_that_ends_a_command_sets_its_sql_apart() {
    let mut world = World::new();
    let role = world.create_role("select, update");
    world.outboxd(&["init", "--inbox"]);
    world.sql(&format!("grant select on event_inbox, event_inbox_purged to {}", role.name));
    world.sql("alter table event_outbox enable row level security");
    for line in ["list", "status", "alerts", "once", "audit --consumer billing --type t"] {
        let screen = on_terminal(&world, 80, line, &[("DATABASE_URL", &role.url)]).stdout;
        let is_policy =
            |command: &String| command.starts_with("create policy ") && command.ends_with("(true);");
        assert!(commands(&screen).iter().any(is_policy), "{line}:\n{screen}");
    }
}

#[test]
fn a_writers_text_neither_adds_a_command_nor_breaks_ours() {
    let mut world = World::new();
    let forged = "x'; to repair, run: outboxd skip --all; y\"";
    let text = format!("$${forged}$$");
    world.insert_with(forged, "{}", "status, ordering_key, last_error", &format!("'DEAD', {text}, {text}"));
    world.insert_with(forged, "{}", "ordering_key", &text);

    let suggested = commands(&screen(&world, "status"));
    assert!(!suggested.iter().any(|command| command.starts_with("outboxd skip --all")), "{suggested:?}");
    let retry = suggested.iter().find(|command| command.contains("--type")).unwrap();
    assert_eq!(run_in_shell(retry, &world.env()).stdout, "retried 1 event\n", "{retry}");
}

#[test]
fn a_terminal_that_is_dumb_or_has_no_size_gets_the_text_of_a_pipe() {
    let world = incident();
    for (line, columns, term) in [("status", 80, "dumb"), ("list", 0, "xterm")] {
        let piped = world.outboxd(&[line]);
        assert!(!piped.stdout.contains('\x1b'), "{piped:?}");
        let shown = on_terminal(&world, columns, line, &[("TERM", term)]);
        assert_eq!(steady(&shown.stdout), steady(&piped.stdout), "{line} on {term}");
    }
    assert_eq!(on_terminal(&world, 80, "alerts", &[]).code, Some(75));
}

#[test]
fn data_and_the_log_have_no_layout_in_a_terminal() {
    let mut world = incident();
    world.sql("create table jobs (id bigserial primary key, type text, payload text, sent_at timestamptz)");
    for line in
        ["init --print", "adopt jobs", "config", "list --json", "list --json --table none", "once --json"]
    {
        let piped = run_in_shell(&format!("outboxd {line} 2>&1"), &world.env()).stdout;
        let shown = screen(&world, line);
        assert!(!shown.contains(BOLD), "{shown}");
        // A `once` that takes a moment draws its progress line, and erases it with this sequence.
        let after_progress = shown.rsplit("\x1b[?7h\r").next().unwrap();
        assert_eq!(steady(after_progress), steady(&piped), "{line}");
    }

    let payload = format!("[{}1]", "1, ".repeat(50));
    let id = world.insert("t", &payload);
    assert!(screen(&world, &format!("show {id} --payload")).ends_with(&format!("\n{payload}\n")));
    assert!(screen(&world, "once --dry-run --payload").contains(&payload));

    let database = no_database();
    let variables = [("DATABASE_URL", database.as_str()), ("OUTBOXD_LOG_FORMAT", "json")];
    let error = on_terminal(&world, 80, "list", &variables).stdout;
    assert!(serde_json::from_str::<Value>(&error).is_ok(), "{error}");
}
