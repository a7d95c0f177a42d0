//! What the lock on an ordering key costs writers, beside the same writers without it. About 35 s.

use std::thread;
use std::time::{Duration, Instant};

use outboxd::NewEvent;
use postgres::types::Type;
use postgres::{Client, Transaction};

use crate::ground::{Ground, PAYLOAD_BYTES, QUEUE, payload};
use crate::page::{Figure, Page, median, with_unit};

const ROUNDS: usize = 7;
const WRITING: Duration = Duration::from_millis(400);

/// Appends one event with this key, with or without its lock.
type Append = fn(&mut Transaction<'_>, &str, bool);

pub fn measure(ground: &Ground, page: &mut Page) {
    for (who, writers, keys) in
        [("1 writer", 1, 1), ("8 writers, a key each", 8, 8), ("8 writers, one key", 8, 1)]
    {
        let mut clients: Vec<_> = (0..writers).map(|_| ground.database.connect()).collect();
        for (way, append) in [("outbox_append_ordered", in_sql as Append), ("NewEvent::ordered", in_rust)] {
            let (mut plain, mut ordered) = (Vec::new(), Vec::new());
            for round in 0..ROUNDS {
                ground.empty();
                // They take turns at going first.
                for locks in [round % 2 == 0, round % 2 == 1] {
                    let rates = if locks { &mut ordered } else { &mut plain };
                    rates.push(commits_per_s(&mut clients, keys, append, locks));
                }
            }
            let ratios: Vec<_> = ordered.iter().zip(&plain).map(|(ordered, plain)| ordered / plain).collect();
            let beside = format!("without the lock: {}", with_unit(median(plain), "commits/s"));
            page.add(
                Figure::new(format!("{who}: {way}"), median(ordered), "commits/s")
                    .beside(beside)
                    .ratios(&ratios),
            );
        }
    }
    ground.empty();
}

fn in_sql(transaction: &mut Transaction<'_>, key: &str, locks: bool) {
    let sql =
        if locks { "select outbox_append_ordered($1, $2, $3)" } else { "select outbox_append($1, $2, $3)" };
    let payload = payload(PAYLOAD_BYTES);
    transaction
        .query_typed(sql, &[(&QUEUE, Type::TEXT), (&payload, Type::TEXT), (&key, Type::TEXT)])
        .unwrap();
}

fn in_rust(transaction: &mut Transaction<'_>, key: &str, locks: bool) {
    let event = NewEvent::new(QUEUE).payload(payload(PAYLOAD_BYTES)).ordering_key(key);
    outboxd::append(transaction, &if locks { event.ordered() } else { event }).unwrap();
}

/// Of all writers together, with one event in each transaction.
fn commits_per_s(clients: &mut [Client], keys: usize, append: Append, locks: bool) -> f64 {
    let began = Instant::now();
    let write = |number: usize, client: &mut Client| {
        let (key, mut commits) = (format!("key-{}", number % keys), 0);
        while began.elapsed() < WRITING {
            let mut transaction = client.transaction().unwrap();
            append(&mut transaction, &key, locks);
            transaction.commit().unwrap();
            commits += 1;
        }
        commits
    };
    let commits: u32 = thread::scope(|scope| {
        let threads: Vec<_> = clients
            .iter_mut()
            .enumerate()
            .map(|(number, it)| scope.spawn(move || write(number, it)))
            .collect();
        threads.into_iter().map(|it| it.join().unwrap()).sum()
    });
    f64::from(commits) / began.elapsed().as_secs_f64()
}
