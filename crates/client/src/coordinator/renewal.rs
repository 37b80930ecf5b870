//! The background task of a guard, which renews a lock or a registration and finally releases it.

use std::time::Duration;

use api::problem::Code;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::http::InBackground as _;
use crate::outage::ignoring;
use crate::request::Request;
use crate::{Error, Outcome, idempotency_key};

/// Default TTL of a lock or a registration. Renewals survive an outage of half of it.
pub(super) const DEFAULT_TTL_SECONDS: u64 = 10;
/// Limits a release, so that an outage does not block a shutdown.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// Handle to a renewal task. Dropping it cancels the renewals, and the task then releases the resource.
#[derive(Debug)]
pub(super) struct RenewalTask {
    stop: DropGuard,
    task: JoinHandle<Result<(), Error>>,
}

impl RenewalTask {
    #[expect(clippy::disallowed_methods, reason = "only applications hold guards")]
    pub(super) fn spawn<F>(renew: impl FnOnce(CancellationToken) -> F) -> Self
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let stop = CancellationToken::new();
        Self { task: tokio::spawn(renew(stop.clone()).in_background()), stop: stop.drop_guard() }
    }

    /// Stops the renewals and waits for the release.
    pub(super) async fn finish(self) -> Result<(), Error> {
        drop(self.stop);
        self.task.await.unwrap_or_else(|error| {
            let detail = "the renewal task ended unexpectedly";
            Err(Error::local(Code::Internal, Outcome::Unknown, detail).because(error))
        })
    }
}

/// Sends a release. The error `gone` means that the object has already ended.
pub(super) async fn release<T>(request: Request<T>, gone: Code) -> Result<(), Error> {
    let request = request.idempotency_key(Some(&idempotency_key()));
    match timeout(RELEASE_TIMEOUT, request.send_with_retry(RELEASE_TIMEOUT / 2)).await {
        Ok(result) => ignoring(gone, result),
        Err(_elapsed) => {
            let detail = "the coordinator did not confirm the release in time";
            Err(Error::local(Code::Indeterminate, Outcome::Unknown, detail))
        }
    }
}
