//! The coordinator key that names the primary and is attached to its lease.
//!
//! A member *preempts* a lease by overwriting the key of a holder that may still be a primary. That
//! holder relies on its last renewal for up to one TTL, and no later lease may be valid until then. The
//! key therefore records the preemption, and is not deleted during that time.

use std::ops::Not;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use chassis::clock::Clock;
use client::etcd::{
    Compare, Etcd, LeaseId, PutRequest, RangeRequest, TxnOp, TxnRequest, WatchRequest,
};
use resilience::deadline::{Deadline, for_caller};
use serde::{Deserialize, Serialize};

use super::{LeaseTiming, Validity};

/// The key's JSON value, which clients read to find the primary. Fields may only be added.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Holder {
    node: Arc<str>,
    url: String,
    /// Whether a preempted lease may have been valid when the key was written.
    #[serde(default, skip_serializing_if = "Not::not")]
    preempting: bool,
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
    /// The time until which a lease that the holder preempted may be valid.
    preempted_until: Option<Instant>,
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
    /// The time of the request that granted or renewed it.
    pub(super) requested_at: Instant,
    pub(super) validity: Validity,
}

/// Reads, acquires and renews the key.
#[derive(Clone)]
pub(super) struct LeaseKey {
    etcd: Etcd,
    pub(super) name: String,
    pub(super) node: Arc<str>,
    url: String,
    pub(super) timing: LeaseTiming,
    pub(super) clock: Clock,
    last_read: Option<KeyState>,
}

impl LeaseKey {
    /// `name` is the key. `node` and `url` identify this member in the value that it writes.
    pub(super) fn new(
        etcd: Etcd,
        name: String,
        node: &str,
        url: String,
        timing: LeaseTiming,
        clock: Clock,
    ) -> Self {
        Self { etcd, name, node: node.into(), url, timing, clock, last_read: None }
    }

    /// Reads the key. Unlike [`Self::fetch`], it remembers when it first saw the current value.
    pub(super) async fn read(&mut self) -> Result<KeyState, client::Error> {
        let mut observed = self.fetch().await?;
        // The key has no timestamp, so the wait counts from this node's first read of the value.
        if let Some(last) = &self.last_read
            && (last.lease, last.mod_revision) == (observed.lease, observed.mod_revision)
        {
            observed.preempted_until = last.preempted_until;
        }
        self.last_read = Some(observed.clone());
        Ok(observed)
    }

    async fn fetch(&self) -> Result<KeyState, client::Error> {
        let request = RangeRequest::key(&*self.name);
        let mut range = self.with_timeout(self.etcd.range(&request)).await?;
        let kv = range.kvs.pop().unwrap_or_default();
        let value: Holder = serde_json::from_slice(&kv.value).unwrap_or_default();
        Ok(KeyState {
            holder: (kv.mod_revision != 0).then_some(value.node),
            lease: kv.lease,
            mod_revision: kv.mod_revision,
            revision: range.header.revision,
            preempted_until: value.preempting.then(|| self.clock.now() + self.timing.ttl),
        })
    }

    /// Acquires the key if it is unchanged since `observed`. Its previous lease expires by itself.
    /// `is_free` is false if the observed holder may still be a primary.
    pub(super) async fn take(
        &self,
        observed: &KeyState,
        is_free: bool,
    ) -> Result<Option<HeldLease>, client::Error> {
        let requested_at = self.clock.now();
        let preempting = !is_free || observed.preempted_until > Some(requested_at);
        let holder = Holder { node: Arc::clone(&self.node), url: self.url.clone(), preempting };
        let value = serde_json::to_vec(&holder).map(Bytes::from).unwrap_or_default();
        let lease = self.with_timeout(self.etcd.grant(self.timing.ttl)).await?;
        let put = PutRequest::new(&*self.name, value).lease(lease.id);
        let txn = TxnRequest {
            compare: vec![Compare::unchanged(&*self.name, observed.mod_revision)],
            success: vec![TxnOp::Put(put)],
            failure: Vec::new(),
        };
        let taken = self.with_timeout(self.etcd.txn(&txn)).await?.succeeded;
        let from = if preempting { self.clock.now() + self.timing.ttl } else { requested_at };
        let until = LeaseTiming::valid_until(requested_at, lease.ttl);
        let validity = Validity { from, until };
        Ok(taken.then_some(HeldLease { id: lease.id, requested_at, validity }))
    }

    /// Renews the lease. Returns `None` if it has expired or another node has taken the key.
    pub(super) async fn renew(&self, held: HeldLease) -> Result<Option<HeldLease>, client::Error> {
        let requested_at = self.clock.now();
        // A lease outlives its key, so check the key too. The order does not matter: a node that
        // takes the key after this read waits for a whole TTL, which outlasts the validity.
        let (ttl, observed) =
            tokio::join!(self.with_timeout(self.etcd.keepalive(held.id)), self.fetch());
        let Some(ttl) = ttl? else { return Ok(None) };
        let validity =
            Validity { until: LeaseTiming::valid_until(requested_at, ttl), ..held.validity };
        Ok((observed?.lease == held.id).then_some(HeldLease { requested_at, validity, ..held }))
    }

    /// Revokes the lease, so that the next primary need not wait for its expiry.
    ///
    /// While a preempted lease may be valid, it renews the lease instead, and returns it for a later
    /// release.
    pub(super) async fn release(&self, held: HeldLease) -> Option<HeldLease> {
        if self.clock.now() < held.validity.from {
            return self.renew(held).await.unwrap_or(Some(held));
        }
        let revoke = self.etcd.revoke(held.id);
        if let Err(error) = self.within(self.timing.shortcut_timeout(), revoke).await {
            tracing::debug!(%error, "cannot revoke the primary lease; it will expire");
        }
        None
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

    /// Limits one round trip. After a third of the time, the client also tries another coordinator node.
    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, client::Error> {
        self.within(self.timing.request_timeout(), call).await
    }

    async fn within<T>(&self, timeout: Duration, call: impl Future<Output = T>) -> T {
        for_caller(Deadline::after(self.clock.now(), timeout), call).await
    }
}

#[cfg(test)]
mod tests {
    use testkit::FakeEtcd;

    use super::*;

    const NAME: &str = "primary";
    const TTL: Duration = Duration::from_secs(120);

    /// Returns the key as each of three members uses it. The first member holds the lease.
    async fn members(etcd: &FakeEtcd, clock: &Clock) -> [LeaseKey; 3] {
        let mut members = ["a", "b", "c"].map(|node| {
            let etcd = Etcd::new([etcd.url.parse().unwrap()]).unwrap();
            let url = format!("http://{node}");
            let timing = LeaseTiming { ttl: TTL };
            LeaseKey::new(etcd, NAME.into(), node, url, timing, clock.clone())
        });
        assert_eq!(take(&mut members[0], true).await.validity.from, clock.now());
        members
    }

    async fn take(key: &mut LeaseKey, is_free: bool) -> HeldLease {
        let observed = key.read().await.unwrap();
        key.take(&observed, is_free).await.unwrap().expect("the key is unchanged")
    }

    #[tokio::test]
    async fn key_name_and_value_format_are_stable() {
        assert_eq!(
            crate::config::Replication::default().lease_key(),
            "quartet/replication/main/primary"
        );
        let etcd = FakeEtcd::start().await;
        let [_, mut b, _] = members(&etcd, &Clock::manual(0)).await;
        assert_eq!(etcd.get(NAME).unwrap(), r#"{"node":"a","url":"http://a"}"#);
        take(&mut b, false).await;
        assert_eq!(etcd.get(NAME).unwrap(), r#"{"node":"b","url":"http://b","preempting":true}"#);
    }

    #[tokio::test]
    async fn key_is_not_released_while_preempted_lease_may_be_valid() {
        let etcd = FakeEtcd::start().await;
        let clock = Clock::manual(0);
        let [_, mut b, mut c] = members(&etcd, &clock).await;
        let held = take(&mut b, false).await;
        assert_eq!(held.validity.from, clock.now() + TTL);

        clock.advance(TTL / 2);
        let kept = b.release(held).await.expect("the release is postponed");
        assert_eq!(c.read().await.unwrap().leased_by(), Some(&b.node));
        clock.advance(TTL / 2);
        assert_eq!(b.release(kept).await, None);
        assert_eq!(c.read().await.unwrap().holder, None);
    }

    /// A key is free if its holder has exited, or if the holder itself takes it again.
    #[tokio::test]
    async fn next_holders_of_free_key_wait_for_preempted_lease() {
        let etcd = FakeEtcd::start().await;
        let clock = Clock::manual(0);
        let [mut a, mut b, mut c] = members(&etcd, &clock).await;
        take(&mut b, false).await;
        assert_eq!(take(&mut b, true).await.validity.from, clock.now() + TTL);
        assert_eq!(take(&mut c, true).await.validity.from, clock.now() + TTL);

        a.read().await.unwrap();
        clock.advance(TTL);
        assert_eq!(take(&mut a, true).await.validity.from, clock.now(), "the wait has passed");
        assert_eq!(take(&mut b, true).await.validity.from, clock.now());
    }
}
