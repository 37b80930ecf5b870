//! Deprecated names, kept for source compatibility.

use crate::{Entry, HardState, Membership, Raft, Restored};

impl Raft {
    /// Former name of [`Self::expedite_election`].
    #[deprecated(note = "use `expedite_election`")]
    pub fn hurry(&mut self, first: bool) {
        self.expedite_election(first);
    }
}

impl Restored {
    /// Former name of [`Self::bootstrap_records`].
    #[deprecated(note = "use `bootstrap_records`")]
    #[must_use]
    pub fn founding(members: &Membership) -> (HardState, Entry) {
        Self::bootstrap_records(members)
    }

    /// Former name of [`Self::bootstrapped`].
    #[deprecated(note = "use `bootstrapped`")]
    #[must_use]
    pub fn founded(members: Membership) -> Self {
        Self::bootstrapped(members)
    }
}
