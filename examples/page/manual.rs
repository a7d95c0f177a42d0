//! Takes the two pictures of the README and the manual, during one small incident: `make pictures`.

use std::fs;
use std::path::Path;

use amiquip::{Connection, ConsumerOptions};
use postgres::{Client, NoTls};

use crate::harness::{ExchangeType, PostgresOptions, Proc, RabbitOptions, Servers, wait_until};
use crate::{DEADLINE, browser, page_url, read};

const COLUMNS: u16 = 100;

/// The height of a terminal's row and the margin around the rows, in CSS pixels. `TERMINAL_STYLE` has the same values.
const ROW_HEIGHT: usize = 19;
const MARGIN: usize = 16;

/// Like a terminal, this style folds a row that is too long at any character.
const TERMINAL_STYLE: &str = "
    body { margin: 16px; background: #171b22; color: #d5dae2; }
    pre { margin: 0; font: 14px/19px 'DejaVu Sans Mono', monospace; white-space: pre-wrap; word-break: break-all; }
    .s1 { font-weight: bold; color: #fff; } .s31 { color: #ff6b66; } .s32 { color: #6bcb77; } .s33 { color: #e9c46a; }";

/// The shop ships three of its orders, but no queue is bound for that event. Their later events wait behind it.
const EVENTS: &str = "
    select outbox_append(event_type, json_build_object('order', n)::text, 'order-' || n)
    from generate_series(1, 600) as n, unnest(array['order.created', 'order.paid']) as event_type;
    select outbox_append(event_type, json_build_object('order', n)::text, 'order-' || n)
    from unnest(array['order.shipped', 'order.delivered']) as event_type, generate_series(7, 9) as n";

pub(crate) fn take_pictures(binary: &Path) {
    let servers = Servers::start(PostgresOptions::default(), RabbitOptions::default());
    let postgres = servers.postgres().expect("the server is our own");
    let connect = |database| Client::connect(&postgres.url(database), NoTls).expect("the server runs");
    connect("postgres").batch_execute("create database app").expect("the server is empty");
    let database_url = postgres.url("app");
    let environment = [
        ("DATABASE_URL", database_url.as_str()),
        ("AMQP_URL", servers.amqp_url()),
        ("OUTBOXD_EXCHANGE", "orders"),
        ("OUTBOXD_MIN_AGE", "0s"),
        ("OUTBOXD_ALERT_QUEUES", "billing"),
    ];
    assert_eq!(Proc::run(binary, &["init"], &environment, DEADLINE).code, Some(0));

    let broker = servers.broker();
    broker.declare_exchange("orders", ExchangeType::Topic);
    broker.declare_queue("billing", &[]);
    broker.bind("billing", "orders", "order.created");
    broker.bind("billing", "orders", "order.paid");
    let mut consumer = Connection::insecure_open(servers.amqp_url()).expect("the broker runs");
    let channel = consumer.open_channel(None).expect("the broker runs");
    let options = ConsumerOptions { no_ack: true, ..ConsumerOptions::default() };
    let _billing = channel.basic_consume("billing", options).expect("the queue is there");
    connect("app").batch_execute(EVENTS).expect("the table is there");

    let arguments = ["run", "--metrics-addr", "127.0.0.1:0", "--interval", "1s", "--backoff-base", "1s"];
    let mut relay = Proc::spawn(binary, &arguments, &environment);
    let url = page_url(&mut relay);
    wait_until("the page shows the dead events", DEADLINE * 2, || {
        read(&url).contains("3 dead events").then_some(())
    });

    let folder = tempfile::tempdir().expect("there is a folder for temporary files");
    let picture = |url: &str, size: &str, name: &str| {
        let flags = ["--force-device-scale-factor=1.5", "--blink-settings=preferredColorScheme=1"];
        browser::screenshot(url, size, &flags, folder.path(), &Path::new("docs").join(name));
    };
    picture(&url, "1100,750", "status-page.png");

    let status = Proc::spawn_on_terminal(COLUMNS, binary, &["status"], &environment).wait(DEADLINE).stdout;
    let screen = format!("$ outboxd status\n{status}");
    let file = folder.path().join("terminal.html");
    fs::write(&file, as_html(&screen)).expect("the folder is ours");
    let size = format!("880,{}", rows(&screen) * ROW_HEIGHT + 2 * MARGIN);
    picture(&format!("file://{}", file.display()), &size, "status-terminal.png");
}

/// Returns a page that shows a terminal's text. Each escape sequence for a style becomes a `span` with its number.
fn as_html(screen: &str) -> String {
    let escaped = screen.replace('&', "&amp;").replace('<', "&lt;");
    let mut pieces = escaped.split("\x1b[");
    let mut html = pieces.next().unwrap_or_default().to_owned();
    let mut open_spans = 0;
    for piece in pieces {
        let (number, text) = piece.split_once('m').expect("outboxd only sets styles");
        if number == "0" {
            html += &"</span>".repeat(open_spans);
            open_spans = 0;
        } else {
            html += &format!("<span class=\"s{number}\">");
            open_spans += 1;
        }
        html += text;
    }
    format!("<!doctype html><style>{TERMINAL_STYLE}</style><pre style=\"width: {COLUMNS}.5ch\">{html}</pre>")
}

fn rows(screen: &str) -> usize {
    let plain = crate::harness::without_styles(screen);
    plain.lines().map(|line| line.len().div_ceil(COLUMNS.into()).max(1)).sum()
}
