//! Charges the key map and the buffers of a pass to the broker's memory budget.
//!
//! A pass may overdraw the budget, as a read from the disk does. Producers could otherwise keep the
//! cleaner from running until the disk is full.

use chassis::budget::Charge;
use messaging::cleaner::{Pass, PassOptions, Step};

use crate::error::LogError;

/// The budget divided by this is the maximum size of a key map.
const BUDGET_DIVISOR: u64 = 7;
/// Maximum number of waits for one charge, of 2 s each. Giving up discards the key map.
const MAX_WAITS: u32 = 5;

/// Returns the number of keys that a pass may map in a broker with this budget.
pub(super) fn affordable_keys(budget_bytes: u64) -> usize {
    PassOptions::max_keys_within(budget_bytes / BUDGET_DIVISOR)
}

/// A pass with its share of the budget. They move together, because a blocking thread can outlive the job.
pub(super) struct ChargedPass {
    pub(super) pass: Pass,
    charge: Charge,
}

impl ChargedPass {
    pub(super) const fn new(pass: Pass, charge: Charge) -> Self {
        Self { pass, charge }
    }

    /// Sets the charge to the memory of the key map and of `step`.
    pub(super) async fn charge_for(&mut self, step: &Step) -> Result<(), LogError> {
        let bytes = self.pass.map_bytes() + step.peak_bytes();
        for _ in 0..MAX_WAITS {
            if self.charge.wait_for(bytes).await.is_ok() {
                return Ok(());
            }
        }
        Err(LogError::Overloaded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_map_shrinks_with_budget() {
        assert_eq!(affordable_keys(256 << 20), 1_835_008);
        assert_eq!(affordable_keys(64 << 20), 458_752);
    }
}
