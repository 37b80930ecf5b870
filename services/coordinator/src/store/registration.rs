//! Atomic registration of a service instance: its key and the lease that its heartbeats renew.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Store;
use super::ids::{LeaseId, Revision};
use super::lease::GrantError;
use super::mvcc::record_cost;

/// A request to create or replace a service instance.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registration {
    pub key: Bytes,
    pub value: Bytes,
    /// If set, the key is attached to a lease with this TTL.
    pub ttl_seconds: Option<u64>,
    /// The lease of the previous registration, as the proposer read it. It is renewed or revoked if
    /// no other key is attached to it.
    pub own: LeaseId,
}

/// The result of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Registered {
    pub revision: Revision,
    pub lease: LeaseId,
}

/// The result of a deregistration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deregistered {
    pub revision: Revision,
    pub existed: bool,
}

impl Store {
    pub(super) fn register(
        &mut self,
        registration: Registration,
        quota: u64,
    ) -> Result<Registered, GrantError> {
        let Registration { key, value, ttl_seconds, own } = registration;
        self.check_space(record_cost(key.len(), value.len()), quota)?;
        let own = self.own_lease(&key, own);
        let lease = match ttl_seconds {
            None => LeaseId::NONE,
            Some(ttl_seconds) => match self.try_renew(own, ttl_seconds) {
                Some(lease) => lease,
                None => self.leases.grant(LeaseId::NONE, ttl_seconds, self.now_ms)?.id,
            },
        };
        let revision = self.put_leased(&key, value, lease);
        if own != lease {
            self.leases.remove(own);
        }
        Ok(Registered { revision, lease })
    }

    pub(super) fn deregister(&mut self, key: Bytes, own: LeaseId) -> Deregistered {
        let own = self.own_lease(&key, own);
        let existed = self.delete_leased(key);
        self.leases.remove(own);
        Deregistered { revision: self.revision(), existed }
    }

    /// Returns `candidate` if `key` is its only key, and otherwise [`LeaseId::NONE`].
    fn own_lease(&self, key: &Bytes, candidate: LeaseId) -> LeaseId {
        let own = |keys: &imbl::OrdSet<Bytes>| keys.len() == 1 && keys.contains(key);
        let lease = self.leases.get(candidate).filter(|lease| own(&lease.keys));
        lease.map_or(LeaseId::NONE, |lease| lease.id)
    }

    /// Renews the existing lease if it has this TTL, so that registering again does not grant a new
    /// one.
    fn try_renew(&mut self, own: LeaseId, ttl_seconds: u64) -> Option<LeaseId> {
        let lease = self.leases.get(own)?;
        if lease.ttl_seconds != ttl_seconds || self.now_ms >= lease.deadline_ms {
            return None;
        }
        self.leases.keep_alive(own, self.now_ms).map(|lease| lease.id)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Command, Reply, Stamp};
    use super::*;

    fn register(store: &mut Store, ttl_seconds: Option<u64>, own: LeaseId) -> Registered {
        let stamp = Stamp { now_ms: store.now_ms() + 1000, quota_bytes: u64::MAX };
        let key = "k".into();
        let value = "v".into();
        let registration = Registration { key, value, ttl_seconds, own };
        match store.apply(stamp, Command::Register(registration)) {
            Reply::Register(Ok(registered)) => registered,
            reply => panic!("{reply:?}"),
        }
    }

    #[test]
    fn reregistration_keeps_lease_unless_ttl_changes() {
        let mut store = Store::default();
        let first = register(&mut store, Some(10), LeaseId::NONE);
        let again = register(&mut store, Some(10), first.lease);
        assert_eq!(first.lease, again.lease);
        assert_eq!(store.leases.get(again.lease).unwrap().deadline_ms, 12_000);
        let longer = register(&mut store, Some(20), again.lease);
        assert!(store.leases.get(again.lease).is_none() && longer.lease != again.lease);
        let endless = register(&mut store, None, longer.lease);
        assert_eq!((endless.lease, store.leases.len()), (LeaseId::NONE, 0));
        assert_eq!(store.mvcc.get(b"k").unwrap().version, 4);
    }

    #[test]
    fn lease_with_other_keys_is_not_reused() {
        let mut store = Store::default();
        let first = register(&mut store, Some(10), LeaseId::NONE);
        store.leases.attach(first.lease, b"other");
        let second = register(&mut store, Some(10), first.lease);
        assert_ne!(first.lease, second.lease);
        assert!(store.leases.get(first.lease).is_some());
    }

    #[test]
    fn deregistration_revokes_lease() {
        let mut store = Store::default();
        let registered = register(&mut store, Some(10), LeaseId::NONE);
        assert!(store.deregister("k".into(), registered.lease).existed);
        assert!(store.leases.is_empty() && store.mvcc.get(b"k").is_none());
        assert!(!store.deregister("k".into(), registered.lease).existed);
    }
}
