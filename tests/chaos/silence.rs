//! A queue that takes messages and confirms none, while the writers go on writing for it and for the healthy queues.
//!
//! On a single node, the process of the stalling queue is suspended. In a cluster, the node of one of its two members is
//! killed, so that it loses its majority while the other queues keep theirs.

use std::thread;
use std::time::{Duration, Instant};

use postgres::Client;

use crate::check::backlog::GONE_WITHIN;
use crate::faults::Kind;
use crate::harness::{Nodes, poll};
use crate::ledger::{Entry, Fault, Ledger, Millis, Silence, now};
use crate::setting::STALLING;
use crate::world::{World, lock};
use crate::writers::{Backlog, write_backlog};

/// The silence lasts twice as long as the relays have to learn of it, so that its second half shows the waits afterwards.
const ALONE: Duration = Duration::from_secs(12);

/// In a cluster the silence also outlasts the nack that a new channel gets after `net_ticktime` plus 5 s.
const ALONE_IN_A_CLUSTER: Duration = Duration::from_secs(30);

/// The backlog fills a claim of every relay. Without it, one relay could miss the silent queue and hide the others' waits.
const BACKLOG: Backlog = Backlog {
    queue: STALLING,
    event_type: "stalling.of_backlog",
    count: 600,
    has_own_routing_keys: false,
    ordering_key: None,
};

/// The queue is declared through node 0, so its first leader is there. Without its leader the queue may nack at once, which
/// would be no silence.
const FOLLOWER_FROM: usize = 1;

/// Silences the stalling queue, writes a backlog for it in transaction number `tx`, and waits after the silence until that
/// backlog is gone. No other fault may strike meanwhile.
pub fn strike_alone(world: &World, ledger: &Ledger, tx: u64) {
    let time = if world.node_ports.len() == 1 { ALONE } else { ALONE_IN_A_CLUSTER };
    let mut client = world.connect().expect("a session");
    let start = strike(world, ledger, FOLLOWER_FROM, || {
        let began = Instant::now();
        write_backlog(&mut client, ledger, tx, &BACKLOG).expect("a backlog");
        thread::sleep(time.saturating_sub(began.elapsed()));
    });
    ledger.append(&[Entry::Fault(Fault {
        kind: Kind::QueueSilent.name(),
        relay: None,
        start,
        healed: now(),
    })]);
    wait_for_backlog(&mut client);
}

/// Keeps the stalling queue silent while `meanwhile` runs, and returns when the fault began. In a cluster, the first member
/// from `node` on is killed.
pub fn strike(world: &World, ledger: &Ledger, node: usize, meanwhile: impl FnOnce()) -> Millis {
    // The lock keeps other faults from restarting the broker, which would end the silence.
    let nodes = &mut *lock(&world.nodes);
    let start = now();
    if let [rabbit] = &nodes.all[..] {
        rabbit.suspend_queue(STALLING);
        note_silence(ledger, meanwhile);
        rabbit.resume_queue(STALLING);
    } else {
        let member = member_from(nodes, node);
        println!("chaos: QueueSilent, node {member}");
        nodes.all[member].kill();
        note_silence(ledger, meanwhile);
        nodes.all[member].restart();
        nodes.wait_until_whole();
    }
    start
}

fn note_silence(ledger: &Ledger, meanwhile: impl FnOnce()) {
    let from = now();
    meanwhile();
    ledger.append(&[Entry::Silence(Silence { from, to: now() })]);
}

/// Returns `node` if the stalling queue has a member there, and otherwise the next node, which then has one.
fn member_from(nodes: &Nodes, node: usize) -> usize {
    let is_member = nodes.all[node].eval(&format!(
        r#"{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"{STALLING}">>)),
        #{{nodes := [_, _] = Members}} = amqqueue:get_type_state(Q),
        lists:member(node(), Members)."#
    ));
    if is_member == "true" { node } else { (node + 1) % nodes.all.len() }
}

/// Waits until the stalling queue's events are published, or for longer than I17 allows, so that the next fault does not
/// excuse a backlog that is late.
fn wait_for_backlog(client: &mut Client) {
    let last: i64 = client.query_one("select max(id) from event_outbox", &[]).expect("an id").get(0);
    let sql = "select count(*) from event_outbox \
        where event_type like 'stalling.%' and status <> 'PUBLISHED' and id <= $1";
    poll(Duration::from_millis(GONE_WITHIN + 1000), || {
        let left: i64 = client.query_one(sql, &[&last]).expect("a count").get(0);
        (left == 0).then_some(())
    });
}
