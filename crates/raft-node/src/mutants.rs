//! Injected bugs for mutation testing: `cargo test -p raft-node --features mutants --test it
//! mutants`.
//!
//! Without the feature, `is` is a constant `false`.

/// An injected bug. The switch is process-wide, because groups run on many threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
#[repr(u8)]
pub enum Mutant {
    /// A snapshot is acknowledged before its retained entries have been backfilled.
    TicketBeforeFilled = 1,
    /// A replica that restarts during a backfill considers itself complete.
    ResumedAsWhole = 2,
}

#[cfg(feature = "mutants")]
mod switch {
    use std::sync::atomic::{AtomicU8, Ordering};

    use super::Mutant;

    static ACTIVE: AtomicU8 = AtomicU8::new(0);

    /// Enables a mutant in this process, or disables it with `None`.
    pub fn plant(mutant: Option<Mutant>) {
        ACTIVE.store(mutant.map_or(0, |mutant| mutant as u8), Ordering::SeqCst);
    }

    pub(crate) fn is(mutant: Mutant) -> bool {
        ACTIVE.load(Ordering::SeqCst) == mutant as u8
    }
}

#[cfg(feature = "mutants")]
pub(crate) use switch::is;
#[cfg(feature = "mutants")]
pub use switch::plant;

#[cfg(not(feature = "mutants"))]
pub(crate) const fn is(_: Mutant) -> bool {
    false
}
