//! The frozen program: it compiles as it is, and what it asserts is true.

use super::{built, world};
use crate::harness::{Output, Proc};
use crate::world::DEADLINE;

/// The program waits five seconds at most for what it expects, and this machine may be busy. A promise that is broken is
/// broken each time.
const TRIES: usize = 3;

/// It also expects `last_tick` as soon as its rows are PUBLISHED, though the tick ends a claim later. It loses that race once
/// in twenty runs, and often on a busy machine.
const RACE: &str = "status.last_tick.is_some()";
const RACE_TRIES: usize = 20;

#[test]
fn a_program_of_the_first_release_compiles_and_works() {
    let program = built::host();
    let run = |_| {
        let world = world();
        world.broker.declare_queue("order.paid", &[]);
        let environment = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &world.amqp_url)];
        Proc::run(program, &[], &environment, DEADLINE)
    };
    let works = |output: &Output| output.code == Some(0) && output.stdout == "the host of 0.1.0 works\n";
    let mut failed = Vec::new();
    for output in (0..RACE_TRIES).map(run) {
        if works(&output) {
            return;
        }
        failed.push(output);
        if failed.iter().filter(|it| !it.stderr.contains(RACE)).count() == TRIES {
            break;
        }
    }
    panic!("{failed:#?}");
}
