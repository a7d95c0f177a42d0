//! The commands say so if row security hides events from their role.

use super::{DEAD, PUBLISHED, write};
use crate::world::World;

#[test]
fn commands_fail_without_a_policy_and_warn_if_a_policy_may_hide_rows() {
    let mut world = World::new();
    write(&mut world, DEAD);
    write(&mut world, PUBLISHED);
    let replay = format!("replay --to {} --dry-run", world.queue());
    let reading = ["list", "show 1", &replay];
    let changing = ["retry --all --dry-run", "skip --all --dry-run", "purge --older-than 1s --dry-run"];
    let role = world.create_role("select, update, delete");
    world.sql(&format!("grant all on event_outbox_replays to {}", role.name));
    world.database.url = role.url;
    world.sql("alter table event_outbox enable row level security");
    let (fails, warns, is_quiet) = ((true, true), (false, true), (false, false));
    for (policy, lines, expected) in [
        ("for insert with check (true)", &reading[..], fails),
        ("for insert with check (true)", &changing[..1], fails),
        ("using (id = 0)", &reading[..], warns),
        ("using (id = 0)", &changing[..1], warns),
        ("using (id = 1)", &reading[..1], warns),
        ("for select using (true)", &reading[..], is_quiet),
        ("for select using (true)", &changing[..], fails),
        ("using (true)", &changing[..], is_quiet),
    ] {
        world.sql(&format!(
            "drop policy if exists rows on event_outbox; create policy rows on event_outbox {policy}"
        ));
        for line in lines {
            let output = world.outboxd(&Vec::from_iter(line.split(' ')));
            assert!(matches!(output.code, Some(0 | 66 | 77)), "{line}: {output:?}");
            let found = (output.code == Some(77), output.stderr.contains("row security"));
            assert_eq!(found, expected, "{policy}: {line}: {output:?}");
        }
    }
}

#[test]
fn once_fails_if_it_cannot_tell_whether_a_policy_hides_events() {
    let mut world = World::new();
    world.insert("hidden", "{}");
    let role = world.create_role("select, update");
    world.database.url = role.url;
    world.sql(
        "alter table event_outbox enable row level security; create policy own on event_outbox using (event_type = 'own');
         revoke select on pg_policy from public",
    );
    world.once(&[], 77);

    world.sql("alter table event_outbox disable row level security; delete from event_outbox");
    world.once(&[], 0);
}

#[test]
fn a_tenant_skips_a_named_event_without_reading_the_rows_of_other_tenants() {
    let mut world = World::new();
    world.sql("alter table event_outbox enable row level security, set (autovacuum_enabled = off)");
    world.insert_many("other", 5_000);
    let id = world.insert("own", "{}");
    let role = world.create_role("select, update");
    world.sql("create policy own on event_outbox using (event_type = 'own')");
    world.database.url = role.url;

    let output = world.outboxd(&["skip", &id.to_string()]);
    assert_eq!(output.stdout, "skipped 1 event\n", "{output:?}");
    world.wait_for_statistics();
    let sql = "select seq_tup_read + idx_tup_fetch from pg_stat_user_tables where relname = 'event_outbox'";
    let rows_read: i64 = world.client.query_one(sql, &[]).unwrap().get(0);
    assert!((1..100).contains(&rows_read), "{rows_read} rows");
}
