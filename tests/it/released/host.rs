//! The frozen program: it compiles as it is, and what it asserts is true.
//!
//! It has two races of its own, and cannot be changed. The database decides one for it. A run that lost the other is repeated.

use super::{built, world};
use crate::harness::Proc;
use crate::world::DEADLINE;

const RUNS_MAX: usize = 3;

/// It expects `last_tick` as soon as it has counted five PUBLISHED rows, though the tick ends a claim later. So this count
/// reaches it late.
const SLOW_COUNT: &str = "create function late(count bigint) returns bigint language sql as $$
        select count from pg_sleep(case when count = 5 and current_query() like '%status::text = $1' then 5 else 0 end) $$;
    create aggregate count(*) (sfunc = int8inc, stype = bigint, initcond = 0, finalfunc = late);
    do $$ begin execute format('alter database %I set search_path = public, pg_catalog', current_database()); end $$";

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
        world.client.batch_execute(SLOW_COUNT).unwrap();
        let environment = [("DATABASE_URL", world.database.url.as_str()), ("AMQP_URL", &world.amqp_url)];
        let output = Proc::run(&program, &[], &environment, DEADLINE);
        if output.code == Some(0) {
            assert_eq!(output.stdout, "the host of 0.1.0 works\n");
            return;
        }
        assert!(the_second_changed(&output.stderr), "{output:?}");
    }
    panic!("it lost a race {RUNS_MAX} times in a row");
}
