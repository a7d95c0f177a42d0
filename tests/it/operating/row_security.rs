//! The commands say so if row security hides events from their role.

use super::{DEAD, PUBLISHED, write};
use crate::world::World;

#[test]
fn commands_fail_if_all_rows_are_hidden_and_warn_if_some_may_be() {
    let mut world = World::new();
    write(&mut world, DEAD);
    write(&mut world, PUBLISHED);
    let replay = format!("replay --to {} --dry-run", world.queue());
    let reading = ["list", "show 1", &replay];
    let changing = ["retry --all --dry-run", "skip --all --dry-run", "purge --older-than 1s --dry-run"];
    let role = world.create_role("select, update, delete");
    world.sql(&format!("grant create on schema public to {}", role.name));
    world.database.url = role.url;
    world.sql("alter table event_outbox enable row level security");
    let (fails, warns, is_quiet) = ((Some(77), true), (Some(0), true), (Some(0), false));
    for (policy, of_reading, of_changing) in [
        ("for insert with check (true)", fails, fails),
        ("using (id = 0)", fails, fails),
        ("using (id = 1)", warns, warns),
        ("for select using (true)", is_quiet, warns),
        ("using (true)", is_quiet, is_quiet),
    ] {
        world.sql(&format!(
            "drop policy if exists rows on event_outbox; create policy rows on event_outbox {policy}"
        ));
        for (lines, expected) in [(reading, of_reading), (changing, of_changing)] {
            for line in lines {
                let output = world.outboxd(&Vec::from_iter(line.split(' ')));
                let found = (output.code, output.stderr.contains("row security"));
                assert_eq!(found, expected, "{policy}: {line}: {output:?}");
            }
        }
    }
}
