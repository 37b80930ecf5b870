//! Deprecated names, kept for source compatibility. Those of the checkers are at the foot of their
//! modules.

use crate::history::{Call, History, Operation};

#[deprecated(note = "use `fuzz`")]
pub mod anything {
    pub use crate::fuzz::*;
}

impl<O, R> Operation<O, R> {
    #[deprecated(note = "use `result`")]
    #[must_use]
    pub fn answer(&self) -> Option<&R> {
        self.result()
    }
}

impl<O, R> History<O, R> {
    #[deprecated(note = "use `set_revision`")]
    pub fn place(&mut self, call: Call, at: u64) {
        self.set_revision(call, at);
    }
}
