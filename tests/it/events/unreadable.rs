//! A row that cannot be read does not stop the other rows.

use outboxd::relay::{Answer, Stage1};

use crate::world::{DEADLINE, World};

/// The number of readable rows. It exceeds the size of the small claims that look for an unreadable row.
const GOOD: i64 = 70;

/// This SQL destroys every TOASTed value of the table.
const DAMAGE: &str = "create extension pg_surgery;
    do $$ begin
        execute (select format('select heap_force_kill(%L, array(select ctid from %1$s))', reltoastrelid::regclass)
            from pg_class where oid = 'event_outbox'::regclass);
    end $$";

/// Writes a due event, applies the SQL assignments in `change` to it, and returns its row id.
fn odd(world: &mut World, queue: &str, change: &str) -> i64 {
    let id = world.insert(queue, "{}");
    world.sql(&format!("update event_outbox set {change} where id = {id}"));
    id
}

/// The rows that are DEAD because they cannot be read.
fn ended(world: &mut World) -> Vec<i64> {
    let sql = "select id from event_outbox where status = 'DEAD' and last_error like '%cannot be read%' order by id";
    world.client.query(sql, &[]).unwrap().iter().map(|row| row.get(0)).collect()
}

#[test]
fn valid_text_that_postgresql_truncates_within_a_character_does_not_fail_the_event() {
    let mut world = World::in_encoding("SQL_ASCII");
    let queue = world.queue();
    odd(&mut world, &queue, "ordering_key = 'x' || repeat('é', 150)");
    odd(&mut world, &queue, "last_error = 'x' || repeat('é', 500)");
    world.once(&[], 0);
    assert_eq!(world.arrivals(&queue).len(), 2);
}

#[test]
fn an_unreadable_event_holds_back_its_own_key_and_no_other() {
    let mut world = World::in_encoding("SQL_ASCII");
    let queue = world.queue();
    let unreadable = odd(&mut world, &queue, "ordering_key = 'a', payload = E'\\xff'");
    let behind = odd(&mut world, &queue, "ordering_key = 'a'");
    let others = [(); 2].map(|()| odd(&mut world, &queue, "ordering_key = 'b'"));
    world.once(&[], 75);
    assert_eq!(ended(&mut world), [unreadable]);
    assert_eq!(world.row(behind).status, "WAITING");
    assert_eq!(world.arrivals(&queue), others.map(|id| world.row(id).event_id));
}

/// The claim that looks for the unreadable row has to start over, because the rows do not fit into `batch_bytes`.
#[test]
fn an_unreadable_event_among_large_ones_is_the_only_one_that_becomes_dead() {
    let mut world = World::in_encoding("SQL_ASCII");
    let queue = world.queue();
    let unreadable = odd(&mut world, &queue, "payload = E'\\xff'");
    let large = [(); 3].map(|()| odd(&mut world, &queue, "payload = repeat('x', 40000)"));
    world.once(&["--batch-bytes", "64KiB"], 75);
    assert_eq!(ended(&mut world), [unreadable]);
    assert_eq!(world.arrivals(&queue).len(), large.len());
}

/// In a zone west of Greenwich, this time lies after the end of `timestamptz`.
#[test]
fn an_event_with_a_time_that_is_out_of_range_is_the_only_one_that_becomes_dead() {
    let mut world = World::new();
    let queue = world.queue();
    world.sql("alter table event_outbox alter expired_at type timestamp");
    world.configure("time_zone = 'America/Caracas'");
    let unreadable = odd(&mut world, &queue, "expired_at = '294276-12-31 23:59:59'");
    world.insert(&queue, "{}");
    world.once(&[], 75);
    assert_eq!((ended(&mut world), world.published()), (vec![unreadable], 1));
    let why = world.row(unreadable).last_error.unwrap();
    assert!(why.contains("out of range") && why.contains("SQLSTATE 22008"), "{why}");
}

#[test]
fn stage_1_says_which_event_cannot_be_read() {
    let mut world = World::in_encoding("SQL_ASCII");
    let queue = world.queue();
    let rows = [odd(&mut world, &queue, "payload = E'\\xff'"), world.insert(&queue, "{}")];
    let stage1 = Stage1::start_with(world.settings()).unwrap();
    let answers = stage1.publish_now(&rows.map(|id| world.row(id).event_id), DEADLINE);
    assert!(
        matches!(&answers[..], [Answer::Refused(why), Answer::Published] if why.contains("cannot be read")),
        "{answers:?}"
    );
}

#[test]
fn characters_that_the_database_encoding_lacks_are_escaped_in_last_error() {
    let mut world = World::in_encoding("LATIN1");
    let id = world.insert("any", "{}");
    world.once(&["--routing-key", "日本"], 75);
    let row = world.row(id);
    assert!(row.fail_count == 1 && row.last_error.as_ref().unwrap().contains("u{65e5}"), "{row:?}");
}

#[test]
fn an_event_with_an_unreadable_last_error_is_dead_until_it_is_retried() {
    let mut world = World::in_encoding("WIN1252");
    let queue = world.queue();
    world.sql("alter table event_outbox alter last_error set storage external");
    odd(&mut world, &queue, "last_error = E'\\x81'");
    odd(&mut world, &queue, "status = 'FAILED', last_error = repeat('x', 9000)");
    world.sql(DAMAGE);
    world.once(&[], 75);
    assert_eq!(world.count("DEAD"), 2);
    assert_eq!(world.outboxd(&["retry", "--status", "dead"]).code, Some(0));
    assert_eq!(world.once(&[], 0).stdout, "claimed 2: published 2\n");
}

#[test]
fn the_error_for_an_update_that_fails_on_a_corrupt_value_advises_deleting_the_row() {
    let mut world = World::new();
    let sql = "alter table event_outbox drop event_id, add event_id text unique;
        alter table event_outbox alter event_id set storage external";
    world.sql(sql);
    odd(&mut world, "t", "event_id = repeat('x', 2300)");
    world.sql(DAMAGE);
    let output = world.once(&[], 75);
    assert!(output.stderr.contains("or delete the row"), "{output:?}");
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn invalid_utf8_in_any_column_makes_only_that_row_dead() {
        for encoding in ["SQL_ASCII", "WIN1252"] {
            let mut world = World::in_encoding(encoding);
            let queue = world.queue();
            let mut bad = Vec::new();
            for column in ["payload", "event_id", "event_type", "ordering_key", "exchange", "routing_key"] {
                world.insert_many(&queue, GOOD);
                bad.push(odd(&mut world, &queue, &format!("{column} = E'a\\x81'")));
            }
            bad.push(odd(&mut world, &queue, "headers = jsonb_build_object('a', E'\\x81')"));
            let output = world.once(&[], 75);
            assert_eq!(ended(&mut world), bad, "{output:?}");
            assert!(output.stderr.contains(&format!("id={} ", bad[0])), "{output:?}");
            assert_eq!(world.arrivals(&queue).len() as i64, 6 * GOOD);
            // The DEAD row with an unreadable ordering key blocks no other event.
            world.insert_many(&queue, GOOD);
            world.once(&[], 0);
            assert_eq!(world.published(), 7 * GOOD);
        }
    }

    #[test]
    fn a_corrupt_ordering_key_does_not_stop_other_rows() {
        let mut world = World::new();
        let queue = world.queue();
        world.sql(
            "alter table event_outbox drop constraint event_outbox_ordering_key_fits_an_index,
                alter ordering_key set storage external",
        );
        let bad = odd(&mut world, &queue, "ordering_key = repeat('x', 2300)");
        world.insert_many(&queue, GOOD);
        world.sql(DAMAGE);
        let output = world.outboxd(&["once"]);
        assert_eq!(world.published(), GOOD, "{output:?}");
        assert_ne!(world.row(bad).status, "PUBLISHED");
    }

    #[test]
    fn a_corrupt_payload_or_header_blocks_only_its_key_until_it_is_overwritten() {
        let mut world = World::new();
        let queue = world.queue();
        let long = "(select string_agg(md5(n::text), '') from generate_series(1, 500) as n)";
        let (mut bad, mut followers) = (Vec::new(), Vec::new());
        for (column, value) in [("payload", long), ("headers", &format!("jsonb_build_object('a', {long})"))] {
            let key = format!("ordering_key = '{column}'");
            odd(&mut world, &queue, &key);
            bad.push(odd(&mut world, &queue, &format!("{key}, {column} = {value}")));
            followers.push(odd(&mut world, &queue, &key));
        }
        world.insert_many(&queue, GOOD);
        world.sql(DAMAGE);
        let preview = world.once(&["--dry-run"], 0);
        assert!(preview.stdout.contains("cannot be read"), "{preview:?}");
        let output = world.once(&[], 75);
        assert_eq!(ended(&mut world), [bad[0]], "{output:?}");
        // The index of secret events reads the headers at each update, so that row cannot even become DEAD.
        assert!(output.stderr.contains("overwrite that value, or delete the row"), "{output:?}");
        assert!(followers.iter().all(|id| world.row(*id).status == "WAITING"));
        assert_eq!(world.arrivals(&queue).len() as i64, GOOD + 2);

        world.client.execute("update event_outbox set payload = '{}' where id = $1", &[&bad[0]]).unwrap();
        assert_eq!(world.outboxd(&["retry", "--id", &format!("row:{}", bad[0])]).code, Some(0));
        world.client.execute("update event_outbox set headers = '{}' where id = $1", &[&bad[1]]).unwrap();
        world.once(&[], 0);
        let arrivals = world.arrivals(&queue);
        for ids in bad.into_iter().zip(followers).map(<[i64; 2]>::from) {
            let expected = ids.map(|id| world.row(id).event_id);
            assert!(arrivals.iter().filter(|id| expected.contains(id)).eq(&expected), "{arrivals:?}");
        }
    }
}
