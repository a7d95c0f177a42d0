//! A backlog leaves even if its ordering keys take long to compute.

use super::App;

/// Returns a source with 2,000 rows. The last row's key outlasts the statement timeout while the first row is pending.
fn with_a_slow_key() -> App {
    let mut app = App::new(&[("ordering_key", "key_of(id)")]);
    app.sql(
        "insert into app (body) select n from generate_series(1, 2000) as n;
         create function key_of(n int) returns text stable cost 1 language plpgsql as $$ begin
             if n = 2000 then
                 perform pg_sleep(600) from app where id = 1 and not sent;
             end if;
             return n;
         end $$",
    );
    app
}

#[test]
fn a_list_computes_no_key_beyond_its_limit() {
    let mut app = with_a_slow_key();
    app.sql("alter table app drop constraint app_pkey");
    app.outboxd(&["once", "--config", app.config_path(), "--max-events", "10"]);
    assert_eq!(app.published(), 10);
}

/// This test waits for the statement timeout.
mod slow {
    use super::*;

    #[test]
    fn a_list_that_times_out_is_followed_by_a_shorter_one() {
        let mut app = with_a_slow_key();
        app.once(&[], 0);
        assert_eq!(app.published(), 2_000);
    }
}
