//! New events beside a million in one commit: how soon they leave, and how fast the million drains meanwhile.

use std::thread;
use std::time::{Duration, Instant};

use crate::ground::{Ground, QUEUE};
use crate::page::{Figure, Page};

const BACKLOG: usize = 1_000_000;

/// Shorter than the backlog lasts.
const TRICKLE: Duration = Duration::from_secs(15);

pub fn measure(ground: &Ground, page: &mut Page) {
    for (how, key) in [("without keys", "null"), ("on 5,000 keys", "'key ' || n % 5000")] {
        ground.empty();
        ground.insert(BACKLOG, key);
        let mut client = ground.database.connect();
        client.batch_execute("checkpoint").unwrap();
        let relay = ground.start(ground.servers.amqp_url(), &["run", "--min-age", "0s"]);
        let began = Instant::now();
        while began.elapsed() < TRICKLE {
            client.execute("select outbox_append($1, '{}', gen_random_uuid()::text)", &[&QUEUE]).unwrap();
            thread::sleep(Duration::from_millis(50));
        }
        relay.kill();
        // An event that has not left counts as if it took a day.
        let sql = format!(
            "select percentile_disc(0.5) within group
                 (order by coalesce(extract(epoch from published_at - created_at)::float8, 86400))
             from event_outbox where id > {BACKLOG}"
        );
        let median: f64 = client.query_one(&sql, &[]).unwrap().get(0);
        let published = ground.count("status = 'PUBLISHED'");
        assert!(published < BACKLOG, "the backlog ended before the trickle");
        let name = format!("20 new events a second beside a million {how}");
        page.add(Figure::new(format!("{name}: from due to PUBLISHED, median"), median, "s").at_most(10.0));
        let rate = published as f64 / TRICKLE.as_secs_f64();
        page.add(Figure::new(format!("{name}: the drain's rate"), rate, "events/s"));
        ground.renew_queue();
    }
    ground.empty();
}
