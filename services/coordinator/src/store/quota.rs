//! The storage quota.
//!
//! Every command carries the quota in its stamp, so all members reject the same commands. Deletes,
//! compactions and lease revocations are never rejected, because they reclaim space.

use super::command::AlarmKind;
use super::lease::GrantError;
use super::mvcc::record_cost;
use super::txn::{Op, Put, TxnError};
use super::wait_queue::EnqueueError;
use super::{Reply, Store};

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the store is full: {used} of {quota} bytes used; raise `quota_bytes`, or delete unneeded keys \
     and compact the history with POST /v1/compact"
)]
/// The error for a write that would exceed the quota. All fields are in bytes.
pub struct NoSpace {
    pub used: u64,
    pub quota: u64,
    /// The size of the rejected write.
    pub wanted: u64,
}

impl Store {
    /// Returns the replicated count of quota usage, in bytes.
    #[must_use]
    pub fn used_bytes(&self) -> u64 {
        self.mvcc.bytes + self.leases.cost() + self.timers.cost()
    }

    pub(super) fn check_space(&self, more: u64, quota: u64) -> Result<(), NoSpace> {
        let used = self.used_bytes();
        if self.has_alarm(AlarmKind::NoSpace) || used.saturating_add(more) > quota {
            return Err(NoSpace { used, quota, wanted: more });
        }
        Ok(())
    }

    /// Returns true if the NOSPACE alarm is active, or if the last rejected write still would not
    /// fit. The latter condition clears itself once enough space is reclaimed.
    #[must_use]
    pub fn is_out_of_space(&self) -> bool {
        self.rejected_bytes.is_some() || self.has_alarm(AlarmKind::NoSpace)
    }

    /// Updates the out-of-space state after a command that may have reclaimed space, or whose write
    /// of `rejected` bytes did not fit.
    pub(super) fn update_space_state(&mut self, rejected: Option<u64>, quota: u64) {
        let fits = |bytes: &u64| self.used_bytes().saturating_add(*bytes) <= quota;
        let bytes = rejected.or(self.rejected_bytes);
        self.rejected_bytes = bytes.filter(|bytes| !fits(bytes));
    }
}

impl Reply {
    /// The error of a command that was rejected for lack of quota.
    pub(crate) const fn no_space_mut(&mut self) -> Option<&mut NoSpace> {
        match self {
            Self::Txn(Err(TxnError::NoSpace(rejected)))
            | Self::Grant(Err(GrantError::NoSpace(rejected)))
            | Self::Register(Err(GrantError::NoSpace(rejected)))
            | Self::Enqueue(Err(EnqueueError::Grant(GrantError::NoSpace(rejected)))) => {
                Some(rejected)
            }
            _ => None,
        }
    }
}

/// Returns the quota charge for the puts among `ops`, or `None` if there are none.
pub(super) fn put_cost<'a>(ops: impl Iterator<Item = &'a Op>) -> Option<u64> {
    ops.filter_map(|op| match op {
        Op::Put(Put { key, value, .. }) => {
            Some(record_cost(key.len(), value.as_ref().map_or(0, bytes::Bytes::len)))
        }
        Op::Range(_) | Op::Delete(_) | Op::Txn(_) => None,
    })
    .fold(None, |sum, cost| Some(sum.unwrap_or(0) + cost))
}

#[cfg(test)]
mod tests {
    use super::super::ids::{KeyRange, LeaseId, Revision};
    use super::super::txn::{Delete, Txn};
    use super::super::{Command, Stamp};
    use super::*;

    const STAMP: Stamp = Stamp { now_ms: 0, quota_bytes: 2000 };

    fn put(store: &mut Store, key: &'static str, len: usize) -> Reply {
        let value = Some(vec![0; len].into());
        let put = Put { key: key.into(), value, lease: Some(LeaseId::NONE), previous: false };
        store.apply(STAMP, Command::Txn(Txn::always(Op::Put(put))))
    }

    #[test]
    fn out_of_space_lasts_until_rejected_write_would_fit() {
        let mut store = Store::default();
        put(&mut store, "a", 1000);
        assert!(!store.is_out_of_space());
        let rejected = put(&mut store, "b", 1000);
        assert!(matches!(rejected, Reply::Txn(Err(TxnError::NoSpace(_)))));
        assert!(store.is_out_of_space());
        // One oversized write must not make the store read-only for smaller ones.
        assert!(matches!(put(&mut store, "c", 1), Reply::Txn(Ok(_))));
        assert!(store.is_out_of_space());
        let delete = Delete { range: KeyRange::One("a".into()), previous: false };
        store.apply(STAMP, Command::Txn(Txn::always(Op::Delete(delete))));
        assert!(store.is_out_of_space(), "history still holds it");
        store.apply(STAMP, Command::Compact { revision: Revision(4) });
        assert!(!store.is_out_of_space());
        assert!(matches!(put(&mut store, "b", 1000), Reply::Txn(Ok(_))));
    }
}
