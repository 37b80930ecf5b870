//! `static` mode in the simulated group: the operator appoints the primary, which then collects
//! promises with the messages of an election.

use replication::promotion::{Candidacy, FormerRole};

use crate::cluster::{Bug, Cluster};
use crate::node::{Core, Node};

impl Cluster {
    /// Runs a random step of an appointment. Returns false if none was chosen.
    pub(crate) fn appointment_step(&mut self) -> bool {
        match self.rng.index(300) {
            0..40 if self.deliver_election_message() => (),
            40..50 => self.request_promises(),
            50 if self.rng.chance(1, 2) => self.replace_primary(),
            51..60 => {
                let node = self.rng.index(self.nodes.len());
                self.connect(node);
            }
            _ => return false,
        }
        true
    }

    /// Stops the primary, and appoints the running member with the most advanced log.
    pub(crate) fn replace_primary(&mut self) {
        let is_available = |node: &usize| {
            *node != self.primary && self.nodes[*node].core.is_some() && self.reach(*node, *node)
        };
        let available = (0..self.nodes.len()).filter(is_available);
        if let Some(best) = available.max_by_key(|node| self.nodes[*node].head().position) {
            self.appoint(best);
        }
    }

    /// Stops the primary, and restarts `node` as the primary.
    pub(crate) fn appoint(&mut self, node: usize) {
        self.crash(self.primary);
        self.crash(node);
        self.primary = node;
        self.start(node);
        self.request_promises();
    }

    /// Lets the appointed node request a new epoch, unless it is the primary already or is down.
    pub(crate) fn request_promises(&mut self) {
        let node = self.primary;
        let state = &self.nodes[node];
        let Some(Core::Replica(replica)) = &state.core else { return };
        if replica.durable() < replica.head().index() {
            return;
        }
        let reachable = (0..self.nodes.len()).filter(|other| self.reach(node, *other));
        let reported = reachable.map(|other| &self.nodes[other]).map(Node::epoch_seen);
        let epoch = reported.fold(replica.epoch(), Ord::max).next();
        let role = if state.was_primary { FormerRole::Primary } else { FormerRole::Replica };
        let others = match self.bug {
            Some(Bug::BlindPromotion) => 0,
            _ => self.nodes.len() - 1,
        };
        let candidacy = Candidacy::appointed(epoch, replica.promise_reply(), role, others);
        self.start_tally(node, candidacy);
    }
}
