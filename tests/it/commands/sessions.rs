//! A command that has succeeded closes its database sessions before it exits.

use crate::world::World;

const RUNS: i64 = 40;

/// Returns the number of sessions whose client went away without closing them.
fn abandoned_sessions(world: &mut World) -> i64 {
    world.wait_for_statistics();
    let sql = "select sessions_abandoned from pg_stat_database where datname = current_database()";
    world.client.query_one(sql, &[]).unwrap().get(0)
}

/// Without a wait, the process's exit races with the thread that closes the session. Of all commands, `purge`
/// then abandons its session most often.
#[test]
fn repeated_runs_of_a_command_do_not_keep_abandoning_their_sessions() {
    let mut world = World::new();
    let before = abandoned_sessions(&mut world);
    for _ in 0..RUNS {
        let output = world.outboxd(&["purge", "--older-than", "30d"]);
        assert_eq!(output.code, Some(0), "{output:?}");
    }

    // A command waits only 100 ms, and a busy machine may now and then not run the session's thread within that time.
    let abandoned = abandoned_sessions(&mut world) - before;
    assert!(abandoned <= RUNS / 10, "{abandoned} of {RUNS} runs have abandoned a session");
}
