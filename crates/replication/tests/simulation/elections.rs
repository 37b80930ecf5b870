//! Elections in the simulated group, and the partitions and pauses that trigger them.

use std::collections::BTreeMap;

use replication::promotion::{Candidacy, PromiseReply, Verdict, recover_epoch};
use replication::{Epoch, MemberId};

use crate::cluster::{Bug, Cluster, Failover};
use crate::node::{Core, Node};

/// The fault that isolates a running node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Isolation {
    #[default]
    None,
    /// The node keeps running, but can neither send nor receive.
    Partitioned,
    /// The node is frozen.
    Paused,
}

/// An election message. It may be delayed, lost, duplicated or reordered.
#[derive(Clone, Copy, Debug)]
struct ElectionMessage {
    from: usize,
    to: usize,
    epoch: Epoch,
    payload: Payload,
}

#[derive(Clone, Copy, Debug)]
enum Payload {
    /// Requests a promise.
    Request,
    Promised(PromiseReply),
    /// Rejects the request because of this epoch.
    Refused(Epoch),
}

#[derive(Default)]
pub(crate) struct Elections {
    messages: Vec<ElectionMessage>,
    /// For each candidate: its epoch, and its tally once its own promise is durable.
    candidates: BTreeMap<usize, (Epoch, Option<Candidacy>)>,
    /// For each member: the epoch of its pending promise, and the candidate.
    promises: BTreeMap<usize, (Epoch, usize)>,
    /// For each candidate: the epoch named in its latest rejection.
    rejected_by: BTreeMap<usize, Epoch>,
    /// Elections won.
    pub(crate) won: u32,
}

impl Elections {
    /// Drops a crashed node's volatile election state.
    pub(crate) fn crashed(&mut self, node: usize) {
        self.candidates.remove(&node);
        self.promises.remove(&node);
    }
}

impl Cluster {
    /// Runs a random election-related step. Returns false if none was chosen.
    pub(crate) fn election_step(&mut self) -> bool {
        let node = self.rng.index(self.nodes.len());
        match self.rng.index(300) {
            0..40 if self.deliver_election_message() => (),
            40 if self.rng.chance(1, 3) => self.campaign(node),
            41..45 if !self.has_primary() => self.campaign(node),
            45 => self.nodes[node].isolation = Isolation::Partitioned,
            46 => self.nodes[node].isolation = Isolation::Paused,
            47..65 => self.nodes[node].isolation = Isolation::None,
            65..67 => self.exchange_epochs(node),
            67 if self.rng.chance(1, 3) => self.power_cut(),
            67 => self.crash_replicas_and_fail_over(node),
            299 if self.rng.chance(1, 8) => self.lose_disk(node),
            298 if self.rng.chance(1, 16) => self.lose_promise_after_failover(),
            68..80 => self.start(node),
            // Reconnect often, because each failover closes all connections.
            80..100 => self.connect(node),
            _ => return false,
        }
        true
    }

    /// Clears all faults, and starts an election periodically until there is a primary.
    pub(crate) fn heal_elections(&mut self, round: usize) {
        for node in 0..self.nodes.len() {
            self.nodes[node].isolation = Isolation::None;
            self.exchange_epochs(node);
        }
        for _ in 0..self.elections.messages.len() {
            self.deliver_election_message();
        }
        if self.failover == Failover::Members && !self.has_primary() && round.is_multiple_of(8) {
            let candidate = round / 8 % self.nodes.len();
            if self.members.are_changing {
                // A removed node may have campaigned often, and is not asked for a promise.
                let highest = self.nodes.iter().map(Node::epoch_seen).max().unwrap_or_default();
                self.elections.rejected_by.insert(candidate, highest);
            }
            self.campaign(candidate);
        }
    }

    /// Returns true if a request or a reply is in flight, or a member is persisting a promise.
    pub(crate) fn is_collecting_promises(&self) -> bool {
        let is_promising = |node: &usize| !self.nodes[*node].pending.is_empty();
        !self.elections.messages.is_empty() || self.elections.promises.keys().any(is_promising)
    }

    /// Returns true if a reachable primary exists.
    fn has_primary(&self) -> bool {
        let leads = |node| self.is_primary(node) && self.nodes[node].isolation == Isolation::None;
        (0..self.nodes.len()).any(leads)
    }

    pub(crate) fn reach(&self, one: usize, other: usize) -> bool {
        [one, other].into_iter().all(|node| self.nodes[node].isolation == Isolation::None)
    }

    /// Partitions the primary, crashes all other nodes, and starts an election. Their
    /// acknowledgements must have been durable. Random faults almost never combine a lossy crash
    /// with a failover that depends on it.
    pub(crate) fn crash_replicas_and_fail_over(&mut self, candidate: usize) {
        let primary = self.primary;
        for node in (0..self.nodes.len()).filter(|node| *node != primary) {
            self.crash(node);
            self.start(node);
            self.nodes[node].isolation = Isolation::None;
        }
        self.nodes[primary].isolation = Isolation::Partitioned;
        if candidate != primary {
            self.campaign(candidate);
        }
    }

    /// Replaces a node's disk, as long as a majority of the disks stays complete.
    fn lose_disk(&mut self, node: usize) {
        let filling = self.nodes.iter().filter(|node| node.is_filling).count();
        let is_tolerated = if self.members.are_changing {
            !self.members.has_been_voter(node)
        } else {
            self.nodes.len() > 2 * (filling + 1)
        };
        if !is_tolerated {
            return;
        }
        self.crash(node);
        self.nodes[node].lose_disk();
        // The lost disk may have held the only record of these writes.
        self.weakly_acked.clear();
        self.start(node);
    }

    /// Partitions the primary and elects a successor. A third member then loses its disk and can
    /// reach only the former primary. Random faults almost never produce this sequence.
    fn lose_promise_after_failover(&mut self) {
        let count = self.nodes.len();
        self.run_without_faults(10);
        let [former, successor, third] = [0, 1, 2].map(|after| (self.primary + after) % count);
        self.nodes[former].isolation = Isolation::Partitioned;
        self.campaign(successor);
        self.serve(8);
        self.lose_disk(third);
        self.nodes[former].isolation = Isolation::None;
        self.nodes[successor].isolation = Isolation::Partitioned;
        self.serve(16);
    }

    /// Runs client traffic without injecting new faults.
    pub(crate) fn serve(&mut self, rounds: usize) {
        for round in 0..rounds {
            for _ in 0..self.elections.messages.len() {
                self.deliver_election_message();
            }
            self.write(round % self.nodes.len());
            self.start_read(round % self.nodes.len());
            self.work();
        }
    }

    /// Runs epoch recovery if the node needs it. Returns true once the node knows what it may have
    /// promised.
    pub(crate) fn ensure_epoch_recovered(&mut self, node: usize) -> bool {
        if !self.nodes[node].needs_epoch_recovery {
            return true;
        }
        let epoch = self.epoch_for_learner(node).or_else(|| self.poll_epochs(node));
        let Some(epoch) = epoch else { return false };
        let Some(Core::Replica(replica)) = &mut self.nodes[node].core else { return false };
        let _ = replica.promise(epoch);
        self.nodes[node].needs_epoch_recovery = false;
        self.settle(node);
        true
    }

    /// Returns the highest epoch of the other members, if all respond and none knows a newer list.
    fn poll_epochs(&mut self, node: usize) -> Option<Epoch> {
        let contacts = self.contacts(node);
        let mut epochs = Vec::new();
        for &other in &contacts {
            let responds = self.reach(node, other) && self.nodes[other].core.is_some();
            if responds && !self.learn_list(node, other) {
                epochs.push(self.nodes[other].epoch_seen());
            }
        }
        recover_epoch(contacts.len(), &epochs)
    }

    /// Crashes and restarts all nodes.
    fn power_cut(&mut self) {
        for node in 0..self.nodes.len() {
            self.crash(node);
        }
        for node in 0..self.nodes.len() {
            self.start(node);
        }
    }

    /// Lets a primary learn a newer epoch from a random peer.
    fn exchange_epochs(&mut self, node: usize) {
        let other = self.rng.index(self.nodes.len());
        if !self.reach(node, other) {
            return;
        }
        let theirs = self.nodes[other].epoch_seen();
        if self.is_primary(node) && self.nodes[node].epoch_seen() < theirs {
            self.demote(node);
        }
    }

    pub(crate) fn demote(&mut self, node: usize) {
        self.settle(node);
        self.disconnect_all(node);
        self.nodes[node].demote(format!("r{node}"));
        self.settle(node);
    }

    pub(crate) fn campaign(&mut self, node: usize) {
        if self.nodes[node].core.is_none() || self.nodes[node].isolation == Isolation::Paused {
            return;
        }
        if !self.ensure_epoch_recovered(node) || !self.is_voter(node) {
            return;
        }
        let rejected_by = self.elections.rejected_by.get(&node).copied().unwrap_or_default();
        let epoch = self.nodes[node].epoch_seen().max(rejected_by).next();
        self.elections.candidates.insert(node, (epoch, None));
        self.promise(node, epoch, node);
    }

    /// Handles a promise request from `candidate`. A primary steps down first.
    fn promise(&mut self, node: usize, epoch: Epoch, candidate: usize) {
        if self.is_primary(node) && self.nodes[node].epoch_seen() < epoch {
            self.demote(node);
        }
        let seen = self.nodes[node].epoch_seen();
        let promised = match &mut self.nodes[node].core {
            Some(Core::Replica(replica)) => replica.promise(epoch),
            Some(Core::Primary(_)) => Err(seen),
            None => return,
        };
        match promised {
            Ok(()) => {
                self.elections.promises.insert(node, (epoch, candidate));
                self.settle(node);
            }
            Err(newer) => self.post(node, candidate, epoch, Payload::Refused(newer)),
        }
    }

    /// Handles a promise that has become durable.
    pub(crate) fn promised(&mut self, node: usize, epoch: Epoch, reply: PromiseReply) {
        let Some(&(_, candidate)) =
            self.elections.promises.get(&node).filter(|(promised, _)| *promised == epoch)
        else {
            return;
        };
        if candidate != node {
            return self.post(node, candidate, epoch, Payload::Promised(reply));
        }
        if !self.is_voter(node) {
            return;
        }
        let others = match self.bug {
            Some(Bug::BlindPromotion) => 0,
            _ => self.other_voters(node).len(),
        };
        self.start_tally(node, Candidacy::new(epoch, reply, others));
    }

    /// Requests the promises of the other voters.
    pub(crate) fn start_tally(&mut self, node: usize, candidacy: Candidacy) {
        let epoch = candidacy.epoch();
        self.elections.candidates.insert(node, (epoch, Some(candidacy)));
        for other in self.other_voters(node) {
            self.post(node, other.0 as usize, epoch, Payload::Request);
        }
        self.count(node);
    }

    fn post(&mut self, from: usize, to: usize, epoch: Epoch, payload: Payload) {
        self.elections.messages.push(ElectionMessage { from, to, epoch, payload });
    }

    /// Delivers a random message. Returns false if none is in flight.
    pub(crate) fn deliver_election_message(&mut self) -> bool {
        if self.elections.messages.is_empty() {
            return false;
        }
        let any = self.rng.index(self.elections.messages.len());
        let letter = self.elections.messages[any];
        if !self.rng.chance(1, 16) {
            self.elections.messages.swap_remove(any);
        }
        self.handle_election_message(letter);
        true
    }

    fn handle_election_message(
        &mut self,
        ElectionMessage { from, to, epoch, payload }: ElectionMessage,
    ) {
        if !self.reach(from, to) || self.nodes[to].core.is_none() {
            return;
        }
        if let Payload::Request = payload {
            // An appointed node promises nothing.
            if self.failover == Failover::Members || to != self.primary {
                self.promise(to, epoch, from);
            }
            return;
        }
        let Some((_, Some(candidacy))) = self.elections.candidates.get_mut(&to) else { return };
        if candidacy.epoch() != epoch {
            return;
        }
        let member = MemberId(from as u32);
        match payload {
            Payload::Promised(reply) => candidacy.promised(member, reply),
            Payload::Refused(newer) => {
                candidacy.refused(member);
                self.elections.rejected_by.insert(to, newer);
            }
            Payload::Request => (),
        }
        self.count(to);
    }

    fn count(&mut self, node: usize) {
        let Some((_, Some(candidacy))) = self.elections.candidates.get(&node) else { return };
        let grant = match candidacy.verdict() {
            Verdict::Open => return,
            Verdict::Won(grant) => Some(grant),
            // The operator follows the advice of the error.
            Verdict::Lost { ahead: Some((member, _)) } if self.failover == Failover::Operator => {
                return self.appoint(member.0 as usize);
            }
            Verdict::Lost { .. } => None,
        };
        self.elections.candidates.remove(&node);
        let Some(grant) = grant else { return };
        let replicas = self.other_voters(node);
        let nonce = u128::from(self.rng.next_u64());
        let has_started = match self.failover {
            Failover::Operator => self.nodes[node].appoint(&grant, replicas, nonce),
            Failover::Members => self.nodes[node].promote(&grant, replicas, nonce),
        };
        if has_started {
            self.disconnect_all(node);
            self.apply_list(node);
            self.elections.won += 1;
            if self.highest < grant.epoch() {
                self.highest = grant.epoch();
                self.primary = node;
            }
            self.settle(node);
        }
    }
}
