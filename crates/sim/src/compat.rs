//! Deprecated names, kept for source compatibility. Those of the checkers are at the foot of their
//! modules.

use crate::history::{Call, History, Operation};

/// Former name of [`fuzz`](crate::fuzz).
#[deprecated(note = "use `fuzz`")]
pub mod anything {
    pub use crate::fuzz::*;
}

impl<O, R> Operation<O, R> {
    /// Former name of [`Self::result`].
    #[deprecated(note = "use `result`")]
    #[must_use]
    pub fn answer(&self) -> Option<&R> {
        self.result()
    }
}

impl<O, R> History<O, R> {
    /// Former name of [`Self::set_revision`].
    #[deprecated(note = "use `set_revision`")]
    pub fn place(&mut self, call: Call, at: u64) {
        self.set_revision(call, at);
    }
}
