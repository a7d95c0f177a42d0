//! Checks delivery and order by comparing the committed rows with the messages that arrived in one queue.
//!
//! The check only compares lists, and talks to no relay or broker.

use std::collections::{BTreeMap, HashMap, HashSet};

use postgres::Client;

/// An event's row at the end of a test.
#[derive(Debug, Clone)]
pub struct Committed {
    pub id: i64,
    pub event_id: String,
    pub key: Option<String>,
    pub status: String,
}

/// The committed events, in id order.
#[derive(Debug, Default)]
pub struct Oracle {
    committed: Vec<Committed>,
    /// The ids of events that the order guarantee does not cover, because an operator resent them or they committed
    /// late.
    exempt: HashSet<i64>,
}

/// The counts from a check, with which a test asserts that the check was not empty.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The number of distinct events that arrived.
    pub received: usize,
    /// The number of duplicates.
    pub twice: usize,
    /// The number of pairs of consecutive events of one key whose first arrivals were compared.
    pub compared: usize,
}

impl Oracle {
    /// Reads the committed events from the table.
    pub fn read(client: &mut Client) -> Oracle {
        let sql = "select id::bigint, event_id::text, ordering_key::text, status::text \
             from event_outbox order by id";
        let committed = client.query(sql, &[]).unwrap().into_iter().map(|row| Committed {
            id: row.get(0),
            event_id: row.get(1),
            key: row.get(2),
            status: row.get(3),
        });
        Oracle { committed: committed.collect(), exempt: HashSet::new() }
    }

    /// Exempts these events from the order check. They must still arrive.
    pub fn except(mut self, ids: impl IntoIterator<Item = i64>) -> Oracle {
        self.exempt.extend(ids);
        self
    }

    /// Compares the committed events with the event ids that arrived in one queue, given in order of arrival.
    ///
    /// # Errors
    ///
    /// Describes the first five violations of each guarantee.
    pub fn check(&self, arrived: &[impl AsRef<str>]) -> Result<Verdict, String> {
        let mut first: HashMap<&str, usize> = HashMap::new();
        for (place, event_id) in arrived.iter().enumerate() {
            first.entry(event_id.as_ref()).or_insert(place);
        }
        let known: HashSet<&str> = self.committed.iter().map(|it| it.event_id.as_str()).collect();
        let mut broken = Broken::default();
        for event_id in first.keys().filter(|it| !known.contains(**it)) {
            broken.add("invented", format!("{event_id} was never committed"));
        }
        let mut verdict =
            Verdict { received: first.len(), twice: arrived.len() - first.len(), ..Verdict::default() };
        // For each key, this holds the latest first arrival so far, and the first event that is not finished.
        let mut keys: HashMap<&str, Behind> = HashMap::new();
        for event in &self.committed {
            let place = first.get(event.event_id.as_str()).copied();
            if event.status == "PUBLISHED" && place.is_none() {
                broken.add("lost", format!("{event:?} is PUBLISHED and did not arrive"));
            }
            let Some(key) = event.key.as_deref().filter(|_| !self.exempt.contains(&event.id)) else {
                continue;
            };
            let behind = keys.entry(key).or_default();
            if let Some(place) = place {
                if let Some((last, before)) = behind.last {
                    verdict.compared += 1;
                    if last > place {
                        broken
                            .add("overtaken", format!("{event:?} at {place}, {before} before it at {last}"));
                    }
                }
                if let Some(open) = behind.open {
                    broken.add("unresolved", format!("{event:?} arrived, {open} before it is not resolved"));
                }
                if behind.last.is_none_or(|(last, _)| last < place) {
                    behind.last = Some((place, event.id));
                }
            }
            // A WAITING, FAILED or DEAD event blocks the later events of its key.
            if !["PUBLISHED", "EXPIRED", "SKIPPED"].contains(&event.status.as_str()) {
                behind.open.get_or_insert(event.id);
            }
        }
        broken.into_result(verdict)
    }
}

#[derive(Default)]
struct Behind {
    last: Option<(usize, i64)>,
    open: Option<i64>,
}

#[derive(Default)]
struct Broken(BTreeMap<&'static str, (usize, Vec<String>)>);

impl Broken {
    fn add(&mut self, promise: &'static str, story: String) {
        let (count, stories) = self.0.entry(promise).or_default();
        *count += 1;
        if *count <= 5 {
            stories.push(story);
        }
    }

    fn into_result(self, verdict: Verdict) -> Result<Verdict, String> {
        if self.0.is_empty() {
            return Ok(verdict);
        }
        let lines = self.0.iter().map(|(promise, (count, stories))| {
            format!("{promise} {count} times, such as\n  {}\n", stories.join("\n  "))
        });
        Err(lines.collect())
    }
}

/// The key and the status of each row. An empty key means none.
type Rows<'a> = &'a [(&'a str, &'a str)];

/// Returns an oracle for the rows, whose event ids are `a`, `b` and so on.
fn table(rows: Rows<'_>) -> Oracle {
    let committed = (1..).zip('a'..).zip(rows).map(|((id, event_id), (key, status))| Committed {
        id,
        event_id: event_id.into(),
        key: (!key.is_empty()).then(|| (*key).into()),
        status: (*status).into(),
    });
    Oracle { committed: committed.collect(), exempt: HashSet::new() }
}

fn arrived(text: &str) -> Vec<String> {
    text.chars().map(String::from).collect()
}

#[test]
fn the_oracle_accepts_arrivals_that_keep_the_guarantees() {
    let done = ("k", "PUBLISHED");
    let cases: &[(Rows<'_>, &str)] = &[
        (&[], ""),
        (&[done, done, done], "abc"),
        // A duplicate may arrive at any time after the original.
        (&[done, done, done], "abacb"),
        // Events of different keys, or without a key, may arrive in any order.
        (&[done, ("", "PUBLISHED"), ("l", "PUBLISHED"), ("", "PUBLISHED")], "dcba"),
        (&[("k", "EXPIRED"), done, ("k", "SKIPPED"), done], "bd"),
        // A WAITING event may have arrived without a confirm, as long as no later event of its key arrived.
        (&[done, ("k", "WAITING")], "ab"),
        (&[done, ("k", "FAILED"), ("k", "WAITING")], "a"),
    ];
    for (rows, order) in cases {
        let checked = table(rows).check(&arrived(order));
        assert!(checked.is_ok(), "{rows:?} {order}: {checked:?}");
    }
    let verdict = table(&[done, done, done]).check(&arrived("abacb"));
    assert_eq!(verdict, Ok(Verdict { received: 3, twice: 2, compared: 2 }));
}

#[test]
fn the_oracle_reports_lost_invented_and_misordered_events() {
    let done = ("k", "PUBLISHED");
    let cases: &[(Rows<'_>, &str, &str)] = &[
        (&[done], "", "lost"),
        (&[("", "PUBLISHED")], "", "lost"),
        (&[done], "ab", "invented"),
        (&[done, done], "ba", "overtaken"),
        (&[done, done], "bab", "overtaken"),
        (&[done, done, done], "acb", "overtaken"),
        (&[done, done, done], "bca", "overtaken"),
        (&[("k", "FAILED"), done], "b", "unresolved"),
        (&[("k", "DEAD"), done], "b", "unresolved"),
        (&[("k", "WAITING"), done], "ab", "unresolved"),
        (&[("k", "FAILED"), ("k", "EXPIRED"), done], "c", "unresolved"),
    ];
    for (rows, order, promise) in cases {
        let checked = table(rows).check(&arrived(order)).unwrap_err();
        assert!(checked.contains(promise), "{rows:?} {order}: {checked}");
    }
    // An exempt event may arrive out of order, but it must arrive.
    assert!(table(&[done, done]).except([1]).check(&arrived("ba")).is_ok());
    assert!(table(&[done, done]).except([1]).check(&arrived("b")).is_err());
}
