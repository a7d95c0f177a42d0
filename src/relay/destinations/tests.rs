//! Tests how `Destinations` pauses and resumes destinations that send no confirms. The tests control the clock.

use std::time::Instant;

use super::*;
use crate::confirm::{Ledger, Verdict};
use crate::outbox::claim::DestinationText;
use crate::testing::simulated::set_clock;

use Admission::{Pause, Probe, Send, Wait};

const PUBLISH_TIMEOUT: Duration = Duration::from_secs(15);

/// The `Destinations` under test, whose events go to the exchange `shop`, and the id of the last row that the test has
/// created.
struct Scene {
    destinations: Destinations,
    last_row: i64,
}

impl Scene {
    fn new() -> Self {
        set_clock(Some(Instant::now()));
        let mut config = Settings::builder("postgres://h/d", "amqp://h").build().unwrap();
        config.routing.fallback.exchange = "shop".into();
        Self { destinations: Destinations::new(&config), last_row: 0 }
    }

    /// Creates a scene in which the confirm of an event with this routing key is overdue.
    fn after_a_timeout_of(routing_key: &str) -> Self {
        let mut scene = Self::new();
        let row = scene.row(routing_key);
        scene.receive(&row, &Outcome::unknown(MissingConfirm::Overdue));
        scene
    }

    /// Creates a scene in which this routing key is silent, and its next probe is running.
    fn beside_silent(routing_key: &str) -> (Self, JobId) {
        let mut scene = Self::after_a_timeout_of(routing_key);
        let first = scene.leave_probe(routing_key);
        scene.time_out(first, MissingConfirm::Overdue);
        let next = scene.leave_probe(routing_key);
        (scene, next)
    }

    fn row(&mut self, routing_key: &str) -> Row {
        self.last_row += 1;
        Event { routing_key: Some(routing_key.into()), ..Event::new(self.last_row, "01", "paid") }.into()
    }

    /// Returns events for `count` untried customers.
    fn customers(&mut self, count: usize) -> Vec<Row> {
        (0..count).map(|customer| self.row(&format!("customer.999{customer}"))).collect()
    }

    /// Decides on `row` as a claim does that has the events `ready`.
    fn admit(&mut self, row: &Row, ready: &[Row], locked_at: Instant) -> Admission {
        let ready = Vec::from_iter(ready.iter().cloned().map(Box::new));
        let mut decisions = self.destinations.decisions(&ready, locked_at);
        self.destinations.admit(row, &mut decisions)
    }

    /// Asks whether `row` may be sent, as a claim does, and begins a probe if that is the answer. Also asserts that the
    /// claim query leaves out no row that may be sent.
    fn offer_row(&mut self, row: &Row) -> Admission {
        self.assert_both_decisions_agree();
        let admission = self.admit(row, &[], clock::now());
        assert!(admission == Pause || !self.is_left_out(row), "{row:?} in {:?}", self.destinations.paused());
        if admission == Probe {
            self.destinations.begin_probe(job(row), row);
        }
        admission
    }

    /// Asserts that `is_paused` and `admission` agree on every tracked destination, and on the untried ones of its
    /// group.
    fn assert_both_decisions_agree(&self) {
        let destinations = &self.destinations;
        let running_probes = destinations.probes().count();
        for (key, Entry { group, .. }) in &destinations.tracked {
            let known = Destination { group: group.clone(), key: key.clone() };
            for destination in [known, Destination::untried(group)] {
                let is_paused = destinations.is_paused(&destination, running_probes);
                assert_eq!(is_paused, destinations.admission(&destination) == Pause, "{destination:?}");
            }
        }
    }

    fn offer(&mut self, routing_key: &str) -> Admission {
        let row = self.row(routing_key);
        self.offer_row(&row)
    }

    fn is_left_out(&self, row: &Row) -> bool {
        let (paused, text) = (self.destinations.paused(), DestinationText::of(row).full());
        paused.beginnings.iter().any(|it| text.starts_with(it)) && !paused.exceptions.contains(&text)
    }

    fn assert_paused(&mut self, routing_key: &str) {
        let row = self.row(routing_key);
        assert_eq!((self.offer_row(&row), self.is_left_out(&row)), (Pause, true), "{routing_key}");
    }

    fn receive(&mut self, row: &Row, outcome: &Outcome) {
        self.destinations.received(job(row), row, outcome);
    }

    fn confirm_probe(&mut self, routing_key: &str) {
        let row = self.row(routing_key);
        assert_eq!(self.offer_row(&row), Probe, "{routing_key}");
        self.receive(&row, &confirmed());
    }

    /// Begins a probe, and lets its claim and the drain end. The probe is still running afterwards.
    fn leave_probe(&mut self, routing_key: &str) -> JobId {
        let row = self.row(routing_key);
        self.leave_probe_of(&row)
    }

    fn leave_probe_of(&mut self, row: &Row) -> JobId {
        assert_eq!(self.offer_row(row), Probe, "{:?}", row.routing_key);
        pass_time(PROBE_WAIT);
        let (job, outcome) = self.destinations.probe_past_wait_deadline().unwrap();
        assert!(
            matches!(outcome, Outcome::Unknown { is_shared: true, .. }),
            "the event of a probe must not back off"
        );
        self.receive(row, &outcome);
        self.destinations.drained(true);
        job
    }

    fn time_out(&mut self, probe: JobId, missing_confirm: MissingConfirm) {
        self.destinations.end_probe(probe, &Outcome::unknown(missing_confirm));
    }

    fn silent_keys(&self) -> Vec<String> {
        self.destinations.silences().into_iter().map(|it| it.routing_key).collect()
    }
}

fn job(row: &Row) -> JobId {
    JobId { claim: 1, row: row.id }
}

fn confirmed() -> Outcome {
    let mut ledger = Ledger::default();
    ledger.sent(());
    let Some(((), Verdict::Confirmed(receipt))) = ledger.ack(1, false).pop() else { panic!("no confirm") };
    Outcome::Confirmed(receipt)
}

fn pass_time(time: Duration) {
    set_clock(Some(clock::after(time)));
}

fn with_last_error(mut row: Row, in_a_row: u32, missing_confirm: &MissingConfirm) -> Row {
    row.event.last_error = Some(last_error::unconfirmed(in_a_row, &missing_confirm.text()));
    row
}

#[test]
fn a_silent_destination_is_paused_until_its_probe_is_confirmed() {
    let (mut scene, probe) = Scene::beside_silent("billing");
    scene.confirm_probe("orders.1");
    scene.assert_paused("billing");
    assert_eq!((scene.offer("orders.2"), scene.silent_keys()), (Send, vec!["billing".to_owned()]));

    scene.destinations.revisit = None;
    scene.destinations.end_probe(probe, &confirmed());
    assert_eq!((scene.destinations.revisit, scene.silent_keys()), (Some(Revisit::ToSend), Vec::new()));
    assert_eq!([scene.offer("billing"), scene.offer("never.probed.1")], [Send, Send]);
}

#[test]
fn a_probe_that_is_lost_with_its_connection_frees_its_row_and_its_destination_is_probed_again() {
    let (mut scene, probe) = Scene::beside_silent("billing");
    scene.destinations.end_lost_probes(|running| running == probe);
    assert_eq!(Vec::from_iter(scene.destinations.rows_in_probes()), [probe.row]);
    scene.assert_paused("billing");

    scene.destinations.end_lost_probes(|_| false);
    assert_eq!(scene.destinations.rows_in_probes().count(), 0);
    assert_eq!((scene.offer("billing"), scene.silent_keys()), (Probe, vec!["billing".to_owned()]));
}

#[test]
fn after_a_timeout_on_a_broker_that_is_well_one_confirm_clears_every_destination() {
    let mut scene = Scene::after_a_timeout_of("order.1");
    let first = scene.row("order.1");
    assert_eq!([scene.offer_row(&first), scene.offer("order.2"), scene.offer("user.1")], [Probe, Wait, Wait]);
    scene.receive(&first, &confirmed());
    assert_eq!([scene.offer("order.2"), scene.offer("user.1")], [Send, Send]);
}

#[test]
fn a_confirm_that_comes_after_its_claim_has_gone_on_clears_the_group_although_other_probes_are_running() {
    let mut scene = Scene::after_a_timeout_of("order.0");
    let probes =
        Vec::from_iter((0..PROBES_PER_GROUP).map(|order| scene.leave_probe(&format!("order.{order}"))));
    scene.assert_paused("order.999");
    assert_eq!(scene.silent_keys(), [""; 0], "a slow confirm is no incident");
    scene.destinations.end_probe(probes[0], &confirmed());
    assert_eq!(scene.offer("order.999"), Send);
}

#[test]
fn a_connection_that_confirms_nothing_gets_no_queue_blamed() {
    let mut scene = Scene::after_a_timeout_of("a.1");
    for probe in ["a.1", "b.1", "c.1"].map(|routing_key| scene.leave_probe(routing_key)) {
        scene.time_out(probe, MissingConfirm::NothingConfirmed);
    }
    let silences = scene.destinations.silences();
    assert_eq!(Vec::from_iter(silences.iter().map(|it| it.is_queue_at_fault)), [false; 3]);
    scene.assert_paused("b.1");
    assert_eq!(
        scene.destinations.admission(&Destination::untried("other")),
        Probe,
        "untried ones come first"
    );
    scene.destinations.drained(true);
    scene.confirm_probe("b.1");
    assert_eq!([scene.offer("b.2"), scene.offer("c.1")], [Send, Probe]);
}

#[test]
fn a_destination_whose_probes_always_end_with_an_older_probe_gets_the_first_turn_in_the_end() {
    let mut scene = Scene::after_a_timeout_of("silent.1");
    for _ in 0..=SILENT_PROBE_TIMEOUTS + 1 {
        let older = scene.leave_probe("silent.1");
        pass_time(PUBLISH_TIMEOUT - PROBE_WAIT);
        let younger = scene.leave_probe("good.1");
        [older, younger]
            .into_iter()
            .for_each(|probe| scene.time_out(probe, MissingConfirm::NothingConfirmed));
        scene.assert_paused("silent.1");
        let good = scene.row("good.1");
        if scene.admit(&good, &[], clock::now()) == Probe {
            return;
        }
        scene.destinations.drained(true);
    }
    panic!("the destination that works never goes first");
}

#[test]
fn only_the_first_and_the_longest_waiting_destination_go_before_the_untried_ones() {
    let mut scene = Scene::after_a_timeout_of("a.1");
    for probe in ["a.1", "b.1", "c.1"].map(|routing_key| scene.leave_probe(routing_key)) {
        scene.time_out(probe, MissingConfirm::NothingConfirmed);
        pass_time(PROBE_WAIT);
    }
    pass_time(SILENT_PROBE_TIMEOUTS * PUBLISH_TIMEOUT);
    let admissions = ["c.1", "b.1", "a.1", "untried.1"].map(|routing_key| scene.offer(routing_key));
    assert_eq!(admissions, [Probe, Pause, Wait, Wait]);
}

#[test]
fn the_time_for_opening_its_channel_does_not_count_towards_the_timeout_of_a_probe() {
    let mut scene = Scene::after_a_timeout_of("good.1");
    for _ in 0..=SILENT_PROBE_TIMEOUTS {
        scene.destinations.drained(true);
        // From the second probe on, the claim does not wait, so the time in `leave_probe` is that of the opening.
        let probe = scene.leave_probe("good.1");
        pass_time(PUBLISH_TIMEOUT - PROBE_WAIT);
        scene.time_out(probe, MissingConfirm::NothingConfirmed);
    }
    assert_eq!(scene.offer("good.1"), Probe, "its probes were cut short, so it gets the first turn");
}

#[test]
fn a_silent_destination_stays_paused_between_two_probes_when_its_neighbour_answers() {
    let (mut scene, probe) = Scene::beside_silent("order.0");
    scene.time_out(probe, MissingConfirm::Overdue);
    scene.confirm_probe("order.1");
    assert_eq!(scene.silent_keys().len(), 1);

    // Another relay has sent the last event of the silent destination.
    pass_time(PUBLISH_TIMEOUT);
    scene.confirm_probe("order.2");
    assert_eq!((scene.offer("order.3"), scene.silent_keys()), (Send, vec!["order.0".to_owned()]));
}

#[test]
fn the_answer_of_a_neighbour_does_not_show_that_a_silent_destination_is_well() {
    let (mut scene, probe) = Scene::beside_silent("customer.0");
    scene.time_out(probe, MissingConfirm::Overdue);
    pass_time(PUBLISH_TIMEOUT);
    scene.confirm_probe("customer.1");
    assert_eq!(scene.silent_keys(), ["customer.0"]);
    assert_eq!([scene.offer("customer.2"), scene.offer("customer.0")], [Send, Probe]);
}

#[test]
fn many_untried_destinations_need_no_probes_once_many_have_confirmed_for_each_unanswered_one() {
    let (mut scene, _) = Scene::beside_silent("customer.0");
    scene.leave_probe("customer.1");
    let (locked_at, many) = (clock::now(), scene.customers(PROBES_PER_GROUP + 1));
    pass_time(2 * PROBE_WAIT);
    for customer in 0..PROBES_MAX {
        assert_eq!(scene.admit(&many[0], &many, locked_at), Probe);
        scene.confirm_probe(&format!("customer.2{customer}"));
    }
    assert_eq!(scene.admit(&many[0], &many, locked_at), Send);
    assert_eq!(scene.admit(&many[0], &many[..1], locked_at), Probe, "one probe is cheaper than the risk");
    assert_eq!(scene.admit(&many[0], &many, clock::now()), Probe, "each claim learns while it has time");
    scene.assert_paused("customer.0");
}

#[test]
fn a_group_needs_probes_while_the_turn_of_its_silent_destination_has_gone_to_another() {
    let (mut scene, probe) = Scene::beside_silent("order.0");
    scene.time_out(probe, MissingConfirm::Overdue);
    scene.confirm_probe("order.1");
    scene.leave_probe("order.2");
    pass_time(PUBLISH_TIMEOUT);
    assert_eq!(scene.offer("order.3"), Probe);
}

#[test]
fn the_running_probes_of_a_slow_broker_do_not_keep_a_group_probing_after_its_silence() {
    let (mut scene, probe) = Scene::beside_silent("order.0");
    scene.time_out(probe, MissingConfirm::Overdue);
    pass_time(PUBLISH_TIMEOUT);
    let [answered, _] = ["order.1", "order.2"].map(|routing_key| scene.leave_probe(routing_key));
    scene.destinations.end_probe(answered, &confirmed());
    assert_eq!(scene.offer("order.3"), Send);
}

#[test]
fn the_silent_customer_and_other_groups_get_their_probes_before_the_untried_customers() {
    let (mut scene, probe) = Scene::beside_silent("customer.0");
    scene.confirm_probe("customer.1");
    scene.time_out(probe, MissingConfirm::Overdue);
    let silent = with_last_error(scene.row("customer.0"), 2, &MissingConfirm::Overdue);
    let mut ready = [scene.row("customer.2"), silent, scene.row("mail.1")].map(Box::new);
    scene.destinations.sort(&mut ready);
    assert_eq!(ready.map(|row| row.routing_key.clone().unwrap()), ["mail.1", "customer.0", "customer.2"]);
}

#[test]
fn the_confirms_of_one_group_spare_no_other_group_its_probe() {
    let (mut scene, _) = Scene::beside_silent("customer.0");
    (1..=PROBES_MAX / 2).for_each(|customer| scene.confirm_probe(&format!("customer.{customer}")));
    let (locked_at, many, mail) = (clock::now(), scene.customers(PROBES_MAX), scene.row("mail.1"));
    pass_time(2 * PROBE_WAIT);
    assert_eq!([&many[0], &mail].map(|row| scene.admit(row, &many, locked_at)), [Send, Probe]);
}

#[test]
fn the_confirms_of_many_types_spare_very_many_new_types_their_probes_but_not_a_new_group() {
    let (mut scene, _) = Scene::beside_silent("billing");
    let of_type = |number: usize| Row::from(Event::new(1000 + number as i64, "01", format!("type-{number}")));
    for row in (0..PROBES_MAX).map(of_type) {
        assert_eq!(scene.offer_row(&row), Probe);
        scene.receive(&row, &confirmed());
    }
    let (locked_at, customer) = (clock::now(), scene.row("customer.1"));
    let new_types = Vec::from_iter((PROBES_MAX..=2 * PROBES_MAX).map(of_type));
    pass_time(2 * PROBE_WAIT);
    assert_eq!(scene.admit(&new_types[0], &new_types[..PROBES_MAX], locked_at), Probe);

    let ready = Vec::from_iter(new_types.into_iter().map(Box::new));
    let mut decisions = scene.destinations.decisions(&ready, locked_at);
    assert_eq!(scene.destinations.admit(&ready[0], &mut decisions), Send);
    assert_eq!(scene.destinations.admit(&customer, &mut decisions), Probe);
}

#[test]
fn another_type_for_a_silent_routing_key_needs_a_probe_although_its_group_confirms() {
    let (mut scene, _) = Scene::beside_silent("customer.0");
    let mut shipped = ["customer.1", "customer.2", "customer.0"].map(|routing_key| scene.row(routing_key));
    shipped.iter_mut().for_each(|row| row.event.event_type = "shipped".into());
    scene.destinations.claimed(&shipped);
    assert_eq!(scene.offer_row(&shipped[0]), Probe);
    scene.receive(&shipped[0], &confirmed());
    scene.destinations.claimed(&shipped[1..]);
    assert_eq!([scene.offer_row(&shipped[1]), scene.offer_row(&shipped[2])], [Send, Probe]);
}

#[test]
fn the_events_of_an_old_claim_get_a_new_decision_although_a_probe_is_awaited() {
    let (mut scene, _) = Scene::beside_silent("customer.0");
    let locked_at = clock::now();
    pass_time(2 * PROBE_WAIT);
    assert_eq!(scene.offer("mail.1"), Probe);
    assert!(scene.destinations.keeps_waiting(clock::now()));
    assert!(!scene.destinations.keeps_waiting(locked_at));
}

#[test]
fn a_decision_is_not_reused_once_a_probe_has_begun() {
    let mut scene = Scene::after_a_timeout_of("billing.1");
    let (mail, billing) = (scene.row("mail.1"), scene.row("billing.1"));
    let mut decisions = scene.destinations.decisions(&[], clock::now());
    assert_eq!(scene.destinations.admit(&mail, &mut decisions), Send);
    assert_eq!(scene.destinations.admit(&billing, &mut decisions), Probe);
    scene.destinations.begin_probe(job(&billing), &billing);
    assert_eq!(scene.destinations.admit(&mail, &mut decisions), Wait);
}

#[test]
fn an_old_claim_waits_for_the_probes_of_a_few_destinations_and_leaves_many_to_the_next_drain() {
    let (mut scene, _) = Scene::beside_silent("customer.0");
    scene.confirm_probe("customer.1");
    let (locked_at, many) = (clock::now(), scene.customers(PROBES_MAX));
    pass_time(2 * PROBE_WAIT);
    assert_eq!([scene.offer("customer.2"), scene.admit(&many[0], &many, clock::now())], [Probe, Wait]);
    scene.destinations.revisit = None;
    assert_eq!(scene.admit(&many[0], &many[..PROBES_MAX / 2], locked_at), Wait);
    assert_eq!(scene.admit(&many[0], &many, locked_at), Pause);
    assert_eq!(scene.destinations.revisit, Some(Revisit::ToSend));
}

#[test]
fn claims_wait_for_the_probes_of_thirty_silent_destinations_for_about_a_second_in_all() {
    let mut scene = Scene::after_a_timeout_of("a.1");
    let began = clock::now();
    for letters in 1..=30 {
        let row = scene.row(&format!("{}.1", "a".repeat(letters)));
        assert_eq!(scene.offer_row(&row), Probe);
        set_clock(scene.destinations.probe_wait_deadline());
        let (_, outcome) = scene.destinations.probe_past_wait_deadline().unwrap();
        scene.receive(&row, &outcome);
    }
    assert!(clock::since(began) < 4 * PROBE_WAIT, "{:?}", clock::since(began));
}

#[test]
fn a_backlog_of_former_probes_costs_one_probe() {
    let mut scene = Scene::new();
    let backlog =
        ["a.1", "b.1", "c.1"].map(|key| with_last_error(scene.row(key), 5, &MissingConfirm::Overdue));
    scene.destinations.claimed(&backlog);
    assert_eq!(scene.offer_row(&backlog[0]), Probe);
    scene.receive(&backlog[0], &confirmed());
    scene.destinations.drained(false);
    scene.destinations.claimed(&backlog[1..]);
    assert_eq!([scene.offer_row(&backlog[1]), scene.offer_row(&backlog[2])], [Send, Send]);

    scene.destinations.drained(true);
    scene.destinations.claimed(&backlog[2..]);
    assert_eq!(scene.offer_row(&backlog[2]), Probe, "after the backlog, another relay's timeout is news");
}

#[test]
fn a_few_silent_routing_keys_pause_their_whole_group_which_is_reported_as_one_pattern() {
    let mut scene = Scene::after_a_timeout_of("us.0");
    let probes = Vec::from_iter((0..PROBES_PER_GROUP).map(|order| scene.leave_probe(&format!("us.{order}"))));
    scene.assert_paused("us.999");
    scene.confirm_probe("us.vip.1");
    assert_eq!(scene.offer("us.vip.2"), Send);
    probes.into_iter().for_each(|probe| scene.time_out(probe, MissingConfirm::Overdue));
    assert_eq!(scene.silent_keys(), ["us.*"]);
    assert!(scene.destinations.silences()[0].finding().text.contains("also those for queues that work"));

    pass_time(PUBLISH_TIMEOUT);
    scene.confirm_probe("us.999");
    assert_eq!([scene.offer("us.0"), scene.offer("us.1000")], [Send, Send]);
}

#[test]
fn a_silent_tenant_is_paused_alone_and_each_other_tenant_needs_one_probe() {
    let (mut scene, _) = Scene::beside_silent("tenant-1");
    scene.confirm_probe("tenant-10");
    scene.confirm_probe("tenant-2");
    scene.assert_paused("tenant-1");
    assert_eq!((scene.offer("tenant-10"), scene.silent_keys()), (Send, vec!["tenant-1".to_owned()]));
}

#[test]
fn a_tenant_that_has_confirmed_is_sent_while_its_group_is_paused() {
    let (mut scene, _) = Scene::beside_silent("tenant-1");
    scene.confirm_probe("tenant-100");
    for tenant in 2..=PROBES_PER_GROUP {
        scene.leave_probe(&format!("tenant-{tenant}"));
    }
    scene.assert_paused("tenant-1000");
    assert_eq!((scene.offer("tenant-100"), scene.silent_keys()), (Send, vec!["*".to_owned()]));
}

#[test]
fn every_destination_gets_a_probe_however_many_others_are_silent() {
    for has_channel_limit in [false, true] {
        let mut scene = Scene::after_a_timeout_of("a.0");
        if has_channel_limit {
            scene.destinations.use_few_channels();
        }
        let keys = Vec::from_iter((1..=2 * PROBES_MAX).map(|length| format!("{}.0", "a".repeat(length))));
        for key in &keys {
            let probe = scene.leave_probe(key);
            scene.time_out(probe, MissingConfirm::Overdue);
        }
        let (probed, without_room) = keys.split_at(scene.destinations.probes_max / 2);
        for key in probed {
            scene.leave_probe(key);
        }
        let last = without_room.last().unwrap();
        scene.assert_paused(last);
        scene.confirm_probe("healthy.1");
        pass_time(SILENT_PROBE_TIMEOUTS * PUBLISH_TIMEOUT);
        scene.confirm_probe(last);
    }
}

#[test]
fn only_the_probe_of_a_silent_destination_waits_longer_than_publish_timeout() {
    let mut scene = Scene::after_a_timeout_of("billing");
    let waits = [
        MissingConfirm::NothingConfirmed,
        MissingConfirm::Overdue,
        MissingConfirm::NothingConfirmed,
        MissingConfirm::Overdue,
    ]
    .map(|missing_confirm| {
        let row = scene.row("billing");
        let wait = scene.destinations.begin_probe(job(&row), &row);
        scene.time_out(job(&row), missing_confirm);
        wait.as_secs()
    });
    assert_eq!(waits, [15, 15, 60, 60]);
}

#[test]
fn one_event_without_a_confirm_does_not_pause_a_destination_that_confirms_others() {
    let mut scene = Scene::new();
    let odd = with_last_error(scene.row("orders"), 1, &MissingConfirm::Overdue);
    scene.receive(&odd, &Outcome::unknown(MissingConfirm::Overdue));
    let mut ready = [odd.clone(), scene.row("orders")].map(Box::new);
    scene.destinations.sort(&mut ready);
    assert_eq!([scene.offer_row(&ready[0]), scene.offer_row(&ready[1])], [Probe, Wait]);
    assert_eq!(ready[1].id, odd.id);
    scene.receive(&ready[0], &confirmed());

    for _ in 0..2 {
        let probe = scene.leave_probe_of(&odd);
        assert_eq!(scene.offer("orders"), Send);
        scene.time_out(probe, MissingConfirm::Overdue);
    }
}

#[test]
fn a_destination_needs_a_probe_only_after_its_own_timeout_or_a_slow_nack() {
    for (outcome, expected) in [
        (Outcome::unknown(MissingConfirm::Overdue), Probe),
        (Outcome::Nacked { is_slow: true }, Probe),
        (Outcome::Nacked { is_slow: false }, Send),
        (Outcome::unknown(MissingConfirm::Timeout(PUBLISH_TIMEOUT)), Send),
        (Outcome::unknown(MissingConfirm::HadToGoOn), Send),
        (Outcome::unknown(MissingConfirm::ConnectionLost("reset".into())), Send),
    ] {
        let mut scene = Scene::new();
        let row = scene.row("orders");
        scene.receive(&row, &outcome);
        assert_eq!(scene.offer("orders"), expected, "{outcome:?}");
    }
}

#[test]
fn a_silent_destination_is_forgotten_once_it_has_had_no_event_for_long() {
    let (mut scene, probe) = Scene::beside_silent("billing");
    let long = 2 * SILENT_PROBE_TIMEOUTS * PUBLISH_TIMEOUT;
    pass_time(long);
    scene.destinations.drained(true);
    assert_eq!(scene.silent_keys(), ["billing"]);
    scene.time_out(probe, MissingConfirm::Overdue);
    pass_time(long);
    assert_eq!(scene.destinations.drained(true).len(), 1, "the log has to say that it was forgotten");
    assert!(scene.destinations.tracked.is_empty());
}

#[test]
fn a_destination_that_answers_while_another_is_forgotten_is_not_reported_as_forgotten() {
    let mut scene = Scene::after_a_timeout_of("gone.1");
    for probe in ["gone.1", "back.1"].map(|routing_key| scene.leave_probe(routing_key)) {
        scene.time_out(probe, MissingConfirm::Overdue);
    }
    let mut reported = scene.destinations.silences();
    assert_eq!(reported.len(), 2);
    pass_time(2 * SILENT_PROBE_TIMEOUTS * PUBLISH_TIMEOUT);
    scene.confirm_probe("back.1");

    let forgotten = scene.destinations.drained(true);
    reported.retain(|silence| scene.destinations.has_forgotten(silence, &forgotten));
    assert_eq!(Vec::from_iter(reported.iter().map(|it| &it.routing_key)), ["gone.1"]);
}

#[test]
fn a_destination_that_has_had_no_turn_for_long_counts_as_untried_again() {
    let mut scene = Scene::after_a_timeout_of("a.1");
    for probe in ["a.1", "b.1", "c.1"].map(|routing_key| scene.leave_probe(routing_key)) {
        scene.time_out(probe, MissingConfirm::NothingConfirmed);
        pass_time(PROBE_WAIT);
    }
    pass_time(2 * SILENT_PROBE_TIMEOUTS * PUBLISH_TIMEOUT);
    assert_eq!([scene.offer("a.1"), scene.offer("c.1")], [Probe, Pause]);
    scene.destinations.drained(false);
    assert_eq!(scene.offer("c.1"), Wait, "it no longer has to let the untried destinations go first");
}

#[test]
fn the_number_of_tracked_destinations_is_limited_and_a_silent_one_does_not_make_room() {
    let (mut scene, probe) = Scene::beside_silent("order.0");
    scene.time_out(probe, MissingConfirm::Overdue);
    pass_time(PROBE_WAIT);
    for order in 1..ENTRIES_MAX + 20 {
        let row = scene.row(&format!("order.{order}"));
        scene.destinations.begin_probe(job(&row), &row);
        scene.receive(&row, &confirmed());
    }
    assert_eq!(scene.destinations.tracked.len(), ENTRIES_MAX);
    assert_eq!(scene.silent_keys(), ["order.0"]);
}
