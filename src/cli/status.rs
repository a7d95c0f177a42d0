//! `outboxd status`: what the table holds, and whether both servers are there.

use outboxd::config::TableName;
use outboxd::error::{Error, Result};
use outboxd::outbox::{self, Backlog, Outbox, ServerInfo, StatusCount};
use outboxd::problem::{Condition, Observed, Problem};
use outboxd::publisher::{self, Alarms, BrokerInfo, CLOSE_MAX, Session};
use outboxd::shell;
use serde_json::{Map, Value, json};

use super::exit::Exit;
use super::print;
use super::trouble::{self, Warnings};
use crate::finding::Finding;
use crate::settings::Settings;
use crate::text;

/// The statuses in the order of an event's life; others that the table holds follow.
const STATUSES: [&str; 6] = ["WAITING", "FAILED", "DEAD", "PUBLISHED", "EXPIRED", "SKIPPED"];

struct Overview {
    table: TableName,
    database: (String, Result<DatabaseView>),
    broker: (String, Result<BrokerView>),
}

struct BrokerView {
    info: BrokerInfo,
    /// The node that answered, if there are several.
    node: Option<String>,
    /// An error when it blocks publishers.
    alarms: Result<Alarms>,
}

struct DatabaseView {
    server: ServerInfo,
    /// An error when the table is too large to be counted in time.
    counts: Result<Vec<StatusCount>>,
    backlog: Backlog,
    trouble: Warnings,
}

/// Prints the status; the exit code is that of the first server in trouble.
pub(crate) fn status(config: Settings, as_json: bool) -> Exit {
    let min_age = humantime::format_duration(config.min_age).to_string();
    let status = look(config);
    if as_json {
        print::line(status.json());
    } else {
        status.print(&min_age);
    }
    let broker = status.broker.1.as_ref();
    let broken =
        [status.database.1.as_ref().err(), broker.err(), broker.ok().and_then(|it| it.alarms.as_ref().err())];
    broken.into_iter().flatten().next().map_or(Exit::Done, |error| error.kind().into())
}

fn look(config: Settings) -> Overview {
    let table = config.database.table.clone();
    let database = outbox::describe(&config.database);
    let broker = publisher::describe_url(config.amqp_url.expose());
    let interval = config.interval;
    let mut outbox = Outbox::with(&config);
    let look = |outbox: &mut Outbox| {
        let findings = outbox.server().map(|_| outbox.findings())?;
        // Counts of a table that row security hides would be false.
        findings.iter().flatten().find_map(Finding::to_error).map_or(Ok(()), Err)?;
        let (server, counts, backlog) = (outbox.server()?, outbox.counts(), outbox.backlog()?);
        Ok(DatabaseView { server, counts, backlog, trouble: trouble::look(outbox, findings) })
    };
    let seen = Session::with(&config).map(|mut session| {
        let seen = BrokerView { info: session.broker(), node: session.node(), alarms: session.probe() };
        session.close(CLOSE_MAX);
        seen
    });
    let looked = look(&mut outbox).map(|mut it| {
        let observed = Observed {
            broker: match &seen {
                Ok(broker) => Condition::of_broker(&broker.alarms),
                Err(error) => Condition::Unusable(error.to_string()),
            },
            database: match it.server.read_only {
                true => Condition::Unusable("it takes no writes".into()),
                false => Condition::Usable,
            },
            backlog: Some(&it.backlog),
            interval: Some(interval),
            ..Observed::default()
        };
        // Every other problem has a line of its own in the output.
        if let Some(problem) = observed.problems().iter().find(|it| matches!(it, Problem::Unattended { .. }))
        {
            let send = shell::outboxd(problem.command(), &table);
            it.trouble.warn(&format!(
                "events have been due for several beats, and both servers are well: \
                 is a relay running? See systemctl status outboxd, or send them now with {send}"
            ));
        }
        it
    });
    Overview { table, database: (database, looked), broker: (broker, seen) }
}

impl Overview {
    fn print(&self, min_age: &str) {
        let (database, seen) = &self.database;
        print::line(format_args!("table     {}", self.table));
        match seen.as_ref().map(|it| &it.server) {
            Ok(ServerInfo { version, read_only }) => {
                let mode = if *read_only { ", takes no writes" } else { "" };
                print::line(format_args!("database  {database} ok, PostgreSQL {version}{mode}"));
            }
            Err(error) => print::line(format_args!("database  UNUSABLE: {error}")),
        }
        self.print_broker();
        let Ok(seen) = seen else { return };
        print::line("");
        match &seen.counts {
            Ok(counts) => {
                for (status, count) in ordered(counts) {
                    let status = print::one_line(&status);
                    print::line(format_args!("{status:<9} {count:>10}{}", self.see(&status, count)));
                }
            }
            Err(error) => print::line(format_args!("not counted: {error}")),
        }
        print::line("");
        print_backlog(&seen.backlog, min_age);
        seen.trouble.print();
    }

    /// The hint behind a status's count.
    fn see(&self, status: &str, count: u64) -> String {
        match status {
            "DEAD" | "FAILED" if count > 0 => {
                let list = format!("list --status {}", status.to_lowercase());
                format!("  see: {}", shell::outboxd(&list, &self.table))
            }
            _ if !STATUSES.contains(&status) => "  never sent: outboxd does not know this status".into(),
            _ => String::new(),
        }
    }

    fn print_broker(&self) {
        let (broker, seen) = &self.broker;
        match seen {
            Ok(BrokerView { info, node, alarms }) => {
                let state = match alarms {
                    Ok(Alarms::None) => "reachable, takes messages".into(),
                    Ok(Alarms::NotKnown) => "reachable, alarms not known".into(),
                    Err(error) => error.to_string(),
                };
                let node = node.as_ref().map_or(String::new(), |it| format!(", on node {it}"));
                print::line(format_args!(
                    "broker    {broker} {state}, {} {}{node}",
                    info.product, info.version
                ));
            }
            Err(error) => print::line(format_args!("broker    UNUSABLE: {error}")),
        }
    }

    fn json(&self) -> Value {
        let failed = |error: &Error| json!({ "state": "unusable", "error": error.to_string() });
        let database = match &self.database.1 {
            Ok(it) => json!({
                "state": if it.server.read_only { "read_only" } else { "ok" },
                "version": it.server.version,
            }),
            Err(error) => failed(error),
        };
        let broker = match &self.broker.1 {
            Ok(BrokerView { info, node, alarms }) => {
                let (state, alarms) = match alarms {
                    Ok(Alarms::None) => ("reachable", "none".into()),
                    Ok(Alarms::NotKnown) => ("reachable", "not known".into()),
                    Err(error) => ("blocked", error.to_string()),
                };
                let BrokerInfo { product, version } = info;
                json!({ "state": state, "alarms": alarms, "product": product, "version": version, "node": node })
            }
            Err(error) => failed(error),
        };
        let seen = self.database.1.as_ref().ok();
        let counts = seen.and_then(|it| it.counts.as_ref().ok()).map(|counts| {
            ordered(counts).into_iter().map(|(status, count)| (status, json!(count))).collect::<Map<_, _>>()
        });
        let backlog = seen.map(|it| &it.backlog);
        let document = json!({
            "table": self.table.to_string(),
            "database": database,
            "broker": broker,
            "counts": counts,
            "due": backlog.map(|it| it.due),
            "younger_than_min_age": backlog.map(|it| it.young),
            "backing_off": backlog.map(|it| it.backing_off),
            "scheduled": backlog.map(|it| it.scheduled),
            "held_back": backlog.map(|it| it.held_back),
            "oldest_due_age_seconds": backlog.and_then(|it| it.oldest_due).map(|age| age.as_secs_f64()),
        });
        super::operate::merged(document, seen.map(|it| it.trouble.json()).unwrap_or_default())
    }
}

fn print_backlog(backlog: &Backlog, min_age: &str) {
    let oldest =
        backlog.oldest_due.map_or(String::new(), |age| format!(", the oldest for {}", text::age(age)));
    print::line(format_args!("due now   {:>10}{oldest}", backlog.due));
    print::line(format_args!("too young {:>10} (min_age {min_age})", backlog.young));
    print::line(format_args!("back-off  {:>10}", backlog.backing_off));
    print::line(format_args!("scheduled {:>10}", backlog.scheduled));
    print::line(format_args!("held back {:>10}", backlog.held_back));
}

/// Every known status, those without events included, then what else the table holds.
fn ordered(counts: &[StatusCount]) -> Vec<(String, u64)> {
    let count = |status: &str| counts.iter().find(|it| it.status == status).map_or(0, |it| it.count);
    let others = counts.iter().filter(|it| !STATUSES.contains(&it.status.as_str()));
    STATUSES
        .iter()
        .map(|status| ((*status).to_string(), count(status)))
        .chain(others.map(|it| (it.status.clone(), it.count)))
        .collect()
}
