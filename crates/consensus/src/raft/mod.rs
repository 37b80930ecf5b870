//! The Raft state machine of one group on one node.
//!
//! This file holds the state, the timer, the liveness inputs and [`Raft::flush`], which turns state
//! changes into effects. `term` applies the term rules to each incoming message and dispatches it.
//! Every other file implements one part of the protocol.

mod bootstrap;
mod catch_up;
mod election;
mod explore;
mod follower;
mod force;
mod leader;
mod members;
mod persist;
mod read;
mod replicate;
mod snapshot;
mod status;
mod term;
mod transfer;

use std::collections::VecDeque;
use std::sync::Arc;

use crate::effect::Effect;
use crate::entry::{Entry, EntryKind};
use crate::ids::{GroupId, HardState, Index, NodeId, Term};
use crate::log::{Log, TermRun};
use crate::membership::Membership;
use crate::message::{Message, SnapshotMeta};
use crate::node_set::NodeSet;
use crate::send_budget::{GroupBudget, SendBudgets};
use election::{Campaign, Candidate};
use follower::Ack;
use leader::Leader;
pub use leader::{ProposeRefused, Proposed};
pub use members::ChangeRefused;
use members::Memberships;
use persist::PendingWrites;
use read::RemoteReads;
pub use status::{PeerStatus, RoleName, Status};
pub use transfer::TransferRefused;

/// Settings of a group. Times are in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Config {
    /// This node.
    pub node: NodeId,
    /// Election timeout (§5.2). A follower without a leader campaigns after one to two timeouts.
    pub election_ms: u64,
    /// Selects the voter that campaigns first after a leader failure. All members of a group must
    /// use the same value. Different values per group spread the new leaders across nodes.
    pub first_in_turn: u64,
    /// Time without a reply after which the leader checks whether a follower has received its appends,
    /// and retries its other messages.
    pub retry_ms: u64,
    /// Size limit of the entries in one append. A single entry may exceed it.
    pub max_append_bytes: usize,
    /// Maximum number of unacknowledged appends per follower.
    pub max_in_flight_appends: usize,
    /// Maximum size of the unacknowledged appends per follower.
    pub max_in_flight_bytes: usize,
    /// Size limit of the cache of committed, durable entries kept for lagging followers.
    pub recent_bytes: usize,
    /// Backpressure limit: proposals are rejected while this many bytes are uncommitted.
    pub max_uncommitted_bytes: usize,
}

impl Config {
    /// Returns the defaults: a 1 s election timeout, 1 MiB per append, 256 appends or 16 MiB in
    /// flight per follower, 64 MiB of uncommitted entries and a 4 MiB entry cache.
    #[must_use]
    pub const fn new(node: NodeId) -> Self {
        Self {
            node,
            election_ms: 1000,
            first_in_turn: 0,
            retry_ms: 300,
            max_append_bytes: 1 << 20,
            max_in_flight_appends: 256,
            max_in_flight_bytes: 16 << 20,
            recent_bytes: 4 << 20,
            max_uncommitted_bytes: 64 << 20,
        }
    }
}

/// A group's state as recovered from disk. The default is the state of a group that is new to this
/// node.
#[derive(Clone, Debug, Default)]
pub struct Restored {
    /// The persisted term, vote and commit index.
    pub hard_state: HardState,
    /// The newest snapshot.
    pub snapshot: Option<SnapshotMeta>,
    /// Index and term of the last compacted entry. Never past the snapshot.
    pub base: (Index, Term),
    /// The terms of the entries after `base`.
    pub runs: VecDeque<TermRun>,
    /// Index of the last entry.
    pub last: Index,
    /// The membership in effect at `base`, followed by every membership entry in the log.
    pub memberships: Vec<(Index, Arc<Membership>)>,
}

impl Restored {
    /// Returns the hard state and the first log entry that bootstrap a group.
    ///
    /// Every initial member writes both durably to its empty log before it starts. The entry is
    /// therefore committed from the start, and later members receive it through normal replication.
    #[must_use]
    pub fn bootstrap_records(members: &Membership) -> (HardState, Entry) {
        let term = Term(1);
        let index = Index(1);
        let payload = members.encode();
        let entry = Entry { term, index, kind: EntryKind::Membership, payload };
        (HardState { term, commit: index, ..HardState::default() }, entry)
    }

    /// Returns the state of a log that holds only the
    /// [`bootstrap_records`](Self::bootstrap_records).
    #[must_use]
    pub fn bootstrapped(members: Membership) -> Self {
        let (hard_state, entry) = Self::bootstrap_records(&members);
        let first = TermRun { first: entry.index, term: entry.term };
        Self {
            hard_state,
            runs: VecDeque::from([first]),
            last: entry.index,
            memberships: vec![(entry.index, Arc::new(members))],
            ..Self::default()
        }
    }
}

/// One member of a Raft group. The [crate] documentation explains how to drive it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Raft {
    config: Config,
    hard_state: HardState,
    log: Log,
    memberships: Memberships,
    snapshot: Option<SnapshotMeta>,
    /// See [`Raft::set_install_blocked`].
    is_install_blocked: bool,
    role: Role,
    leader: Option<NodeId>,
    /// Nodes that the host reports as down.
    unreachable: NodeSet,
    now_ms: u64,
    /// The group's only timer. Depending on the role, it starts an election, checks for lost
    /// messages, or fails forwarded reads.
    deadline_ms: Option<u64>,
    random: u64,
    /// Writes in progress, and the messages that wait for them.
    pending: PendingWrites,
    /// A follower's acknowledgement state for its current leader.
    ack: Option<Ack>,
    /// A follower's reads that wait for a read index from the leader.
    remote_reads: RemoteReads,
    /// The commit index last reported to the host.
    reported_commit: Index,
    /// Delay before the next pre-vote, while the first election is expedited.
    bootstrap_delay_ms: Option<u64>,
    reported_leader: (Term, Option<NodeId>),
    poisoned: bool,
    effects: Vec<Effect>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Role {
    Follower,
    Candidate(Candidate),
    Leader(Box<Leader>),
}

impl Raft {
    /// Creates a member from its recovered state. `seed` must be random and differ for every
    /// incarnation of the process.
    #[must_use]
    pub fn new(config: Config, restored: Restored, now_ms: u64, seed: u64) -> Self {
        let Restored { mut hard_state, snapshot, base, runs, last, memberships } = restored;
        let snapshotted = snapshot.as_ref().map_or(Index::ZERO, |snapshot| snapshot.index);
        // The persisted commit index may point past a truncated tail.
        hard_state.commit = hard_state.commit.min(last).max(snapshotted);
        let log = Log::new(base, runs, last);
        if hard_state.term < log.last_term() {
            // The log was restored from a backup, without its hard state.
            hard_state.term = log.last_term();
            hard_state.voted_for = None;
        }
        let mut raft = Self {
            config,
            hard_state,
            log,
            memberships: Memberships::new(memberships),
            snapshot,
            is_install_blocked: false,
            role: Role::Follower,
            leader: None,
            unreachable: NodeSet::default(),
            now_ms,
            deadline_ms: None,
            random: seed,
            pending: PendingWrites::new(last),
            ack: None,
            remote_reads: RemoteReads::new(seed),
            reported_commit: snapshotted,
            bootstrap_delay_ms: None,
            reported_leader: (hard_state.term, None),
            poisoned: false,
            effects: Vec::new(),
        };
        let membership = raft.membership();
        let has_one_voter = membership.voters.len() == 1 && !membership.is_joint();
        match has_one_voter && membership.is_voter(raft.node()) {
            // A sole voter has no leader to wait for.
            true => raft.deadline_ms = Some(now_ms),
            false => raft.arm_election(),
        }
        raft
    }

    /// Advances time, which never goes backwards. Required when [`deadline_ms`](Self::deadline_ms)
    /// is reached, and harmless at any other time.
    pub fn tick(&mut self, now_ms: u64) {
        self.now_ms = self.now_ms.max(now_ms);
        if self.poisoned || self.deadline_ms.is_none_or(|deadline| self.now_ms < deadline) {
            return;
        }
        self.deadline_ms = None;
        match &self.role {
            Role::Leader(_) => self.handle_retry_timeout(),
            Role::Follower if self.follows_non_voter() => self.lose_leader(),
            Role::Follower if self.leader.is_some() => self.fail_remote_reads(),
            Role::Follower | Role::Candidate(_) => self.campaign(Campaign::PreVote),
        }
    }

    /// Returns the time at which [`tick`](Self::tick) must be called next, or `None` if the group
    /// is idle.
    #[must_use]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.deadline_ms
    }

    /// Reports that `node` is reachable in both directions again, or has restarted. Earlier
    /// messages to it may have been lost. If it restarted, it is no longer the leader.
    pub fn handle_node_up(&mut self, node: NodeId, restarted: bool) {
        self.unreachable.remove(&node);
        match &mut self.role {
            Role::Leader(leader) => {
                leader.force_append(node);
                if restarted {
                    leader.retransmit(node);
                }
            }
            _ if restarted && self.leader == Some(node) => self.lose_leader(),
            _ => {}
        }
    }

    /// Reports a new connection to `node`. Recent messages to it may have been lost.
    pub fn handle_connected(&mut self, node: NodeId) {
        if let Role::Leader(leader) = &mut self.role {
            leader.retransmit(node);
        }
    }

    /// Reports that `node` has not echoed a heartbeat for an election timeout. A leader stops
    /// counting it for check-quorum.
    pub fn handle_node_down(&mut self, node: NodeId) {
        self.unreachable.insert(node);
        if let Role::Leader(leader) = &mut self.role {
            leader.handle_unreachable(node);
            self.check_quorum();
        }
    }

    /// Reports that nothing was received from `node` for an election timeout. If it is the leader,
    /// this follower schedules an election.
    pub fn handle_node_silent(&mut self, node: NodeId) {
        if self.leader == Some(node) && !self.is_leader() {
            self.lose_leader();
        }
    }

    /// Appends the effects of all inputs since the last flush. Flushing once after many inputs
    /// batches their writes and messages.
    pub fn flush(&mut self, effects: &mut Vec<Effect>) {
        self.flush_within(&mut SendBudgets::default().of(GroupId(0)), effects);
    }

    /// Like [`flush`](Self::flush), but sends only the entries that `budget` admits.
    pub(crate) fn flush_within(&mut self, budget: &mut GroupBudget<'_>, effects: &mut Vec<Effect>) {
        if !self.poisoned {
            self.start_reads();
            self.flush_persist();
            self.flush_appends(budget);
            self.flush_ack();
            self.flush_transfer();
            self.flush_remote_reads();
            self.flush_commit();
            self.shrink_log();
            self.arm_retry();
            self.arm_retirement_timeout();
        }
        self.flush_leader();
        effects.append(&mut self.effects);
        // Free the buffer, to keep idle groups small.
        self.effects = Vec::new();
    }

    fn node(&self) -> NodeId {
        self.config.node
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns this node's commit index.
    #[must_use]
    pub fn commit(&self) -> Index {
        self.hard_state.commit
    }

    /// Returns true if this node is the leader.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Returns the newest membership in this node's log, committed or not.
    #[must_use]
    pub fn membership(&self) -> &Arc<Membership> {
        self.memberships.current()
    }

    /// Returns the highest index that is both committed and locally durable.
    fn settled(&self) -> Index {
        self.commit().min(self.log.durable())
    }

    /// Evicts cached entries. The cache is emptied once all entries are settled and, on a leader,
    /// replicated to every member. A later leader reads them from disk if a member lacks them.
    fn shrink_log(&mut self) {
        let last = self.log.last();
        let settled = self.settled();
        let fully_replicated = match &self.role {
            Role::Leader(leader) => leader.peers.values().all(|peer| peer.matched == last),
            Role::Follower | Role::Candidate(_) => true,
        };
        let is_idle = settled == last && fully_replicated;
        self.log.shrink(if is_idle { 0 } else { self.config.recent_bytes }, settled);
    }

    fn send(&mut self, to: NodeId, message: Message) {
        self.effects.push(Effect::Send { to, message });
    }

    fn flush_commit(&mut self) {
        let through = self.settled();
        if self.reported_commit < through {
            self.reported_commit = through;
            self.effects.push(Effect::Commit { through });
        }
    }

    fn flush_leader(&mut self) {
        let term = self.term();
        let leader = self.leader;
        if self.reported_leader != (term, leader) {
            self.reported_leader = (term, leader);
            self.effects.push(Effect::Leader { term, leader });
        }
    }

    /// Shuts the group down and returns the messages to send. Without them, followers would keep
    /// following this node for as long as its process is alive.
    #[must_use]
    pub fn end(mut self) -> Vec<(NodeId, Message)> {
        self.step_down();
        let sends = self.effects.into_iter().filter_map(|effect| match effect {
            Effect::Send { to, message } => Some((to, message)),
            _ => None,
        });
        sends.collect()
    }

    /// Stops the group after an invariant violation, so that the corruption cannot spread.
    fn poison(&mut self, reason: &'static str) {
        self.step_down();
        self.clear_leader();
        self.poisoned = true;
        self.deadline_ms = None;
        self.effects.push(Effect::Poison { reason });
    }

    /// Returns a pseudorandom number below `bound` (splitmix64).
    fn random_below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.random;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }
}
