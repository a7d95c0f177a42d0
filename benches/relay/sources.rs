//! A backlog through a source against the same backlog in the outbox, and an idle poll of many tenants against one of one.

use std::time::Instant;

use outboxd::relay::{Relay, Stop};

use crate::drain::{Drain, drain_with};
use crate::ground::{Ground, PAYLOAD_BYTES, QUEUE};
use crate::page::{self, Figure, Page, count, median, with_unit};

/// The hard case: no index finds the pending rows, and there are no statistics.
const COLUMNS: &str = "(
    id uuid primary key default gen_random_uuid(), type text not null, content jsonb not null,
    occurred_at timestamptz not null default clock_timestamp(), processed_at timestamptz
) with (autovacuum_enabled = off)";

const TENANTS: usize = 200;
const POLLS: usize = 100;

fn source(table: &str) -> String {
    format!(
        "[[source]]\ntable = '{table}'\npending = 'processed_at is null'\ndone = 'processed_at = now()'\n\
         order_by = 'occurred_at'\nevent_id = 'id'\nevent_type = 'type'\npayload = 'content'\n"
    )
}

pub fn measure(ground: &Ground, page: &mut Page) {
    for (rows, rounds) in [(50_000, 3), (500_000, 1)] {
        let rounds: Vec<_> = (0..rounds).map(|_| round(ground, rows)).collect();
        let rate = |which: usize| rows as f64 / median(rounds.iter().map(|it| it[which].seconds));
        let name = format!("{} rows of {PAYLOAD_BYTES} bytes through a source without an index", count(rows));
        let ratios: Vec<_> = rounds.iter().map(|[direct, moved]| direct.seconds / moved.seconds).collect();
        let direct = format!("from the outbox: {}", with_unit(rate(0), "events/s"));
        page.add(Figure::new(&name, rate(1), "events/s").beside(direct).ratios(&ratios).at_least(0.7));
        let rss = median(rounds.iter().map(|[_, moved]| moved.peak_rss_mib));
        page.add(Figure::new(format!("{name}: the relay's peak RSS"), rss, "MiB").at_most(40.0));
    }
    let each_tenant = |sql: &str| {
        let all: String = (0..TENANTS).map(|n| sql.replace("TENANT", &format!("tenant_{n}"))).collect();
        ground.database.connect().batch_execute(&all).unwrap();
    };
    each_tenant(&format!("create schema TENANT; create table TENANT.messages {COLUMNS};"));
    let [one, all] = ["tenant_0.messages", "tenant_*.messages"].map(|table| idle_poll_ms(ground, table));
    let figure = Figure::new(format!("an idle poll of {TENANTS} tenant schemas"), all, "ms");
    page.add(figure.beside(format!("of one: {}", with_unit(one, "ms"))).ratio(all / one).at_most(20.0));
    each_tenant("drop schema TENANT cascade;");
}

/// The direct drain, and the one through the source.
fn round(ground: &Ground, rows: usize) -> [Drain; 2] {
    let (mut client, file) = (ground.database.connect(), page::folder().join("source.toml"));
    std::fs::create_dir_all(page::folder()).unwrap();
    std::fs::write(&file, source("messages")).unwrap();
    ground.fill(rows, PAYLOAD_BYTES);
    let copy = "insert into messages (type, content) select event_type, payload::jsonb from event_outbox";
    client.batch_execute(&format!("create table messages {COLUMNS}; {copy}")).unwrap();
    let drains = [&[][..], &["--config", file.to_str().unwrap()]].map(|arguments| {
        client.batch_execute("checkpoint").unwrap();
        let drain = drain_with(ground, &ground.database.url, arguments);
        assert_eq!(ground.broker.queue_len(QUEUE) as usize, rows);
        ground.renew_queue();
        ground.empty();
        drain
    });
    client.batch_execute("drop table messages").unwrap();
    drains
}

fn idle_poll_ms(ground: &Ground, table: &str) -> f64 {
    let mut relay =
        Relay::with(ground.config.clone().builder().toml(&source(table)).unwrap().build().unwrap());
    let poll = median((0..POLLS).map(|_| {
        let began = Instant::now();
        assert!(relay.tick(&Stop::new()).trouble.is_none());
        began.elapsed().as_secs_f64() * 1000.0
    }));
    relay.close();
    poll
}
