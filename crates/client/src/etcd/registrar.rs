//! Reads a service's registrations and commits an admission decision in one transaction.
//!
//! **Invariant:** every node that knows its cluster id writes the service's cluster record when it
//! registers, and every transaction compares the record's revision. Two conflicting nodes can
//! therefore never both be admitted from the same read.

use std::io::ErrorKind;
use std::time::Duration;

use api::coordinator::{InstanceValue, SERVICE_PREFIX};
use futures_util::future::join_all;
use resilience::{Clock as _, SystemClock};
use serde::Serialize;
use tokio::net::TcpStream;

use super::admission::{Admission, Decision, Reachability, Registered, Verdict, identity};
use super::identity::{record_key, rejection_prefix};
use super::{
    ClusterKeys, Compare, DeleteRequest, Etcd, KeyValue, LeaseId, PutRequest, RangeRequest,
    RegistrationConfig, TxnOp, TxnRequest,
};
use crate::Error;

/// Timeout of the connection attempt that checks whether a registered process is running.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// One attempt to register a node under a lease.
pub(super) struct Registrar<'a> {
    pub(super) etcd: &'a Etcd,
    pub(super) node: &'a RegistrationConfig,
    pub(super) lease: LeaseId,
}

/// The keys that a decision is based on.
struct Keys {
    clusters: Vec<KeyValue>,
    decoded: ClusterKeys,
    registrations: Vec<KeyValue>,
}

impl Registrar<'_> {
    /// Returns the committed verdict, or `None` if another node changed the keys first.
    pub(super) async fn attempt(
        &self,
        admission: &mut Admission,
    ) -> Result<Option<Verdict>, Error> {
        let keys = self.read().await?;
        let others = self.others(&keys).await;
        let decision = admission.decide(self.node, others, &keys.decoded, SystemClock.now());
        let txn = self.transaction(&keys, &decision)?;
        if !txn.success.is_empty() && !self.etcd.txn(&txn).await?.succeeded {
            return Ok(None);
        }
        admission.handle_commit(&decision);
        for previous in &decision.replaced {
            tracing::warn!(%previous, current = %identity(self.node), "this cluster has replaced the one that provided the service");
        }
        Ok(Some(decision.verdict))
    }

    fn prefix(&self) -> String {
        format!("{SERVICE_PREFIX}{}/", self.node.service)
    }

    /// Reads the record first, so that its revision covers the registrations.
    async fn read(&self) -> Result<Keys, Error> {
        let clusters = RangeRequest::prefix(record_key(&self.node.service).as_bytes());
        let clusters = self.etcd.range(&clusters).await?.kvs;
        let registrations = match identity(self.node).is_published() {
            true => RangeRequest::prefix(self.prefix().as_bytes()),
            false => RangeRequest::key(self.node.key()),
        };
        let registrations = self.etcd.range(&registrations).await?.kvs;
        let decoded = ClusterKeys::read(&self.node.service, &clusters);
        Ok(Keys { clusters, decoded, registrations })
    }

    /// Returns the registrations of other processes, and probes those that compete with this node.
    async fn others(&self, keys: &Keys) -> Vec<Registered> {
        let prefix = self.prefix();
        let mut others = Vec::new();
        for kv in keys.registrations.iter().filter(|kv| kv.lease != self.lease) {
            let name = kv.key.strip_prefix(prefix.as_bytes()).unwrap_or_default();
            let Ok(value) = serde_json::from_slice(&kv.value) else { continue };
            others.push(Registered {
                name: String::from_utf8_lossy(name).into_owned(),
                value,
                lease: kv.lease,
                revision: kv.mod_revision,
                reachability: Reachability::Unknown,
            });
        }
        let mut probes = Vec::new();
        for other in others.iter_mut().filter(|other| other.competes_with(self.node)) {
            probes.push(async move { other.reachability = probe(&other.value).await });
        }
        join_all(probes).await;
        others
    }

    fn transaction(&self, keys: &Keys, decision: &Decision) -> Result<TxnRequest, Error> {
        let (key, record_key) = (self.node.key(), record_key(&self.node.service));
        let rejection_key = format!("{}{}", rejection_prefix(&self.node.service), self.lease);
        let current = keys.registrations.iter().find(|kv| kv.key == key);
        let published = keys.clusters.iter().find(|kv| kv.key == rejection_key);
        let is_admitted = decision.verdict == Verdict::Admit;
        let mut txn = TxnRequest::default();
        txn.compare.push(Compare::unchanged(&*key, current.map_or(0, |kv| kv.mod_revision)));
        txn.compare.push(Compare::unchanged(&*record_key, keys.decoded.record_revision));
        for evicted in &decision.evicted {
            let evicted_key = format!("{}{}", self.prefix(), evicted.name);
            txn.compare.push(Compare::unchanged(&*evicted_key, evicted.revision));
            // etcd rejects a transaction that both deletes and puts a key.
            if !is_admitted || evicted_key != key {
                txn.success.push(TxnOp::Delete(DeleteRequest::key(evicted_key)));
            }
        }
        let is_member = is_admitted && identity(self.node).id().is_some();
        if is_member || decision.record != keys.decoded.record {
            txn.success.push(TxnOp::Put(PutRequest::new(record_key, json(&decision.record)?)));
        }
        if is_admitted {
            let put = PutRequest::new(key, json(&self.node.value)?);
            txn.success.push(TxnOp::Put(put.lease(self.lease)));
        } else if current.is_some_and(|kv| kv.lease == self.lease) {
            txn.success.push(TxnOp::Delete(DeleteRequest::key(key)));
        }
        if let Verdict::Reject(rejection) = &decision.verdict {
            let value = json(rejection)?;
            if published.is_none_or(|kv| kv.value != value) {
                let put = PutRequest::new(rejection_key, value);
                txn.success.push(TxnOp::Put(put.lease(self.lease)));
            }
        } else if published.is_some() {
            txn.success.push(TxnOp::Delete(DeleteRequest::key(rejection_key)));
        }
        Ok(txn)
    }
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value)
        .map_err(|error| Error::invalid("cannot serialize the service registration").because(error))
}

async fn probe(value: &InstanceValue) -> Reachability {
    let address = (value.address.trim_matches(['[', ']']), value.port);
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => Reachability::Accepts,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Reachability::Refuses,
        Ok(Err(_)) | Err(_) => Reachability::Unknown,
    }
}
