//! Bounded model checking: visits every reachable state of a small cluster of real cores.
//!
//! Messages may be reordered, delayed, duplicated or lost. Disks complete one write at a time, and
//! nodes may crash between any two steps. The simulation's oracle checks every step.
//! `QUARTET_SIM_STATES=<n>` sets the state limit per cluster, and `scripts/explore` runs with a
//! high one.
//!
//! # Reductions, and why they are sound
//!
//! The *history* is the oracle's state. A *state* consists of the nodes, the messages sent so far,
//! the history and the remaining [`Budget`](state::Budget). A *step* changes one node. Its result
//! depends only on that node, the message or action, and the history, except that commits and
//! snapshot contents also depend on other nodes.
//!
//! 1. **Sent messages stay in the network.** Loss, duplication and retransmission then need no
//!    states of their own. Every execution with at-most-once delivery is still covered.
//! 2. **Subsumed states are skipped.** If a state differs from another only by having more messages
//!    or more budget, it can take every step of the other, with the same check and with successors
//!    that differ in the same way. It therefore reaches every violation that the other does. The
//!    budgets for proposals, reads and changes must be equal, because they determine the IDs of
//!    those requests.
//! 3. **Stateless replies are sent eagerly.** If a message only makes a node send messages, without
//!    changing the node or the history, the successor subsumes its predecessor by rule 2. This is a
//!    partial-order reduction: the step commutes with all others and disables none.
//! 4. **Irrelevant messages are dropped, and equivalent ones merged** ([`relevance`]). Unlike rules
//!    1 to 3, this depends on properties of the core, which that module lists.
//! 5. **Steps are memoized** by node, message and history, and by the budget if they consume it.
//!    Commits and snapshots are not memoized, because they depend on other nodes.
//! 6. **Symmetry.** Nodes are interchangeable until one campaigns, so node 1 always campaigns
//!    first. In a cluster that removes a member, this also fixes the first leader.
//! 7. **Hash compaction.** A state is identified by its parts, and each part by a 128-bit hash
//!    ([`hash`]).
//!
//! The search [`Order`] does not affect the result of an exhaustive search.
//!
//! `reductions_preserve_reachable_states` checks that [`unreduced`] reaches the same nodes and
//! histories. `mutants.rs` checks that both searches detect the same injected bugs.
//!
//! # Bounds
//!
//! At most three voters, and a budget for timeouts (and thus terms), proposals and changes (and
//! thus log length), crashes, compactions, transfers and leader reads. A crash keeps none or all of
//! the pending writes. Keeping some is equivalent to completing them first. Not explored: learners,
//! follower reads, and failure detector reports.

mod hash;
mod reduced;
mod relevance;
pub(crate) mod state;
mod unreduced;

use consensus::{Change, NodeId};

use reduced::visit;
pub(crate) use reduced::{Explored, Order, explore};
use state::{Budget, Network, State};

/// A configuration to explore.
pub(crate) struct Cluster {
    pub(crate) name: &'static str,
    pub(crate) initial: State,
    pub(crate) order: Order,
}

/// State limit per cluster in a normal test run.
const STATES: usize = 30_000;

/// Returns the clusters that can be explored exhaustively, most of them within the default limit.
fn exhaustible() -> Vec<Cluster> {
    let none = Budget::default;
    let timeouts = |timeouts| Budget { timeouts, ..none() };
    let one = || timeouts(1);
    let two = || timeouts(2);
    let alone = Budget { proposals: 3, crashes: 3, compactions: 1, ..timeouts(3) };
    let of = |name, voters, budget| {
        let initial = State::new(voters, 0, budget);
        Cluster { name, initial, order: Order::Early }
    };
    vec![
        of("one voter", 1, alone),
        of("two terms of two", 2, two()),
        of("a transfer of two", 2, Budget { transfers: 1, ..one() }),
        of("a read of two", 2, Budget { reads: 1, ..two() }),
        of("a snapshot of two", 2, Budget { proposals: 1, compactions: 1, ..one() }),
        of("an entry and a crash of two", 2, Budget { proposals: 1, crashes: 1, ..one() }),
        of("a crash in two terms of two", 2, Budget { crashes: 1, ..two() }),
        of("an election of three", 3, one()),
        of("a crash in an election of three", 3, Budget { crashes: 1, ..one() }),
        of("a removal", 3, Budget { changes: vec![remove(1)], ..one() }),
        of("a read of three", 3, Budget { reads: 1, ..one() }),
        of("two terms of three", 3, two()),
        of("an entry of three", 3, Budget { proposals: 1, ..one() }),
    ]
}

/// Returns the clusters that are explored only in part.
fn larger() -> Vec<Cluster> {
    let two = || Budget { timeouts: 2, ..Budget::default() };
    let everything = || Budget {
        timeouts: 3,
        retries: 1,
        proposals: 2,
        reads: 1,
        crashes: 1,
        compactions: 1,
        transfers: 1,
        changes: vec![remove(3)],
        ..Budget::default()
    };
    let of_two = Budget { timeouts: 2, proposals: 1, changes: vec![], ..everything() };
    let of = |name, voters, budget| {
        let initial = State::new(voters, 0, budget);
        Cluster { name, initial, order: Order::Deep }
    };
    vec![
        of("everything but removals of two", 2, of_two),
        of("a crash in two terms", 3, Budget { crashes: 1, ..two() }),
        of("entries of two terms", 3, Budget { proposals: 2, ..two() }),
        of("removals in two terms", 3, Budget { changes: vec![remove(2), remove(3)], ..two() }),
        of("everything", 3, everything()),
    ]
}

fn remove(node: u64) -> Change {
    Change::Remove { node: NodeId(node) }
}

pub(crate) fn clusters() -> Vec<Cluster> {
    let mut clusters = exhaustible();
    clusters.extend(larger());
    clusters
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the duration is printed, not asserted")]
fn no_state_of_a_small_cluster_breaks_an_invariant() {
    let limit = sim::states(STATES);
    let mut total_states = 0;
    let mut total_transitions = 0;
    let start = std::time::Instant::now();
    println!("cluster                             states transitions depth  extent   seconds");
    for Cluster { name, initial, order } in clusters() {
        let cluster_start = std::time::Instant::now();
        let Explored { states, transitions, depth, is_complete, violation } =
            explore(&initial, limit, order);
        let extent = if is_complete { "all" } else { "cut off" };
        let seconds = cluster_start.elapsed().as_secs_f64();
        println!("{name:<32} {states:>9} {transitions:>11} {depth:>5}  {extent:<8} {seconds:>7.1}");
        assert!(violation.is_none(), "{name}: {}", violation.unwrap_or_default());
        total_states += states;
        total_transitions += transitions;
    }

    let seconds = start.elapsed().as_secs_f64();
    println!("{:<32} {total_states:>9} {total_transitions:>11} {:>24.1}", "together", seconds);
}

/// Returns the clusters that are small enough for the unreduced search.
pub(crate) fn smallest() -> Vec<Cluster> {
    let names = ["two terms of two", "a transfer of two", "a read of two"];
    let is_small = |cluster: &Cluster| names.contains(&cluster.name);
    let mut small: Vec<Cluster> = exhaustible().into_iter().filter(is_small).collect();
    let crash = Budget { timeouts: 1, crashes: 1, ..Budget::default() };
    let snapshot = Budget { timeouts: 1, compactions: 1, ..Budget::default() };
    for (name, budget) in [("a crash of two", crash), ("a short snapshot of two", snapshot)] {
        small.push(Cluster { name, initial: State::new(2, 0, budget), order: Order::Early });
    }
    assert_eq!(small.len(), 5, "every name matches a cluster");
    small
}

/// Runs the unreduced search. Returns `None` if it exceeds `max_states`.
#[cfg(feature = "mutants")]
pub(crate) fn explore_unreduced(initial: State, max_states: usize) -> Option<Result<(), String>> {
    let found = unreduced::explore(initial, Network::Again, max_states)?;
    Some(found.map(drop))
}

#[test]
fn reductions_preserve_reachable_states() {
    for Cluster { name, initial, order } in smallest() {
        let reduced = visit(&initial, order);
        let complete =
            unreduced::explore(initial.clone(), Network::Again, usize::MAX).unwrap().unwrap();
        assert_eq!(reduced.len(), complete.len(), "{name}");
        assert!(reduced == complete, "{name}: other nodes or histories");
        let once = unreduced::explore(initial, Network::Once, usize::MAX).unwrap().unwrap();
        assert!(once.is_subset(&complete), "{name}: at-most-once delivery reaches other states");
        println!("{name}: {} nodes with histories, {} of them once", complete.len(), once.len());
    }
}

/// This cluster is too large for [`unreduced`] with persistent messages.
#[test]
fn at_most_once_delivery_reaches_no_additional_state() {
    let name = "an election of three";
    let cluster = exhaustible().into_iter().find(|cluster| cluster.name == name).unwrap();
    let reduced = visit(&cluster.initial, cluster.order);
    let once = unreduced::explore(cluster.initial, Network::Once, usize::MAX).unwrap().unwrap();
    assert!(once.is_subset(&reduced), "{} of {}", once.len(), reduced.len());
}
