//! The commands cope with unusual column types and with values that cannot be read.

use serde_json::json;

use super::{DEAD, FAILED, WAITING, holds, json, leaves_json, listed, says, write_keyed};
use crate::harness::Servers;
use crate::world::{World, init};

const TEXTS: [&str; 7] =
    ["event_id", "event_type", "ordering_key", "last_error", "exchange", "routing_key", "payload"];

fn changed(world: &World, command: &str) -> u64 {
    json(world, &command.split(' ').collect::<Vec<_>>())["changed"].as_u64().unwrap()
}

pub fn encoded(encoding: &str) -> World {
    let servers = Servers::shared();
    let (database, other) = (servers.database(), servers.database());
    let (mut admin, name) = (other.connect(), &database.name);
    admin.batch_execute(&format!("drop database {name}")).unwrap();
    let create = format!("create database {name} encoding '{encoding}' locale 'C' template template0");
    admin.batch_execute(&create).unwrap();
    init(&database.url);
    World::on(database, servers.amqp_url())
}

/// Adds a readable row and runs every command. The table must hold one DEAD row for each of `columns`, with an
/// unreadable value in that column.
fn all_commands_cope(world: &mut World, columns: &[&str], why: &str, retried: u64) {
    let good = write_keyed(world, "good", DEAD);
    let ids = listed(world, &[]);
    assert_eq!(ids.len(), columns.len() + 1);
    for (id, column) in ids.iter().zip(columns) {
        let text = says(world, &["show", &format!("row:{id}"), "--payload"]);
        let named: Vec<_> = text.lines().filter(|it| it.contains("cannot be read: ")).collect();
        assert!(matches!(named[..], [line] if line.starts_with(column) && line.contains(why)), "{text}");
    }
    let status = json(world, &["status"]);
    assert_eq!((&status["counts"]["DEAD"], &status["due"]), (&json!(ids.len()), &json!(0)));
    for filter in
        [&["--type", "some.*"][..], &["--error", "NO_ROUTE"], &["--key", "good", "--status", "dead"]]
    {
        assert!(listed(world, filter).contains(&good), "{filter:?}");
    }
    let retry = if retried < ids.len() as u64 { leaves_json } else { json };
    assert_eq!(retry(world, &["retry", "--all"])["changed"], retried);
    assert_eq!(json(world, &["status"])["due"], retried);
    assert_eq!(changed(world, "skip --all"), ids.len() as u64);
    assert_eq!(changed(world, "purge --older-than 0s"), ids.len() as u64);
}

#[test]
fn an_event_with_a_null_status_appears_in_the_output_of_status_list_and_show() {
    let mut world = World::new();
    world.sql("alter table event_outbox alter status drop not null");
    let ids = [("status", "null"), DEAD].map(|it| write_keyed(&mut world, "k", it));
    let counts = &json(&world, &["status"])["counts"];
    assert_eq!([&counts["(null)"], &counts["DEAD"]], [1, 1]);
    assert!(says(&world, &["status"]).contains("1  never sent"));
    assert_eq!(listed(&world, &[]), ids);
    assert!(says(&world, &["show", &ids[0].to_string()]).contains("it has no status"));
    assert_eq!(changed(&world, "skip --all"), 1);
    assert!(holds(&mut world, ids[0], "status is null"));
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn every_filter_works_on_padded_short_and_case_insensitive_columns() {
        for kind in ["varchar(100) collate ci", "char(100) collate ci"] {
            let mut world = World::new();
            let columns = TEXTS[..6].iter().chain(&["status"]).map(|it| format!("alter {it} type {kind}"));
            let sql = format!(
                "create collation ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
                 drop trigger outbox_order_at_commit on event_outbox;
                 alter table event_outbox {}",
                columns.collect::<Vec<_>>().join(", ")
            );
            world.sql(&sql);
            let ids = [DEAD, FAILED, WAITING].map(|it| write_keyed(&mut world, "k", it));
            world.sql("update event_outbox set last_error = rpad(last_error, 99, 'x')");
            let event_id = world.row(ids[0]).event_id;
            for (filter, count) in [
                (["--type", "*.type"], 3),
                (["--key", "k"], 3),
                (["--key", "K"], 0),
                (["--error", "NO_ROUTE"], 1),
                (["--status", "dead"], 1),
                (["--id", &event_id], 1),
            ] {
                assert_eq!(listed(&world, &filter), ids[..count], "{kind} {filter:?}");
            }
            let status = json(&world, &["status"]);
            assert_eq!(
                [&status["held_back"], &status["blocked_keys"]["count"], &status["counts"]["DEAD"]],
                [1; 3]
            );
            assert_eq!(json(&world, &["show", &ids[2].to_string()])["due"]["state"], "held_back");
            for (command, count) in [
                ("skip --key k --head", 1),
                ("retry --type some.* --error nack", 1),
                ("retry --status failed", 0),
                (&format!("skip --key k --reason {}", "é".repeat(300)), 2),
                ("purge --older-than 0s --type some.type", 3),
            ] {
                assert_eq!(changed(&world, command), count, "{kind} {command}");
            }
        }
    }

    #[test]
    fn every_command_works_on_rows_with_invalid_utf8() {
        for encoding in ["SQL_ASCII", "WIN1252"] {
            let mut world = encoded(encoding);
            for column in TEXTS {
                let id = write_keyed(&mut world, column, DEAD);
                let sql = format!(r"update event_outbox set {column} = E'a\x81' where id = {id}");
                world.sql(&sql);
            }
            let heads = json(&world, &["status"])["blocked_keys"]["heads"].clone();
            assert_eq!(heads.as_array().map(Vec::len), Some(TEXTS.len()));
            all_commands_cope(&mut world, &TEXTS, "UTF-8", 8);

            // Truncating `last_error` cuts one of these two texts within a character.
            let ids = ["", "x"].map(|it| {
                world.insert_with(
                    "t",
                    "{}",
                    "status, last_error",
                    &format!("'DEAD', '{it}' || repeat('é', 999)"),
                )
            });
            for command in ["retry --all", "skip --all"] {
                assert_eq!(changed(&world, command), 2);
                assert!(ids.iter().all(|id| world.row(*id).last_error.unwrap().ends_with('é')));
            }
        }
    }

    #[test]
    fn every_command_works_on_rows_with_corrupt_values() {
        let mut world = World::new();
        let columns = [&TEXTS[1..], &["headers"]].concat();
        let sql = "create extension pg_surgery;
        alter table event_outbox drop constraint event_outbox_ordering_key_fits_an_index";
        world.sql(sql);
        for column in &columns {
            let id = write_keyed(&mut world, column, DEAD);
            let sql = format!(
                "alter table event_outbox alter {column} set storage external;
             update event_outbox set {column} = jsonb_build_object('a', repeat('x', 2300)) where id = {id}"
            );
            world.sql(&sql);
        }
        let sql = "select reltoastrelid::regclass::text from pg_class where relname = 'event_outbox'";
        let toast: String = world.client.query_one(sql, &[]).unwrap().get(0);
        let sql = format!("select heap_force_kill('{toast}', array(select ctid from {toast}))");
        world.sql(&sql);

        // The index of secret events reads the headers at each update, so the last row can only be shown or deleted.
        let last = format!("row:{}", columns.len());
        assert!(says(&world, &["show", &last, "--payload"]).contains("cannot be read: "));
        assert_eq!(json(&world, &["status"])["counts"]["DEAD"], columns.len());
        assert_eq!(leaves_json(&world, &["skip", &last])["changed"], 0);
        assert_eq!(changed(&world, &format!("purge --id {last} --status dead --older-than 0s")), 1);

        // The row with the damaged key cannot be retried: that key would have to go into an index.
        all_commands_cope(&mut world, &TEXTS[1..], "damaged", 6);
    }
}
