//! The member that takes the writes.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::ack::{Confirmed, Reached, Waiting, count};
use crate::command::Command;
use crate::counters::{Counters, Tokens};
use crate::leadership_check::Rounds;
use crate::mutants::{self, Mutant};
use crate::{
    AckLevel, Effect, Entry, Epoch, Epochs, Hash, Head, Index, IoToken, MemberId, Position,
    Replica, Ticket,
};

/// What a node finds on its disk when it starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The highest epoch it has kept.
    pub epoch: Epoch,
    /// Where its log ends. All of it is durable.
    pub head: Head,
    /// A lower bound of what is committed.
    pub commit: Index,
    /// Where the epochs of its log begin.
    pub epochs: Epochs,
    /// Its disk has lost entries that it may have confirmed, and it has not got all of them again. True of an
    /// empty disk that is to hold a member's log, and from then on until [`Effect::Filled`].
    pub is_filling: bool,
}

/// Why a command was not appended. Nothing happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// A newer primary exists.
    #[error("a newer primary has started epoch {by}")]
    Fenced {
        /// Its epoch.
        by: Epoch,
    },
    /// Too much waits to be confirmed.
    #[error("too many writes are waiting for acknowledgement")]
    Full,
}

/// What the primary knows of one replica.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The connection that reports now; reports of older ones are late and ignored.
    session: u64,
    /// Whether it streams now.
    pub connected: bool,
    /// What it confirmed of this epoch's history; none before its first report.
    pub confirmed: Option<Confirmed>,
    /// How far its engine is.
    pub applied: Option<Index>,
    /// The newest question that it has answered: see [`Primary::ask`].
    followed: u64,
}

/// Writers that may wait at once, whatever they wait for.
pub(crate) const WAITING_MAX: usize = 65_536;

/// The state machine of a primary: see the crate's note for how to drive it.
#[derive(Debug)]
pub struct Primary {
    epoch: Epoch,
    fenced_by: Option<Epoch>,
    head: Head,
    /// The first entry of this epoch.
    begin: Index,
    durable: Index,
    commit: Index,
    epochs: Epochs,
    replicas: BTreeMap<MemberId, Progress>,
    sessions: u64,
    waiting: Waiting,
    rounds: Rounds,
    tokens: Tokens,
    /// Appended by the present input, not yet handed to the log.
    unlogged: Vec<Entry>,
    effects: Vec<Effect>,
}

impl Primary {
    /// Begins a new epoch. Nobody may hear of it before [`Self::is_open`].
    ///
    /// `nonce` is random; it names the history if this is its first entry.
    #[must_use]
    pub fn start(replicas: u32, recovered: Recovered, nonce: u128) -> Self {
        Self::with_members((0..replicas).map(MemberId), recovered, nonce)
    }

    /// The same with replicas of these numbers.
    #[must_use]
    pub fn with_members(
        replicas: impl IntoIterator<Item = MemberId>,
        recovered: Recovered,
        nonce: u128,
    ) -> Self {
        // A new epoch in every run: what the last run sent without keeping it has other names.
        let last = recovered.epoch.max(recovered.head.position.epoch);
        let again = mutants::is(Mutant::EpochGoesOn) && last != Epoch(0);
        let epoch = if again { last } else { last.next() };
        Self::begin(replicas, Recovered { epoch, ..recovered }, nonce, Counters::default())
    }

    /// Begins `recovered.epoch`, which must be this node's alone.
    pub(crate) fn begin(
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
            begin: head.index().next(),
            durable: head.index(),
            commit,
            epochs,
            replicas: replicas.into_iter().map(|id| (id, Progress::default())).collect(),
            sessions,
            waiting: Waiting::default(),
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
            // Whoever made it the primary knows of nobody who has more.
            primary.effects.push(Effect::Filled);
        }
        primary
    }

    /// Becomes a replica, in the middle of whatever is on its way to the disk. Who still waits is
    /// told that nobody will confirm it here.
    ///
    /// `me` are the names of group and node, `birth` and `base` those of [`Replica::new`].
    ///
    /// # Panics
    ///
    /// If entries were appended and [`Self::take_effects`] was not called since.
    #[must_use]
    pub fn demote(mut self, me: (String, String), birth: Option<Hash>, base: Index) -> Replica {
        assert!(
            self.unlogged.is_empty(),
            "appended entries must be submitted to the log before demotion"
        );
        self.give_up();
        let Self { epoch, head, durable, commit, epochs, tokens, sessions, effects, .. } = self;
        let recovered = Recovered { epoch, head, commit, epochs, is_filling: false };
        let counters = Counters { tokens, sessions };
        Replica::new(me, recovered, birth, base).after_leading(durable, counters, effects)
    }

    fn extend(&mut self, command: Bytes) -> Position {
        let entry = self.head.extend(self.epoch, command);
        self.head = entry.head();
        self.epochs.push(entry.position);
        self.unlogged.push(entry);
        self.head.position
    }

    /// Appends a command. All that is appended between two calls of [`Self::take_effects`] is
    /// one write to the log.
    pub fn append(&mut self, command: Bytes) -> Result<Position, Refused> {
        match self.fenced_by {
            Some(by) => Err(Refused::Fenced { by }),
            None if self.waiting.len() >= WAITING_MAX => Err(Refused::Full),
            None => Ok(self.extend(command)),
        }
    }

    /// Answers `ticket` once `index` has reached `level`, which may be at once.
    ///
    /// An entry of an earlier epoch counts with the first one of ours: copies alone do not keep a
    /// later primary from dropping it.
    pub fn wait(&mut self, ticket: Ticket, index: Index, level: AckLevel) {
        if self.fenced_by.is_some() {
            return self.effects.push(Effect::Lost { ticket });
        }
        let counts =
            if mutants::is(Mutant::OldCopiesCount) { index } else { index.max(self.begin) };
        self.waiting.add(level, counts, ticket);
        // No level is reached before the own disk has it, and then all who wait are looked at.
        if counts <= self.durable {
            self.answer_reached();
        }
    }

    /// Tells `ticket` by [`Effect::Leads`] that no other primary had begun when this was called. By then
    /// this node has every write that a quorum had acknowledged; what it shows has to be committed.
    pub fn ask(&mut self, ticket: Ticket) {
        if self.fenced_by.is_some() || self.rounds.len() >= WAITING_MAX {
            return self.effects.push(Effect::Lost { ticket });
        }
        self.rounds.ask(ticket);
        self.tell_askers();
    }

    /// The newest question to the replicas. Each is to be told, on every connection.
    #[must_use]
    pub const fn question(&self) -> u64 {
        self.rounds.put()
    }

    /// A replica followed this primary when that question came.
    pub fn followed(&mut self, member: MemberId, session: u64, round: u64) {
        let asked = self.rounds.put();
        if let Some(progress) = self.streaming(member, session) {
            progress.followed = progress.followed.max(round.min(asked));
            self.tell_askers();
        }
    }

    fn tell_askers(&mut self) {
        if self.fenced_by.is_some() {
            return;
        }
        let mut followed: Vec<_> = self.replicas.values().map(|it| it.followed).collect();
        let known = self.rounds.take_answered(&mut followed);
        self.effects.extend(known.into_iter().map(|ticket| Effect::Leads { ticket }));
    }

    /// The log refused the last append, for want of space: takes it back. Returns who waited.
    pub fn take_back(&mut self, last: Head) -> Vec<Ticket> {
        assert!(self.durable <= last.index(), "durable entries cannot be rolled back");
        self.head = last;
        self.epochs.truncate(last.index());
        self.tokens.take_back(last.index());
        self.waiting.take_after(last.index())
    }

    /// The log has made this durable, and everything before it.
    pub fn persisted(&mut self, token: IoToken) {
        if let Some(durable) = self.tokens.durable(token) {
            self.durable = self.durable.max(durable);
            self.progress();
        }
    }

    /// A replica has joined and will stream. Returns the name of the connection.
    pub fn connected(&mut self, member: MemberId) -> u64 {
        self.sessions += 1;
        let progress = Progress { session: self.sessions, connected: true, ..Progress::default() };
        self.replicas.insert(member, progress);
        self.sessions
    }

    /// The connection is gone. What it confirmed stays confirmed.
    pub fn disconnected(&mut self, member: MemberId, session: u64) {
        if let Some(progress) = self.streaming(member, session) {
            progress.connected = false;
        }
    }

    /// A replica says how far it is. Returns whether it may be true: if not, hang up.
    #[must_use]
    pub fn report(
        &mut self,
        member: MemberId,
        session: u64,
        confirmed: Confirmed,
        applied: Index,
    ) -> bool {
        let head = self.head.index();
        let Some(progress) = self.streaming(member, session) else { return false };
        if head < confirmed.received || confirmed.received < confirmed.durable {
            return false;
        }
        progress.confirmed = Some(confirmed);
        progress.applied = Some(applied);
        self.progress();
        true
    }

    fn streaming(&mut self, member: MemberId, session: u64) -> Option<&mut Progress> {
        self.replicas.get_mut(&member).filter(|progress| progress.session == session)
    }

    /// Somebody follows another epoch. If that is newer, this primary's time is over.
    pub fn observe(&mut self, epoch: Epoch) {
        if epoch <= self.epoch || self.fenced_by.is_some_and(|by| epoch <= by) {
            return;
        }
        self.fenced_by = Some(epoch);
        self.give_up();
    }

    fn give_up(&mut self) {
        let writers = self.waiting.take_after(Index::ZERO);
        let lost = writers.into_iter().chain(self.rounds.take_all());
        self.effects.extend(lost.map(|ticket| Effect::Lost { ticket }));
    }

    fn progress(&mut self) {
        if self.fenced_by.is_some() {
            return;
        }
        let quorum = self.reached().up_to(AckLevel::Quorum);
        // Entries of earlier epochs are committed by the first of ours, never by counting
        // their copies: a later primary might still drop them.
        let own = self.begin <= quorum || mutants::is(Mutant::CommitsOldEpochs);
        if own && self.commit < quorum {
            self.commit = quorum;
            self.effects.push(Effect::Commit { through: quorum });
        }
        self.answer_reached();
    }

    fn answer_reached(&mut self) {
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

    /// How many members have `index` as `level` asks.
    #[must_use]
    pub fn acked_by(&self, level: AckLevel, index: Index) -> u32 {
        count(level, index, self.durable, &self.confirmed())
    }

    /// What to do now, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        if !self.unlogged.is_empty() {
            let entries = std::mem::take(&mut self.unlogged);
            let token = self.tokens.next(self.head.index());
            // In front: nobody is answered before the log was asked.
            let at = usize::from(matches!(self.effects.first(), Some(Effect::KeepEpoch { .. })));
            self.effects.insert(at, Effect::Append { token, entries });
        }
        std::mem::take(&mut self.effects)
    }

    /// Whether the epoch and its first entry are durable. Before that nobody may see either.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.begin <= self.durable || mutants::is(Mutant::OpensEarly)
    }

    /// The epoch of this primary.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// The newer epoch that ended this primary's time, if one did.
    #[must_use]
    pub const fn fenced_by(&self) -> Option<Epoch> {
        self.fenced_by
    }

    /// Where the log ends, durable or not.
    #[must_use]
    pub const fn head(&self) -> Head {
        self.head
    }

    /// Up to where the own log is durable.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.durable
    }

    /// Up to where a quorum has the log.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// Whether a replica may take over without anybody losing the answer to a write: it has all there is, and
    /// so have this node's disk and a quorum. Only who waits for every replica may wait for one that is away.
    #[must_use]
    pub fn may_hand_over(&self, to: MemberId) -> bool {
        let head = self.head.index();
        let confirmed = self.replicas.get(&to).and_then(|progress| progress.confirmed);
        let has_all = confirmed.is_some_and(|confirmed| head <= confirmed.durable);
        has_all && head <= self.durable && head <= self.commit
    }

    /// Where the epochs of the log begin.
    #[must_use]
    pub const fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Every configured replica.
    pub fn replicas(&self) -> impl Iterator<Item = (MemberId, &Progress)> {
        self.replicas.iter().map(|(member, progress)| (*member, progress))
    }
}

#[cfg(test)]
mod tests;
