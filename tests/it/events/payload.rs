//! The payload arrives as the bytes that are stored, whatever they are and whatever type their column has.

use crate::world::World;

/// How much of a body fits into one frame: RabbitMQ's 131,072 bytes less the frame's own eight.
const FRAME_BODY: usize = 131_064;

/// This JSON would change if it were parsed and written again. It has an emoji, needless escapes, more digits than a
/// double holds, odd whitespace, unsorted and repeated keys, and trailing zeros.
const DELICATE: &str = "{ \"z\":\t12345678901234567890123 ,\r\n \"a\" : \"😀 \\u00e9 é\", \"z\":1.500,\
    \"e\":1E+2, \"/\":\"\\/\", \"\":[ ] , \"k\":-0 }\n";

/// Changes the payload column's type.
fn alter_payload(world: &mut World, kind: &str, using: &str) {
    let sql = format!("alter table event_outbox alter column payload type {kind} using {using}");
    world.sql(&sql);
}

/// Writes a due event whose payload is given as SQL with the bytes as $1, and returns its row's id.
fn insert_bytes(world: &mut World, queue: &str, payload: &str, bytes: &[u8]) -> i64 {
    let sql = format!(
        "insert into event_outbox (event_id, event_type, payload, created_at) \
         values ($2, $3, {payload}, '2020-01-01') returning id"
    );
    let event_id = ulid::Ulid::generate().to_string();
    world.client.query_one(&sql, &[&bytes, &event_id, &queue]).unwrap().get(0)
}

/// Returns a text of `length` bytes that never repeats, so that a missing, doubled or moved piece is noticed.
fn text_of(length: usize) -> String {
    let mut text: String = (0..length / 8 + 1).map(|n| format!("{n:07} ")).collect();
    text.truncate(length);
    text
}

#[test]
fn a_text_payload_arrives_byte_for_byte() {
    let mut world = World::new();
    let queue = world.queue();
    let payloads =
        [DELICATE, "not JSON at all", "{\"cut", "\u{feff}{}", " ", "\u{10ffff}\u{1}", "'; drop table"];
    for payload in payloads {
        world.insert(&queue, payload);
    }
    world.once(&["--workers", "1"], 0);
    let arrived = world.broker.drain_ready(&queue);
    let arrived: Vec<&str> = arrived.iter().map(|message| message.text()).collect();
    assert_eq!(arrived, payloads);
}

#[test]
fn a_json_column_is_sent_as_it_was_written() {
    let mut world = World::new();
    alter_payload(&mut world, "json", "payload::json");
    let queue = world.queue();
    insert_bytes(&mut world, &queue, "convert_from($1, 'UTF8')::json", DELICATE.as_bytes());
    world.once(&[], 0);
    let arrived = world.broker.drain_ready(&queue);
    let arrived: Vec<&str> = arrived.iter().map(|message| message.text()).collect();
    assert_eq!(arrived, [DELICATE]);
}

#[test]
fn a_jsonb_column_is_sent_as_postgresql_writes_it() {
    let mut world = World::new();
    alter_payload(&mut world, "jsonb", "payload::jsonb");
    let queue = world.queue();
    let id = insert_bytes(&mut world, &queue, "convert_from($1, 'UTF8')::jsonb", DELICATE.as_bytes());
    world.once(&[], 0);
    let sql = "select payload::text from event_outbox where id = $1";
    let stored: String = world.client.query_one(sql, &[&id]).unwrap().get(0);
    let arrived = world.broker.drain_ready(&queue);
    let arrived: Vec<&str> = arrived.iter().map(|message| message.text()).collect();
    assert_eq!(arrived, [stored.as_str()]);
    assert!(stored.contains("😀"), "{stored}");
}

#[test]
fn a_bytea_payload_arrives_byte_for_byte() {
    let mut world = World::new();
    alter_payload(&mut world, "bytea", "convert_to(payload, 'UTF8')");
    let queue = world.queue();
    let every_byte: Vec<u8> = (0..=255).collect();
    let payloads: [&[u8]; 4] = [&every_byte, b"\0", b"\xff\xfe\xc3", b""];
    for payload in payloads {
        insert_bytes(&mut world, &queue, "$1::bytea", payload);
    }
    world.once(&["--workers", "1"], 0);
    let arrived = world.broker.drain_ready(&queue);
    let arrived: Vec<&[u8]> = arrived.iter().map(|message| message.body.as_slice()).collect();
    assert_eq!(arrived, payloads);
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn payloads_just_below_and_above_the_frame_size_arrive_whole() {
        let mut world = World::new();
        let queue = world.queue();
        let sizes = [
            0,
            1,
            FRAME_BODY - 1,
            FRAME_BODY,
            FRAME_BODY + 1,
            2 * FRAME_BODY,
            2 * FRAME_BODY + 1,
            5 * 1024 * 1024,
        ];
        for size in sizes {
            world.insert(&queue, &text_of(size));
        }
        world.once(&["--workers", "1"], 0);
        let arrived = world.broker.drain_ready(&queue);
        let lengths: Vec<usize> = arrived.iter().map(|message| message.body.len()).collect();
        assert_eq!(lengths, sizes);
        for message in &arrived {
            let whole = message.text() == text_of(message.body.len());
            assert!(whole, "the payload of {} bytes arrived changed", message.body.len());
        }
        assert_eq!(world.published(), 8);
    }
}
