//! The status page of a running relay that has real problems.

use super::{get, shown, wait_for_samples};
use crate::harness::{unique, wait_until};
use crate::world::{DEADLINE, World, database_env, run_in_shell};

/// A text that would be a script, were it not escaped.
const EVIL: &str = "<script>alert('x')</script>";

#[test]
fn the_page_shows_dead_events_and_blocked_keys_with_escaped_text_and_remedies() {
    let mut world = World::new();
    let queue = world.queue();
    let columns = "created_at, ordering_key, status, fail_count, last_error";
    let head = world.insert_with(
        EVIL,
        "{}",
        columns,
        &format!("now() - interval '1 hour', 'it''s <b>', 'DEAD', 3, '{}'", EVIL.replace('\'', "''")),
    );
    world.insert_with(&queue, "{}", "created_at, ordering_key", "now() - interval '1 hour', 'it''s <b>'");
    let (_relay, addr) = shown(&world, &["--max-failures", "1"]);
    // The next events are inserted after the first read of the table, which would otherwise report them as late.
    wait_for_samples(addr, &[("outboxd_blocked_keys", 1.0)]);
    world.insert_many(&queue, 1234);
    let lost = world.insert(EVIL, "{}");
    let known = [
        ("outboxd_events_dead_total{reason=\"unroutable\"}", 1.0),
        ("outboxd_events_published_total", 1234.0),
    ];
    wait_for_samples(addr, &known);
    let page = wait_until("the page knows the blocked key", DEADLINE, || {
        let response = get(addr, "/");
        assert_eq!(response.status, 200, "{response:?}");
        assert!(response.head.contains("Content-Type: text/html; charset=utf-8"), "{response:?}");
        assert!(response.head.contains("Content-Security-Policy: default-src 'none'"), "{response:?}");
        response.body.contains("Blocked keys").then_some(response.body)
    });
    for text in [
        "<title>outboxd: error</title>",
        "1 dead event waits for a person</b><p>Cause: &lt;script&gt;",
        "1 key is blocked by its first event",
        "it's &lt;b&gt;",
        "1 wait",
        r"outboxd retry --status dead --type '&lt;script&gt;alert('\''x'\'')&lt;/script&gt;' --error '&lt;script",
        &format!("outboxd retry --id row:{head}"),
        &format!("outboxd skip --id row:{head}"),
        &format!("event {lost}"),
        "NO_ROUTE",
        "&lt;script&gt;alert('x')&lt;/script&gt;",
        &format!("/{}", world.database.name),
        "1,234",
        ">usable<",
        "<svg",
    ] {
        assert!(page.contains(text), "{text:?} is not in {page}");
    }
    assert!(!page.contains("<script") && !page.contains("<b>'"), "{page}");
}

#[test]
fn over_5000_blocked_keys_show_as_a_lower_bound_on_the_page_in_metrics_and_in_check() {
    let mut world = World::new();
    world.insert_many("x", 5_100);
    world.sql("update event_outbox set ordering_key = 'k' || lpad(id::text, 4, '0'), status = 'DEAD'");
    let check = world.outboxd(&["check"]).stdout;
    assert!(check.contains("at least 5000 keys are blocked"), "{check}");
    let (_relay, addr) = shown(&world, &[]);
    let expected = [
        ("outboxd_blocked_keys", 5000.0),
        ("outboxd_lower_bound{of=\"blocked_keys\"}", 1.0),
        ("outboxd_lower_bound{of=\"backlog\"}", 0.0),
    ];
    wait_for_samples(addr, &expected);
    let page = get(addr, "/").body;
    for text in ["At least 5000 keys are blocked", ">at least 5,000<", ">DEAD</span><span>5,100<"] {
        assert!(page.contains(text), "{text:?} is not in {page}");
    }
}

#[test]
fn the_skip_command_on_the_page_unblocks_its_key_when_pasted_into_a_shell() {
    let mut world = World::new();
    let queue = world.queue();
    let columns = "created_at, ordering_key, status, fail_count, last_error";
    world.insert_with(&queue, "{}", columns, "now() - interval '1 hour', 'it''s $1', 'DEAD', 3, 'why'");
    let behind =
        world.insert_with(&queue, "{}", "created_at, ordering_key", "now() - interval '1 hour', 'it''s $1'");
    let (_relay, addr) = shown(&world, &[]);
    let page = wait_until("the page knows the blocked key", DEADLINE, || {
        let page = get(addr, "/").body;
        page.contains("Blocked keys").then_some(page)
    });
    let command = page.split("class=\"command\">").find(|it| it.starts_with("outboxd skip")).unwrap();
    let command = command.split("</code>").next().unwrap().replace("&amp;", "&");
    let done = run_in_shell(&command, &database_env(&world.database.url));
    assert_eq!(done.code, Some(0), "{command}: {done:?}");
    wait_until("what was behind it is published", DEADLINE, || {
        (world.row(behind).status == "PUBLISHED").then_some(())
    });
}

/// Such an event is neither due nor FAILED, but the next relay to claim it after this one has exited sends it again.
#[test]
fn a_confirmed_event_that_cannot_be_marked_shows_on_the_page_until_it_is_marked() {
    let mut world = World::new();
    let queue = world.queue();
    let id = world.insert(&queue, "{}");
    let trigger = "create function refuse() returns trigger language plpgsql as $$
             begin raise exception 'closed for today'; end $$;
         create trigger refuse before update on event_outbox for each row when (new.status = 'PUBLISHED')
             execute function refuse()";
    world.sql(trigger);
    let (_relay, addr) = shown(&world, &[]);
    wait_for_samples(addr, &[("outboxd_unmarked_events", 1.0)]);
    for text in ["1 confirmed event cannot be marked", "closed for today"] {
        wait_until(text, DEADLINE, || get(addr, "/").body.contains(text).then_some(()));
    }
    world.sql("drop trigger refuse on event_outbox");
    wait_for_samples(addr, &[("outboxd_unmarked_events", 0.0)]);
    assert_eq!(world.row(id).status, "PUBLISHED");
    assert!(!get(addr, "/").body.contains("cannot be marked"));
}

/// This test takes several seconds.
mod slow {
    use super::*;

    #[test]
    fn the_page_lists_each_failed_event_once_with_its_latest_outcome() {
        let mut world = World::new();
        let (_relay, addr) = shown(&world, &["--backoff-base", "1ms"]);
        let wait_for_page = |failures: &[&str]| {
            wait_until(&format!("the page lists {failures:?}"), DEADLINE, || {
                let page = get(addr, "/").body;
                let pills = page.split_once("Last failures")?.1.split("class=\"pill ").skip(1);
                let mut listed = Vec::from_iter(pills.filter_map(|pill| pill.split(['>', '<']).nth(1)));
                listed.sort_unstable();
                (listed == failures).then_some(())
            });
        };
        let queue = unique("late");
        let [retried, _] = ["{}"; 2].map(|payload| world.insert(&queue, payload).to_string());
        wait_for_page(&["DEAD"]);
        wait_until("both events are dead", DEADLINE, || (world.count("DEAD") == 2).then_some(()));
        world.broker.declare_queue(&queue, &[]);
        assert_eq!(world.outboxd(&["retry", &retried]).code, Some(0));
        wait_for_page(&["DEAD", "PUBLISHED"]);
    }
}
