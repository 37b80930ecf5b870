//! The coordinator key that names the primary and is attached to its lease.

use std::sync::Arc;

use bytes::Bytes;
use chassis::clock::Clock;
use client::etcd::{
    Compare, Etcd, LeaseId, PutRequest, RangeRequest, TxnOp, TxnRequest, WatchRequest,
};
use resilience::deadline::{Deadline, for_caller};
use serde::{Deserialize, Serialize};

use super::{LeaseTiming, Validity};

/// The key's JSON value, which clients read to find the primary. Fields may only be added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) node: Arc<str>,
    pub(super) url: String,
}

/// The result of reading the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KeyState {
    /// `None` if the key is absent; empty if its value is not a [`Holder`].
    pub(super) holder: Option<Arc<str>>,
    lease: LeaseId,
    /// The key's `mod_revision`; 0 if it is absent.
    mod_revision: i64,
    /// The store's revision at the time of the read.
    revision: i64,
}

impl KeyState {
    /// Returns the holder, unless the key has no lease and so would never expire.
    pub(super) fn leased_by(&self) -> Option<&Arc<str>> {
        self.holder.as_ref().filter(|_| !self.lease.is_none())
    }
}

/// A lease of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeldLease {
    id: LeaseId,
    pub(super) validity: Validity,
}

/// Reads, acquires and renews the key.
pub(super) struct LeaseKey {
    pub(super) etcd: Etcd,
    pub(super) name: String,
    pub(super) holder: Holder,
    pub(super) timing: LeaseTiming,
    pub(super) clock: Clock,
}

impl LeaseKey {
    pub(super) async fn read(&self) -> Result<KeyState, client::Error> {
        let request = RangeRequest::key(&*self.name);
        let mut range = self.with_timeout(self.etcd.range(&request)).await?;
        let kv = range.kvs.pop().unwrap_or_default();
        let holder = (kv.mod_revision != 0).then(|| {
            let holder = serde_json::from_slice(&kv.value);
            holder.map_or_else(|_| Arc::from(""), |holder: Holder| holder.node)
        });
        let (lease, mod_revision) = (kv.lease, kv.mod_revision);
        Ok(KeyState { holder, lease, mod_revision, revision: range.header.revision })
    }

    /// Acquires the key if it is unchanged since `observed`. Its previous lease expires by itself.
    pub(super) async fn take(
        &self,
        observed: &KeyState,
    ) -> Result<Option<HeldLease>, client::Error> {
        let requested_at = self.clock.now();
        let value = serde_json::to_vec(&self.holder).map(Bytes::from).unwrap_or_default();
        let lease = self.with_timeout(self.etcd.grant(self.timing.ttl)).await?;
        let put = PutRequest::new(&*self.name, value).lease(lease.id);
        let txn = TxnRequest {
            compare: vec![Compare::unchanged(&*self.name, observed.mod_revision)],
            success: vec![TxnOp::Put(put)],
            failure: Vec::new(),
        };
        let taken = self.with_timeout(self.etcd.txn(&txn)).await?.succeeded;
        let until = LeaseTiming::valid_until(requested_at, lease.ttl);
        Ok(taken.then_some(HeldLease {
            id: lease.id,
            validity: Validity { from: requested_at, until },
        }))
    }

    /// Renews the lease. Returns `None` if it has expired or another node has taken the key.
    pub(super) async fn renew(&self, held: HeldLease) -> Result<Option<HeldLease>, client::Error> {
        let requested_at = self.clock.now();
        // A lease outlives its key, so check the key too. The order does not matter: a node that
        // takes the key after this read waits for a whole TTL, which outlasts the validity.
        let (ttl, observed) =
            tokio::join!(self.with_timeout(self.etcd.keepalive(held.id)), self.read());
        let Some(ttl) = ttl? else { return Ok(None) };
        let validity =
            Validity { until: LeaseTiming::valid_until(requested_at, ttl), ..held.validity };
        Ok((observed?.lease == held.id).then_some(HeldLease { validity, ..held }))
    }

    /// Revokes the lease, so that the next primary need not wait for its expiry.
    pub(super) async fn release(&self, held: HeldLease) {
        if let Err(error) = self.with_timeout(self.etcd.revoke(held.id)).await {
            tracing::debug!(%error, "cannot revoke the primary lease; it will expire");
        }
    }

    /// Resolves when the key changes after `observed`. It never resolves if the coordinator hangs,
    /// so the caller needs a timeout.
    pub(super) async fn changed(&self, observed: &KeyState) {
        let request = WatchRequest::key(self.name.as_bytes(), observed.revision + 1);
        let Ok(mut watch) = self.etcd.watch(&request).await else {
            return std::future::pending().await;
        };
        loop {
            match watch.next().await {
                Ok(Some(message)) if message.events.is_empty() && !message.canceled => (),
                Ok(Some(_)) => return,
                Ok(None) | Err(_) => return std::future::pending().await,
            }
        }
    }

    /// Limits one round trip to a fraction of the TTL, which leaves time to try another coordinator node.
    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, client::Error> {
        for_caller(Deadline::after(self.clock.now(), self.timing.request_timeout()), call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_name_and_value_format_are_stable() {
        assert_eq!(
            crate::config::Replication::default().lease_key(),
            "quartet/replication/main/primary"
        );
        let holder = Holder { node: "replica-1".into(), url: "http://127.0.0.1:6300".into() };
        let text = serde_json::to_string(&holder).unwrap();
        assert_eq!(text, r#"{"node":"replica-1","url":"http://127.0.0.1:6300"}"#);
    }
}
