//! Reads a service's registrations and commits an admission decision in one transaction.
//!
//! **Invariant:** every node that knows its cluster id writes the service's cluster record when it
//! registers, and every transaction compares the record's revision. Two conflicting nodes can
//! therefore never both be admitted from the same read.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::Duration;

use api::coordinator::{InstanceValue, SERVICE_PREFIX};
use erased::join_all;
use resilience::{Clock as _, SystemClock};
use serde::Serialize;

use super::admission::{Admission, Decision, Reachability, Registered, Verdict, identity};
use super::identity::{record_key, rejection_prefix};
use super::{
    ClusterKeys, Compare, DeleteRequest, Etcd, KeyValue, LeaseId, PutRequest, RangeRequest,
    RegistrationConfig, TxnOp, TxnRequest,
};
use crate::Error;
use crate::descriptors::Priority;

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
        let registrations = if identity(self.node).is_published() {
            RangeRequest::prefix(self.prefix().as_bytes())
        } else {
            RangeRequest::key(self.node.key())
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

    /// Builds the transaction that executes `decision`, provided that the keys on which it is based
    /// are unchanged. It has no operations if the keys already reflect the decision.
    fn transaction(&self, keys: &Keys, decision: &Decision) -> Result<TxnRequest, Error> {
        let own_key = self.node.key();
        let own_registration = keys.registrations.iter().find(|kv| kv.key == own_key);

        let mut operations = self.evictions(decision);
        if let Some(operation) = self.record_update(keys, decision)? {
            operations.push(operation);
        }
        if let Some(operation) = self.registration_update(own_registration, &decision.verdict)? {
            operations.push(operation);
        }
        if let Some(operation) = self.rejection_update(keys, &decision.verdict)? {
            operations.push(operation);
        }

        // A key that does not exist has revision 0.
        let own_revision = own_registration.map_or(0, |kv| kv.mod_revision);
        let mut conditions = vec![
            Compare::unchanged(&*own_key, own_revision),
            Compare::unchanged(&*record_key(&self.node.service), keys.decoded.record_revision),
        ];
        // If the key of an evicted process was written again, a running process owns it.
        for evicted in &decision.evicted {
            conditions.push(Compare::unchanged(&*self.key_of(evicted), evicted.revision));
        }
        Ok(TxnRequest { compare: conditions, success: operations, ..TxnRequest::default() })
    }

    fn key_of(&self, registered: &Registered) -> String {
        format!("{}{}", self.prefix(), registered.name)
    }

    /// Deletes the registrations of the crashed processes that this one succeeds.
    fn evictions(&self, decision: &Decision) -> Vec<TxnOp> {
        let mut deletes = Vec::new();
        for evicted in &decision.evicted {
            let key = self.key_of(evicted);
            // etcd rejects a transaction that both deletes and puts a key. The put is sufficient.
            let is_overwritten = decision.verdict == Verdict::Admit && key == self.node.key();
            if !is_overwritten {
                deletes.push(TxnOp::Delete(DeleteRequest::key(key)));
            }
        }
        deletes
    }

    /// Writes the cluster record if the decision changes it or admits a member of a cluster.
    ///
    /// A member also writes an unchanged record. The new revision fails the transaction of a
    /// conflicting node that read the keys before this registration existed.
    fn record_update(&self, keys: &Keys, decision: &Decision) -> Result<Option<TxnOp>, Error> {
        let admits_member =
            decision.verdict == Verdict::Admit && identity(self.node).id().is_some();
        if !admits_member && decision.record == keys.decoded.record {
            return Ok(None);
        }
        let put = PutRequest::new(record_key(&self.node.service), json(&decision.record)?);
        Ok(Some(TxnOp::Put(put)))
    }

    /// Registers an admitted node, or withdraws the registration of one that no longer is.
    fn registration_update(
        &self,
        current: Option<&KeyValue>,
        verdict: &Verdict,
    ) -> Result<Option<TxnOp>, Error> {
        if *verdict == Verdict::Admit {
            let put = PutRequest::new(self.node.key(), json(&self.node.value)?);
            return Ok(Some(TxnOp::Put(put.lease(self.lease))));
        }
        // Under another lease, the key belongs to another process with the same name.
        if current.is_some_and(|kv| kv.lease == self.lease) {
            return Ok(Some(TxnOp::Delete(DeleteRequest::key(self.node.key()))));
        }
        Ok(None)
    }

    /// Publishes the reason for a rejection, or deletes a reason that no longer applies. The key is
    /// attached to the node's lease, so it disappears with the process.
    fn rejection_update(&self, keys: &Keys, verdict: &Verdict) -> Result<Option<TxnOp>, Error> {
        let key = format!("{}{}", rejection_prefix(&self.node.service), self.lease);
        let published = keys.clusters.iter().find(|kv| kv.key == key);
        let Verdict::Reject(rejection) = verdict else {
            return Ok(published.map(|_| TxnOp::Delete(DeleteRequest::key(key))));
        };
        let value = json(rejection)?;
        // A rejected node keeps retrying, and must not create a revision with each attempt.
        if published.is_some_and(|kv| kv.value == value) {
            return Ok(None);
        }
        Ok(Some(TxnOp::Put(PutRequest::new(key, value).lease(self.lease))))
    }
}

fn json(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_json::to_vec(value)
        .map_err(|error| Error::invalid("cannot serialize the service registration").because(error))
}

async fn probe(value: &InstanceValue) -> Reachability {
    let host = value.address.trim_matches(['[', ']']);
    let authority = match host.parse() {
        Ok(ip) => SocketAddr::new(ip, value.port).to_string(),
        Err(_not_ip) => format!("{host}:{}", value.port),
    };
    let connecting = Priority::Service.connect_socket(&authority);
    match tokio::time::timeout(CONNECT_TIMEOUT, connecting).await {
        Ok(Ok(_)) => Reachability::Accepts,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => Reachability::Refuses,
        Ok(Err(_)) | Err(_) => Reachability::Unknown,
    }
}
