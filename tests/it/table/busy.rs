//! `init` on a database in use: beside long transactions, behind a pooler, and after a migration tool.

use std::collections::BTreeSet;
use std::thread;
use std::time::Duration;

use super::shapes::init;
use crate::harness::{Pooler, Proc, Servers, wait_until};
use crate::world::{DEADLINE, OUTBOXD, World, database_env};

#[test]
fn init_suggests_its_print_flag_when_run_through_a_session_pooler() {
    let mut world = World::new();
    let port = url::Url::parse(&world.database.url).unwrap().port().unwrap();
    for more in ["", "ignore_startup_parameters = options"] {
        let pooler = Pooler::to(port, &["pool_mode = session", more]);
        world.database.url = pooler.url(&world.database.name);
        let refused = world.outboxd(&["init", "--notify", "--table", "t"]);
        assert!(refused.stderr.contains("outboxd init --print --notify"), "{refused:?}");
    }
}

/// These tests take several seconds each.
mod slow {
    use super::*;

    #[test]
    fn init_names_the_transaction_that_it_waits_for_and_does_not_block_writers() {
        for (lack, report) in [
            ("drop index event_outbox_keys", "begin isolation level repeatable read"),
            ("alter table event_outbox drop last_error", "begin; table event_outbox"),
        ] {
            let mut world = World::new();
            world.sql(lack);
            let mut other = world.database.connect();
            other.batch_execute(report).unwrap();
            let pid: i32 = other.query_one("select pg_backend_pid()", &[]).unwrap().get(0);
            let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
            running.wait_for_line(&format!("waits for session {pid} of postgres"), DEADLINE);
            let index = "select indexrelid from pg_index where indexrelid = 'event_outbox_keys'::regclass";
            let first: u32 = world.client.query_one(index, &[]).unwrap().get(0);
            // The loop lasts longer than init's `lock_timeout`.
            for _ in 0..15 {
                world.sql("begin; lock event_outbox in row exclusive mode nowait; commit");
                thread::sleep(Duration::from_millis(100));
            }
            other.batch_execute("commit").unwrap();
            let ended = running.wait(DEADLINE);
            assert_eq!(ended.stdout, "table event_outbox has what it lacked\n", "{ended:?}");
            assert!(!ended.stderr.contains("advisory"), "{ended:?}");
            let valid: u32 = world.client.query_one(&format!("{index} and indisvalid"), &[]).unwrap().get(0);
            assert_eq!(valid, first, "the index was built again");
        }
    }

    /// The transactions of two batch jobs overlap, so the table is never free.
    #[test]
    fn init_tries_twice_to_delete_the_samples_of_a_busy_table_and_fails_only_if_it_has_had_a_secret() {
        for (headers, code) in [("{}", 0), (r#"{"x-outboxd-secret": true}"#, 69)] {
            let mut world = World::new();
            world.sql(&format!(
                "alter table event_outbox alter payload set statistics -1; drop index event_outbox_expired;
                select outbox_append('t', '{{}}', headers => '{headers}'); analyze event_outbox"
            ));
            let mut jobs = [world.database.connect(), world.database.connect()];
            // Readers hold the table too, and unlike writers they do not hold up the building of an index.
            let hold = "begin; lock event_outbox in access share mode";
            jobs[0].batch_execute(hold).unwrap();
            let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
            running.wait_for_line("whose transaction uses table", DEADLINE);
            world.sql("select 'event_outbox_expired'::regclass");
            jobs[1].batch_execute(hold).unwrap();
            jobs[0].batch_execute("commit").unwrap();

            let ended = running.wait(DEADLINE);
            assert!(ended.code == Some(code) && ended.stderr.contains("in a quiet moment"), "{ended:?}");
            let samples = "select most_common_vals::text, histogram_bounds::text from pg_stats
                where tablename = 'event_outbox' and attname = 'payload'";
            world.sql("select outbox_append('t', 'token') from generate_series(1, 3); analyze event_outbox");
            let kept = world.client.query_one(samples, &[]).unwrap();
            assert_eq!((kept.get(0), kept.get(1)), (None::<&str>, None::<&str>));

            jobs[1].batch_execute("commit").unwrap();
            init(&world, 0);
            assert!(world.client.query_opt(samples, &[]).unwrap().is_none());
        }
    }

    /// One replica holds its migration tool's lock and runs `init`, while another replica waits for that lock.
    #[test]
    fn init_says_if_the_session_that_it_waits_for_waits_for_an_advisory_lock() {
        for (lack, before_lock) in [
            ("drop index event_outbox_keys", ""),
            ("alter table event_outbox drop last_error", "table event_outbox;"),
        ] {
            let mut world = World::new();
            world.sql(lack);
            world.sql("select pg_advisory_lock(7)");
            let mut replica = world.database.connect();
            let migrating = thread::spawn(move || {
                replica.batch_execute(&format!("{before_lock} select pg_advisory_lock(7)"))
            });
            let sql =
                "select from pg_stat_activity where datname = current_database() and wait_event = 'advisory'";
            wait_until("the replica waits", DEADLINE, || world.client.query_opt(sql, &[]).unwrap());

            let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
            running.wait_for_line("run init outside that lock", DEADLINE);
            world.sql("select pg_advisory_unlock(7)");
            migrating.join().unwrap().unwrap();
            assert_eq!(running.wait(DEADLINE).code, Some(0));
        }
    }

    /// A batch job appends ordered events in one transaction, and now and then waits for a key that a request holds.
    #[test]
    fn init_does_not_name_a_transaction_again_after_each_of_its_waits_for_a_key() {
        let mut world = World::new();
        world.sql("drop index event_outbox_expiring");
        let mut job = world.database.connect();
        job.batch_execute("begin; select outbox_append('t', '{}')").unwrap();
        let pid: i32 = job.query_one("select pg_backend_pid()", &[]).unwrap().get(0);
        let job_line = format!("waits for session {pid} of");
        let mut running = Proc::spawn(OUTBOXD, &["init"], &database_env(&world.database.url));
        running.wait_for_line(&job_line, DEADLINE);

        world.sql("begin; select outbox_lock_keys(array['order-7'])");
        thread::scope(|scope| {
            scope.spawn(|| job.batch_execute("select outbox_append_ordered('t', '{}', 'order-7')").unwrap());
            running.wait_for_line("waits for an advisory lock", DEADLINE);
            world.sql("commit");
        });
        // `init` looks once a second, so after a few more looks it has seen the end of the wait.
        let last_look = "select max(query_start)::text from pg_stat_activity
            where datname = current_database() and pid <> pg_backend_pid() and state = 'idle'";
        let mut looks = BTreeSet::new();
        wait_until("init has looked a few more times", DEADLINE, || {
            looks.extend(world.client.query_one(last_look, &[]).unwrap().get::<_, Option<String>>(0));
            (looks.len() > 3).then_some(())
        });

        job.batch_execute("commit").unwrap();
        let ended = running.wait(DEADLINE);
        assert_eq!((ended.code, ended.stderr.matches(&job_line).count()), (Some(0), 2), "{ended:?}");
    }

    #[test]
    fn init_accepts_functions_that_a_migration_tool_reformatted() {
        let mut world = World::on(Servers::shared().database(), Servers::shared().amqp_url());
        let sql = world.outboxd(&["init", "--print", "--notify"]).stdout;
        let bare = Vec::from_iter(sql.lines().filter(|it| !it.trim().starts_with("--"))).join("\n");
        for applied in [sql.replace('\n', "\n\t  "), sql.replace('\n', "\r\n"), bare] {
            world.sql(&applied);
            assert_eq!(init(&world, 0), "table event_outbox is complete already\n");
            assert_eq!(
                world.outboxd(&["init", "--notify"]).stdout,
                "table event_outbox is complete already\n"
            );
        }
    }
}
