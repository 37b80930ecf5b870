//! The key in the coordinator that names the primary, and lasts as long as its lease.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use chassis::clock::Clock;
use client::etcd::{
    Compare, Etcd, LeaseId, PutRequest, RangeRequest, TxnOp, TxnRequest, WatchRequest,
};
use resilience::deadline::{Deadline, for_caller};
use serde::{Deserialize, Serialize};

use super::{Certain, Terms};

/// The key of a group.
pub(crate) fn name(group: &str) -> String {
    format!("quartet/replication/{group}/primary")
}

/// Its value: for whoever looks for the primary from outside. Fields are only ever added.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) node: Arc<str>,
    pub(super) url: String,
}

/// The key as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Seen {
    /// Who has it. None if the key is not there; nobody's name if somebody else wrote it.
    pub(super) holder: Option<Arc<str>>,
    lease: LeaseId,
    /// Since when it has been like this; 0: it is not there.
    changed_at: i64,
    /// When it was read.
    revision: i64,
}

impl Seen {
    /// Who has it under a lease. One without would name the same primary for ever.
    pub(super) fn leased_by(&self) -> Option<&Arc<str>> {
        self.holder.as_ref().filter(|_| !self.lease.is_none())
    }
}

/// A lease of this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Held {
    id: LeaseId,
    pub(super) certain: Certain,
}

/// The way to the key.
pub(super) struct Key {
    pub(super) etcd: Etcd,
    pub(super) name: String,
    pub(super) holder: Holder,
    pub(super) terms: Terms,
    pub(super) clock: Clock,
}

impl Key {
    /// Who has it now.
    pub(super) async fn read(&self) -> Result<Seen, client::Error> {
        self.in_time(self.look()).await
    }

    async fn look(&self) -> Result<Seen, client::Error> {
        let mut range = self.etcd.range(&RangeRequest::key(&*self.name)).await?;
        let kv = range.kvs.pop().unwrap_or_default();
        let holder = (kv.mod_revision != 0).then(|| {
            let holder = serde_json::from_slice(&kv.value);
            holder.map_or_else(|_| Arc::from(""), |holder: Holder| holder.node)
        });
        let (lease, changed_at) = (kv.lease, kv.mod_revision);
        Ok(Seen { holder, lease, changed_at, revision: range.header.revision })
    }

    /// Takes it, unless somebody was faster. What is left of its former lease ends by itself.
    pub(super) async fn take(&self, seen: &Seen) -> Result<Option<Held>, client::Error> {
        let asked = self.clock.now();
        let value = serde_json::to_vec(&self.holder).map(Bytes::from).unwrap_or_default();
        let take = async {
            let lease = self.etcd.grant(self.terms.ttl).await?;
            let put = PutRequest::new(&*self.name, value).lease(lease.id);
            let txn = TxnRequest {
                compare: vec![Compare::unchanged(&*self.name, seen.changed_at)],
                success: vec![TxnOp::Put(put)],
                failure: Vec::new(),
            };
            let taken = self.etcd.txn(&txn).await?.succeeded;
            let until = Terms::certain_until(asked, lease.ttl);
            Ok(taken.then_some(Held { id: lease.id, certain: Certain { from: asked, until } }))
        };
        self.in_time(take).await
    }

    /// Renews it. None: it is over, or somebody has taken the key.
    pub(super) async fn renew(&self, held: Held) -> Result<Option<Held>, client::Error> {
        let asked = self.clock.now();
        let renew = async {
            let Some(ttl) = self.etcd.keepalive(held.id).await? else { return Ok(None) };
            // A lease lives on without its key.
            let seen = self.look().await?;
            let certain = Certain { until: Terms::certain_until(asked, ttl), ..held.certain };
            Ok((seen.lease == held.id).then_some(Held { certain, ..held }))
        };
        self.in_time(renew).await
    }

    /// Gives it back: the next one need not wait.
    pub(super) async fn release(&self, held: Held) {
        if let Err(error) = self.in_time(self.etcd.revoke(held.id)).await {
            tracing::debug!(%error, "cannot revoke the primary lease; it will expire");
        }
    }

    /// Resolves when somebody has changed the key since it was `seen`. Put a bound around it: a
    /// coordinator that hangs tells of nothing.
    pub(super) async fn changed(&self, seen: &Seen) {
        let request = WatchRequest::key(self.name.as_bytes(), seen.revision + 1);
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

    /// One that hangs must not take the time that a lease lasts: the next call goes to another node.
    async fn in_time<T>(
        &self,
        call: impl Future<Output = Result<T, client::Error>>,
    ) -> Result<T, client::Error> {
        let patience: Duration = self.terms.patience();
        for_caller(Deadline::after(self.clock.now(), patience), call).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_group_has_a_key_that_says_where_its_primary_is() {
        assert_eq!(name("main"), "quartet/replication/main/primary");
        let holder = Holder { node: "replica-1".into(), url: "http://127.0.0.1:6300".into() };
        let text = serde_json::to_string(&holder).unwrap();
        assert_eq!(text, r#"{"node":"replica-1","url":"http://127.0.0.1:6300"}"#);
    }
}
