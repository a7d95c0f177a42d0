//! The commands `retry` and `skip` exit with 0 in exactly the cases in which the library's methods return `Ok`.

use std::time::{Duration, UNIX_EPOCH};

use outboxd::Outbox;
use outboxd::config::Source;
use outboxd::error::Kind;
use outboxd::outbox::{Deadline, Filter, Reference, Retry, Skip, Status, When};

use super::{DEAD, PUBLISHED, WAITING, sending, write};
use crate::harness::Proc;
use crate::world::{DEADLINE, OUTBOXD, World};

const SOURCE: [(&str, &str); 5] = [
    ("pending", "not is_sent"),
    ("done", "is_sent = true"),
    ("order_by", "id"),
    ("event_type", "'t'"),
    ("payload", "'{}'"),
];

/// The end of the period in which events are published again. It is a fixed time, as the command demands.
const UNTIL: (&str, u64) = ("2020-01-01T00:00:00Z", 1_577_836_800);

enum Call {
    Retry(Filter),
    Skip(Filter),
    SkipHead(Filter),
}

struct Case {
    /// This SQL runs after the rows 1 to 3 are written: a DEAD, a WAITING and a PUBLISHED event.
    sql: &'static str,
    locks_row_1: bool,
    has_retention: bool,
    command: String,
    call: Call,
    /// Words of the library's error, if something is left.
    left: Option<&'static str>,
}

fn case(command: &str, call: Call, left: Option<&'static str>) -> Case {
    Case { sql: "", locks_row_1: false, has_retention: false, command: command.into(), call, left }
}

fn cases() -> Vec<Case> {
    let all = Filter::default;
    let row = |id| Filter { events: vec![Reference::Row(id)], ..all() };
    let key = || Filter { ordering_key: Some("k".into()), ..all() };
    let until = UNIX_EPOCH + Duration::from_secs(UNTIL.1);
    let period = || Filter {
        statuses: vec![Status::Published],
        published_since: Some(When::At(until)),
        published_until: Some(When::At(until)),
        ..all()
    };
    let again = format!("retry --status published --since {0} --until {0}", UNTIL.0);
    let pending = "insert into mails default values";
    let between_backoffs = "update event_outbox set status = 'FAILED', ordering_key = 'k' where id = 1";
    vec![
        case("retry --all", Call::Retry(all()), None),
        Case { locks_row_1: true, ..case("retry --all", Call::Retry(all()), Some("1 locked")) },
        Case {
            sql: "update event_outbox set expired_at = now()",
            ..case("retry --all", Call::Retry(all()), Some("1 past their deadline"))
        },
        case("retry row:3", Call::Retry(row(3)), Some("row 3 is PUBLISHED")),
        case(&again, Call::Retry(period()), None),
        Case { has_retention: true, ..case(&again, Call::Retry(period()), Some("the retention of 7 days")) },
        case("skip --all", Call::Skip(all()), None),
        Case { locks_row_1: true, ..case("skip --all", Call::Skip(all()), Some("1 locked")) },
        Case { sql: pending, ..case("skip --all", Call::Skip(all()), Some("pending rows of source mails")) },
        Case { sql: pending, ..case("skip row:1", Call::Skip(row(1)), None) },
        case("skip row:9", Call::Skip(row(9)), Some("there is no event")),
        case("skip --key k --head", Call::SkipHead(key()), None),
        Case {
            sql: between_backoffs,
            ..case("skip --key k --head", Call::SkipHead(key()), Some("still the first event"))
        },
    ]
}

/// Writes the case's rows into the emptied tables.
fn prepare(world: &mut World, case: &Case) -> Option<postgres::Client> {
    world.sql("truncate event_outbox, mails restart identity");
    for kind in [DEAD, WAITING, PUBLISHED] {
        write(world, kind);
    }
    world.sql(case.sql);
    case.locks_row_1.then(|| sending(world, 1))
}

#[test]
fn the_command_and_the_library_agree_on_whether_something_is_left() {
    let mut world = World::new();
    world.sql("create table mails (id serial primary key, is_sent boolean not null default false)");
    let keys = SOURCE.map(|(key, sql)| format!("{key} = {sql:?}"));
    world.configure(&format!("[[source]]\ntable = 'mails'\n{}", keys.join("\n")));

    for case in cases() {
        let retention = if case.has_retention { "7d" } else { "none" };
        let lock = prepare(&mut world, &case);
        let mut arguments = Vec::from_iter(case.command.split(' '));
        arguments.extend(["--config", world.config_path()]);
        let environment = [&world.env()[..], &[("OUTBOXD_RETENTION", retention)]].concat();
        let output = Proc::run(OUTBOXD, &arguments, &environment, DEADLINE);
        assert_eq!(output.code == Some(0), case.left.is_none(), "{}: {output:?}", case.command);
        drop(lock);

        let _lock = prepare(&mut world, &case);
        let [pending, done, order_by, event_type, payload] = SOURCE.map(|(_, sql)| sql);
        let source = Source::new("mails")
            .pending(pending)
            .done(done)
            .order_by(order_by)
            .event_type(event_type)
            .payload(payload);
        let mut settings = world.builder().source(source);
        if case.has_retention {
            settings = settings.retention(Duration::from_secs(7 * 86_400));
        }
        let mut outbox = Outbox::with(&settings.build().unwrap());
        let skip = |filter, head_only| Skip { filter, head_only, reason: None, limit: None, dry_run: false };
        let result = match case.call {
            Call::Retry(filter) => {
                let retry =
                    Retry { filter, deadline: Deadline::Keep, rate: None, limit: None, dry_run: false };
                outbox.retry(&retry, |_| true)
            }
            Call::Skip(filter) => outbox.skip(&skip(filter, false), |_| true),
            Call::SkipHead(filter) => outbox.skip(&skip(filter, true), |_| true),
        };
        match (result, case.left) {
            (Ok(_), None) => {}
            (Err(error), Some(words))
                if error.kind() == Kind::Unchanged && error.to_string().contains(words) => {}
            (result, _) => panic!("{}: {result:?}", case.command),
        }
    }
}
