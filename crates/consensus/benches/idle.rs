//! Benchmark of the cost of idle groups: `cargo bench -p consensus --bench idle -- [GROUPS]`.
//!
//! Three nodes host 10,000 groups on an in-memory network and disk, and each leads about a third.
//! After the elections, only heartbeats flow. The benchmark measures one node's CPU time per
//! simulated second and the memory of its groups. Targets: 1% of a core and 2 KiB per group.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::Bytes;
use consensus::{
    Config, Effect, GroupEffect, GroupId, Membership, Multi, MultiConfig, NodeId, Output, Raft,
    Restored,
};
use peak_alloc::PeakAlloc;

/// Tracks heap usage.
#[global_allocator]
static HEAP: PeakAlloc = PeakAlloc;

const GROUPS: u64 = 10_000;
const HEARTBEAT_MS: u64 = 100;
const ELECTION_MS: u64 = 1_000;
const COMMAND_BYTES: usize = 256;
/// Simulated duration of the idle phase.
const IDLE_MS: u64 = 1_000_000;
const NODES: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
const MEASURED: NodeId = NODES[0];
const TARGET_CORE_SHARE: f64 = 0.01;
const TARGET_BYTES: f64 = 2_048.0;

#[expect(clippy::disallowed_methods, reason = "a benchmark measures time")]
fn now() -> Instant {
    Instant::now()
}

/// A cluster with a lossless network and instant disks.
struct Cluster {
    nodes: BTreeMap<NodeId, Multi>,
    now_ms: u64,
    /// CPU time used by the measured node.
    busy: Duration,
}

impl Cluster {
    fn new(groups: u64) -> Self {
        let nodes = NODES.map(|node| (node, host(node, groups)));
        Self { nodes: BTreeMap::from(nodes), now_ms: 0, busy: Duration::ZERO }
    }

    /// Feeds one input to `node`, and times it if that is the measured node.
    fn input<T>(&mut self, node: NodeId, feed: impl FnOnce(&mut Multi) -> T) -> T {
        let multi = self.nodes.get_mut(&node).expect("the node exists");
        let start = now();
        let result = feed(multi);
        if node == MEASURED {
            self.busy += start.elapsed();
        }
        result
    }

    /// Executes effects until the cluster is quiescent, without advancing time.
    fn settle(&mut self) {
        let mut waiting = BTreeSet::from(NODES);
        while let Some(from) = waiting.pop_first() {
            let mut output = Output::default();
            self.input(from, |multi| multi.flush(&mut output));
            for (to, heartbeat) in output.heartbeats {
                self.input(to, |multi| multi.receive_heartbeat(from, heartbeat));
                waiting.insert(to);
            }
            for GroupEffect { group, effect } in output.effects {
                match effect {
                    Effect::Persist(persist) => {
                        let persisted = |multi: &mut Multi| {
                            let raft = multi.touch(group).expect("the group is hosted");
                            raft.handle_persisted(persist.ticket);
                        };
                        self.input(from, persisted);
                        waiting.insert(from);
                    }
                    Effect::Send { to, message } => {
                        self.input(to, |multi| multi.receive(from, group, message));
                        waiting.insert(to);
                    }
                    _ => {}
                }
            }
        }
    }

    /// Advances time by `ms`, from one deadline to the next.
    fn run(&mut self, ms: u64) {
        let end = self.now_ms + ms;
        loop {
            let deadlines = self.nodes.values().filter_map(Multi::deadline_ms);
            let next = deadlines.min().unwrap_or(end).max(self.now_ms + 1);
            if end < next {
                self.now_ms = end;
                return;
            }
            self.now_ms = next;
            for node in NODES {
                self.input(node, |multi| multi.tick(next));
            }
            self.settle();
        }
    }

    fn led_by(&self, node: NodeId) -> usize {
        self.nodes[&node].groups().filter(|(_, raft)| raft.is_leader()).count()
    }
}

fn host(node: NodeId, groups: u64) -> Multi {
    let config = MultiConfig {
        node,
        epoch: 1_000 + node.0,
        heartbeat_ms: HEARTBEAT_MS,
        election_ms: ELECTION_MS,
    };
    let mut multi = Multi::new(config, 0);
    for group in 0..groups {
        let address = |node: NodeId| format!("http://10.0.0.{}:2380", node.0);
        // Each group gets its own copy of the membership, as it would after reading its log.
        let members = Membership::of(NODES.map(|node| (node, Bytes::from(address(node)))));
        let config = Config { election_ms: ELECTION_MS, ..Config::new(node) };
        let seed = node.0 * 7_919 + group;
        multi.add(GroupId(group), Raft::new(config, Restored::bootstrapped(members), 0, seed));
    }
    multi
}

/// Commits `commands` entries in every group, to reveal memory that is retained afterwards.
fn propose(cluster: &mut Cluster, commands: usize) {
    for node in NODES {
        let groups: Vec<GroupId> = cluster.nodes[&node]
            .groups()
            .filter(|(_, raft)| raft.is_leader())
            .map(|(group, _)| group)
            .collect();
        for group in groups {
            cluster.input(node, |multi| {
                let raft = multi.touch(group).expect("the group is hosted");
                let payload = || Bytes::from(vec![7; COMMAND_BYTES]);
                raft.propose((0..commands).map(|_| payload()).collect())
                    .expect("the node is the leader");
            });
        }
    }
    cluster.settle();
}

/// Returns the heap bytes per group on the measured node. Data that the simulated nodes share, such
/// as payloads, is included, as it would be in separate processes.
fn bytes_per_group(mut cluster: Cluster, groups: u64) -> f64 {
    cluster.nodes.retain(|node, _| *node == MEASURED);
    let before = HEAP.current_usage();
    drop(cluster);
    (before - HEAP.current_usage()) as f64 / groups as f64
}

fn measure(groups: u64, commands: usize) {
    let mut cluster = Cluster::new(groups);
    // Every group elects its leader.
    cluster.run(10 * ELECTION_MS);
    let led = NODES.map(|node| cluster.led_by(node));
    assert_eq!(led.iter().sum::<usize>() as u64, groups, "every group has one leader");
    propose(&mut cluster, commands);
    cluster.run(10 * ELECTION_MS);
    cluster.busy = Duration::ZERO;
    cluster.run(IDLE_MS);
    let share = cluster.busy.as_secs_f64() / Duration::from_millis(IDLE_MS).as_secs_f64();
    let bytes = bytes_per_group(cluster, groups);
    let verdict = |met| if met { "met" } else { "MISSED" };
    println!(
        "{groups} groups, {} of them led here, {commands} commands of {COMMAND_BYTES} bytes in each: \
         {:.4} % of a core ({}), {bytes:.0} bytes a group ({})",
        led[0],
        share * 100.0,
        verdict(share < TARGET_CORE_SHARE),
        verdict(bytes <= TARGET_BYTES),
    );
}

fn main() {
    // `cargo bench` passes an extra flag.
    let groups = std::env::args().find_map(|argument| argument.parse().ok()).unwrap_or(GROUPS);
    for commands in [0, 10] {
        measure(groups, commands);
    }
}
