//! Wait queues for locks and elections, with the key layout of etcd's `concurrency` package.
//!
//! A waiter for `name` is the key `name/<lease ID in hex>`. The waiter with the lowest create
//! revision holds the lock or leads the election, and that revision is its fencing token. A waiter
//! leaves the queue when its key is deleted, explicitly or with its lease.
//!
//! **Invariant:** each holder of a name has a higher fencing token than all earlier holders.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Store;
use super::ids::{KeyRange, LeaseId, Revision};
use super::lease::{GrantError, LeaseNotFound};
use super::mvcc::{Mvcc, Record, record_cost};
use super::quota::NoSpace;
use super::range::{RangeQuery, SortTarget};
use super::scan::RangeScan;

/// A request to join a wait queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enqueue {
    pub name: Bytes,
    /// The value of the waiter's key: the lock owner or the candidate's value.
    pub value: Bytes,
    /// The waiter's lease. With [`LeaseId::NONE`], the store grants one that is revoked with the
    /// waiter.
    pub lease: LeaseId,
    /// The TTL of a lease that the store grants.
    pub ttl_seconds: u64,
    /// If true and the lease already has a waiter, its value is replaced.
    pub replace: bool,
}

/// An entry in a wait queue.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waiter {
    pub key: Bytes,
    pub lease: LeaseId,
    /// The fencing token.
    pub token: Revision,
    /// The token for a new waiter, or the revision at which an existing one was found.
    pub revision: Revision,
    /// True if the waiter was at the head of the queue.
    pub first: bool,
}

/// The reason why a client could not join a wait queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EnqueueError {
    #[error(transparent)]
    LeaseNotFound(#[from] LeaseNotFound),
    #[error(transparent)]
    Grant(#[from] GrantError),
}

impl From<NoSpace> for EnqueueError {
    fn from(error: NoSpace) -> Self {
        Self::Grant(error.into())
    }
}

/// Returns the key range of all waiters for `name`.
#[must_use]
pub fn waiter_keys(name: &[u8]) -> KeyRange {
    KeyRange::prefix([name, b"/"].concat().into())
}

/// Returns the key of the waiter that `lease` has for `name`.
#[must_use]
pub fn waiter_key(name: &[u8], lease: LeaseId) -> Bytes {
    let sign = if lease.0 < 0 { "-" } else { "" };
    let id = format!("/{sign}{:x}", lease.0.unsigned_abs());
    [name, id.as_bytes()].concat().into()
}

impl Mvcc {
    /// Returns all waiters for `name`, starting with the holder.
    #[must_use]
    pub fn wait_queue(&self, name: &[u8]) -> Vec<Arc<Record>> {
        let mut waiters: Vec<_> = self.scan(&waiter_keys(name), None).cloned().collect();
        // Keys of one transaction share a revision; the stable sort leaves them in key order.
        waiters.sort_by_key(|record| record.create_revision);
        waiters
    }

    /// Like [`wait_queue`](Self::wait_queue), but reads one batch at a time.
    pub(crate) fn scan_wait_queue(&self, name: &[u8]) -> RangeScan {
        let query = RangeQuery { target: SortTarget::Create, ..RangeQuery::of(waiter_keys(name)) };
        RangeScan::new(self, query)
    }

    /// Returns the immediate predecessor of the waiter with this token.
    #[must_use]
    pub fn ahead(&self, name: &[u8], token: Revision) -> Option<Arc<Record>> {
        let range = waiter_keys(name);
        let ahead = self.scan(&range, None).filter(|record| record.create_revision < token);
        ahead.max_by_key(|record| record.create_revision).cloned()
    }

    /// Returns true if the waiter with this key and token still exists.
    #[must_use]
    pub fn holds(&self, key: &[u8], token: Revision) -> bool {
        self.get(key).is_some_and(|record| record.create_revision == token)
    }
}

impl Store {
    pub(super) fn enqueue(&mut self, params: Enqueue, quota: u64) -> Result<Waiter, EnqueueError> {
        if params.lease != LeaseId::NONE && self.leases.get(params.lease).is_none() {
            return Err(LeaseNotFound(params.lease).into());
        }
        let before = self.revision();
        let existing = (params.lease != LeaseId::NONE)
            .then(|| waiter_key(&params.name, params.lease))
            .and_then(|key| self.mvcc.get(&key).cloned());
        let (key, lease, token) = match existing {
            Some(record) => {
                if params.replace && record.value != params.value {
                    self.check_space(record_cost(record.key.len(), params.value.len()), quota)?;
                    self.put_leased(&record.key, params.value, params.lease);
                }
                (waiter_key(&params.name, params.lease), params.lease, record.create_revision)
            }
            None => self.add_waiter(&params, quota)?,
        };
        let revision = before.max(token);
        let first = self.mvcc.ahead(&params.name, token).is_none();
        Ok(Waiter { key, lease, token, revision, first })
    }

    fn add_waiter(
        &mut self,
        params: &Enqueue,
        quota: u64,
    ) -> Result<(Bytes, LeaseId, Revision), EnqueueError> {
        // The lease ID may not be known yet, so assume the longest key.
        let key_len = params.name.len() + "/-".len() + 16;
        self.check_space(record_cost(key_len, params.value.len()), quota)?;
        let lease = match params.lease {
            LeaseId::NONE => self.leases.grant_scoped(params.ttl_seconds, self.now_ms)?.id,
            lease => lease,
        };
        let key = waiter_key(&params.name, lease);
        let token = self.put_leased(&key, params.value.clone(), lease);
        Ok((key, lease, token))
    }

    /// Removes a waiter that was created under the idempotency key `request`. The head of the queue
    /// stays, because a concurrent retry may already have reported the lock as held.
    pub(super) fn leave_for(&mut self, key: Bytes, token: Revision, request: Option<&Bytes>) {
        let Some(request) = request else { return self.leave(key, token) };
        let slash = key.iter().rposition(|byte| *byte == b'/').unwrap_or_default();
        if self.mvcc.holds(&key, token) && self.mvcc.ahead(&key[..slash], token).is_none() {
            return;
        }
        self.leave(key, token);
        self.requests.evict_waiter(request, token);
    }

    /// Removes a waiter if it still exists.
    pub(super) fn leave(&mut self, key: Bytes, token: Revision) {
        if self.mvcc.holds(&key, token) {
            self.delete_leased(key);
        }
    }

    /// Deletes a key and detaches it from its lease. Returns false if the key did not exist.
    pub(super) fn delete_leased(&mut self, key: Bytes) -> bool {
        let mut writer = self.mvcc.write();
        let deleted = writer.delete(&KeyRange::One(key));
        writer.finish();
        for record in &deleted {
            self.leases.detach(record.lease, &record.key);
        }
        !deleted.is_empty()
    }

    /// Puts a key and attaches it to an existing lease.
    pub(super) fn put_leased(&mut self, key: &[u8], value: Bytes, lease: LeaseId) -> Revision {
        let mut writer = self.mvcc.write();
        let (previous, _) = writer.put(key, value, lease);
        let revision = writer.finish();
        self.leases.attach(lease, key);
        if let Some(previous) = previous.filter(|previous| previous.lease != lease) {
            self.leases.detach(previous.lease, key);
        }
        revision
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Delete, Op, Reply, Request, Stamp, Txn};
    use super::*;

    fn apply(store: &mut Store, command: Command) -> Reply {
        store.apply(Stamp { now_ms: store.now_ms(), quota_bytes: u64::MAX }, command)
    }

    fn enqueue(store: &mut Store, lease: i64, value: &'static str, replace: bool) -> Waiter {
        let params = Enqueue {
            name: "l".into(),
            value: value.into(),
            lease: LeaseId(lease),
            ttl_seconds: 60,
            replace,
        };
        match apply(store, Command::Enqueue(params)) {
            Reply::Enqueue(Ok(waiter)) => waiter,
            reply => panic!("{reply:?}"),
        }
    }

    fn grant(store: &mut Store, lease: i64) {
        let id = LeaseId(lease);
        assert!(matches!(
            apply(store, Command::Grant { id, ttl_seconds: 60 }),
            Reply::Grant(Ok(_))
        ));
    }

    #[test]
    fn waiter_key_matches_etcd_format() {
        assert_eq!(waiter_key(b"l1", LeaseId(0x7d7b_a206_09a5_7638)), "l1/7d7ba20609a57638");
        assert_eq!(waiter_key(b"", LeaseId(100)), "/64");
        assert_eq!(waiter_key(b"l", LeaseId(-1)), "l/-1");
        assert_eq!(waiter_key(b"l", LeaseId(i64::MIN)), "l/-8000000000000000");
    }

    #[test]
    fn waiters_are_fifo_with_increasing_tokens() {
        let mut store = Store::default();
        let waiters: Vec<_> = (0..3).map(|_| enqueue(&mut store, 0, "", false)).collect();
        assert_eq!(
            waiters.iter().map(|waiter| waiter.first).collect::<Vec<_>>(),
            [true, false, false]
        );
        assert!(waiters.is_sorted_by(|a, b| a.token < b.token));
        let ahead = |store: &Store, at: usize| {
            store.mvcc.ahead(b"l", waiters[at].token).map(|record| record.key.to_bytes())
        };
        assert_eq!(ahead(&store, 2), Some(waiters[1].key.clone()));
        // A waiter that leaves from the middle does not change the holder.
        store.leave(waiters[1].key.clone(), waiters[1].token);
        assert_eq!(ahead(&store, 2), Some(waiters[0].key.clone()));
        apply(&mut store, Command::Revoke { id: waiters[0].lease });
        assert_eq!(ahead(&store, 2), None);
        assert_eq!(store.mvcc.wait_queue(b"l")[0].key, waiters[2].key);
    }

    #[test]
    fn scoped_lease_is_revoked_with_its_waiter() {
        let mut store = Store::default();
        let waiter = enqueue(&mut store, 0, "", false);
        let delete = Delete { range: KeyRange::One(waiter.key), previous: false };
        apply(&mut store, Command::Txn(Txn::always(Op::Delete(delete))));
        assert!(store.leases.is_empty());
        grant(&mut store, 7);
        let waiter = enqueue(&mut store, 7, "", false);
        store.leave(waiter.key, waiter.token);
        assert!(store.leases.get(LeaseId(7)).is_some(), "the client owns this lease");
    }

    #[test]
    fn lease_has_one_waiter_whose_value_can_be_replaced() {
        let mut store = Store::default();
        grant(&mut store, 7);
        let waiter = enqueue(&mut store, 7, "a", false);
        assert_eq!(enqueue(&mut store, 7, "b", false), waiter);
        assert_eq!(store.mvcc.get(&waiter.key).unwrap().value, "a");
        let again = enqueue(&mut store, 7, "b", true);
        assert_eq!((again.token, again.first), (waiter.token, true));
        let record = store.mvcc.get(&waiter.key).unwrap();
        assert_eq!((&record.value[..], record.version), (&b"b"[..], 2));
        assert_eq!(store.leases.get(LeaseId(7)).unwrap().keys.len(), 1);
    }

    #[test]
    fn stale_leave_does_not_remove_newer_waiter() {
        let mut store = Store::default();
        grant(&mut store, 7);
        let old = enqueue(&mut store, 7, "", false);
        store.leave(old.key.clone(), old.token);
        let new = enqueue(&mut store, 7, "", false);
        store.leave(old.key, old.token);
        assert!(store.mvcc.holds(&new.key, new.token));
    }

    #[test]
    fn leave_with_idempotency_key_never_removes_holder() {
        let mut store = Store::default();
        let holder = enqueue(&mut store, 0, "", false);
        let params = Enqueue {
            name: "l".into(),
            value: Bytes::new(),
            lease: LeaseId::NONE,
            ttl_seconds: 60,
            replace: false,
        };
        let request = || Request { key: "r".into(), fingerprint: 1 };
        let once = |store: &mut Store| {
            let command = Box::new(Command::Enqueue(params.clone()));
            match apply(store, Command::Once { request: request(), command }) {
                Reply::Enqueue(Ok(waiter)) => waiter,
                reply => panic!("{reply:?}"),
            }
        };
        let waiter = once(&mut store);
        assert_eq!(once(&mut store), waiter);
        let leave = |waiter: &Waiter| {
            let key = waiter.key.clone();
            let token = waiter.token;
            let request = Some("r".into());
            Command::Leave { key, token, request }
        };
        // While it has a predecessor, no client can have been told that it holds the lock.
        apply(&mut store, leave(&waiter));
        assert!(!store.mvcc.holds(&waiter.key, waiter.token));
        let again = once(&mut store);
        assert!(waiter.token < again.token);
        apply(&mut store, Command::Revoke { id: holder.lease });
        apply(&mut store, leave(&again));
        assert!(store.mvcc.holds(&again.key, again.token));
        assert_eq!(once(&mut store), again, "a retry must find the same waiter");
    }

    #[test]
    fn enqueue_fails_without_lease_or_quota() {
        let mut store = Store::default();
        let params = |lease| Enqueue {
            name: "l".into(),
            value: Bytes::new(),
            lease: LeaseId(lease),
            ttl_seconds: 60,
            replace: false,
        };
        let not_found = Reply::Enqueue(Err(LeaseNotFound(LeaseId(9)).into()));
        assert_eq!(apply(&mut store, Command::Enqueue(params(9))), not_found);
        let full = store.apply(Stamp { now_ms: 0, quota_bytes: 100 }, Command::Enqueue(params(0)));
        assert!(matches!(full, Reply::Enqueue(Err(EnqueueError::Grant(GrantError::NoSpace(_))))));
        assert_eq!((store.leases.len(), store.revision()), (0, Revision::FIRST));
    }
}
