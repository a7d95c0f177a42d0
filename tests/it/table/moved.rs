//! `check` reports, and `init` repairs, a table that was copied without its function or its sequence's value.

use crate::table::shapes::{complaints, init};
use crate::world::World;

#[test]
fn printed_sql_works_under_any_search_path() {
    let mut world = World::new();
    let printed = world.outboxd(&["init", "--print", "--notify", "--table", "100%s"]).stdout;
    let sql = format!(
        r#"create schema "A ""b"; set search_path = "A ""b"; {printed}
        set search_path = ''; select "A ""b"."100%s_append"('t', '')"#
    );
    world.sql(&sql);
}

#[test]
fn check_prints_the_grant_for_a_sequence_that_it_may_not_read() {
    let mut world = World::new();
    let name = world.database.name.clone();
    let sql = format!(
        "create role {name}; grant select, update on event_outbox to {name};
        alter database {name} set role = {name}"
    );
    world.sql(&sql);
    world.insert_many("t", 2);
    assert!(init(&world, 0).contains("was not checked"));
    let check = world.outboxd(&["check"]);
    let grant = format!("-> grant select on sequence event_outbox_id_seq to \"{name}\"");
    assert!(
        check.stdout.contains("warning  sequence          not checked") && check.stdout.contains(&grant),
        "{check:?}"
    );
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn init_advances_a_sequence_that_is_behind_and_never_sets_it_back() {
        let unowned = "create sequence ids increment 10; alter table event_outbox alter id drop identity;
            alter table event_outbox alter id set default nextval('ids')";
        let domain = "create sequence ids; create domain drawn as bigint default nextval('ids');
            alter table event_outbox alter id drop identity; alter table event_outbox alter id type drawn";
        for (setup, copied, is_behind, next) in [
            ("", 1, true, 2),
            ("select setval('event_outbox_id_seq', 7)", 500, true, 501),
            ("select setval('event_outbox_id_seq', 900)", 500, false, 901),
            ("", -3, false, 1),
            (domain, 500, true, 501),
            (unowned, 505, true, 511),
            (&unowned.replace("'ids'", "'ids'::text"), 505, true, 511),
            (&unowned.replace("'ids'", "'public.IDS'::text"), 505, true, 511),
        ] {
            let mut world = World::new();
            let sql = format!(
                "{setup}; insert into event_outbox (id, event_id, event_type, payload) overriding system value
                values ({copied}, 'copied', 't', '')"
            );
            world.sql(&sql);
            // `check` finds the sequence in the same way, so the plain cases are enough for it.
            if setup.is_empty() {
                assert_eq!(complaints(&world).contains("warning sequence"), is_behind, "{sql}");
            }
            assert_eq!(init(&world, 0).contains("what it lacked"), is_behind, "{sql}");
            assert_eq!(world.insert("t", "{}"), next, "{sql}");
        }
    }

    #[test]
    fn init_repairs_an_append_function_that_is_missing_or_names_the_wrong_table() {
        let mut world = World::new();
        let sql = "select pg_get_functiondef('outbox_append'::regproc)";
        let right: String = world.client.query_one(sql, &[]).unwrap().get(0);
        let renamed_schema = "alter schema public rename to old;".to_owned()
            + &right.replace("public", "old")
            + "; alter schema old rename to public";
        for harm in ["drop function outbox_append", &right.replace("\"public\".", ""), &renamed_schema] {
            world.sql(harm);
            assert!(complaints(&world).starts_with("warning append function"), "{harm}");
            let said = init(&world, 0);
            assert_eq!(said, "table event_outbox has what it lacked\n");
            assert_eq!(world.client.query_one(sql, &[]).unwrap().get::<_, &str>(0), right);
        }
    }

    #[test]
    fn init_warns_instead_of_advancing_a_sequence_to_its_maximum() {
        let narrow = "create sequence ids; alter table event_outbox alter id drop identity;
        alter table event_outbox alter id type integer, alter id set default nextval('ids')";
        for (setup, id) in [("", i64::MAX), ("", i64::MAX - 1000), (narrow, i32::MAX.into())] {
            let mut world = World::new();
            let sql = format!(
            "{setup}; insert into event_outbox (id, event_id, event_type, payload) overriding system value
            values ({id}, 'last', 't', '')"
        );
            world.sql(&sql);
            for said in [init(&world, 0), complaints(&world)] {
                assert!(said.contains("hardly any ids"), "{id}: {said}");
            }
            world.sql("select outbox_append('t', '')");
            assert_eq!(world.client.query_one("select lastval()", &[]).unwrap().get::<_, i64>(0), 1);
        }
    }
}
