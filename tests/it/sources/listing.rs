//! A backlog leaves even if its ordering keys take long to compute.

use super::{App, RUN, says};

/// Returns a source with 300 rows. The last row's key runs the SQL in `delay` while the first row is pending.
fn with_a_slow_key(delay: &str) -> App {
    let mut app = App::new(&[("ordering_key", "key_of(id)")]);
    app.sql(&format!(
        "insert into app (body) select n from generate_series(1, 300) as n;
         create function key_of(n int) returns text stable cost 1 language plpgsql as $$ begin
             if n = 300 then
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

/// This SQL fails as a statement timeout does, but sooner. The relay treats a failure after 2 s as a timeout.
const TIME_OUT: &str = "pg_sleep(2.1), pg_cancel_backend(pg_backend_pid()), pg_sleep(600)";

#[test]
fn a_long_list_that_is_cancelled_is_no_outage_because_a_shorter_one_follows() {
    let mut app = with_a_slow_key(TIME_OUT);
    app.once(&[], 0);
    assert_eq!(app.published(), 300);
}

#[test]
fn a_cancelled_list_is_an_outage_if_it_was_short_already() {
    let mut app = with_a_slow_key(TIME_OUT);
    app.sql("delete from app where id between 2 and 299");
    says(&app.once(&["--max-events", "10"], 69).stderr, &["57014"]);
}

/// This test waits for a list to time out.
mod slow {
    use super::*;

    /// A pooler's `query_timeout` ends a session in this way.
    #[test]
    fn a_slow_list_that_loses_its_session_is_followed_by_a_shorter_one() {
        let mut app = with_a_slow_key("pg_sleep(3), pg_terminate_backend(pg_backend_pid())");
        let relay = app.start(&RUN);
        app.await_published(300, &relay);
    }
}
