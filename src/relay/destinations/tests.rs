//! Tests how `Destinations` pauses and resumes destinations that send no confirms. The tests control the clock.

use super::*;
use crate::config::Config;
use crate::confirm::{Ledger, Verdict};
use crate::event::Payload;
use crate::outbox::DestinationText;
use crate::testing::simulated::set_clock;

use Admission::{Pause, Send, Test, Wait};

/// The `Destinations` under test, whose events go to the exchange `shop`, and the id of the last row that the test has
/// created.
struct Scene {
    destinations: Destinations,
    last_row: i64,
}

impl Scene {
    fn new() -> Self {
        set_clock(Some(Instant::now()));
        let mut config = Settings::from(Config::new("postgres://h/d", "amqp://h").unwrap());
        config.routing.fallback.exchange = "shop".into();
        Self { destinations: Destinations::new(&config), last_row: 0 }
    }

    /// Creates a scene in which the confirm of an event with this routing key is overdue.
    fn after_a_timeout_of(routing_key: &str) -> Self {
        let mut scene = Self::new();
        let row = scene.row(routing_key);
        scene.receive(&row, &Attempt::unknown(&Doubt::Overdue));
        scene
    }

    fn row(&mut self, routing_key: &str) -> Row {
        self.last_row += 1;
        Event { routing_key: Some(routing_key.into()), ..Event::new(self.last_row, "01", "paid") }.into()
    }

    /// Asks whether `row` may be sent, as a claim does, and starts a test if that is the answer. Also asserts that the
    /// claim query would skip the row exactly when the answer is `Pause`.
    fn offer_row(&mut self, row: &Row) -> Admission {
        let admission = self.destinations.admit(row);
        let (paused, text) = (self.destinations.paused(), DestinationText::of(row).whole());
        let is_left_out =
            paused.beginnings.iter().any(|it| text.starts_with(it)) && !paused.exceptions.contains(&text);
        assert_eq!(is_left_out, admission == Pause, "{text:?} in {paused:?}");
        if admission == Test {
            let message = Message::of(row, Payload::Stored(Vec::new()), &self.destinations.routing).unwrap();
            self.destinations.begin_test(job(row), row, &message);
        }
        admission
    }

    fn offer(&mut self, routing_key: &str) -> Admission {
        let row = self.row(routing_key);
        self.offer_row(&row)
    }

    fn receive(&mut self, row: &Row, attempt: &Attempt) {
        self.destinations.received(job(row), row, attempt, clock::now());
    }

    fn pass_test(&mut self, routing_key: &str) {
        let row = self.row(routing_key);
        assert_eq!(self.offer_row(&row), Test);
        self.receive(&row, &confirmed());
    }

    /// Starts a test for `routing_key` and lets its confirm become overdue. Returns the test's job id; the test is
    /// still running.
    fn fail_test(&mut self, routing_key: &str) -> JobId {
        assert_eq!(self.offer(routing_key), Test);
        pass_time(PATIENCE);
        let (job, attempt) = self.destinations.fail_overdue_tests().remove(0);
        assert!(attempt.is_shared, "the event of a failed test must not back off");
        job
    }

    fn silent_keys(&self) -> Vec<String> {
        self.destinations.silent().into_iter().map(|(_, routing_key)| routing_key).collect()
    }
}

fn job(row: &Row) -> JobId {
    JobId { claim: 1, row: row.id }
}

fn confirmed() -> Attempt {
    let mut ledger = Ledger::default();
    ledger.sent(());
    let Some(((), Verdict::Confirmed(receipt))) = ledger.ack(1, false).pop() else { panic!("no confirm") };
    Attempt::confirmed(receipt)
}

fn pass_time(time: Duration) {
    set_clock(Some(clock::after(time)));
}

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);

#[test]
fn a_silent_destination_is_paused_until_its_test_is_confirmed() {
    let mut scene = Scene::after_a_timeout_of("billing");
    let test = scene.fail_test("billing");
    scene.pass_test("orders");
    assert_eq!([scene.offer("billing"), scene.offer("orders")], [Pause, Send]);
    assert_eq!(scene.silent_keys(), [""; 0], "a slow confirm is no incident yet");
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.silent_keys(), ["billing"]);

    scene.destinations.end_test(test, &Attempt::unknown(&Doubt::Overdue));
    let test = scene.fail_test("billing");
    assert_eq!(scene.silent_keys(), ["billing"], "a new test does not end the incident");
    scene.destinations.has_resumed = false;
    scene.destinations.end_test(test, &confirmed());
    assert!(scene.destinations.has_resumed && scene.silent_keys().is_empty());
    assert_eq!([scene.offer("billing"), scene.offer("never.tested.1")], [Send, Send]);
}

#[test]
fn after_a_broker_outage_one_confirmed_test_resumes_its_whole_group() {
    let mut scene = Scene::after_a_timeout_of("order.1");
    let (first, other) = (scene.row("order.1"), scene.row("user.1"));
    scene.receive(&other, &Attempt::unknown(&Doubt::Timeout(PUBLISH_TIMEOUT)));
    assert_eq!([scene.offer_row(&first), scene.offer("order.2"), scene.offer("user.1")], [Test, Wait, Wait]);
    scene.receive(&first, &confirmed());
    assert_eq!([scene.offer("order.2"), scene.offer("user.1")], [Send, Test]);
}

#[test]
fn a_few_silent_routing_keys_pause_their_whole_group_which_is_reported_as_one_pattern() {
    let mut scene = Scene::after_a_timeout_of("us.0");
    let tests: Vec<JobId> =
        (0..TESTS_PER_GROUP).map(|order| scene.fail_test(&format!("us.{order}"))).collect();
    assert_eq!(scene.offer("us.999"), Pause);
    scene.pass_test("eu.1");
    assert_eq!(scene.offer("eu.2"), Send);
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.silent_keys(), ["us.*"]);

    tests
        .into_iter()
        .for_each(|test| drop(scene.destinations.end_test(test, &Attempt::unknown(&Doubt::Overdue))));
    let test = scene.fail_test("us.999");
    scene.destinations.end_test(test, &confirmed());
    assert_eq!(
        scene.offer("us.1000"),
        Send,
        "keys that no test watches do not keep the group from being sent"
    );
}

#[test]
fn a_routing_key_that_passed_its_test_is_sent_while_its_group_is_paused() {
    let mut scene = Scene::after_a_timeout_of("tenant-0");
    scene.fail_test("tenant-0");
    scene.fail_test("tenant-1");
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.silent_keys(), ["*"]);
    scene.pass_test("tenant-100");
    assert_eq!(scene.silent_keys(), ["tenant-0", "tenant-1"]);
    for tenant in 2..=TESTS_PER_GROUP {
        scene.fail_test(&format!("tenant-{tenant}"));
    }
    assert_eq!([scene.offer("tenant-100"), scene.offer("tenant-1000")], [Send, Pause]);
}

#[test]
fn a_healthy_destination_is_still_tested_while_many_groups_of_routing_keys_never_confirm() {
    let mut scene = Scene::after_a_timeout_of("a.0");
    for group in 'a'..='z' {
        for order in 0..TESTS_PER_GROUP {
            scene.offer(&format!("{group}.{order}"));
            pass_time(PATIENCE);
            scene.destinations.fail_overdue_tests();
        }
    }
    scene.pass_test("healthy.1");
    assert_eq!(scene.destinations.tests.len(), 26 + FURTHER_TESTS_MAX);
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.silent_keys(), Vec::from_iter(('a'..='z').map(|group| format!("{group}.*"))));
}

#[test]
fn a_new_destination_is_tested_however_many_others_are_silent() {
    for has_channel_limit in [false, true] {
        let mut scene = Scene::after_a_timeout_of("a.0");
        if has_channel_limit {
            scene.destinations.use_few_channels();
        }
        for length in 1..=2 * TESTS_MAX {
            scene.fail_test(&format!("{}.0", "a".repeat(length)));
            assert!(scene.destinations.tests.len() < if has_channel_limit { 2 } else { TESTS_MAX });
        }
        scene.pass_test("healthy.1");
    }
}

#[test]
fn pausing_a_group_does_not_pause_a_group_with_a_longer_prefix() {
    let mut scene = Scene::after_a_timeout_of("us.0");
    for order in 0..TESTS_PER_GROUP {
        scene.fail_test(&format!("us.{order}"));
    }
    scene.pass_test("us.vip.1");
    assert_eq!([scene.offer("us.vip.2"), scene.offer("us.99")], [Send, Pause]);
}

#[test]
fn claims_leave_out_a_destination_whose_test_was_abandoned() {
    let mut scene = Scene::after_a_timeout_of("billing");
    let row = scene.row("orders");
    assert_eq!(scene.offer_row(&row), Test);
    scene.receive(&row, &Attempt::unknown(&Doubt::Abandoned("an alarm".into())));
    assert_eq!(scene.offer("orders"), Pause);
}

#[test]
fn a_paused_destination_resumes_after_a_quick_nack_but_not_after_a_slow_one() {
    let mut scene = Scene::after_a_timeout_of("billing");
    let test = scene.fail_test("billing");
    pass_time(2 * SLOW_NACK);
    scene.destinations.end_test(test, &Attempt::busy("nacked"));
    assert_eq!(scene.offer("billing"), Test);
    let (test, _) = scene.destinations.fail_overdue_tests().remove(0);
    scene.destinations.end_test(test, &Attempt::busy("nacked"));
    assert_eq!(scene.offer("billing"), Send);
}

#[test]
fn one_event_without_a_confirm_does_not_pause_a_destination_that_confirms_others() {
    let mut scene = Scene::new();
    let mut odd = scene.row("orders");
    odd.event.last_error = Some(last_error::unconfirmed(3, &Doubt::Overdue.text()));
    let rows = [odd.clone(), scene.row("orders")];
    scene.destinations.claimed(&rows);
    let mut ready = rows.map(Box::new);
    scene.destinations.sort(&mut ready);
    assert_eq!([scene.offer_row(&ready[0]), scene.offer_row(&ready[1])], [Test, Wait]);
    assert_eq!(ready[1].id, odd.id);
    scene.receive(&ready[0], &confirmed());

    assert_eq!(scene.offer_row(&odd), Test);
    pass_time(PATIENCE);
    assert!(!scene.destinations.fail_overdue_tests()[0].1.is_shared, "the odd event backs off");
    assert_eq!(scene.offer("orders"), Send);
}

#[test]
fn a_destination_needs_a_test_only_after_a_timeout_or_a_slow_nack() {
    let lost = Attempt::unknown(&Doubt::ConnectionLost("reset".into()));
    for (attempt, took, expected) in [
        (Attempt::unknown(&Doubt::WorkersStuck), Duration::ZERO, Test),
        (Attempt::busy("nacked"), 2 * SLOW_NACK, Test),
        (Attempt::busy("nacked"), Duration::ZERO, Send),
        (lost, 2 * SLOW_NACK, Send),
    ] {
        let mut scene = Scene::new();
        let (row, claimed_at) = (scene.row("orders"), clock::now());
        pass_time(took);
        scene.destinations.received(job(&row), &row, &attempt, claimed_at);
        assert_eq!(scene.offer("orders"), expected, "{attempt:?}");
    }
}

#[test]
fn a_silent_destination_is_no_longer_reported_once_it_has_gone_unused() {
    let mut scene = Scene::after_a_timeout_of("billing");
    let test = scene.fail_test("billing");
    scene.pass_test("orders");
    pass_time(2 * TEST_TIMEOUTS * PUBLISH_TIMEOUT);
    scene.destinations.forget_unused();
    assert_eq!(scene.silent_keys(), ["billing"]);
    scene.destinations.end_test(test, &Attempt::unknown(&Doubt::Overdue));
    scene.destinations.forget_unused();
    assert_eq!((scene.silent_keys().len(), scene.offer("billing")), (0, Test));
}

#[test]
fn one_silent_and_one_slow_routing_key_do_not_get_their_whole_group_reported_as_silent() {
    let mut scene = Scene::after_a_timeout_of("tenant-1");
    scene.fail_test("tenant-1");
    let slow = scene.fail_test("tenant-2");
    scene.destinations.end_test(slow, &confirmed());
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.silent_keys(), ["tenant-1"]);
}
