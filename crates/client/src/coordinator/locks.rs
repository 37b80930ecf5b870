//! Lock and election operations of the coordinator client.

use api::coordinator::{
    CampaignRequest, Candidate, Election, LeaseId, Lock, LockRequest, LockState, OBSERVE, Released,
};
use http::Method;

use super::Coordinator;
use crate::http::{Events, Path};
use crate::{Error, idempotency_key};

impl Coordinator {
    /// Acquires a lock. Pass its fencing token to the protected resource. The call has an
    /// idempotency key, so a retry does not enter the wait queue twice.
    ///
    /// # Errors
    ///
    /// Returns `held` if the lock does not become free within the wait time.
    pub async fn lock(&self, name: &str, request: &LockRequest) -> Result<Lock, Error> {
        self.requests().lock(name, request).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Releases a lock.
    ///
    /// # Errors
    ///
    /// Returns `lock-not-found` if the lease neither holds nor waits for the lock.
    pub async fn unlock(&self, name: &str, lease: LeaseId) -> Result<Released, Error> {
        self.requests().unlock(name, lease).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Returns the holder and the waiters of a lock.
    pub async fn lock_state(&self, name: &str) -> Result<LockState, Error> {
        self.requests().lock_state(name).fetch().await
    }

    /// Campaigns for leadership. Like [`Coordinator::lock`], the call is safe to retry.
    ///
    /// # Errors
    ///
    /// Returns `held` if another candidate remains the leader for the whole wait time.
    pub async fn campaign(
        &self,
        name: &str,
        request: &CampaignRequest,
    ) -> Result<Candidate, Error> {
        let campaign = self.requests().campaign(name, request);
        campaign.idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Gives up leadership or withdraws a candidacy.
    ///
    /// # Errors
    ///
    /// Returns `lock-not-found` if the lease is neither the leader nor a candidate.
    pub async fn resign(&self, name: &str, lease: LeaseId) -> Result<Released, Error> {
        self.requests().resign(name, lease).idempotency_key(Some(&idempotency_key())).fetch().await
    }

    /// Returns the leader and the candidates of an election.
    pub async fn election(&self, name: &str) -> Result<Election, Error> {
        self.requests().election(name).fetch().await
    }

    /// Streams the current leader and every change, as the events `leader` (a [`Candidate`]) and
    /// `vacant`.
    pub async fn observe(&self, name: &str) -> Result<Events, Error> {
        let call = self.http.call(Method::GET, Path::fill(OBSERVE, &[name])?);
        Events::open(call).await.map(Events::failing_over)
    }
}
