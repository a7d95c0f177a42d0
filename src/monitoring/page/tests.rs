//! Tests of the whole status page: what it shows, and that text from events is never interpreted as HTML.

use super::super::figures::Figures;
use super::*;
use crate::config::{Settings, TableName};
use crate::diagnosis::{Observation, alerts};
use crate::error::remedy::Remedy;
use crate::event::Event;
use crate::outbox::operate::alert_facts::AlertFacts;
use crate::outbox::operate::backlog::Wait;
use crate::outbox::{Backlog, BlockedKeys, Unfinished};
use crate::policy::Settlement;
use crate::relay::Happening;
use crate::testing::remedies::hostile_text;

const EVIL: &str = "<script>alert('x')</script>\"&\u{202e}";

fn deployment() -> Deployment {
    let config =
        Settings::builder("postgres://u:hunter2@db/app", "amqp://u:hunter2@mq/shop").build().unwrap();
    Deployment::of(&config)
}

#[test]
fn the_page_says_that_a_queue_is_full_only_while_nacked_events_wait() {
    let mut numbers = Numbers::new();
    assert!(!html(&deployment(), &numbers).contains("queue is full"));
    numbers.refusals.nacked = 3;
    let page = html(&deployment(), &numbers);
    assert!(page.contains("A queue is full") && page.contains("rabbitmqctl list_queues -p shop "), "{page}");
}

fn waited(seconds: u64) -> Option<Wait> {
    Some(Wait { time: Duration::from_secs(seconds), row: 7 })
}

fn alerts_of(facts: &AlertFacts, settings: &Settings) -> Vec<Finding> {
    let late_after = alerts::usually_late_after(settings);
    alerts::of(&Observation { late_after, events: facts.clone(), ..Observation::default() }, settings)
}

fn figures() -> Figures {
    figures_of(&Settings::defaults())
}

fn figures_of(settings: &Settings) -> Figures {
    let facts = AlertFacts { dead: 1, due: waited(400), refused: waited(1500), ..AlertFacts::default() };
    Figures {
        alerts: alerts_of(&facts, settings),
        erased_heads: Default::default(),
        at: SystemTime::now(),
        looked: Instant::now(),
        sources: vec![crate::source::Survey { name: EVIL.into(), ..Default::default() }],
        snapshots: None,
        unfinished: Unfinished { waiting: 12_345, failed: 2, dead: 1 },
        backlog: Some(Backlog {
            due: 3,
            young: 1,
            backing_off: 2,
            scheduled: 1,
            held_back: 4,
            oldest_due: Some(Duration::from_secs(400)),
            oldest_refused: Some(Duration::from_secs(1500)),
            backoff_end: None,
            more: false,
        }),
        blocked: Some(BlockedKeys {
            count: 3,
            more: false,
            heads: vec![BlockedKey {
                key: "it's  <script>".into(),
                id: 7,
                event_id: "01".into(),
                event_type: EVIL.into(),
                status: "DEAD".into(),
                last_error: Some(EVIL.into()),
                due_at: None,
                age: Some(Duration::from_secs(90)),
                depth: 1001,
            }],
        }),
    }
}

fn numbers() -> Numbers {
    let mut numbers = Numbers::new();
    let tally = crate::event::Tally::default();
    let took = Duration::ZERO;
    numbers.record(Happening::Ticked { tally: &tally, took, trouble: None });
    numbers
}

#[test]
fn the_page_of_a_healthy_relay_says_that_the_relay_is_running() {
    let page = html(&deployment(), &numbers());
    for text in [
        "The relay is running",
        "<title>outboxd: healthy</title>",
        "db:5432/app",
        "mq:5672/shop",
        "None since the start",
    ] {
        assert!(page.contains(text), "{text:?} in {page}");
    }
    assert!(!page.contains("hunter2"));
    assert!(html(&deployment(), &Numbers::new()).contains("The first poll has not ended yet"));
}

/// A stuck relay's numbers are outdated, so the page must report an error even if the numbers look healthy.
#[test]
fn the_page_of_a_stuck_relay_shows_an_error() {
    let deployment = Deployment { silence_max: Duration::ZERO, ..deployment() };
    let page = html(&deployment, &numbers());
    for text in ["<title>outboxd: error</title>", "The relay is stuck", "no sign of life for 0 s"] {
        assert!(page.contains(text), "{text:?} in {page}");
    }
    assert!(!page.contains("The relay is running"), "{page}");
}

#[test]
fn the_page_shows_each_problem_with_the_commands_to_run() {
    let mut numbers = numbers();
    numbers.figures = Some(figures());
    let since = Some(SystemTime::now());
    numbers.database = ServerRecord { state: ServerState::Unusable("refused".into()), since, reconnects: 0 };
    numbers.broker = ServerRecord { state: ServerState::Blocked("memory".into()), since, reconnects: 2 };
    (numbers.unmarked, numbers.not_marked) = (2, Some("a trigger refuses".into()));
    let page = html(&deployment(), &numbers);
    for text in [
        "<title>outboxd: error</title>",
        "The broker blocks publishers",
        "rabbitmq-diagnostics alarms",
        "The database is not usable",
        "The oldest due event has been due for 6m 40s",
        "Events were refused and will be tried again; the oldest is 25m old",
        "outboxd list --status failed<",
        "outboxd retry --status failed<",
        "2 confirmed events cannot be marked as published</b><p>a trigger refuses",
        "1 dead event waits for a person",
        "outboxd list --status dead",
        "3 keys are blocked",
        "And 2 more.",
        "more than 1,000 wait",
        "outboxd retry --id row:7",
        "<p>refused</p>",
        "resumes by itself",
        "skip --id row:7</code><span class=\"faint\">skips the event, so that it is never sent",
        "need the same variables",
        "12,345",
        "reconnects: 2",
    ] {
        assert!(page.contains(text), "{text:?} in {page}");
    }
}

#[test]
fn text_from_events_and_servers_is_html_escaped() {
    let mut numbers = numbers();
    numbers.figures = Some(figures());
    numbers.not_gathered = Some(EVIL.into());
    (numbers.node, numbers.dead_cause) = (Some(EVIL.into()), Some(EVIL.into()));
    numbers.record(Happening::OtherBroker { is_certain: true, reason: EVIL });
    numbers.trouble = Some(EVIL.into());
    numbers.broker.state = ServerState::Blocked(EVIL.into());
    numbers.failures.record(1, EVIL, LastOutcome::Dead, EVIL);
    let page =
        html(&Deployment { table: TableName { schema: None, name: EVIL.into() }, ..deployment() }, &numbers);
    assert!(!page.contains("<script") && !page.contains('\u{202e}'), "{page}");
    assert!(page.matches("&lt;script&gt;").count() >= 8);
    assert!(page.contains("<code><b>it's  &lt;script"), "{page}");
    assert!(page.contains("code { white-space: break-spaces; }"), "a browser would fold the key's spaces");
}

#[test]
fn failed_and_dead_events_of_one_cause_share_a_line() {
    let mut numbers = numbers();
    let failed =
        |reason: &str| Settlement::Failed { fail_count: 1, backoff: Duration::ZERO, reason: reason.into() };
    let dead = Settlement::Dead { fail_count: 3, reason: "no queue".into() };
    for (settlement, id) in
        [failed("no queue"), failed("no queue"), failed("too large"), dead].iter().zip(1..)
    {
        numbers.record(Happening::Decided { event: &Event::new(id, "01", "t"), settlement });
    }
    let page = html(&deployment(), &numbers);
    let lines: Vec<_> = page.split("<li>").skip(1).collect();
    assert_eq!(lines.len(), 2, "{page}");
    assert!([">DEAD<", ">FAILED<", "2 events", "no queue"].iter().all(|it| lines[0].contains(it)), "{page}");
}

/// A full queue rejects each event again and again. The events spend their time backing off, so the age of the oldest
/// due event does not reveal the problem.
#[test]
fn a_full_queue_shows_as_a_warning_and_later_as_an_error() {
    let mut numbers = numbers();
    let settlement =
        Settlement::Failed { fail_count: 1, backoff: Duration::ZERO, reason: "the queue is full".into() };
    numbers.record(Happening::Decided { event: &Event::new(1, "01", "t"), settlement: &settlement });
    for (age, title) in [(20, "warning"), (400, "error")] {
        let oldest_refused = Some(Duration::from_secs(age));
        let backlog = Backlog { backing_off: 20, oldest_refused, ..Backlog::default() };
        numbers.figures = Some(Figures {
            unfinished: Unfinished { waiting: 0, failed: 20, dead: 0 },
            backlog: Some(backlog),
            blocked: None,
            alerts: alerts_of(
                &AlertFacts { refused: waited(age), ..AlertFacts::default() },
                &Settings::defaults(),
            ),
            ..figures()
        });
        let page = html(&deployment(), &numbers);
        assert!(page.contains(&format!("<title>outboxd: {title}</title>")), "{page}");
        assert!(page.contains("Events were refused") && !page.contains("The relay is running"), "{page}");
    }
}

#[test]
fn each_suggested_command_names_the_table_unless_it_is_the_default() {
    let mut config = Settings::builder("postgres://u@db/app", "amqp://u@mq/shop").build().unwrap();
    config.database.table = TableName::parse("other.it's").unwrap();
    let mut numbers = numbers();
    numbers.figures = Some(figures_of(&config));
    let page = html(&Deployment::of(&config), &numbers);
    let commands: Vec<&str> = page.split("class=\"command\">outboxd ").skip(1).collect();
    assert!(commands.len() > 4, "{page}");
    for command in &commands {
        let command = command.split("</code>").next().unwrap();
        assert!(command.ends_with(" --table 'other.it'\\''s'"), "{command}");
    }
    assert!(commands.iter().any(|it| it.starts_with("skip --id row:7 ")), "{commands:?}");
    numbers.figures = Some(figures());
    assert!(!html(&deployment(), &numbers).contains("--table"));
}

#[test]
fn the_page_distinguishes_a_failed_read_of_the_table_from_a_pending_one() {
    let mut numbers = numbers();
    assert!(html(&deployment(), &numbers).contains("has not been read yet"));
    numbers.not_gathered = Some("refused".into());
    assert!(html(&deployment(), &numbers).contains("could not be read yet"));
}

#[test]
fn the_page_has_no_scripts_and_loads_no_external_resources() {
    let mut numbers = numbers();
    numbers.figures = Some(figures());
    let page = html(&deployment(), &numbers);
    for part in ["src=", "@import", "url(", "http://", "https://", "<script", "onclick", "<form", "<button"] {
        assert!(!page.contains(part), "{part}");
    }
    assert_eq!(page.matches("href=").count(), 1, "the only link must be the empty icon");
    assert_eq!(page.matches("<svg").count(), 3);
    assert!(page.len() < 64 * 1024);
}

/// Returns the texts of the command boxes in a piece of the page.
fn command_boxes(html: &str) -> Vec<String> {
    let boxes = html.split("<code class=\"command").skip(1);
    let texts = boxes.filter_map(|rest| Some(rest.split_once('>')?.1.split_once("</code>")?.0));
    texts.map(|text| text.replace("&quot;", "\"")).collect()
}

#[test]
fn a_banner_has_a_box_for_each_command_of_any_kind() {
    let remedy = Remedy::step("see:", ShellCommand::new("outboxd status"))
        .then_step("or see:", ShellCommand::new("rabbitmqctl list_queues"))
        .then_step("then run:", Command::Sql("drop index i".into()));
    let html = banner(&Finding::warning("x", "y", remedy)).into_string();
    assert_eq!(command_boxes(&html), ["outboxd status", "rabbitmqctl list_queues", "drop index i;"]);
    assert_eq!(html.matches("command sql").count(), 1, "only SQL goes without the shell's prompt");
}

proptest::proptest! {
    #[test]
    fn no_event_id_or_error_changes_the_commands_of_a_banner(id in hostile_text(), error in hostile_text()) {
        let purge = format!("outboxd purge --id {}", shell::word(&format!("event:{id}")));
        let command = ShellCommand::new("outboxd purge").flag("--id", format!("event:{id}"));
        let remedy = Remedy::step(format!("give {id} another id; or run:"), command);
        let finding = Finding::warning("source", error, remedy);
        proptest::prop_assert_eq!(command_boxes(&banner(&finding).into_string()), [purge]);
    }
}
