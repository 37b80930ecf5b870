//! The primary role: appends writes, tracks the replicas' progress and advances the commit index.

mod learners;

use std::collections::BTreeMap;

use bytes::Bytes;

use self::learners::Learner;
use crate::ack::{AckWaiters, Confirmed, Reached, count};
use crate::command::Command;
use crate::counters::{Counters, Tokens};
use crate::leadership_check::Rounds;
use crate::mutants::{self, Mutant};
use crate::{
    AckLevel, Effect, Entry, Epoch, Epochs, Head, Index, IoToken, MemberId, Position, Ticket,
};

/// The state that a node recovers from disk at startup.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The highest persisted epoch.
    pub epoch: Epoch,
    /// The end of the log, all of which is durable.
    pub head: Head,
    /// A lower bound of the commit index.
    pub commit: Index,
    /// The epoch boundaries of the log.
    pub epochs: Epochs,
    /// True if the node may lack entries that it acknowledged. It is set for a member with an empty
    /// disk, and stays set until [`Effect::Filled`].
    pub is_filling: bool,
}

/// The state that a demoted primary passes to its replica role.
pub(crate) struct Resigned {
    pub(crate) recovered: Recovered,
    /// The last durable index. Unlike at startup, it may be below `recovered.head`.
    pub(crate) durable: Index,
    pub(crate) counters: Counters,
    pub(crate) effects: Vec<Effect>,
}

/// A rejected write. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A newer primary exists.
    #[error("a newer primary has started epoch {by}")]
    Fenced {
        /// The newer epoch.
        by: Epoch,
    },
    /// Backpressure: too many writes are waiting for acknowledgement.
    #[error("too many writes are waiting for acknowledgement")]
    Full,
}

/// The primary's view of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The current connection. Reports from older connections are ignored.
    session: u64,
    /// True while the replica is streaming.
    pub connected: bool,
    /// The acknowledged indexes, or `None` before the connection's first report.
    pub confirmed: Option<Confirmed>,
    /// The last index applied to its engine.
    pub applied: Option<Index>,
    /// The newest leadership check that it has confirmed.
    followed: u64,
}

/// Maximum number of waiting writes. The same limit applies to waiting leadership checks.
pub(crate) const WAITING_MAX: usize = 65_536;

/// The state machine of a primary. The [crate] documentation explains how to drive it.
#[derive(Debug)]
pub struct Primary {
    epoch: Epoch,
    fenced_by: Option<Epoch>,
    head: Head,
    /// The first entry of this epoch.
    epoch_start: Index,
    durable: Index,
    commit: Index,
    epochs: Epochs,
    /// The other voters.
    replicas: BTreeMap<MemberId, Progress>,
    learners: BTreeMap<MemberId, Learner>,
    sessions: u64,
    waiting: AckWaiters,
    rounds: Rounds,
    tokens: Tokens,
    /// Entries appended since the last [`Self::take_effects`].
    unlogged: Vec<Entry>,
    effects: Vec<Effect>,
}

impl Primary {
    /// Starts a new epoch with replicas numbered from 0. The caller must not expose the epoch
    /// before [`Self::is_open`] returns true.
    ///
    /// `nonce` is random. It identifies the history if the log is empty.
    #[must_use]
    pub fn start(replicas: u32, recovered: Recovered, nonce: u128) -> Self {
        Self::with_members((0..replicas).map(MemberId), recovered, nonce)
    }

    /// Like [`Self::start`], with explicit replica IDs.
    #[must_use]
    pub fn with_members(
        replicas: impl IntoIterator<Item = MemberId>,
        recovered: Recovered,
        nonce: u128,
    ) -> Self {
        // Every run uses a new epoch. The previous run may have sent entries that it never
        // persisted, and their positions must not be reused.
        let last = recovered.epoch.max(recovered.head.position.epoch);
        let mut epoch = last.next();
        if mutants::is(Mutant::EpochGoesOn) {
            epoch = last.max(Epoch(1));
        }
        Self::start_epoch(replicas, Recovered { epoch, ..recovered }, nonce, Counters::default())
    }

    /// Starts `recovered.epoch`, which no other node may lead.
    pub(crate) fn start_epoch(
        replicas: impl IntoIterator<Item = MemberId>,
        recovered: Recovered,
        nonce: u128,
        counters: Counters,
    ) -> Self {
        let Recovered { epoch, head, commit, epochs, is_filling } = recovered;
        let Counters { tokens, sessions } = counters;
        let mut primary = Self {
            epoch,
            fenced_by: None,
            head,
            epoch_start: head.index().next(),
            durable: head.index(),
            commit,
            epochs,
            replicas: replicas.into_iter().map(|id| (id, Progress::default())).collect(),
            learners: BTreeMap::new(),
            sessions,
            waiting: AckWaiters::default(),
            rounds: Rounds::default(),
            tokens,
            unlogged: Vec::new(),
            effects: Vec::new(),
        };
        let token = primary.tokens.next(head.index());
        primary.effects.push(Effect::KeepEpoch { token, epoch });
        let first = match head.index() {
            Index::ZERO => Command::Found { nonce },
            _ => Command::Begin,
        };
        primary.extend(first.encode());
        if is_filling {
            // The election or the operator established that no member has more entries.
            primary.effects.push(Effect::Filled);
        }
        primary
    }

    /// Ends this primary's tenure and fails all waiting requests.
    pub(crate) fn resign(mut self) -> Resigned {
        assert!(
            self.unlogged.is_empty(),
            "appended entries must be submitted to the log before demotion"
        );
        self.fail_waiters();
        let Self { epoch, head, durable, commit, epochs, tokens, sessions, effects, .. } = self;
        let recovered = Recovered { epoch, head, commit, epochs, is_filling: false };
        Resigned { recovered, durable, counters: Counters { tokens, sessions }, effects }
    }

    fn extend(&mut self, command: Bytes) -> Position {
        let entry = self.head.extend(self.epoch, command);
        self.head = entry.head();
        self.epochs.push(entry.position);
        self.unlogged.push(entry);
        self.head.position
    }

    /// Appends a command. All appends between two calls of [`Self::take_effects`] form one log
    /// write.
    pub fn append(&mut self, command: Bytes) -> Result<Position, Refused> {
        match self.fenced_by {
            Some(by) => Err(Refused::Fenced { by }),
            None if self.waiting.len() >= WAITING_MAX => Err(Refused::Full),
            None => Ok(self.extend(command)),
        }
    }

    /// Requests an [`Effect::Acked`] for `ticket` once `index` has reached `level`, possibly
    /// immediately.
    pub fn wait(&mut self, ticket: Ticket, index: Index, level: AckLevel) {
        if self.fenced_by.is_some() {
            return self.effects.push(Effect::Lost { ticket });
        }
        let ack_index = self.ack_index(index);
        self.waiting.add(level, ack_index, ticket);
        // Every level requires local durability, and `persisted` rechecks all waiters.
        if ack_index <= self.durable {
            self.acknowledge_writes();
        }
    }

    /// Returns the index that must be replicated before `index` is acknowledged. An entry of an
    /// earlier epoch waits for the first entry of this one: see [`Self::may_commit_by_counting`].
    fn ack_index(&self, index: Index) -> Index {
        if mutants::is(Mutant::OldCopiesCount) {
            return index;
        }
        index.max(self.epoch_start)
    }

    /// Starts a leadership check for a linearizable read.
    ///
    /// [`Effect::Leads`] confirms that no newer primary existed at the time of this call, so this
    /// node has every write that a quorum had acknowledged. The read must still return only
    /// committed data.
    pub fn confirm_leadership(&mut self, ticket: Ticket) {
        if self.fenced_by.is_some() || self.rounds.len() >= WAITING_MAX {
            return self.effects.push(Effect::Lost { ticket });
        }
        self.rounds.enqueue(ticket);
        self.complete_leadership_checks();
    }

    /// Returns the newest leadership check round. The caller sends it on every replica connection.
    #[must_use]
    pub const fn leadership_round(&self) -> u64 {
        self.rounds.started()
    }

    /// Records a replica's reply to a leadership check.
    pub fn followed(&mut self, member: MemberId, session: u64, round: u64) {
        let newest_round = self.rounds.started();
        if let Some(progress) = self.session_progress(member, session) {
            progress.followed = progress.followed.max(round.min(newest_round));
            self.complete_leadership_checks();
        }
    }

    fn complete_leadership_checks(&mut self) {
        if self.fenced_by.is_some() {
            return;
        }
        let mut followed: Vec<_> =
            self.replicas.values().map(|progress| progress.followed).collect();
        let confirmed = self.rounds.take_confirmed(&mut followed);
        self.effects.extend(confirmed.into_iter().map(|ticket| Effect::Leads { ticket }));
    }

    /// Rolls the log back to `last` after an append failed or was withheld. Returns the writers
    /// that waited for the removed entries.
    pub fn roll_back(&mut self, last: Head) -> Vec<Ticket> {
        assert!(self.durable <= last.index(), "durable entries cannot be rolled back");
        self.head = last;
        self.unlogged.retain(|entry| entry.position.index <= last.index());
        self.epochs.truncate(last.index());
        self.tokens.roll_back(last.index());
        self.waiting.take_after(last.index())
    }

    /// Reports that all log writes up to `token` are durable.
    pub fn persisted(&mut self, token: IoToken) {
        if let Some(durable) = self.tokens.durable(token) {
            self.durable = self.durable.max(durable);
            self.advance_commit();
        }
    }

    /// Registers a replica that has completed the handshake. Returns the connection's session
    /// number.
    pub fn connected(&mut self, member: MemberId) -> u64 {
        self.sessions += 1;
        let progress = Progress { session: self.sessions, connected: true, ..Progress::default() };
        if let Some(learner) = self.learners.get_mut(&member) {
            *learner = Learner::new(progress);
        } else {
            self.replicas.insert(member, progress);
        }
        self.sessions
    }

    /// Marks a connection as closed. Its acknowledgements remain valid.
    pub fn disconnected(&mut self, member: MemberId, session: u64) {
        if let Some(progress) = self.session_progress(member, session) {
            progress.connected = false;
        }
    }

    /// Records a replica's progress. Returns false if the report is stale or impossible. The caller
    /// should then close the connection.
    #[must_use]
    pub fn report(
        &mut self,
        member: MemberId,
        session: u64,
        confirmed: Confirmed,
        applied: Index,
    ) -> bool {
        let head = self.head.index();
        let Some(progress) = self.session_progress(member, session) else { return false };
        if confirmed.received > head || confirmed.durable > confirmed.received {
            return false;
        }
        progress.confirmed = Some(confirmed);
        progress.applied = Some(applied);
        self.advance_commit();
        true
    }

    fn session_progress(&mut self, member: MemberId, session: u64) -> Option<&mut Progress> {
        let learner = self.learners.get_mut(&member).map(|learner| &mut learner.progress);
        self.replicas.get_mut(&member).or(learner).filter(|progress| progress.session == session)
    }

    /// Records an epoch seen on another member. A newer epoch fences this primary.
    pub fn observe(&mut self, epoch: Epoch) {
        if epoch <= self.epoch || self.fenced_by.is_some_and(|by| epoch <= by) {
            return;
        }
        self.fenced_by = Some(epoch);
        self.fail_waiters();
    }

    fn fail_waiters(&mut self) {
        let writers = self.waiting.take_after(Index::ZERO);
        let lost = writers.into_iter().chain(self.rounds.take_all());
        self.effects.extend(lost.map(|ticket| Effect::Lost { ticket }));
    }

    /// Advances the commit index and acknowledges the writes that have reached their level.
    fn advance_commit(&mut self) {
        if self.fenced_by.is_some() {
            return;
        }
        let quorum = self.reached().up_to(AckLevel::Quorum);
        if quorum > self.commit && self.may_commit_by_counting(quorum) {
            self.commit = quorum;
            self.effects.push(Effect::Commit { through: quorum });
        }
        self.acknowledge_writes();
    }

    /// Counting replicas commits only entries of this epoch, as in Raft (§5.4.2). A later primary
    /// could still discard an older entry that a majority has.
    fn may_commit_by_counting(&self, index: Index) -> bool {
        if mutants::is(Mutant::CommitsOldEpochs) {
            return true;
        }
        index >= self.epoch_start
    }

    fn acknowledge_writes(&mut self) {
        let reached = self.reached();
        let replicas = self.confirmed();
        for (level, index, ticket) in self.waiting.take_reached(&reached) {
            let acked_by = count(level, index, self.durable, &replicas);
            self.effects.push(Effect::Acked { ticket, acked_by });
        }
    }

    fn confirmed(&self) -> Vec<Confirmed> {
        self.replicas.values().map(|progress| progress.confirmed.unwrap_or_default()).collect()
    }

    fn reached(&self) -> Reached {
        Reached::new(self.durable, &self.confirmed())
    }

    /// Returns the number of members that have `index` as `level` requires.
    #[must_use]
    pub fn acked_by(&self, level: AckLevel, index: Index) -> u32 {
        count(level, index, self.durable, &self.confirmed())
    }

    /// Takes the pending effects, to be executed in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        if !self.unlogged.is_empty() {
            let entries = std::mem::take(&mut self.unlogged);
            let token = self.tokens.next(self.head.index());
            // The append goes first, so that no writer gets a response before the log write is
            // submitted.
            let at = match self.effects.first() {
                // Only the record of a new epoch must precede its entries.
                Some(Effect::KeepEpoch { .. }) => 1,
                _ => 0,
            };
            self.effects.insert(at, Effect::Append { token, entries });
        }
        std::mem::take(&mut self.effects)
    }

    /// Like [`Self::take_effects`], but the [unlogged entries](Self::unlogged) stay for a later log
    /// write. The primary must be [open](Self::is_open).
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn take_effects_except_append(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the appended entries that are in no log write yet.
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    #[must_use]
    pub fn unlogged(&self) -> &[Entry] {
        &self.unlogged
    }

    /// Takes the oldest unlogged entry as a log write of its own. The primary must be
    /// [open](Self::is_open).
    ///
    /// This item is internal to Quartet.
    #[doc(hidden)]
    pub fn take_first_unlogged(&mut self) -> Option<(IoToken, Entry)> {
        let index = self.unlogged.first()?.position.index;
        Some((self.tokens.next(index), self.unlogged.remove(0)))
    }

    /// Returns true once the epoch and its first entry are durable. Until then, neither may be
    /// exposed to replicas or clients.
    #[must_use]
    pub fn is_open(&self) -> bool {
        if mutants::is(Mutant::OpensEarly) {
            return true;
        }
        self.durable >= self.epoch_start
    }

    /// Returns this primary's epoch.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the newer epoch that fenced this primary, if any.
    #[must_use]
    pub const fn fenced_by(&self) -> Option<Epoch> {
        self.fenced_by
    }

    /// Returns the end of the log, including entries that are not durable yet.
    #[must_use]
    pub const fn head(&self) -> Head {
        self.head
    }

    /// Returns the last locally durable index.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the commit index.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// Returns true if a switchover to `to` would fail no pending write: the whole log is
    /// committed, and durable on both nodes. Only writes at level `all` may still wait for an
    /// unavailable replica.
    #[must_use]
    pub fn may_hand_over(&self, to: MemberId) -> bool {
        let head = self.head.index();
        let confirmed = self.replicas.get(&to).and_then(|progress| progress.confirmed);
        let has_all = confirmed.is_some_and(|confirmed| confirmed.durable >= head);
        has_all && self.durable >= head && self.commit >= head
    }

    /// Returns the epoch boundaries of the log.
    #[must_use]
    pub const fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Iterates over the progress of every replica that counts toward quorums.
    pub fn replicas(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.replicas.iter().map(|(member, progress)| (*member, progress))
    }
}

#[cfg(test)]
mod tests;
