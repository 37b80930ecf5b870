//! Lease operations of the coordinator client.

use api::coordinator::{Lease, LeaseId, LeaseList, LeaseRevoked};

use super::Coordinator;
use crate::Error;

impl Coordinator {
    /// Grants a lease. If a response is lost, the orphaned lease expires by itself.
    pub async fn grant(&self, ttl_seconds: u64) -> Result<Lease, Error> {
        self.requests().grant(ttl_seconds).fetch().await
    }

    /// Renews a lease for its full TTL.
    ///
    /// # Errors
    ///
    /// Returns `lease-not-found` if the lease has ended. The caller must then stop acting as its
    /// holder.
    pub async fn keepalive(&self, id: LeaseId) -> Result<Lease, Error> {
        self.requests().keepalive(id).fetch().await
    }

    /// Returns a lease with its keys.
    ///
    /// # Errors
    ///
    /// Returns `lease-not-found` if the lease has ended.
    pub async fn lease(&self, id: LeaseId) -> Result<Lease, Error> {
        self.requests().lease(id).fetch().await
    }

    /// Lists the leases.
    pub async fn leases(&self) -> Result<LeaseList, Error> {
        self.requests().leases().fetch().await
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// Returns `lease-not-found` if the lease has ended.
    pub async fn revoke(&self, id: LeaseId) -> Result<LeaseRevoked, Error> {
        self.requests().revoke(id).fetch().await
    }
}
