//! The frozen program: it compiles as it is, and what it asserts is true.
//!
//! It has two races of its own, and cannot be changed. Only a run that lost one of them is repeated.

use super::{built, world};
use crate::harness::Proc;
use crate::world::DEADLINE;

const RUNS_MAX: usize = 20;

/// It expects `last_tick` as soon as its five rows are PUBLISHED, though the tick ends a claim later. The same assertion also
/// fails after an outage or a panic of the relay, but those are printed.
fn asked_before_the_tick_ended(stderr: &str, published: i64) -> bool {
    stderr.contains("status.last_tick.is_some()")
        && published == 5
        && !stderr.contains("trouble: ")
        && stderr.matches("panicked at").count() == 1
}

/// It makes an event id twice from the clock, as 100 times the seconds, and expects the same id.
fn the_second_changed(stderr: &str) -> bool {
    let id =
        |side: &str| stderr.split_once(&format!("{side}: (26, 3, \""))?.1.get(..26)?.parse::<u128>().ok();
    id("left").zip(id("right")).is_some_and(|(appended, expected)| appended + 100 == expected)
}

#[test]
fn a_program_of_the_first_release_compiles_and_works() {
    let program = built::host();
    for _ in 0..RUNS_MAX {
        let mut world = world();
        world.broker.declare_queue("order.paid", &[]);
        let environment = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &world.amqp_url)];
        let output = Proc::run(&program, &[], &environment, DEADLINE);
        if output.code == Some(0) {
            assert_eq!(output.stdout, "the host of 0.1.0 works\n");
            return;
        }
        eprintln!("{}", output.stderr);
        let published = world.count("PUBLISHED");
        assert!(asked_before_the_tick_ended(&output.stderr, published) || the_second_changed(&output.stderr));
    }
    panic!("it lost a race {RUNS_MAX} times in a row");
}
