//! Acquisition of a lock or of the leadership of an election, and singleton jobs.

use std::time::Duration;

use api::coordinator::{CampaignRequest, LockRequest};
use api::problem::Code;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::Coordinator;
use super::lock_guard::{Claim, Holder, Kind, LockGuard};
use super::renewal::DEFAULT_TTL_SECONDS;
use crate::http::InBackground as _;
use crate::outage::{RETRY_LIMIT, is_outage};
use crate::request::Request;
use crate::{BoxError, Error, idempotency_key};

/// The longest wait that the coordinator accepts in one request.
const MAX_WAIT_SECONDS: u64 = 60;

impl Coordinator {
    /// Returns a contender for the lock `name`.
    pub fn mutex(&self, name: &str) -> Contender {
        Contender::new(self, Kind::Lock, name)
    }

    /// Returns a contender for the election `name`, which publishes `value` as the leader.
    pub fn candidate(&self, name: &str, value: &str) -> Contender {
        Contender::new(self, Kind::Election, name).owner(value)
    }
}

/// The settings with which a client contends for a lock or an election.
///
/// ```no_run
/// # async fn example(coordinator: client::coordinator::Coordinator) -> Result<(), client::Error> {
/// # async fn back_up(_fencing_token: u64) {}
/// let guard = coordinator.mutex("backup").acquire().await?;
/// tokio::select! {
///     () = back_up(guard.fencing_token()) => (),
///     error = guard.lost() => return Err(error),
/// }
/// guard.release().await
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a contender does nothing until `acquire` or `run` is called"]
pub struct Contender {
    coordinator: Coordinator,
    kind: Kind,
    name: String,
    owner: Option<String>,
    ttl_seconds: u64,
    wait: Duration,
    retry_limit: Duration,
}

impl Contender {
    fn new(coordinator: &Coordinator, kind: Kind, name: &str) -> Self {
        Self {
            coordinator: coordinator.clone(),
            kind,
            name: name.to_owned(),
            owner: None,
            ttl_seconds: DEFAULT_TTL_SECONDS,
            wait: Duration::MAX,
            retry_limit: RETRY_LIMIT,
        }
    }

    /// Sets the label that other clients see: the owner of a lock, or the value of a candidate.
    pub fn owner(self, owner: &str) -> Self {
        Self { owner: Some(owner.to_owned()), ..self }
    }

    /// Sets the time for which a crashed holder blocks the others. Default: 10.
    pub fn ttl_seconds(self, ttl_seconds: u64) -> Self {
        Self { ttl_seconds, ..self }
    }

    /// Limits the wait for another holder, rounded up to seconds. Default: no limit. A waiter
    /// re-enters the queue every minute.
    pub fn wait(self, wait: Duration) -> Self {
        Self { wait, ..self }
    }

    /// Sets the time for which [`Contender::acquire`] retries during an outage. Default: 30 seconds.
    pub fn retry_limit(self, retry_limit: Duration) -> Self {
        Self { retry_limit, ..self }
    }

    /// Waits until this client is the holder. The guard renews the lease until it is dropped.
    ///
    /// # Errors
    ///
    /// Returns `held` if the wait limit passes.
    pub async fn acquire(&self) -> Result<LockGuard, Error> {
        let start = Instant::now();
        loop {
            let left = self.wait.saturating_sub(start.elapsed());
            let seconds = left.as_secs().saturating_add(u64::from(left.subsec_nanos() > 0));
            // With the key, a retry finds the same waiter instead of queueing behind it.
            let request = self.request(seconds.min(MAX_WAIT_SECONDS));
            let request = request.idempotency_key(Some(&idempotency_key()));
            let result = match request.send_with_retry(self.retry_limit).await {
                Ok(response) => LockGuard::start(self.claim(response.parse()?)).await,
                Err(error) => Err(error),
            };
            let code = result.as_ref().err().and_then(Error::known_code);
            let has_time = start.elapsed() < self.wait;
            if !(has_time && matches!(code, Some(Code::Held | Code::LeaseNotFound))) {
                return result;
            }
        }
    }

    /// Runs a singleton job: `job` runs, with the fencing token, only while this client is the
    /// holder. After a loss, its future is dropped, and the client contends again and restarts it.
    /// Returns, after a release, when the job returns or `stop` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns the error of the job, or a permanent one of the coordinator, such as `forbidden`.
    pub async fn run<F>(
        &self,
        stop: &CancellationToken,
        mut job: impl FnMut(u64) -> F,
    ) -> Result<(), BoxError>
    where
        F: Future<Output = Result<(), BoxError>>,
    {
        let persistent = self.clone().retry_limit(Duration::MAX);
        loop {
            let acquire = Box::pin(persistent.acquire()).in_background();
            let guard = match stop.run_until_cancelled(acquire).await {
                None => return Ok(()),
                Some(Ok(guard)) => guard,
                // The first renewal did not succeed in time.
                Some(Err(error)) if is_outage(&error) => continue,
                Some(Err(error)) => return Err(error.into()),
            };
            let result = tokio::select! {
                biased;
                () = stop.cancelled() => Some(Ok(())),
                error = guard.lost() => {
                    tracing::warn!(name = %self.name, %error, "lost the lock; stopped the job");
                    None
                }
                result = job(guard.fencing_token()) => Some(result),
            };
            if let Err(error) = guard.release().await {
                tracing::warn!(name = %self.name, %error, "cannot release the lock; it will expire");
            }
            if let Some(result) = result {
                return result;
            }
        }
    }

    fn request(&self, wait_seconds: u64) -> Request<Holder> {
        let ttl_seconds = Some(self.ttl_seconds);
        let wait_seconds = Some(wait_seconds);
        let requests = self.coordinator.requests();
        match self.kind {
            Kind::Lock => {
                let owner = self.owner.clone();
                let body = LockRequest { ttl_seconds, wait_seconds, owner, lease: None };
                requests.lock(&self.name, &body).parse_as()
            }
            Kind::Election => {
                let value = self.owner.as_deref().map(Into::into);
                let body = CampaignRequest { value, ttl_seconds, wait_seconds, lease: None };
                requests.campaign(&self.name, &body).parse_as()
            }
        }
    }

    fn claim(&self, holder: Holder) -> Claim {
        Claim {
            requests: self.coordinator.requests(),
            kind: self.kind,
            name: self.name.clone(),
            holder,
            ttl: Duration::from_secs(self.ttl_seconds),
        }
    }
}
