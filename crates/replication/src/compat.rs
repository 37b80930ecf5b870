//! Deprecated names, kept for source compatibility. Each is re-exported at its released path.

use crate::consistency::LagClock;
use crate::discarded::is_discarded;
use crate::handshake::Join;
use crate::promotion::{PromiseReply, QuorumGrant, recover_epoch};
use crate::slots::{GroupTag, HandoverState, Migration, MigrationStep, SlotSet, Table};
use crate::{Epoch, Epochs, Hash, Head, Index, Position, Primary, Recovered, Replica, Ticket};

#[deprecated(note = "use `divergence`")]
#[doc(hidden)]
pub mod comparison {
    pub use crate::divergence::Finding;
    use crate::divergence::{DigestReport, assess};

    #[deprecated(note = "use `DigestReport`")]
    #[doc(hidden)]
    pub type Testimony = DigestReport;

    #[deprecated(note = "use `assess`")]
    #[doc(hidden)]
    #[must_use]
    pub fn judge(
        own: DigestReport,
        is_member: bool,
        others: &[DigestReport],
        members: usize,
    ) -> Finding {
        assess(own, is_member, others, members)
    }
}

impl Primary {
    #[deprecated(note = "use `confirm_leadership`")]
    #[doc(hidden)]
    pub fn ask(&mut self, ticket: Ticket) {
        self.confirm_leadership(ticket);
    }

    #[deprecated(note = "use `leadership_round`")]
    #[doc(hidden)]
    #[must_use]
    pub const fn question(&self) -> u64 {
        self.leadership_round()
    }

    #[deprecated(note = "use `roll_back`")]
    #[doc(hidden)]
    pub fn take_back(&mut self, last: Head) -> Vec<Ticket> {
        self.roll_back(last)
    }

    /// Former form of [`Replica::from_primary`]. `me` holds the group name and the member name.
    #[deprecated(note = "use `Replica::from_primary`, which takes the names separately")]
    #[doc(hidden)]
    #[must_use]
    pub fn demote(self, me: (String, String), birth: Option<Hash>, base: Index) -> Replica {
        let (group, member) = me;
        Replica::from_primary(self, group, member, birth, base)
    }
}

impl Replica {
    /// Former form of [`Self::recover`]. `me` holds the group name and the member name.
    #[deprecated(note = "use `recover`, which takes the names separately")]
    #[doc(hidden)]
    #[must_use]
    pub fn new(
        me: (String, String),
        recovered: Recovered,
        birth: Option<Hash>,
        base: Index,
    ) -> Self {
        let (group, member) = me;
        Self::recover(group, member, recovered, birth, base)
    }

    #[deprecated(note = "use `promise_reply`")]
    #[doc(hidden)]
    #[must_use]
    pub fn word(&self) -> PromiseReply {
        self.promise_reply()
    }

    #[deprecated(note = "use `set_base`")]
    #[doc(hidden)]
    pub fn knows_from(&mut self, base: Index) {
        self.set_base(base);
    }
}

impl Join {
    #[deprecated(note = "use `replica_hash`")]
    #[doc(hidden)]
    #[must_use]
    pub fn told(&self, index: Index) -> Option<Hash> {
        self.replica_hash(index)
    }
}

impl LagClock {
    #[deprecated(note = "use `observe_clock`")]
    #[doc(hidden)]
    pub fn told(&mut self, primary_ms: u64, now_ms: u64) {
        self.observe_clock(primary_ms, now_ms);
    }
}

impl SlotSet {
    #[deprecated(note = "use `union`")]
    #[doc(hidden)]
    #[must_use]
    pub fn and(&self, other: &Self) -> Self {
        self.union(other)
    }

    #[deprecated(note = "use `intersection`")]
    #[doc(hidden)]
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        self.intersection(other)
    }
}

impl Table {
    #[deprecated(note = "use `bootstrap`")]
    #[doc(hidden)]
    #[must_use]
    pub fn found(me: &str, others: &[Self]) -> Self {
        Self::bootstrap(me, others)
    }

    #[deprecated(note = "use `cancel_arrivals`")]
    #[doc(hidden)]
    #[must_use]
    pub fn refuse(&self) -> Self {
        self.cancel_arrivals()
    }

    #[deprecated(note = "use `handover_state`")]
    #[doc(hidden)]
    #[must_use]
    pub fn fate(&self, to: &str, slots: &SlotSet, theirs: &Self) -> HandoverState {
        self.handover_state(to, slots, theirs)
    }
}

#[deprecated(note = "use `is_discarded`")]
#[doc(hidden)]
#[must_use]
pub fn given_up(position: Position, epochs: &Epochs, at: Index) -> bool {
    is_discarded(position, epochs, at)
}

#[deprecated(note = "use `PromiseReply`")]
#[doc(hidden)]
pub type Word = PromiseReply;

#[deprecated(note = "use `QuorumGrant`")]
#[doc(hidden)]
pub type Mandate = QuorumGrant;

#[deprecated(note = "use `recover_epoch`")]
#[doc(hidden)]
#[must_use]
pub fn recall(others: usize, epochs: &[Epoch]) -> Option<Epoch> {
    recover_epoch(others, epochs)
}

#[deprecated(note = "use `Migration`")]
#[doc(hidden)]
pub type Course = Migration;

#[deprecated(note = "use `GroupTag`")]
#[doc(hidden)]
pub type Mark = GroupTag;

#[deprecated(note = "use `MigrationStep`")]
#[doc(hidden)]
pub type Next = MigrationStep;

#[deprecated(note = "use `HandoverState`")]
#[doc(hidden)]
pub type Fate = HandoverState;
