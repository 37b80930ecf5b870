//! A lock in the coordinator: a key under a lease. Its revision is the fencing token.

use std::time::Duration;

use bytes::Bytes;
use client::etcd::{Compare, Etcd, LeaseId, PutRequest, TxnOp, TxnRequest};

use super::error::AcmeError;

/// Time after which another gateway resumes the order of a dead holder.
const TTL: Duration = Duration::from_secs(10);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct Lock {
    etcd: Etcd,
    lease: LeaseId,
    /// A condition that is true while the lock is held.
    pub fence: Compare,
}

impl Lock {
    /// Returns `None` if another gateway holds the lock.
    pub(super) async fn acquire(
        etcd: &Etcd,
        key: &str,
        node: &str,
    ) -> Result<Option<Self>, AcmeError> {
        let lease = etcd.grant(TTL).await?.id;
        let put = PutRequest::new(key, Bytes::from(node.to_owned())).lease(lease);
        let request = TxnRequest {
            compare: vec![Compare::unchanged(key, 0)],
            success: vec![TxnOp::Put(put)],
            failure: Vec::new(),
        };
        let response = etcd.txn(&request).await?;
        let fence = Compare::unchanged(key, response.header.revision);
        Ok(response.succeeded.then(|| Self { etcd: etcd.clone(), lease, fence }))
    }

    /// Renews the lease, and returns when it has expired.
    pub(super) async fn keep_alive(&self) {
        loop {
            tokio::time::sleep(KEEPALIVE_INTERVAL).await;
            match self.etcd.keepalive(self.lease).await {
                Ok(Some(_)) => {}
                Ok(None) => return,
                Err(error) => tracing::debug!(%error, "cannot renew the lease of an ACME lock"),
            }
        }
    }

    pub(super) async fn release(self) {
        if let Err(error) = self.etcd.revoke(self.lease).await {
            tracing::debug!(%error, "cannot release an ACME lock; its lease will expire");
        }
    }

    pub(super) fn lost() -> AcmeError {
        AcmeError::Local("the lock expired during the order; its next holder resumes it".to_owned())
    }
}
