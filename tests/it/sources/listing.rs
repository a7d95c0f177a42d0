//! A backlog leaves even if its ordering keys take long to compute.

use super::{App, RUN};

/// Returns a source with 2,000 rows. The last row's key runs the SQL in `delay` while the first row is pending.
fn with_a_slow_key(delay: &str) -> App {
    let mut app = App::new(&[("ordering_key", "key_of(id)")]);
    app.sql(&format!(
        "insert into app (body) select n from generate_series(1, 2000) as n;
         create function key_of(n int) returns text stable cost 1 language plpgsql as $$ begin
             if n = 2000 then
                 perform {delay} from app where id = 1 and not sent;
             end if;
             return n;
         end $$",
    ));
    app
}

#[test]
fn a_list_computes_no_key_beyond_its_limit() {
    let mut app = with_a_slow_key("pg_sleep(600)");
    app.sql("alter table app drop constraint app_pkey");
    app.outboxd(&["once", "--config", app.config_path(), "--max-events", "10"]);
    assert_eq!(app.published(), 10);
}

/// These tests wait for a list to time out.
mod slow {
    use super::*;

    #[test]
    fn a_list_that_times_out_is_followed_by_a_shorter_one() {
        let mut app = with_a_slow_key("pg_sleep(600)");
        app.once(&[], 0);
        assert_eq!(app.published(), 2_000);
    }

    /// A pooler's `query_timeout` ends a session in this way.
    #[test]
    fn a_slow_list_that_loses_its_session_is_followed_by_a_shorter_one() {
        let mut app = with_a_slow_key("pg_sleep(3), pg_terminate_backend(pg_backend_pid())");
        let relay = app.start(&RUN);
        app.await_published(2_000, &relay);
    }
}
