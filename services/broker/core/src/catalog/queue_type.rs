//! Protects the type of an SQS queue, FIFO or standard, against changes through the native API.
//!
//! SQS clients take a queue's type from its name and assume that it never changes. The check runs
//! before a change is proposed, against the version of the queue that the change is conditional on.
//! It is not part of the catalog's state machine, which must replay existing logs with the same
//! results.

use messaging::config::QueueConfig;
use messaging::ids::Name;

use crate::error::QueueTypeError;

/// The suffix of the names of SQS FIFO queues.
pub const FIFO_SUFFIX: &str = ".fifo";
/// The minimum deduplication interval of an SQS FIFO queue.
const MIN_DEDUP_WINDOW_MS: u64 = 300_000;

/// Checks that `new` keeps the guarantees that SQS clients have under `old`.
pub(super) fn check_queue_type(
    name: &Name,
    old: &QueueConfig,
    new: &QueueConfig,
) -> Result<(), QueueTypeError> {
    let has_fifo_name = name.as_str().ends_with(FIFO_SUFFIX);
    if has_fifo_name && old.fifo {
        if !new.fifo {
            return Err(QueueTypeError::Ordering(name.clone()));
        }
        // A queue that already has a shorter window may keep it.
        if new.dedup_window_ms < old.dedup_window_ms.min(MIN_DEDUP_WINDOW_MS) {
            return Err(QueueTypeError::Deduplication(name.clone()));
        }
    }
    // Only `CreateQueue` sets `drop_expired`, and no later change clears it.
    let created_by_sqs = old.drop_expired;
    if created_by_sqs && !has_fifo_name && !old.fifo && new.fifo {
        return Err(QueueTypeError::Standard(name.clone()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(fifo: bool, dedup_window_ms: u64) -> QueueConfig {
        QueueConfig { fifo, dedup_window_ms, drop_expired: true, ..QueueConfig::default() }
    }

    #[test]
    fn dedup_window_can_shrink_only_to_five_minutes() {
        let name: Name = "q.fifo".parse().unwrap();
        let check = |old, new| check_queue_type(&name, &config(true, old), &config(true, new));
        assert_eq!(check(3_600_000, 300_000), Ok(()));
        assert_eq!(check(10_000, 10_000), Ok(()));
        assert_eq!(check(300_000, 299_999), Err(QueueTypeError::Deduplication(name.clone())));
        assert_eq!(check(10_000, 0), Err(QueueTypeError::Deduplication(name.clone())));
    }

    #[test]
    fn queue_whose_type_contradicts_its_name_can_be_repaired() {
        for (name, fifo) in [("q.fifo", true), ("q", false)] {
            let old = config(!fifo, 300_000);
            let new = config(fifo, 300_000);
            assert_eq!(check_queue_type(&name.parse().unwrap(), &old, &new), Ok(()), "{name}");
        }
    }
}
