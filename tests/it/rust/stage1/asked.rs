//! Unusual arguments to `publish_now`: uncommitted ids, invalid ids, very many ids, and extreme deadlines.

use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use humantime::format_duration;
use outboxd::relay::{Answer, Stage1};
use outboxd::{NewEvent, Settings, append, append_all};
use postgres::Client;

use super::{now, stage1, write};
use crate::harness::Servers;
use crate::world::{DEADLINE, World, init};

#[test]
fn publish_now_finds_an_event_only_after_its_commit() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    for (commits, answer) in [(false, Answer::NotFound), (true, Answer::Published)] {
        let mut tx = world.client.transaction().unwrap();
        let id = append(&mut tx, &NewEvent::new(&queue)).unwrap();
        assert_eq!(now(&stage1, &id), Answer::NotFound, "not committed yet");
        if commits {
            tx.commit().unwrap()
        } else {
            tx.rollback().unwrap()
        }
        assert_eq!(now(&stage1, &id), answer);
    }
    assert_eq!(world.arrivals(&queue).len(), 1);
}

#[test]
fn an_id_that_is_empty_or_huge_or_contains_nul_does_not_stop_publishing_of_the_other_ids() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    let good = write(&mut world, &queue);
    let long = "x".repeat(1 << 20);
    let answers = stage1.publish_now(&["a\0b", "", &good, &long], DEADLINE);
    let missing = Answer::NotFound;
    assert_eq!(answers, [missing.clone(), missing.clone(), Answer::Published, missing]);
}

/// PostgreSQL rejects such an id with an error, which stage 1 must not treat as an outage.
#[test]
fn an_id_outside_the_database_encoding_is_not_found_and_the_other_ids_are_published() {
    let database = Servers::shared().database();
    let latin = format!("{}_latin", database.name);
    let mut admin = database.connect();
    admin
        .batch_execute(&format!("create database {latin} encoding 'LATIN1' locale 'C' template template0"))
        .unwrap();
    let url = database.url.replace(&database.name, &latin);
    init(&url);
    let mut client = Client::connect(&url, postgres::NoTls).unwrap();
    let world = World::new();
    let queue = world.queue();
    let mut tx = client.transaction().unwrap();
    let good = append(&mut tx, &NewEvent::new(&queue).payload("é")).unwrap();
    let refused = append(&mut tx.transaction().unwrap(), &NewEvent::new(&queue).payload("日本")).unwrap_err();
    assert_eq!(refused.kind(), outboxd::error::Kind::Invalid, "{refused}");
    tx.commit().unwrap();
    let stage1 = Stage1::start_with(Settings::builder(&url, &world.amqp_url).build().unwrap()).unwrap();
    let answers = stage1.publish_now(&["日本", &good], DEADLINE);
    assert_eq!(answers, [Answer::NotFound, Answer::Published]);
    assert_eq!(world.broker.drain_ready(&queue)[0].text(), "é");
    drop((stage1, client));
    admin.batch_execute(&format!("drop database {latin} with (force)")).unwrap();
}

#[test]
fn publish_now_accepts_a_zero_or_maximal_deadline() {
    let mut world = World::new();
    let (queue, stage1) = (world.queue(), stage1(&world));
    let id = write(&mut world, &queue);
    let answers = stage1.publish_now(&[&id], Duration::ZERO);
    assert!(matches!(&answers[..], [Answer::Left(reason)] if reason.contains("0ns")), "{answers:?}");
    assert_eq!(stage1.publish_now(&[&id], Duration::MAX), [Answer::Published]);
    assert_eq!(stage1.publish_now::<&str>(&[], Duration::MAX), []);
}

/// These tests need a large table, or wait for a caller's deadline.
mod slow {
    use super::*;

    #[test]
    fn publish_now_answers_for_each_of_ten_thousand_ids() {
        const MANY: usize = 10_000;
        let mut world = World::new();
        let (queue, stage1) = (world.queue(), stage1(&world));
        let mut tx = world.client.transaction().unwrap();
        let mut ids = append_all(&mut tx, &vec![NewEvent::new(&queue); MANY]).unwrap();
        tx.commit().unwrap();
        ids.insert(7, "nowhere".into());
        ids.push(ids[0].clone());
        let mut answers = stage1.publish_now(&ids, DEADLINE);
        assert_eq!(answers.remove(7), Answer::NotFound);
        let others = answers.iter().filter(|it| **it != Answer::Published).collect::<Vec<_>>();
        assert!(answers.len() == MANY + 1 && others.is_empty(), "{others:?}");
        assert_eq!(world.arrivals(&queue).len(), MANY);
    }

    #[test]
    fn publish_now_answers_busy_at_once_when_1024_requests_are_queued() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("postgres://u@127.0.0.1:{}/d", silent.local_addr().unwrap().port());
        let amqp_url = Servers::shared().amqp_url();
        let builder = Settings::builder(&url, amqp_url).set("open_timeout", format_duration(DEADLINE));
        let stage1 = Stage1::start_with(builder.build().unwrap()).unwrap();
        let first = stage1.clone();
        let waits = thread::spawn(move || first.publish_now(&["x"], Duration::from_secs(3)));
        // Once it has connected, the thread of stage 1 waits for the silent database.
        let _connection = silent.accept().unwrap();
        for _ in 0..1024 {
            assert!(matches!(&stage1.publish_now(&["x"], Duration::ZERO)[..], [Answer::Left(_)]));
        }
        assert_eq!(stage1.publish_now(&["x"], Duration::MAX), [Answer::Left("stage 1 is busy".into())]);
        assert!(matches!(&waits.join().unwrap()[..], [Answer::Left(reason)] if reason.contains("3s")));
    }
}
