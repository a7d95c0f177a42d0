//! The policy that `docs/consumers.md` prints for an existing queue, on queues that are already set up in various ways.

use serde_json::{Map, Value, json};

use super::queue::{crash_past_the_default_limit, reject_next};
use super::recipes;
use crate::harness::{AmqpValue, ExchangeType, rabbit, unique};
use crate::world::{DEADLINE, World, run_in_shell};

type Definition = Map<String, Value>;

/// Splits printed commands into their words, as a shell does.
pub(super) fn words_of(commands: &str) -> Vec<Vec<String>> {
    let split = |command: &str| {
        let words = run_in_shell(&format!("printf '%s\\n' {command}"), &[]).stdout;
        words.lines().map(str::to_owned).collect()
    };
    commands.replace("\n ", " ").lines().map(split).collect()
}

/// A queue that was declared before its operator read the page.
struct ExistingQueue {
    world: World,
    name: String,
}

impl ExistingQueue {
    /// Declares the queue, and prepares its dead-letter queue as the page says.
    fn declare(arguments: &[(&str, &str)]) -> ExistingQueue {
        let (world, name) = (World::with_broker(&rabbit().url()), unique("existing"));
        let arguments = arguments.iter().map(|(key, text)| (*key, AmqpValue::LongString((*text).into())));
        world.broker.declare_queue(&name, &Vec::from_iter(arguments));

        let dead = recipes::dead_letter_queue(&name);
        recipes::declare_dead_letter_queue(&world.broker, &name);
        world.broker.declare_exchange(&dead, ExchangeType::Fanout);
        world.broker.bind(&dead, &dead, "");
        ExistingQueue { world, name }
    }

    /// Runs the printed commands, with an edited definition. Returns whether the list shows the policy beside the queue.
    fn set_printed_policy(&self, edit: impl FnOnce(&mut Definition)) -> bool {
        let printed = recipes::code_blocks("Change an existing queue")[0].replace("billing", &self.name);
        let [mut set_policy, list_queues] = words_of(&printed).try_into().unwrap();
        let mut definition = serde_json::from_str(&set_policy.pop().unwrap()).unwrap();
        edit(&mut definition);
        set_policy.push(Value::Object(definition).to_string());

        let run = |words: &[String]| {
            rabbit().tool(&words[0], &Vec::from_iter(words[1..].iter().map(String::as_str)))
        };
        run(&set_policy);
        run(&list_queues).contains(&format!("{0}\t{0}", self.name))
    }

    /// Declares a queue that gets the messages which `amq.direct` routes with this key, and returns its name.
    fn bind_own_dead_letter_queue(&self, routing_key: &str) -> String {
        let errors = self.world.queue();
        self.world.broker.bind(&errors, "amq.direct", routing_key);
        errors
    }

    /// Publishes an event to the queue, and returns its event id.
    fn publish(&mut self) -> String {
        let id = self.world.insert(&self.name, "{}");
        self.world.once(&[], 0);
        self.world.row(id).event_id
    }

    #[track_caller]
    fn assert_rejected_event_reaches(&mut self, dead: &str) {
        let event_id = self.publish();
        reject_next(&self.world, &self.name);
        assert_eq!(self.world.broker.drain(dead, 1, DEADLINE)[0].id(), event_id);
    }
}

fn leave_out_quorum_keys(definition: &mut Definition) {
    definition.remove("delivery-limit").unwrap();
    definition.remove("dead-letter-strategy").unwrap();
}

/// These tests are slow because each of them starts `rabbitmqctl` several times.
mod slow {
    use super::*;

    #[test]
    fn the_printed_policy_keeps_the_dead_letter_exchange_that_a_classic_queue_was_declared_with() {
        let mut queue = ExistingQueue::declare(&[("x-dead-letter-exchange", "amq.direct")]);
        let errors = queue.bind_own_dead_letter_queue(&queue.name);
        assert!(queue.set_printed_policy(leave_out_quorum_keys));
        queue.assert_rejected_event_reaches(&errors);
    }

    #[test]
    fn the_printed_policy_keeps_the_dead_letter_exchange_of_a_present_policy_whose_keys_are_copied() {
        let mut queue = ExistingQueue::declare(&[("x-queue-type", "quorum")]);
        let name = unique("present");
        let errors = queue.bind_own_dead_letter_queue(&name);
        let present = json!({ "dead-letter-exchange": "amq.direct", "dead-letter-routing-key": name });
        let pattern = format!("^{}$", queue.name);
        rabbit().ctl(&["set_policy", "--priority", "1", &name, &pattern, &present.to_string()]);

        assert!(
            queue.set_printed_policy(|definition| definition.extend(present.as_object().unwrap().clone()))
        );
        queue.assert_rejected_event_reaches(&errors);
    }

    #[test]
    fn the_printed_policy_lets_a_quorum_queue_keep_an_event_through_crashes_and_a_rejection() {
        let mut queue = ExistingQueue::declare(&[("x-queue-type", "quorum")]);
        let event_id = queue.publish();
        assert!(queue.set_printed_policy(|_| {}));
        crash_past_the_default_limit(&queue.world, &queue.name);
        reject_next(&queue.world, &queue.name);
        let dead = recipes::dead_letter_queue(&queue.name);
        assert_eq!(queue.world.broker.drain(&dead, 1, DEADLINE)[0].id(), event_id);
    }

    #[test]
    fn the_printed_policy_applies_to_a_classic_queue_only_without_the_keys_for_quorum_queues() {
        let mut queue = ExistingQueue::declare(&[]);
        assert!(!queue.set_printed_policy(|_| {}));
        assert!(queue.set_printed_policy(leave_out_quorum_keys));
        queue.assert_rejected_event_reaches(&recipes::dead_letter_queue(&queue.name));
    }

    #[test]
    fn the_printed_policy_keeps_the_dead_letter_exchange_that_a_quorum_queue_was_declared_with() {
        let mut queue =
            ExistingQueue::declare(&[("x-queue-type", "quorum"), ("x-dead-letter-exchange", "amq.direct")]);
        let errors = queue.bind_own_dead_letter_queue(&queue.name);
        assert!(queue.set_printed_policy(|_| {}));
        queue.assert_rejected_event_reaches(&errors);
    }
}
