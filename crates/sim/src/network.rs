//! A simulated network with message loss, duplication, delay, reordering and one-way partitions.
//!
//! A test passes outgoing messages to [`Network::send`] and delivers the results of
//! [`Network::pop`]. Time is virtual, and the seed determines every fault.
//!
//! **Invariant:** each link holds a bounded number of messages and drops the excess, like a full
//! outbox.
//! **Invariant:** a cut link drops both new messages and those in flight.

use std::collections::BTreeSet;

use crate::events::Events;
use crate::rng::Rng;

/// Fault rates and delays. The default is a reliable network.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Faults {
    /// Messages lost, per 1,000.
    pub lost: u32,
    /// Messages duplicated, per 1,000.
    pub repeated: u32,
    /// The minimum delay.
    pub min_delay: u64,
    /// The maximum normal delay.
    pub max_delay: u64,
    /// Messages per 1,000 that get an extra delay.
    pub very_late: u32,
    /// The maximum extra delay.
    pub very_late_by: u64,
    /// Allows reordering within a link.
    pub reordered: bool,
    /// Maximum number of messages in flight per link.
    pub link_capacity: usize,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            lost: 0,
            repeated: 0,
            min_delay: 1,
            max_delay: 1,
            very_late: 0,
            very_late_by: 0,
            reordered: false,
            link_capacity: 1_000,
        }
    }
}

/// Message counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Messages passed to [`Network::send`].
    pub sent: u64,
    /// Messages delivered, including duplicates.
    pub delivered: u64,
    /// Messages dropped at random.
    pub lost: u64,
    /// Messages duplicated.
    pub repeated: u64,
    /// Messages dropped by a cut link.
    pub cut: u64,
    /// Messages dropped by a full link.
    pub overflowed: u64,
}

/// A delivered message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery<M> {
    /// The sender.
    pub from: usize,
    /// The recipient.
    pub to: usize,
    pub message: M,
}

/// A fully connected network of numbered nodes.
#[derive(Clone, Debug)]
pub struct Network<M> {
    rng: Rng,
    faults: Faults,
    nodes: usize,
    in_flight: Events<Delivery<M>>,
    /// Per link: the number of messages in flight, and the arrival time of the last one.
    link_load: Vec<usize>,
    last_arrival: Vec<u64>,
    cuts: BTreeSet<(usize, usize)>,
    counts: Counts,
}

impl<M: Clone> Network<M> {
    /// Creates a network without partitions.
    #[must_use]
    pub fn new(nodes: usize, faults: Faults, rng: Rng) -> Self {
        Self {
            rng,
            faults,
            nodes,
            in_flight: Events::default(),
            link_load: vec![0; nodes * nodes],
            last_arrival: vec![0; nodes * nodes],
            cuts: BTreeSet::new(),
            counts: Counts::default(),
        }
    }

    /// Sets the faults for messages sent from now on.
    pub fn set_faults(&mut self, faults: Faults) {
        self.faults = faults;
    }

    /// Returns the current faults.
    #[must_use]
    pub fn faults(&self) -> &Faults {
        &self.faults
    }

    /// Returns the message counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Sends a message at `now`.
    pub fn send(&mut self, now: u64, from: usize, to: usize, message: M) {
        self.counts.sent += 1;
        if self.is_cut(from, to) {
            self.counts.cut += 1;
            return;
        }
        if self.rng.chance(self.faults.lost, 1_000) {
            self.counts.lost += 1;
            return;
        }
        if self.rng.chance(self.faults.repeated, 1_000) {
            self.counts.repeated += 1;
            self.enqueue(now, Delivery { from, to, message: message.clone() });
        }
        self.enqueue(now, Delivery { from, to, message });
    }

    fn enqueue(&mut self, now: u64, delivery: Delivery<M>) {
        let link = delivery.from * self.nodes + delivery.to;
        if self.link_load[link] >= self.faults.link_capacity {
            self.counts.overflowed += 1;
            return;
        }
        let Faults { min_delay, max_delay, very_late, very_late_by, reordered, .. } = self.faults;
        let mut at = now + self.rng.range(min_delay..max_delay + 1);
        if self.rng.chance(very_late, 1_000) {
            at += self.rng.range(0..very_late_by + 1);
        }
        if !reordered {
            at = at.max(self.last_arrival[link]);
        }
        self.last_arrival[link] = self.last_arrival[link].max(at);
        self.link_load[link] += 1;
        self.in_flight.add(at, delivery);
    }

    /// Returns the arrival time of the next message.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        self.in_flight.next_at()
    }

    /// Removes the next message and returns it with its arrival time. The message is `None` if its
    /// link was cut in the meantime.
    pub fn pop(&mut self) -> Option<(u64, Option<Delivery<M>>)> {
        let (at, delivery) = self.in_flight.pop()?;
        self.link_load[delivery.from * self.nodes + delivery.to] -= 1;
        if self.is_cut(delivery.from, delivery.to) {
            self.counts.cut += 1;
            return Some((at, None));
        }
        self.counts.delivered += 1;
        Some((at, Some(delivery)))
    }

    /// Returns the number of messages in flight.
    #[must_use]
    pub fn len(&self) -> usize {
        self.in_flight.len()
    }

    /// Returns true if no message is in flight.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns true if the link from `from` to `to` is cut.
    #[must_use]
    pub fn is_cut(&self, from: usize, to: usize) -> bool {
        !self.cuts.is_empty() && self.cuts.contains(&(from, to))
    }

    /// Returns true if any link is cut.
    #[must_use]
    pub fn has_cuts(&self) -> bool {
        !self.cuts.is_empty()
    }

    /// Cuts one direction.
    pub fn cut(&mut self, from: usize, to: usize) {
        if from != to {
            self.cuts.insert((from, to));
        }
    }

    /// Cuts both directions.
    pub fn cut_both(&mut self, one: usize, other: usize) {
        self.cut(one, other);
        self.cut(other, one);
    }

    /// Restores one direction.
    pub fn join(&mut self, from: usize, to: usize) {
        self.cuts.remove(&(from, to));
    }

    /// Cuts every link between `side` and the other nodes.
    pub fn partition(&mut self, side: &[usize]) {
        for one in 0..self.nodes {
            for other in 0..one {
                if side.contains(&one) != side.contains(&other) {
                    self.cut_both(one, other);
                }
            }
        }
    }

    /// Like [`Network::partition`], but `bridge` stays connected to every node.
    pub fn bridge(&mut self, side: &[usize], bridge: usize) {
        self.partition(side);
        self.cuts.retain(|(from, to)| *from != bridge && *to != bridge);
    }

    /// Partitions a node from all others.
    pub fn isolate(&mut self, node: usize) {
        self.partition(&[node]);
    }

    /// Restores every link.
    pub fn heal(&mut self) {
        self.cuts.clear();
    }

    /// Drops all messages in flight to or from a node, as if its connections were reset.
    pub fn disconnect(&mut self, node: usize) {
        for other in 0..self.nodes {
            self.last_arrival[node * self.nodes + other] = 0;
            self.last_arrival[other * self.nodes + node] = 0;
        }
        let link_load = &mut self.link_load;
        let nodes = self.nodes;
        self.in_flight.retain(|delivery| {
            let keep = delivery.from != node && delivery.to != node;
            if !keep {
                link_load[delivery.from * nodes + delivery.to] -= 1;
            }
            keep
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn arrivals(network: &mut Network<u64>) -> Vec<u64> {
        std::iter::from_fn(|| network.pop())
            .filter_map(|(_, delivery)| delivery.map(|delivery| delivery.message))
            .collect()
    }

    fn lossy() -> Faults {
        Faults {
            lost: 100,
            repeated: 100,
            max_delay: 50,
            very_late: 50,
            very_late_by: 500,
            reordered: true,
            ..Faults::default()
        }
    }

    #[test]
    fn reliable_network_delivers_in_order() {
        let faults = Faults { max_delay: 50, ..Faults::default() };
        let mut network = Network::new(2, faults, Rng::new(1));
        for number in 0..500 {
            network.send(number, 0, 1, number);
        }
        assert_eq!(arrivals(&mut network), (0..500).collect::<Vec<_>>());
    }

    #[test]
    fn faults_occur_and_depend_only_on_seed() {
        let run = |seed| {
            let mut network = Network::new(2, lossy(), Rng::new(seed));
            for number in 0..500 {
                network.send(number, 0, 1, number);
            }
            (arrivals(&mut network), network.counts())
        };
        let (order, counts) = run(1);
        assert_eq!((order.clone(), counts), run(1));
        assert_ne!(order, run(2).0);
        assert!(!order.is_sorted());
        assert!(counts.lost > 0 && counts.repeated > 0);
        assert_eq!(counts.sent + counts.repeated, counts.delivered + counts.lost);
    }

    #[test]
    fn cut_is_one_way_and_drops_messages_in_flight() {
        let mut network = Network::new(2, Faults::default(), Rng::new(1));
        network.send(0, 0, 1, 1);
        network.cut(0, 1);
        network.send(0, 0, 1, 2);
        network.send(0, 1, 0, 3);
        assert_eq!(arrivals(&mut network), [3]);
        assert_eq!(network.counts().cut, 2);
        network.heal();
        network.send(5, 0, 1, 4);
        assert_eq!(arrivals(&mut network), [4]);
    }

    #[test]
    fn bridge_reaches_both_sides() {
        let mut network = Network::<u64>::new(5, Faults::default(), Rng::new(1));
        network.bridge(&[0, 1, 2], 2);
        assert!(network.is_cut(0, 3) && network.is_cut(4, 1));
        assert!((0..5).all(|node| !network.is_cut(2, node) && !network.is_cut(node, 2)));
        assert!(!network.is_cut(0, 1) && !network.is_cut(3, 4));
    }

    #[test]
    fn full_link_drops_messages_until_drained() {
        let faults = Faults { link_capacity: 3, ..Faults::default() };
        let mut network = Network::new(2, faults, Rng::new(1));
        for number in 0..5 {
            network.send(0, 0, 1, number);
        }
        assert_eq!(arrivals(&mut network), [0, 1, 2]);
        network.send(1, 0, 1, 9);
        network.disconnect(1);
        assert!(network.is_empty());
        for number in 0..3 {
            network.send(2, 0, 1, number);
        }
        assert_eq!(arrivals(&mut network), [0, 1, 2]);
        assert_eq!(network.counts().overflowed, 2);
    }
}
