//! The replica role: follows the primary's log and takes part in elections.

use crate::ack::Confirmed;
use crate::catch_up::CatchUp;
use crate::counters::{Counters, Tokens};
use crate::handshake::{Hello, Plan, Refusal};
use crate::mutants::{self, Mutant};
use crate::primary::Resigned;
use crate::promotion::{PromiseReply, QuorumGrant};
use crate::wire::FromPrimary;
use crate::{
    Effect, Entry, Epoch, Epochs, Fault, Hash, Head, Index, IoToken, MemberId, Position, Primary,
    Recovered,
};

/// The state machine of a replica. The [crate] documentation explains how to drive it.
#[derive(Debug)]
pub struct Replica {
    group: String,
    member: String,
    birth: Option<Hash>,
    /// The highest epoch seen. Messages from lower epochs are rejected.
    epoch: Epoch,
    head: Head,
    base: Index,
    durable: Index,
    commit: Index,
    /// The primary's commit index. The local one is capped by the durable index.
    primary_commit: Index,
    /// True once the handshake has established that the log is a prefix of the connected primary's.
    log_matches: bool,
    catch_up: CatchUp,
    epochs: Epochs,
    tokens: Tokens,
    /// The reply to the newest promise, delayed until its token is durable.
    promise: Option<(IoToken, Effect)>,
    /// The connection counter, carried over between this node's tenures as primary.
    sessions: u64,
    halted: Option<Fault>,
    effects: Vec<Effect>,
}

impl Replica {
    /// Creates a replica from its recovered state. `birth` is the hash of its first entry, and
    /// `base` the oldest index whose hash it knows.
    #[must_use]
    pub fn recover(
        group: String,
        member: String,
        recovered: Recovered,
        birth: Option<Hash>,
        base: Index,
    ) -> Self {
        let Recovered { epoch, head, commit, epochs, is_filling } = recovered;
        Self {
            group,
            member,
            birth,
            epoch: epoch.max(head.position.epoch),
            head,
            base,
            durable: head.index(),
            commit,
            primary_commit: commit,
            log_matches: false,
            catch_up: CatchUp::new(is_filling),
            epochs,
            tokens: Tokens::default(),
            promise: None,
            sessions: 0,
            halted: None,
            effects: Vec::new(),
        }
    }

    /// Demotes a primary to a replica. Writes in progress carry over, and waiting requests fail
    /// with [`Effect::Lost`]. The other arguments are those of [`Self::recover`].
    ///
    /// # Panics
    ///
    /// If entries were appended since the last [`Primary::take_effects`].
    #[must_use]
    pub fn from_primary(
        primary: Primary,
        group: String,
        member: String,
        birth: Option<Hash>,
        base: Index,
    ) -> Self {
        let Resigned { recovered, durable, counters, effects } = primary.resign();
        let Counters { tokens, sessions } = counters;
        Self {
            durable,
            tokens,
            sessions,
            effects,
            ..Self::recover(group, member, recovered, birth, base)
        }
    }

    /// Promises not to follow any epoch before `epoch`. [`Effect::Promised`] follows once the
    /// promise is durable.
    ///
    /// # Errors
    ///
    /// Returns the highest epoch seen, if `epoch` is not newer.
    pub fn promise(&mut self, epoch: Epoch) -> Result<(), Epoch> {
        if !self.may_promise(epoch) {
            return Err(self.epoch);
        }
        self.epoch = epoch;
        self.log_matches = false;
        let token = self.tokens.next(self.head.index());
        self.promise = Some((token, Effect::Promised { epoch, word: self.promise_reply() }));
        self.effects.extend([Effect::Leave, Effect::KeepEpoch { token, epoch }]);
        if mutants::is(Mutant::PromiseTooEarly) {
            self.effects.extend(self.promise.take().map(|(_, promised)| promised));
        }
        Ok(())
    }

    /// A member promises each epoch at most once, so at most one candidate can win it.
    fn may_promise(&self, epoch: Epoch) -> bool {
        if mutants::is(Mutant::PromisesTwice) {
            return epoch >= self.epoch;
        }
        epoch > self.epoch
    }

    /// Returns true if [`Self::promote`] may be called: the replica is not halted, its promise is
    /// durable, and it has seen no newer epoch.
    #[must_use]
    pub fn may_lead(&self, grant: &QuorumGrant) -> bool {
        let mut newest = self.epoch == grant.epoch();
        newest |= mutants::is(Mutant::OldMandatesCount);
        self.halted.is_none() && newest && self.promise.is_none()
    }

    /// Becomes the primary of the epoch that a majority has granted.
    ///
    /// # Panics
    ///
    /// Unless [`Self::may_lead`] returns true.
    #[must_use]
    pub fn promote(
        self,
        grant: &QuorumGrant,
        replicas: impl IntoIterator<Item = MemberId>,
        nonce: u128,
    ) -> Primary {
        assert!(self.may_lead(grant), "an epoch newer than {} has started", grant.epoch());
        self.into_primary(replicas, nonce)
    }

    /// Becomes the primary of the epoch that a majority has granted to this appointed node.
    ///
    /// # Panics
    ///
    /// If this node has seen that epoch or a newer one, or if part of the log is not durable yet.
    #[must_use]
    pub fn appoint(
        self,
        grant: &QuorumGrant,
        replicas: impl IntoIterator<Item = MemberId>,
        nonce: u128,
    ) -> Primary {
        assert!(grant.epoch() > self.epoch, "epoch {} is not new", grant.epoch());
        Self { epoch: grant.epoch(), ..self }.into_primary(replicas, nonce)
    }

    fn into_primary(self, replicas: impl IntoIterator<Item = MemberId>, nonce: u128) -> Primary {
        assert_eq!(self.durable, self.head.index(), "the log is durable before an epoch starts");
        let Self { epoch, head, commit, epochs, tokens, sessions, catch_up, .. } = self;
        let is_filling = !catch_up.is_done();
        let recovered = Recovered { epoch, head, commit, epochs, is_filling };
        Primary::start_epoch(replicas, recovered, nonce, Counters { tokens, sessions })
    }

    /// Starts a new connection and returns its first message.
    pub fn hello(&mut self) -> Hello {
        self.log_matches = false;
        self.catch_up.reset_target();
        Hello {
            group: self.group.clone(),
            member: self.member.clone(),
            epoch: self.epoch,
            birth: self.birth,
            head: self.head,
            base: self.base,
            commit: self.commit,
        }
    }

    /// Returns the fault with which [`Self::handle`] would halt on `message`. A caller that checks this
    /// first can drop the connection instead and look for another primary.
    #[must_use]
    pub fn conflict(&self, message: &FromPrimary) -> Option<Fault> {
        let common = match message {
            FromPrimary::Refused(Refusal::ForeignHistory) => return Some(Fault::ForeignHistory),
            FromPrimary::Welcome { epoch, plan, at } if *epoch >= self.epoch => match plan {
                Plan::Log => return None,
                Plan::TruncateTo(_) if mutants::is(Mutant::TruncatesCommitted) => return None,
                Plan::TruncateTo(common) => *common,
                Plan::Snapshot => at.index(),
            },
            _ => return None,
        };
        (common < self.commit).then_some(Fault::WouldLoseCommitted { common, commit: self.commit })
    }

    /// Returns a fault if a snapshot with these `epochs` lacks this node's last committed entry.
    #[must_use]
    pub fn snapshot_conflict(&self, epochs: &Epochs) -> Option<Fault> {
        let committed = Position { epoch: self.epochs.at(self.commit)?, index: self.commit };
        (epochs.at(self.commit)? != committed.epoch).then(|| Fault::WouldLoseCommitted {
            common: epochs.common(committed).index,
            commit: self.commit,
        })
    }

    /// Handles a message from the primary. Messages must arrive in order.
    pub fn handle(&mut self, message: FromPrimary) {
        if self.halted.is_some() {
            return self.effects.push(Effect::Leave);
        }
        match message {
            FromPrimary::Refused(Refusal::ForeignHistory) => self.halt(Fault::ForeignHistory),
            FromPrimary::Refused(_) => self.effects.push(Effect::Leave),
            FromPrimary::Welcome { epoch, plan, at } => self.handle_welcome(epoch, plan, at),
            FromPrimary::Entries { epoch, entries, commit, stamp } => {
                if self.follows(epoch) {
                    self.catch_up.set_target(stamp.last);
                    self.handle_entries(epoch, entries, commit);
                }
            }
            FromPrimary::Heartbeat { epoch, commit, stamp } => {
                if self.follows(epoch) {
                    self.catch_up.set_target(stamp.last);
                    self.check_caught_up();
                    self.advance_commit(commit);
                }
            }
            FromPrimary::Question { epoch, round } => {
                if self.follows(epoch) {
                    self.effects.push(Effect::Follows { round });
                }
            }
            // The caller handles these, because it owns the log and the engine.
            FromPrimary::Compare { .. }
            | FromPrimary::Records { .. }
            | FromPrimary::SnapshotEnd { .. }
            | FromPrimary::Relayed { .. } => (),
        }
    }

    /// Fencing: accepts a message only from the current epoch and after a handshake, and otherwise
    /// disconnects. A paused primary cannot fence itself, so its replicas must.
    fn follows(&mut self, epoch: Epoch) -> bool {
        let follows = self.log_matches && epoch == self.epoch;
        if !follows {
            self.effects.push(Effect::Leave);
        }
        follows
    }

    fn handle_welcome(&mut self, epoch: Epoch, plan: Plan, at: Head) {
        if epoch < self.epoch {
            return self.effects.push(Effect::Leave);
        }
        if self.epoch < epoch {
            self.epoch = epoch;
            // The epoch is persisted before any of its entries, and thus before any acknowledgement
            // in it.
            let token = self.tokens.next(self.head.index());
            self.effects.push(Effect::KeepEpoch { token, epoch });
        }
        let truncates_committed = mutants::is(Mutant::TruncatesCommitted);
        match plan {
            Plan::Log => self.accept_primary(),
            Plan::TruncateTo(common) if common < self.commit && !truncates_committed => {
                self.halt(Fault::WouldLoseCommitted { common, commit: self.commit });
            }
            Plan::TruncateTo(_) => {
                self.truncate(at);
                self.accept_primary();
            }
            Plan::Snapshot if at.index() < self.commit => {
                self.halt(Fault::WouldLoseCommitted { common: at.index(), commit: self.commit });
            }
            Plan::Snapshot => self.effects.push(Effect::Install { at }),
        }
    }

    fn accept_primary(&mut self) {
        self.log_matches = true;
        self.effects.push(Effect::Report);
    }

    fn truncate(&mut self, last: Head) {
        self.head = last;
        self.durable = self.durable.min(last.index());
        self.epochs.truncate(last.index());
        // Writes in progress no longer make anything past `last` durable.
        self.tokens.clamp(last.index());
        let token = self.tokens.next(last.index());
        self.effects.push(Effect::Truncate { token, last });
    }

    fn handle_entries(&mut self, epoch: Epoch, entries: Vec<Entry>, commit: Index) {
        let mut head = self.head;
        for entry in &entries {
            if !entry.follows(&head) || epoch < entry.position.epoch {
                // A gap or a broken hash chain: reconnect, and let the handshake resolve it.
                return self.effects.push(Effect::Leave);
            }
            head = entry.head();
        }
        for entry in &entries {
            self.epochs.push(entry.position);
            if entry.position.index == Index(1) {
                self.birth = Some(entry.hash);
            }
        }
        if head != self.head {
            self.head = head;
            let token = self.tokens.next(head.index());
            self.effects.push(Effect::Append { token, entries });
            self.effects.push(Effect::Report);
        }
        self.advance_commit(commit);
    }

    /// Advances the commit index to the primary's, but never past the local durable index.
    fn advance_commit(&mut self, commit: Index) {
        self.primary_commit = self.primary_commit.max(commit);
        let mut commit = self.primary_commit.min(self.durable);
        if mutants::is(Mutant::CommitBeyondDisk) {
            commit = self.primary_commit.min(self.head.index());
        }
        if self.log_matches && self.commit < commit {
            self.commit = commit;
            self.effects.push(Effect::Commit { through: commit });
        }
    }

    /// Reports that all log writes up to `token` are durable.
    pub fn persisted(&mut self, token: IoToken) {
        if let Some(durable) = self.tokens.durable(token)
            && self.durable < durable
        {
            self.durable = durable;
            if self.log_matches {
                self.effects.push(Effect::Report);
            }
            self.check_caught_up();
            self.advance_commit(self.primary_commit);
        }
        if let Some((_, promised)) = self.promise.take_if(|(promise, _)| *promise <= token) {
            self.effects.push(promised);
        }
    }

    fn check_caught_up(&mut self) {
        if self.log_matches && self.catch_up.advance(self.durable) {
            self.effects.push(Effect::Filled);
        }
    }

    /// Returns true if restarting the log after `at` would lose entries that this node may have
    /// acknowledged. The caller must persist the result with the snapshot.
    #[must_use]
    pub fn would_lack(&self, at: Index) -> bool {
        !self.catch_up.is_done() || at < self.durable
    }

    /// Reports that a snapshot is durably installed, and that the log restarts after it.
    pub fn installed(&mut self, at: Head, birth: Option<Hash>, epochs: Epochs) {
        self.catch_up = CatchUp::new(self.would_lack(at.index()));
        self.head = at;
        self.base = at.index();
        self.birth = birth;
        self.epochs = epochs;
        self.durable = at.index();
        self.tokens = self.tokens.emptied();
        self.commit = self.commit.max(at.index());
        self.primary_commit = self.primary_commit.max(at.index());
        self.accept_primary();
        self.effects.push(Effect::Commit { through: self.commit });
    }

    /// Sets the oldest index whose hash is known. Call it before [`Self::hello`], because the index
    /// changes with log compaction and with the engine's applied position.
    pub fn set_base(&mut self, base: Index) {
        self.base = base;
    }

    /// Stops replicating until the process restarts.
    fn halt(&mut self, fault: Fault) {
        self.log_matches = false;
        self.halted = Some(fault.clone());
        self.effects.push(Effect::Halt(fault));
    }

    /// Takes the pending effects, to be executed in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns the indexes to acknowledge, or `None` until the handshake has matched the log with
    /// the primary's.
    #[must_use]
    pub fn confirmed(&self) -> Option<Confirmed> {
        let received = self.head.index();
        if mutants::is(Mutant::ConfirmsTooEarly) {
            return self.log_matches.then_some(Confirmed { received, durable: received });
        }
        self.log_matches.then_some(Confirmed { received, durable: self.durable })
    }

    /// Returns the highest epoch seen.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the end of the log, including entries that are not durable yet.
    #[must_use]
    pub const fn head(&self) -> Head {
        self.head
    }

    /// Returns the log state that this node reports to candidates.
    #[must_use]
    pub fn promise_reply(&self) -> PromiseReply {
        PromiseReply { last: self.head.position, is_filling: !self.catch_up.is_done() }
    }

    /// Returns the last durable index.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.durable
    }

    /// Returns the commit index.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// Returns the epoch boundaries of the log.
    #[must_use]
    pub const fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Returns the fault that halted the replica, if any.
    #[must_use]
    pub const fn halted(&self) -> Option<&Fault> {
        self.halted.as_ref()
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::promotion::{Candidacy, Verdict};
    use crate::wire::Stamp;

    const STAMP: Stamp = Stamp { last: Index(9), now_ms: 0 };

    fn entries(from: Head, epoch: u64, count: usize) -> Vec<Entry> {
        let mut head = from;
        let next = |_| {
            let entry = head.extend(Epoch(epoch), Bytes::from_static(b"c"));
            head = entry.head();
            entry
        };
        (0..count).map(next).collect()
    }

    /// Returns a replica that has received three entries from a primary of `epoch`.
    fn streaming(epoch: u64, commit: u64) -> (Replica, Vec<Entry>) {
        let head = Head::genesis("g");
        let epochs = Epochs::default();
        let is_filling = true;
        let recovered =
            Recovered { epoch: Epoch(0), head, commit: Index::ZERO, epochs, is_filling };
        let mut replica = Replica::recover("g".into(), "r".into(), recovered, None, Index::ZERO);
        let _ = replica.hello();
        replica.handle(FromPrimary::Welcome { epoch: Epoch(epoch), plan: Plan::Log, at: head });
        let entries = entries(head, epoch, 3);
        let epoch = Epoch(epoch);
        let commit = Index(commit);
        let append = FromPrimary::Entries { epoch, entries: entries.clone(), commit, stamp: STAMP };
        replica.handle(append);
        (replica, entries)
    }

    fn sync(replica: &mut Replica) -> Vec<Effect> {
        replica.persisted(IoToken(u64::MAX));
        replica.take_effects()
    }

    #[test]
    fn only_persisted_entries_are_acknowledged_as_durable() {
        let (mut replica, _) = streaming(1, 3);
        assert_eq!(
            replica.confirmed(),
            Some(Confirmed { received: Index(3), durable: Index::ZERO })
        );
        assert_eq!(replica.commit(), Index::ZERO, "the entries are not durable locally");
        assert!(sync(&mut replica).contains(&Effect::Commit { through: Index(3) }));
        assert_eq!(replica.confirmed().map(|item| item.durable), Some(Index(3)));
    }

    #[test]
    fn epoch_is_persisted_before_its_first_entry() {
        let (mut replica, _) = streaming(1, 0);
        let effects = replica.take_effects();
        let persisted = effects.iter().position(|item| matches!(item, Effect::KeepEpoch { .. }));
        let appended = effects.iter().position(|item| matches!(item, Effect::Append { .. }));
        assert!(persisted.is_some() && persisted < appended, "{effects:?}");
    }

    #[test]
    fn stale_primary_is_disconnected() {
        let (mut replica, entries) = streaming(5, 0);
        sync(&mut replica);
        let at = entries[2].head();
        let late = self::entries(at, 5, 1);
        for message in [
            FromPrimary::Heartbeat { epoch: Epoch(4), commit: Index(3), stamp: STAMP },
            FromPrimary::Entries { epoch: Epoch(4), entries: late, commit: Index(4), stamp: STAMP },
            FromPrimary::Welcome { epoch: Epoch(4), plan: Plan::Log, at },
        ] {
            replica.handle(message);
            assert_eq!(replica.take_effects(), [Effect::Leave]);
        }
        assert_eq!((replica.head(), replica.commit()), (at, Index::ZERO));
    }

    #[test]
    fn gap_or_foreign_entry_is_not_appended() {
        let (mut replica, entries) = streaming(1, 0);
        sync(&mut replica);
        let beyond = self::entries(entries[2].head(), 1, 2).split_off(1);
        let foreign = self::entries(entries[1].head(), 1, 1);
        for entries in [beyond, foreign] {
            let epoch = Epoch(1);
            let commit = Index::ZERO;
            replica.handle(FromPrimary::Entries { epoch, entries, commit, stamp: STAMP });
            assert_eq!(replica.take_effects(), [Effect::Leave]);
        }
    }

    #[test]
    fn promise_fences_immediately_and_replies_once_durable() {
        let (mut replica, entries) = streaming(5, 0);
        replica.take_effects();
        assert_eq!(replica.promise(Epoch(5)), Err(Epoch(5)));
        assert_eq!(replica.promise(Epoch(7)), Ok(()));
        let head = entries[2].head();
        let late = self::entries(head, 5, 1);
        let epoch = Epoch(5);
        let commit = Index(4);
        replica.handle(FromPrimary::Entries { epoch, entries: late, commit, stamp: STAMP });
        assert_eq!((replica.head(), replica.confirmed()), (head, None));
        let word = PromiseReply { last: head.position, is_filling: true };
        let promised = Effect::Promised { epoch: Epoch(7), word };
        assert!(!replica.take_effects().contains(&promised));
        assert!(sync(&mut replica).contains(&promised));
        assert_eq!(replica.promise(Epoch(7)), Err(Epoch(7)), "an epoch is promised only once");
    }

    /// The replica has entries 1 to 3. The primary had 9 when the replica connected.
    #[test]
    fn catch_up_completes_at_primary_index_of_connection_time() {
        let (mut replica, entries) = streaming(1, 3);
        assert!(!sync(&mut replica).contains(&Effect::Filled));
        let more = self::entries(entries[2].head(), 1, 6);
        let stamp = Stamp { last: Index(50), now_ms: 0 };
        let epoch = Epoch(1);
        let commit = Index(9);
        replica.handle(FromPrimary::Entries { epoch, entries: more, commit, stamp });
        assert!(replica.promise_reply().is_filling, "they are not on the disk yet");
        assert!(sync(&mut replica).contains(&Effect::Filled));
        assert!(!replica.promise_reply().is_filling);
        assert!(replica.would_lack(Index(8)) && !replica.would_lack(Index(9)));
    }

    #[test]
    fn reconnect_resets_catch_up_target() {
        let (mut replica, entries) = streaming(1, 3);
        sync(&mut replica);
        let _ = replica.hello();
        let epoch = Epoch(2);
        let at = entries[2].head();
        replica.handle(FromPrimary::Welcome { epoch, plan: Plan::Log, at });
        let heartbeat = |last| {
            let stamp = Stamp { last: Index(last), now_ms: 0 };
            FromPrimary::Heartbeat { epoch, commit: Index(3), stamp }
        };
        replica.handle(heartbeat(4));
        assert!(replica.promise_reply().is_filling);
        let _ = replica.hello();
        replica.handle(FromPrimary::Welcome { epoch, plan: Plan::Log, at });
        replica.handle(heartbeat(3));
        assert!(!replica.promise_reply().is_filling);
    }

    #[test]
    fn grant_is_void_after_newer_promise() {
        let (mut replica, _) = streaming(5, 0);
        replica.promise(Epoch(6)).unwrap();
        sync(&mut replica);
        let candidacy = Candidacy::new(Epoch(6), replica.promise_reply(), 0);
        let Verdict::Won(grant) = candidacy.verdict() else { panic!("a single member wins") };
        assert!(replica.may_lead(&grant));
        replica.promise(Epoch(7)).unwrap();
        sync(&mut replica);
        assert!(!replica.may_lead(&grant));
    }

    #[test]
    fn replica_halts_instead_of_dropping_committed_entries() {
        for (plan, commit, halts) in [
            (Plan::TruncateTo(Index(1)), 2, true),
            (Plan::TruncateTo(Index(2)), 2, false),
            (Plan::Snapshot, 2, true),
        ] {
            let (mut replica, entries) = streaming(1, commit);
            sync(&mut replica);
            let common = if halts { 0 } else { 1 };
            let _ = replica.hello();
            let at = entries[common].head();
            replica.handle(FromPrimary::Welcome { epoch: Epoch(2), plan, at });
            assert_eq!(replica.halted().is_some(), halts, "{plan:?}");
            let truncated =
                replica.take_effects().iter().any(|item| matches!(item, Effect::Truncate { .. }));
            assert_eq!(truncated, !halts, "{plan:?}");
        }
    }
}
