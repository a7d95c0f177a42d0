//! The faults of a broker with three nodes. Each is aimed at a node that a relay is connected to.

use std::thread;
use std::time::Duration;

use crate::harness::{Nodes, Rabbit};
use crate::ledger::{Entry, Ledger, Millis, now};
use crate::stopwatch::Stopwatch;
use crate::world::{World, lock};

/// What can happen to a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeFault {
    Kill,
    /// `rabbitmq-upgrade drain`.
    Drain,
    /// SIGSTOP: neither clients nor peers get an answer, and no connection is closed.
    Silent,
    /// The node loses its peers, but not its clients.
    Partition,
    RollingRestart,
    /// The two other nodes are killed, so no queue has a quorum.
    TwoDown,
}

use NodeFault::*;

pub const NODE_FAULTS: [NodeFault; 6] = [Kill, Drain, Silent, Partition, RollingRestart, TwoDown];

/// Makes a fault, keeps it for `time` at least, and waits until the cluster is whole. Returns when the fault began.
pub fn strike(world: &World, ledger: &Ledger, fault: NodeFault, node: usize, time: Duration) -> Millis {
    let nodes = &mut *lock(&world.nodes);
    let stopwatch = matches!(fault, Kill | Drain | Silent | Partition).then(|| Stopwatch::start(world, node));
    println!("chaos: {fault:?}, node {node}");
    let start = now();
    match stopwatch {
        Some(stopwatch) => {
            let failover = stopwatch.time(&format!("{fault:?}"), || begin(nodes, fault, node));
            ledger.append(&[Entry::Failover(failover)]);
        }
        None => begin(nodes, fault, node),
    }
    thread::sleep(time);
    end(nodes, fault, node);
    nodes.wait_until_whole();
    start
}

fn begin(nodes: &mut Nodes, fault: NodeFault, node: usize) {
    match fault {
        Kill => nodes.all[node].kill(),
        Drain => nodes.all[node].upgrade("drain"),
        Silent => nodes.all[node].freeze(),
        Partition => nodes.cut_off(node),
        RollingRestart => {
            for next in 0..nodes.all.len() {
                nodes.all[next].restart();
                nodes.wait_until_whole();
            }
        }
        TwoDown => on_the_others(nodes, node, Rabbit::kill),
    }
}

fn end(nodes: &mut Nodes, fault: NodeFault, node: usize) {
    match fault {
        Kill => nodes.all[node].restart(),
        // The node also restarts, as in an upgrade. After `revive` alone, a queue of two members may never elect a leader.
        Drain => {
            nodes.all[node].upgrade("revive");
            nodes.all[node].kill();
            nodes.all[node].restart();
        }
        // The node is restarted, because it would stay partitioned if it resumed after its peers had declared it down.
        Silent => {
            nodes.all[node].kill_frozen();
            nodes.all[node].restart();
        }
        Partition => nodes.heal(),
        RollingRestart => {}
        TwoDown => on_the_others(nodes, node, Rabbit::restart),
    }
}

/// Applies `act` to all other nodes in parallel, because a node that starts may wait for its peers.
fn on_the_others(nodes: &mut Nodes, node: usize, act: fn(&mut Rabbit)) {
    thread::scope(|scope| {
        for (_, other) in nodes.all.iter_mut().enumerate().filter(|(number, _)| *number != node) {
            scope.spawn(move || act(other));
        }
    });
}
