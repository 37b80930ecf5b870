//! Limits relocation and cleaning on a full disk, where the copies take the space that is reserved for acks.

use messaging::relocation::DiskSpace;

/// The bytes that a broker copies on a full disk before the log must have shrunk.
const MAX_BYTES: u64 = 8 << 20;

/// The bytes that were copied since the disk filled up or the log last shrank.
#[derive(Debug, Default)]
pub(super) struct FullDiskBudget {
    copied_bytes: u64,
    /// The size of the log at the previous step.
    log_bytes: u64,
}

impl FullDiskBudget {
    pub(super) fn count(&mut self, copied_bytes: u64) {
        self.copied_bytes += copied_bytes;
    }

    /// Returns the bytes that may still be copied, or `None` if the disk is not full.
    pub(super) fn allowance(&mut self, is_full: bool, log_bytes: u64) -> Option<u64> {
        if !is_full || log_bytes < self.log_bytes {
            self.copied_bytes = 0;
        }
        self.log_bytes = log_bytes;
        is_full.then(|| MAX_BYTES.saturating_sub(self.copied_bytes))
    }

    /// Returns `None` if the disk is full and the copies so far have freed nothing.
    pub(super) fn disk_space(&mut self, is_full: bool, log_bytes: u64) -> Option<DiskSpace> {
        match self.allowance(is_full, log_bytes) {
            None => Some(DiskSpace::Available),
            Some(0) => None,
            Some(_) => Some(DiskSpace::Full),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_disk_stops_copies_until_log_shrinks() {
        let mut budget = FullDiskBudget::default();
        assert_eq!(budget.disk_space(true, 100), Some(DiskSpace::Full));
        budget.count(MAX_BYTES);
        assert_eq!(budget.disk_space(true, 100), None);
        assert_eq!(budget.disk_space(true, 99), Some(DiskSpace::Full));
        budget.count(MAX_BYTES);
        assert_eq!(budget.disk_space(false, 99), Some(DiskSpace::Available));
    }
}
