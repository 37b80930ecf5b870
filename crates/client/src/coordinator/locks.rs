//! Locks and elections.

use api::coordinator::{
    CampaignRequest, Candidate, Election, LeaseId, Lock, LockRequest, LockState, OBSERVE, Released,
};
use http::Method;

use super::Coordinator;
use crate::http::{Events, Path};
use crate::{Error, idempotency_key};

impl Coordinator {
    /// Takes a lock. Hand its fencing token to what it protects. A lost answer is asked for again:
    /// the call has a name, so that it never stands in line twice.
    ///
    /// # Errors
    ///
    /// `held` when it is not free in time, or as for every call.
    pub async fn lock(&self, name: &str, request: &LockRequest) -> Result<Lock, Error> {
        self.requests().lock(name, request).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Gives a lock up.
    ///
    /// # Errors
    ///
    /// `lock-not-found` when the lease did not have it (any more).
    pub async fn unlock(&self, name: &str, lease: LeaseId) -> Result<Released, Error> {
        self.requests().unlock(name, lease).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Who holds a lock, and who waits for it.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn lock_state(&self, name: &str) -> Result<LockState, Error> {
        self.requests().lock_state(name).fetch().await
    }

    /// Becomes the leader. Repeatable as [`Coordinator::lock`] is.
    ///
    /// # Errors
    ///
    /// `held` when somebody else leads for all that time, or as for every call.
    pub async fn campaign(
        &self,
        name: &str,
        request: &CampaignRequest,
    ) -> Result<Candidate, Error> {
        self.requests()
            .campaign(name, request)
            .idempotency_key(Some(&idempotency_key()))
            .fetch()
            .await
    }

    /// Gives leadership up, or a candidacy.
    ///
    /// # Errors
    ///
    /// `lock-not-found` when the lease did not have it (any more).
    pub async fn resign(&self, name: &str, lease: LeaseId) -> Result<Released, Error> {
        self.requests().resign(name, lease).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Who leads, and who waits to.
    ///
    /// # Errors
    ///
    /// As for every call.
    pub async fn election(&self, name: &str) -> Result<Election, Error> {
        self.requests().election(name).fetch().await
    }

    /// Who leads now, then every change: events `leader` (a [`Candidate`]) and `vacant`.
    ///
    /// # Errors
    ///
    /// When it cannot be opened.
    pub async fn observe(&self, name: &str) -> Result<Events, Error> {
        Events::open(self.http.call(Method::GET, Path::fill(OBSERVE, &[name])?))
            .await
            .map(Events::failing_over)
    }
}
