//! Failure detector, based on one heartbeat per pair of nodes.
//!
//! A heartbeat carries its send time and echoes the last heartbeat received from the peer. Each
//! node thus knows whether it receives from a peer, and whether the peer receives from it. A
//! follower only needs to receive from its leader. A leader needs both directions with a majority,
//! because it cannot make progress across a one-way partition.
//!
//! On a slow link, a heartbeat waits behind data. The host reports that this data advances, which
//! postpones both timeouts. Only a heartbeat revives a peer that has timed out.

use std::collections::BTreeMap;

use super::MultiConfig;
use crate::ids::NodeId;
use crate::mutants::{self, Mutant};

/// A node-level heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Heartbeat {
    /// The sender's incarnation.
    pub epoch: u64,
    /// Send time on the sender's clock, in milliseconds. 0 marks a reply to an untracked node,
    /// which must not be replied to.
    pub sent_ms: u64,
    /// `epoch` of the last heartbeat received from the recipient, or 0.
    pub echo_epoch: u64,
    /// `sent_ms` of that heartbeat.
    pub echo_ms: u64,
}

/// The liveness of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerState {
    /// This node receives the peer's heartbeats.
    pub is_heard: bool,
    /// Heartbeats arrive in both directions.
    pub is_up: bool,
    /// Milliseconds from a heartbeat to its echo, or 0 before the first echo. Includes half a
    /// heartbeat interval on average.
    pub round_trip_ms: u64,
}

/// A liveness transition to report to the groups: `Up` and `Down` concern both directions, `Silent`
/// only the inbound one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Up { node: NodeId, restarted: bool },
    Down { node: NodeId },
    Silent { node: NodeId },
}

impl Change {
    pub(super) fn node(self) -> NodeId {
        match self {
            Self::Up { node, .. } | Self::Down { node } | Self::Silent { node } => node,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Liveness {
    config: MultiConfig,
    peers: BTreeMap<NodeId, Peer>,
    /// Pending replies to untracked nodes, which share a group that this node does not know of yet.
    pending_replies: BTreeMap<NodeId, Heartbeat>,
    next_heartbeat_ms: u64,
    now_ms: u64,
}

#[derive(Clone, Debug)]
struct Peer {
    /// Number of groups shared with the peer.
    groups: usize,
    epoch: u64,
    /// Send time of its newest heartbeat, on its clock, to be echoed.
    peer_sent_ms: u64,
    /// Arrival time of its newest heartbeat. Starts at the time of registration, as a grace period.
    received_ms: u64,
    echoed_ms: u64,
    round_trip_ms: u64,
    is_heard: bool,
    is_up: bool,
}

impl Liveness {
    pub(super) fn new(config: MultiConfig, now_ms: u64) -> Self {
        Self {
            config,
            peers: BTreeMap::new(),
            pending_replies: BTreeMap::new(),
            next_heartbeat_ms: now_ms,
            now_ms,
        }
    }

    /// Registers one more group shared with `node`. A new peer is assumed to be up.
    pub(super) fn retain(&mut self, node: NodeId, now_ms: u64) {
        let peer = self.peers.entry(node).or_insert(Peer {
            groups: 0,
            epoch: 0,
            peer_sent_ms: 0,
            received_ms: now_ms,
            echoed_ms: now_ms,
            round_trip_ms: 0,
            is_heard: true,
            is_up: true,
        });
        peer.groups += 1;
    }

    pub(super) fn release(&mut self, node: NodeId) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.groups -= 1;
            if peer.groups == 0 {
                self.peers.remove(&node);
            }
        }
    }

    pub(super) fn is_tracked(&self, node: NodeId) -> bool {
        self.peers.contains_key(&node)
    }

    pub(super) fn note_traffic(&mut self, node: NodeId, received_ms: u64, delivered_ms: u64) {
        if let Some(peer) = self.peers.get_mut(&node) {
            peer.received_ms = peer.received_ms.max(received_ms);
            peer.echoed_ms = peer.echoed_ms.max(delivered_ms.min(peer.received_ms));
        }
    }

    pub(super) fn is_heard(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_heard)
    }

    pub(super) fn is_up(&self, node: NodeId) -> bool {
        self.peers.get(&node).is_some_and(|peer| peer.is_up)
    }

    pub(super) fn down(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| !peer.is_up).map(|(node, _)| *node).collect()
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = (NodeId, PeerState)> {
        self.peers.iter().map(|(node, peer)| {
            let Peer { is_heard, is_up, round_trip_ms, .. } = *peer;
            (*node, PeerState { is_heard, is_up, round_trip_ms })
        })
    }

    pub(super) fn receive(&mut self, from: NodeId, heartbeat: Heartbeat) -> Vec<Change> {
        let now_ms = self.now_ms;
        let own_epoch = self.config.epoch;
        let is_reply = heartbeat.sent_ms == 0;
        let Some(peer) = self.peers.get_mut(&from) else {
            // This node may have been added to a group without knowing it yet. Without a reply, the
            // leader would consider it down and never send it the log.
            if !is_reply && !mutants::is(Mutant::StrangersIgnored) {
                let Heartbeat { epoch: echo_epoch, sent_ms: echo_ms, .. } = heartbeat;
                let reply = Heartbeat { epoch: own_epoch, sent_ms: 0, echo_epoch, echo_ms };
                self.pending_replies.insert(from, reply);
            }
            return Vec::new();
        };
        let restarted = peer.epoch != heartbeat.epoch;
        if !restarted && !is_reply && heartbeat.sent_ms < peer.peer_sent_ms {
            // A reordered, older heartbeat.
            return Vec::new();
        }
        let seen_before = peer.epoch != 0;
        peer.epoch = heartbeat.epoch;
        peer.peer_sent_ms =
            if restarted { heartbeat.sent_ms } else { heartbeat.sent_ms.max(peer.peer_sent_ms) };
        peer.received_ms = now_ms;
        peer.is_heard = true;
        let echoes = heartbeat.echo_epoch == own_epoch;
        if echoes {
            peer.echoed_ms = peer.echoed_ms.max(heartbeat.echo_ms.min(now_ms));
            peer.round_trip_ms = now_ms.saturating_sub(heartbeat.echo_ms);
        }
        let was_up = peer.is_up;
        peer.is_up = now_ms < peer.echoed_ms + self.config.election_ms;
        match (was_up, peer.is_up) {
            (true, false) => vec![Change::Down { node: from }],
            (false, true) => vec![Change::Up { node: from, restarted }],
            (true, true) if restarted && seen_before => vec![Change::Up { node: from, restarted }],
            // The peer restarted, so it has lost its leaderships.
            (false, false) if restarted && seen_before => vec![Change::Silent { node: from }],
            _ => Vec::new(),
        }
    }

    pub(super) fn handle_refused(&mut self, node: NodeId) -> Vec<Change> {
        let Some(peer) = self.peers.get_mut(&node) else { return Vec::new() };
        let mut changes = Vec::new();
        if peer.is_heard {
            peer.is_heard = false;
            changes.push(Change::Silent { node });
        }
        if peer.is_up {
            peer.is_up = false;
            changes.push(Change::Down { node });
        }
        changes
    }

    pub(super) fn tick(&mut self, now_ms: u64) -> Vec<Change> {
        self.now_ms = now_ms;
        let mut changes = Vec::new();
        for (node, peer) in &mut self.peers {
            if peer.is_heard && peer.received_ms + self.config.election_ms <= now_ms {
                peer.is_heard = false;
                changes.push(Change::Silent { node: *node });
            }
            if peer.is_up && peer.echoed_ms + self.config.election_ms <= now_ms {
                peer.is_up = false;
                changes.push(Change::Down { node: *node });
            }
        }
        changes
    }

    pub(super) fn deadline_ms(&self) -> Option<u64> {
        (!self.peers.is_empty()).then_some(self.next_heartbeat_ms)
    }

    pub(super) fn flush(&mut self, now_ms: u64, heartbeats: &mut Vec<(NodeId, Heartbeat)>) {
        heartbeats.extend(std::mem::take(&mut self.pending_replies));
        if now_ms < self.next_heartbeat_ms || self.peers.is_empty() {
            return;
        }
        // Stay on a fixed schedule, even after a late heartbeat.
        let missed = (now_ms - self.next_heartbeat_ms) / self.config.heartbeat_ms;
        self.next_heartbeat_ms += (missed + 1) * self.config.heartbeat_ms;
        for (node, peer) in &self.peers {
            let heartbeat = Heartbeat {
                epoch: self.config.epoch,
                sent_ms: now_ms,
                echo_epoch: peer.epoch,
                echo_ms: peer.peer_sent_ms,
            };
            heartbeats.push((*node, heartbeat));
        }
    }
}
