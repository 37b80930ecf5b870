//! Deprecated names, kept for source compatibility.

use crate::{Entry, HardState, Membership, Raft, Restored};

impl Raft {
    #[deprecated(note = "use `expedite_election`")]
    pub fn hurry(&mut self, first: bool) {
        self.expedite_election(first);
    }
}

impl Restored {
    #[deprecated(note = "use `bootstrap_records`")]
    #[must_use]
    pub fn founding(members: &Membership) -> (HardState, Entry) {
        Self::bootstrap_records(members)
    }

    #[deprecated(note = "use `bootstrapped`")]
    #[must_use]
    pub fn founded(members: Membership) -> Self {
        Self::bootstrapped(members)
    }
}
