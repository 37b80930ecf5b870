//! Leases.

use api::coordinator::{Lease, LeaseId, LeaseList, LeaseRevoked};

use super::Coordinator;
use crate::Error;

impl Coordinator {
    /// Makes a lease. If the answer is lost, the lease that may exist ends by itself.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn grant(&self, ttl_seconds: u64) -> Result<Lease, Error> {
        self.requests().grant(ttl_seconds).fetch().await
    }

    /// Starts its time anew.
    ///
    /// # Errors
    ///
    /// `lease-not-found`: stop acting as its owner.
    pub async fn keepalive(&self, id: LeaseId) -> Result<Lease, Error> {
        self.requests().keepalive(id).fetch().await
    }

    /// A lease with its keys.
    ///
    /// # Errors
    ///
    /// `lease-not-found`, or as for every call.
    pub async fn lease(&self, id: LeaseId) -> Result<Lease, Error> {
        self.requests().lease(id).fetch().await
    }

    /// # Errors
    ///
    /// As for every call.
    pub async fn leases(&self) -> Result<LeaseList, Error> {
        self.requests().leases().fetch().await
    }

    /// Ends a lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// `lease-not-found`, or as for every call.
    pub async fn revoke(&self, id: LeaseId) -> Result<LeaseRevoked, Error> {
        self.requests().revoke(id).fetch().await
    }
}
