//! A member that follows the primary.

use crate::ack::Confirmed;
use crate::catch_up::Filling;
use crate::counters::{Counters, Tokens};
use crate::handshake::{Hello, Plan, Refusal};
use crate::mutants::{self, Mutant};
use crate::promotion::{Mandate, Word};
use crate::wire::FromPrimary;
use crate::{
    Effect, Entry, Epoch, Epochs, Fault, Hash, Head, Index, IoToken, MemberId, Position, Primary,
    Recovered,
};

/// Who this replica is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Identity {
    group: String,
    member: String,
}

/// The state machine of a replica: see the crate's note for how to drive it.
#[derive(Debug)]
pub struct Replica {
    me: Identity,
    birth: Option<Hash>,
    /// The highest epoch seen: lower ones are refused.
    epoch: Epoch,
    head: Head,
    base: Index,
    durable: Index,
    commit: Index,
    /// The primary's commit index: ours is that, as far as our disk goes.
    primary_commit: Index,
    /// Whether our head is on the history of the primary that we are connected to.
    agreed: bool,
    filling: Filling,
    epochs: Epochs,
    tokens: Tokens,
    /// The newest promise, until it is durable.
    promise: Option<(IoToken, Effect)>,
    /// Connections that this node counted as a primary.
    sessions: u64,
    halted: Option<Fault>,
    effects: Vec<Effect>,
}

impl Replica {
    /// A replica with what it found on its disk. `birth` is the hash of its history's first
    /// entry, `base` the oldest index whose hash it knows.
    #[must_use]
    pub fn new(
        (group, member): (String, String),
        recovered: Recovered,
        birth: Option<Hash>,
        base: Index,
    ) -> Self {
        let Recovered { epoch, head, commit, epochs, is_filling } = recovered;
        Self {
            me: Identity { group, member },
            birth,
            epoch: epoch.max(head.position.epoch),
            head,
            base,
            durable: head.index(),
            commit,
            primary_commit: commit,
            agreed: false,
            filling: Filling::of(is_filling),
            epochs,
            tokens: Tokens::default(),
            promise: None,
            sessions: 0,
            halted: None,
            effects: Vec::new(),
        }
    }

    /// This, with what the primary that it was has still under way.
    pub(crate) fn after_leading(
        self,
        durable: Index,
        Counters { tokens, sessions }: Counters,
        effects: Vec<Effect>,
    ) -> Self {
        Self { durable, tokens, sessions, effects, ..self }
    }

    /// Promises to follow no epoch before `epoch`. Answered by [`Effect::Promised`] once it is
    /// durable; never for an epoch that is not newer than every one seen, which is returned.
    pub fn promise(&mut self, epoch: Epoch) -> Result<(), Epoch> {
        let again = epoch == self.epoch && mutants::is(Mutant::PromisesTwice);
        if epoch <= self.epoch && !again {
            return Err(self.epoch);
        }
        self.epoch = epoch;
        self.agreed = false;
        let token = self.tokens.next(self.head.index());
        self.promise = Some((token, Effect::Promised { epoch, word: self.word() }));
        self.effects.extend([Effect::Leave, Effect::KeepEpoch { token, epoch }]);
        if mutants::is(Mutant::PromiseTooEarly) {
            self.effects.extend(self.promise.take().map(|(_, promised)| promised));
        }
        Ok(())
    }

    /// Whether [`Self::promote`] may be called: not if a newer epoch was seen meanwhile.
    #[must_use]
    pub fn may_lead(&self, mandate: &Mandate) -> bool {
        let newest = self.epoch == mandate.epoch() || mutants::is(Mutant::OldMandatesCount);
        self.halted.is_none() && newest && self.promise.is_none()
    }

    /// Becomes the primary of the epoch that a majority has promised to follow it in.
    ///
    /// # Panics
    ///
    /// Unless [`Self::may_lead`].
    #[must_use]
    pub fn promote(
        self,
        mandate: &Mandate,
        replicas: impl IntoIterator<Item = MemberId>,
        nonce: u128,
    ) -> Primary {
        assert!(self.may_lead(mandate), "an epoch newer than {} has started", mandate.epoch());
        self.into_primary(replicas, nonce)
    }

    /// Becomes the primary without an election, as in `static` mode, in an epoch that is newer than
    /// `after` and than every epoch that this node has seen.
    ///
    /// # Panics
    ///
    /// If part of the log is not durable yet.
    #[must_use]
    pub fn appoint(
        self,
        after: Epoch,
        replicas: impl IntoIterator<Item = MemberId>,
        nonce: u128,
    ) -> Primary {
        Self { epoch: self.epoch.max(after).next(), ..self }.into_primary(replicas, nonce)
    }

    fn into_primary(self, replicas: impl IntoIterator<Item = MemberId>, nonce: u128) -> Primary {
        assert_eq!(self.durable, self.head.index(), "the log is durable before an epoch starts");
        let Self { epoch, head, commit, epochs, tokens, sessions, filling, .. } = self;
        let is_filling = !filling.is_over();
        let recovered = Recovered { epoch, head, commit, epochs, is_filling };
        Primary::begin(replicas, recovered, nonce, Counters { tokens, sessions })
    }

    /// What to say to a member that may be the primary. Begins a new connection.
    pub fn hello(&mut self) -> Hello {
        self.agreed = false;
        self.filling.joins();
        Hello {
            group: self.me.group.clone(),
            member: self.me.member.clone(),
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

    /// Takes what the primary says, in the order in which it was sent.
    pub fn handle(&mut self, message: FromPrimary) {
        if self.halted.is_some() {
            return self.effects.push(Effect::Leave);
        }
        match message {
            FromPrimary::Refused(refusal) => self.handle_refused(&refusal),
            FromPrimary::Welcome { epoch, plan, at } => self.handle_welcome(epoch, plan, at),
            FromPrimary::Entries { epoch, entries, commit, stamp } => {
                if self.follows(epoch) {
                    self.filling.told(stamp.last);
                    self.handle_entries(epoch, entries, commit);
                }
            }
            FromPrimary::Heartbeat { epoch, commit, stamp } => {
                if self.follows(epoch) {
                    self.filling.told(stamp.last);
                    self.look_whether_filled();
                    self.take_commit(commit);
                }
            }
            FromPrimary::Question { epoch, round } => {
                if self.follows(epoch) {
                    self.effects.push(Effect::Follows { round });
                }
            }
            // Answered by the caller, who has the log and the engine.
            FromPrimary::Compare { .. }
            | FromPrimary::Records { .. }
            | FromPrimary::SnapshotEnd { .. }
            | FromPrimary::Relayed { .. } => (),
        }
    }

    fn handle_refused(&mut self, refusal: &Refusal) {
        match refusal {
            Refusal::ForeignHistory => self.halt(Fault::ForeignHistory),
            Refusal::NotPrimary
            | Refusal::OtherGroup { .. }
            | Refusal::UnknownMember { .. }
            | Refusal::StalePrimary { .. } => self.effects.push(Effect::Leave),
        }
    }

    /// Whether entries and heartbeats of this epoch count. A paused primary cannot fence itself,
    /// so whoever receives from it must.
    fn follows(&mut self, epoch: Epoch) -> bool {
        let follows = self.agreed && epoch == self.epoch;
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
            // Before any entry of the epoch, so also before any confirmation in it.
            let token = self.tokens.next(self.head.index());
            self.effects.push(Effect::KeepEpoch { token, epoch });
        }
        let forgets = mutants::is(Mutant::TruncatesCommitted);
        match plan {
            Plan::Log => self.agree(),
            Plan::TruncateTo(common) if common < self.commit && !forgets => {
                self.halt(Fault::WouldLoseCommitted { common, commit: self.commit });
            }
            Plan::TruncateTo(_) => {
                self.truncate(at);
                self.agree();
            }
            Plan::Snapshot if at.index() < self.commit => {
                self.halt(Fault::WouldLoseCommitted { common: at.index(), commit: self.commit });
            }
            Plan::Snapshot => self.effects.push(Effect::Install { at }),
        }
    }

    fn agree(&mut self) {
        self.agreed = true;
        self.effects.push(Effect::Report);
    }

    fn truncate(&mut self, last: Head) {
        self.head = last;
        self.durable = self.durable.min(last.index());
        self.epochs.truncate(last.index());
        // Writes on their way reach beyond `last` no more.
        self.tokens.clamp(last.index());
        let token = self.tokens.next(last.index());
        self.effects.push(Effect::Truncate { token, last });
    }

    fn handle_entries(&mut self, epoch: Epoch, entries: Vec<Entry>, commit: Index) {
        let mut head = self.head;
        for entry in &entries {
            if !entry.follows(&head) || epoch < entry.position.epoch {
                // A gap or a broken chain: join anew, and let the handshake find out.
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
        self.take_commit(commit);
    }

    fn take_commit(&mut self, commit: Index) {
        self.primary_commit = self.primary_commit.max(commit);
        let beyond = mutants::is(Mutant::CommitBeyondDisk);
        let own = if beyond { self.head.index() } else { self.durable };
        let commit = self.primary_commit.min(own);
        if self.agreed && self.commit < commit {
            self.commit = commit;
            self.effects.push(Effect::Commit { through: commit });
        }
    }

    /// The log has made this durable, and everything before it.
    pub fn persisted(&mut self, token: IoToken) {
        if let Some(durable) = self.tokens.durable(token)
            && self.durable < durable
        {
            self.durable = durable;
            if self.agreed {
                self.effects.push(Effect::Report);
            }
            self.look_whether_filled();
            self.take_commit(self.primary_commit);
        }
        if let Some((_, promised)) = self.promise.take_if(|(promise, _)| *promise <= token) {
            self.effects.push(promised);
        }
    }

    fn look_whether_filled(&mut self) {
        if self.agreed && self.filling.reached(self.durable) {
            self.effects.push(Effect::Filled);
        }
    }

    /// Whether this log, if it began anew after `at`, would lack what it may have confirmed. To be kept on
    /// disk with the new beginning.
    #[must_use]
    pub fn would_lack(&self, at: Index) -> bool {
        !self.filling.is_over() || at < self.durable
    }

    /// The snapshot is installed, durable, and the log begins anew after it.
    pub fn installed(&mut self, at: Head, birth: Option<Hash>, epochs: Epochs) {
        self.filling = Filling::of(self.would_lack(at.index()));
        self.head = at;
        self.base = at.index();
        self.birth = birth;
        self.epochs = epochs;
        self.durable = at.index();
        self.tokens = self.tokens.emptied();
        self.commit = self.commit.max(at.index());
        self.primary_commit = self.primary_commit.max(at.index());
        self.agree();
        self.effects.push(Effect::Commit { through: self.commit });
    }

    /// The oldest index whose hash is known by now. To be said before [`Self::hello`]: it changes with
    /// the log, and with what the engine has, whose own entry may be gone.
    pub fn knows_from(&mut self, base: Index) {
        self.base = base;
    }

    /// Stops following anybody until the process starts again.
    fn halt(&mut self, fault: Fault) {
        self.agreed = false;
        self.halted = Some(fault.clone());
        self.effects.push(Effect::Halt(fault));
    }

    /// What to do now, in order.
    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// What the primary may count on, if our log is known to be its.
    #[must_use]
    pub fn confirmed(&self) -> Option<Confirmed> {
        let received = self.head.index();
        let early = mutants::is(Mutant::ConfirmsTooEarly);
        let durable = if early { received } else { self.durable };
        self.agreed.then_some(Confirmed { received, durable })
    }

    /// The highest epoch seen.
    #[must_use]
    pub const fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Where the log ends, durable or not.
    #[must_use]
    pub const fn head(&self) -> Head {
        self.head
    }

    /// What it says when it is asked who should lead.
    #[must_use]
    pub fn word(&self) -> Word {
        Word { last: self.head.position, is_filling: !self.filling.is_over() }
    }

    /// Up to where the log is durable.
    #[must_use]
    pub const fn durable(&self) -> Index {
        self.durable
    }

    /// What is known to be committed.
    #[must_use]
    pub const fn commit(&self) -> Index {
        self.commit
    }

    /// Where the epochs of the log begin.
    #[must_use]
    pub const fn epochs(&self) -> &Epochs {
        &self.epochs
    }

    /// Why it stopped, if it did.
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

    /// A replica that streams from a primary of this epoch and has three entries on disk.
    fn streaming(epoch: u64, commit: u64) -> (Replica, Vec<Entry>) {
        let head = Head::genesis("g");
        let (epochs, is_filling) = (Epochs::default(), true);
        let recovered =
            Recovered { epoch: Epoch(0), head, commit: Index::ZERO, epochs, is_filling };
        let mut replica = Replica::new(("g".into(), "r".into()), recovered, None, Index::ZERO);
        let _ = replica.hello();
        replica.handle(FromPrimary::Welcome { epoch: Epoch(epoch), plan: Plan::Log, at: head });
        let entries = entries(head, epoch, 3);
        let (epoch, commit) = (Epoch(epoch), Index(commit));
        let append = FromPrimary::Entries { epoch, entries: entries.clone(), commit, stamp: STAMP };
        replica.handle(append);
        (replica, entries)
    }

    fn sync(replica: &mut Replica) -> Vec<Effect> {
        replica.persisted(IoToken(u64::MAX));
        replica.take_effects()
    }

    #[test]
    fn it_confirms_as_durable_only_what_is() {
        let (mut replica, _) = streaming(1, 3);
        assert_eq!(
            replica.confirmed(),
            Some(Confirmed { received: Index(3), durable: Index::ZERO })
        );
        assert_eq!(replica.commit(), Index::ZERO, "committed elsewhere, not yet here");
        assert!(sync(&mut replica).contains(&Effect::Commit { through: Index(3) }));
        assert_eq!(replica.confirmed().map(|it| it.durable), Some(Index(3)));
    }

    #[test]
    fn the_epoch_is_kept_before_the_first_entry_of_it() {
        let (mut replica, _) = streaming(1, 0);
        let effects = replica.take_effects();
        let kept = effects.iter().position(|it| matches!(it, Effect::KeepEpoch { .. }));
        let appended = effects.iter().position(|it| matches!(it, Effect::Append { .. }));
        assert!(kept.is_some() && kept < appended, "{effects:?}");
    }

    #[test]
    fn an_older_primary_is_left() {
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
    fn a_gap_or_a_foreign_entry_is_not_appended() {
        let (mut replica, entries) = streaming(1, 0);
        sync(&mut replica);
        let beyond = self::entries(entries[2].head(), 1, 2).split_off(1);
        let foreign = self::entries(entries[1].head(), 1, 1);
        for entries in [beyond, foreign] {
            let (epoch, commit) = (Epoch(1), Index::ZERO);
            replica.handle(FromPrimary::Entries { epoch, entries, commit, stamp: STAMP });
            assert_eq!(replica.take_effects(), [Effect::Leave]);
        }
    }

    #[test]
    fn a_promise_ends_the_older_epoch_at_once_and_is_answered_when_it_is_durable() {
        let (mut replica, entries) = streaming(5, 0);
        replica.take_effects();
        assert_eq!(replica.promise(Epoch(5)), Err(Epoch(5)));
        assert_eq!(replica.promise(Epoch(7)), Ok(()));
        let head = entries[2].head();
        let late = self::entries(head, 5, 1);
        let (epoch, commit) = (Epoch(5), Index(4));
        replica.handle(FromPrimary::Entries { epoch, entries: late, commit, stamp: STAMP });
        assert_eq!((replica.head(), replica.confirmed()), (head, None));
        let word = Word { last: head.position, is_filling: true };
        let promised = Effect::Promised { epoch: Epoch(7), word };
        assert!(!replica.take_effects().contains(&promised));
        assert!(sync(&mut replica).contains(&promised));
        assert_eq!(replica.promise(Epoch(7)), Err(Epoch(7)), "once");
    }

    /// Entries 1 to 3 are there, and the primary had 9 when this one joined.
    #[test]
    fn a_new_disk_is_filled_once_it_has_what_the_primary_had() {
        let (mut replica, entries) = streaming(1, 3);
        assert!(!sync(&mut replica).contains(&Effect::Filled));
        let more = self::entries(entries[2].head(), 1, 6);
        let stamp = Stamp { last: Index(50), now_ms: 0 };
        let (epoch, commit) = (Epoch(1), Index(9));
        replica.handle(FromPrimary::Entries { epoch, entries: more, commit, stamp });
        assert!(replica.word().is_filling, "they are not on the disk yet");
        assert!(sync(&mut replica).contains(&Effect::Filled));
        assert!(!replica.word().is_filling);
        assert!(replica.would_lack(Index(8)) && !replica.would_lack(Index(9)));
    }

    #[test]
    fn another_primary_may_have_more() {
        let (mut replica, entries) = streaming(1, 3);
        sync(&mut replica);
        let _ = replica.hello();
        let (epoch, at) = (Epoch(2), entries[2].head());
        replica.handle(FromPrimary::Welcome { epoch, plan: Plan::Log, at });
        let heartbeat = |last| {
            let stamp = Stamp { last: Index(last), now_ms: 0 };
            FromPrimary::Heartbeat { epoch, commit: Index(3), stamp }
        };
        replica.handle(heartbeat(4));
        assert!(replica.word().is_filling);
        let _ = replica.hello();
        replica.handle(FromPrimary::Welcome { epoch, plan: Plan::Log, at });
        replica.handle(heartbeat(3));
        assert!(!replica.word().is_filling);
    }

    #[test]
    fn a_mandate_is_void_once_a_newer_epoch_was_promised() {
        let (mut replica, _) = streaming(5, 0);
        replica.promise(Epoch(6)).unwrap();
        sync(&mut replica);
        let candidacy = Candidacy::new(Epoch(6), replica.word(), 0);
        let Verdict::Won(mandate) = candidacy.verdict() else { panic!("alone it wins") };
        assert!(replica.may_lead(&mandate));
        replica.promise(Epoch(7)).unwrap();
        sync(&mut replica);
        assert!(!replica.may_lead(&mandate));
    }

    #[test]
    fn it_stops_rather_than_drop_what_is_committed() {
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
                replica.take_effects().iter().any(|it| matches!(it, Effect::Truncate { .. }));
            assert_eq!(truncated, !halts, "{plan:?}");
        }
    }
}
