//! "The cut-over" of `docs/migrating.md` as it is printed, and the ways back from its mistakes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::{fs, thread};

use super::{StopOnDrop, adopt, application, choosing, says};
use crate::harness::{manual, wait_until};
use crate::world::{DEADLINE, World, init, run_in_shell, shell_word};

const PAGE: &str = include_str!("../../../../docs/migrating.md");

const TABLE: &str = "create table outbox_messages (
    id serial primary key, event_id uuid unique default gen_random_uuid(), aggregate_id text default '7',
    type text default 'QUEUE', payload text, processed_at timestamptz
)";

/// The manual's shop makes this choice in step 2.
const BY_AGGREGATE: &[&str] = &["ordering_key = \"aggregate_id\""];

/// The old poller wraps each payload in this way.
const ENVELOPE: &str = "'[' || payload || ']'";

/// Returns the piece of inline code that begins with these words.
fn inline_code(page: &'static str, beginning: &str) -> &'static str {
    page.split('`').find(|code| code.starts_with(beginning)).unwrap()
}

/// Returns the code blocks in this language from all steps of the cut-over.
fn blocks_of_the_steps(language: &str) -> Vec<&'static str> {
    let (_, rest) = PAGE.split_once("\n## The cut-over\n").unwrap();
    manual::blocks(rest.split_once("\n## ").unwrap().0, language)
}

/// Returns the two commands that list the first event and delete it.
fn list_and_purge() -> [&'static str; 2] {
    manual::blocks_under(PAGE, "If the first message was wrong").try_into().unwrap()
}

/// Runs a statement that returns the id and the body of messages.
fn messages_of(world: &mut World, sql: &str) -> Vec<(String, String)> {
    world.client.query(sql, &[]).unwrap().iter().map(|row| (row.get(0), row.get(1))).collect()
}

fn arrived(world: &World, queue: &str, count: usize) -> Vec<(String, String)> {
    world.broker.drain(queue, count, DEADLINE).iter().map(|it| (it.id().into(), it.text().into())).collect()
}

fn wait_for_pending_rows(world: &mut World) {
    let sql = "select from outbox_messages where processed_at is null offset 2";
    wait_until("the application writes", DEADLINE, || world.client.query(sql, &[]).unwrap().pop());
}

#[test]
fn after_a_wrong_first_message_every_row_arrives_rightly_and_only_that_one_also_wrongly() {
    let [write_file, create, compare, send_one, _run] = blocks_of_the_steps("sh")[..] else {
        panic!("five blocks")
    };
    let [_, purge] = list_and_purge();
    let (mut world, queue) = application(TABLE);
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("outboxd.toml");
    let mut earlier_lines = format!("set -e; cd {}\n", shell_word(folder.path().to_str().unwrap()));
    let mut type_in = |world: &World, lines: &str, code| {
        let output = run_in_shell(&format!("{earlier_lines}{lines}"), &world.env());
        assert_eq!(output.code, Some(code), "{lines}: {output:?}");
        earlier_lines.extend(lines.split_inclusive('\n').filter(|line| line.contains("export ")));
        output.stdout
    };
    let poll = format!(
        "with sent as (update outbox_messages set processed_at = now() where processed_at is null returning *)
        select event_id::text, {ENVELOPE} from sent order by id"
    );
    let (mut writer, is_stopped) = (world.database.connect(), AtomicBool::new(false));

    let (mut handled, _relay) = thread::scope(|scope| {
        let _stop = StopOnDrop(&is_stopped);
        scope.spawn(|| {
            for number in (1..).take_while(|_| !is_stopped.load(Ordering::Relaxed)) {
                let insert =
                    format!("insert into outbox_messages (payload) values ({number}); select pg_sleep(0.05)");
                writer.batch_execute(&insert).unwrap();
            }
        });
        wait_for_pending_rows(&mut world);
        let mut handled = messages_of(&mut world, &poll);
        type_in(&world, write_file, 0);
        fs::write(&file, choosing(&fs::read_to_string(&file).unwrap(), BY_AGGREGATE)).unwrap();
        type_in(&world, create, 0);
        handled.extend(messages_of(&mut world, &poll));

        // The poller has stopped. The user overlooks that the dry run's message has no envelope.
        wait_for_pending_rows(&mut world);
        let shown = type_in(&world, compare, 0);
        says(&type_in(&world, send_one, 75), &["published 1"]);
        let (id, wrong) = arrived(&world, &queue, 1).remove(0);
        says(shown.lines().next().unwrap(), &[&id]);
        assert_eq!((wrong, world.broker.queue_len(&queue)), ((handled.len() + 1).to_string(), 0));

        let corrected =
            fs::read_to_string(&file).unwrap().replace("= \"payload\"", &format!("= {ENVELOPE:?}"));
        fs::write(&file, &corrected).unwrap();
        world.sql(&format!("update outbox_messages set processed_at = null where event_id = '{id}'"));
        type_in(&world, &purge.replace("ID", &id), 0);
        type_in(&world, send_one, 75);
        handled.extend(arrived(&world, &queue, 1));

        world.configure(&corrected);
        let relay = world.start(&[]);
        world.wait_for_more_published_than(1);
        (handled, relay)
    });

    let all = messages_of(
        &mut world,
        &format!("select event_id::text, {ENVELOPE} from outbox_messages order by id"),
    );
    handled.extend(arrived(&world, &queue, all.len() - handled.len()));
    assert_eq!(handled, all);
}

#[test]
fn adopt_prints_the_commands_of_the_manual_in_their_order() {
    let (world, _) = application(TABLE);
    let explained = adopt(&world, "outbox_messages").stderr;
    let printed =
        explained.lines().filter_map(|line| line.strip_suffix(" --config outboxd.toml")?.split_once("  "));
    let blocks = blocks_of_the_steps("sh")[1..].concat();
    let commands = blocks.lines().map(str::trim).filter(|line| line.starts_with("outboxd"));
    assert_eq!(Vec::from_iter(printed.map(|(_, command)| command.trim())), Vec::from_iter(commands));
}

#[test]
fn adopt_writes_the_printed_file_for_the_shops_table_and_a_saved_row_can_be_inserted_again() {
    let (mut world, _) = application(blocks_of_the_steps("sql")[0]);
    world.sql(
        "insert into outbox_messages (aggregate_id, type, content, processed_at)
        values ('order-6', 'order.created', '{}', now()), ('order-7', 'order.created', '{}', null)",
    );
    let table = |text: &str| text.parse::<toml::Table>().unwrap();
    assert_eq!(table(&adopt(&world, "outbox_messages").stdout), table(blocks_of_the_steps("toml")[0]));

    world.sql(inline_code(PAGE, "create table outbox_saved"));
    world.sql("delete from outbox_messages; insert into outbox_messages table outbox_saved");
    says(&adopt(&world, "outbox_messages").stderr, &["1 row would be sent"]);
}

/// Returns an application with one pending row and an outbox, and the file that `adopt` has written for it.
fn with_one_row() -> (World, String, String) {
    let (world, queue) = application(&format!("{TABLE}; insert into outbox_messages (payload) values ('1')"));
    let file = choosing(&adopt(&world, "outbox_messages").stdout, BY_AGGREGATE);
    init(&world.database.url);
    (world, queue, file)
}

#[test]
fn a_refused_first_event_is_sent_by_the_corrected_route_before_a_second_row_is_moved() {
    let (mut world, queue, file) = with_one_row();
    world.sql("insert into outbox_messages (payload) values ('2')");
    world.configure(&format!("routing_key = 'nobody'\n{file}"));
    says(&world.once(&["--max-events", "1"], 75).stdout, &["failed 1"]);

    let id = world.row(1).event_id;
    says(&run_in_shell(list_and_purge()[0], &world.env()).stdout, &[&id]);
    let retried = run_in_shell(&inline_code(PAGE, "outboxd retry").replace("ID", &id), &world.env());
    assert_eq!(retried.code, Some(0), "{retried:?}");
    world.configure(&file.replace("pending = \"processed_at is null\"", inline_code(PAGE, "pending = ")));
    world.once(&["--max-events", "1"], 0);
    assert_eq!(arrived(&world, &queue, 1), [(id, "1".into())]);
    assert_eq!(world.count("WAITING"), 0);
}

#[test]
fn the_events_of_a_dropped_outbox_come_back_from_their_source() {
    let (mut world, queue, file) = with_one_row();
    world.configure(&file);
    world.broker.delete_queue(&queue);
    world.once(&[], 75);
    let id = world.row(1).event_id;
    world.sql("drop table event_outbox cascade");

    world.broker.declare_queue(&queue, &[]);
    init(&world.database.url);
    world.sql(inline_code(include_str!("../../../../docs/troubleshooting.md"), "update outbox_messages"));
    world.once(&[], 0);
    assert_eq!(arrived(&world, &queue, 1), [(id, "1".into())]);
}

#[test]
fn adopt_and_the_manual_lead_to_the_header_that_sets_the_correlation_id() {
    let (mut world, queue, file) = with_one_row();
    says(&file, &["x-outboxd-correlation-id"]);
    world.sql(
        "alter table outbox_messages add correlation_id int;
        insert into outbox_messages (payload, correlation_id) values ('2', 7)",
    );
    world.configure(&format!("{file}{}", inline_code(PAGE, "headers = \"jsonb_strip_nulls")));
    world.once(&[], 0);
    let messages = world.broker.drain(&queue, 2, DEADLINE);
    assert_eq!(Vec::from_iter(messages.iter().map(|it| it.correlation_id.as_deref())), [None, Some("7")]);
}

#[test]
fn a_wrong_type_from_the_source_has_to_be_corrected_in_the_outbox() {
    let (mut world, queue, file) = with_one_row();
    world.configure(&file.replace("event_type = \"type\"", "event_type = \"'nobody'\""));
    world.once(&[], 75);
    let id = world.row(1).event_id;
    let retry = inline_code(PAGE, "outboxd retry").replace("ID", &id);

    world.configure(&file);
    run_in_shell(&retry, &world.env());
    says(&world.once(&[], 75).stdout, &["failed 1"]);

    world.sql(&inline_code(PAGE, "update event_outbox").replace("ID", &id).replace("order.created", &queue));
    run_in_shell(&retry, &world.env());
    world.once(&[], 0);
    assert_eq!(arrived(&world, &queue, 1), [(id, "1".into())]);
}
