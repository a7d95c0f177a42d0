//! An application that is built with `panic = "abort"` dies of a panic on any thread, including those of our
//! dependencies. So no fault of a server may cause one.

use std::collections::BTreeSet;

use crate::harness::{Broker, Postgres, PostgresOptions, Proc, breakable, poll};
use crate::rust::compile::compile;
use crate::world::{DEADLINE, World, init};

/// This application writes events until the table `stop` has a row. The events of the type `direct` go through stage
/// 1, and those of the type `polled` through the relay. It prints a line whenever stage 1 has published.
const APPLICATION: &str = r#"
    use std::{env, error::Error, thread, time::Duration};
    use outboxd::config::NewRoute;
    use outboxd::postgres::{Client, NoTls};
    use outboxd::relay::{Answer, Stopped};
    use outboxd::{NewEvent, Relay, Settings, Stage1};

    const MIN_AGE: Duration = Duration::from_millis(500);
    const _: () = assert!(cfg!(panic = "abort"));

    fn write_until_stopped(database: &str, stage1: &Stage1) -> Result<(), Box<dyn Error>> {
        let mut client = Client::connect(database, NoTls)?;
        while client.query("select from stop", &[])?.is_empty() {
            let mut tx = client.transaction()?;
            let direct = outboxd::append(&mut tx, &NewEvent::new("direct"))?;
            outboxd::append(&mut tx, &NewEvent::new("polled"))?;
            tx.commit()?;
            if stage1.publish_now(&[direct], Duration::from_secs(2)) == [Answer::Published] {
                println!("+");
            }
            thread::sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn main() -> Result<(), Box<dyn Error>> {
        let database = env::var("DATABASE_URL")?;
        let settings = Settings::builder(&database, &env::var("AMQP_URL")?)
            .route(NewRoute::to_queue("*", env::var("QUEUE")?))
            .interval(Duration::from_millis(100))
            .min_age(MIN_AGE)
            .build()?;
        let relay = Relay::with(settings.clone()).spawn()?;
        let stage1 = Stage1::start_with(settings)?;
        while write_until_stopped(&database, &stage1).is_err() {
            thread::sleep(Duration::from_millis(100));
        }
        drop(stage1);
        thread::sleep(MIN_AGE);
        relay.flush(Duration::from_secs(50))?;
        assert!(matches!(relay.stop(Duration::from_secs(10)), Stopped::Ended(_)));
        Ok(())
    }
"#;

/// Waits until stage 1 and the relay have each published an event that was written after this call began.
#[track_caller]
fn wait_for_both_stages(world: &mut World, application: &Proc) {
    let by_stage1 = || application.output().0.lines().count();
    let by_stage1_before = by_stage1();
    let sql = "select coalesce(max(id), 0) from event_outbox";
    let last_row: i64 = world.client.query_one(sql, &[]).unwrap().get(0);

    let sql = "select from event_outbox where id > $1 and event_type = 'polled' and status = 'PUBLISHED'";
    let both_work = poll(DEADLINE, || {
        let has_relay_published = !world.client.query(sql, &[&last_row]).unwrap().is_empty();
        (has_relay_published && by_stage1() > by_stage1_before + 1).then_some(())
    });
    assert!(both_work.is_some(), "a stage publishes nothing:\n{application}");
}

#[test]
fn an_application_that_aborts_on_a_panic_survives_closed_connections_and_a_restart_of_each_server() {
    let program = compile("aborting", APPLICATION, &["-Cpanic=abort"]);
    let mut rabbit = breakable();
    let mut postgres = Postgres::start(&PostgresOptions::default());
    let mut world = World::on(postgres.database_from("outbox", init), &rabbit.url());
    world.sql("create table stop ()");
    let queue = world.queue();
    let application = Proc::spawn(program, &[], &[&world.env()[..], &[("QUEUE", &queue)]].concat());
    wait_for_both_stages(&mut world, &application);

    rabbit.ctl(&["close_all_connections", "maintenance"]);
    wait_for_both_stages(&mut world, &application);

    rabbit.restart();
    wait_for_both_stages(&mut world, &application);

    postgres.restart();
    world.client = world.database.connect();
    wait_for_both_stages(&mut world, &application);

    world.sql("insert into stop default values");
    let output = application.wait(DEADLINE);
    assert_eq!(output.code, Some(0), "{output:?}");
    world.broker = Broker::open(&rabbit.url());
    let arrived = BTreeSet::from_iter(world.arrivals(&queue));
    let rows = world.client.query("select event_id::text from event_outbox", &[]).unwrap();
    let committed = BTreeSet::from_iter(rows.iter().map(|row| row.get::<_, String>(0)));
    assert_eq!(committed.symmetric_difference(&arrived).next(), None);
    assert_eq!(world.published(), i64::try_from(arrived.len()).unwrap());
}
