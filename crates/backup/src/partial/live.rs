//! Requests to the live cluster, with retries across its nodes.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use cli::companion::SharedArgs;
use client::http::{Call, Client, Method, Path, Reply};
use http::StatusCode;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, timeout};

use crate::run::endpoints::Endpoints;
use crate::run::source::{ServiceError, Source as _};
use crate::service::Service;

/// The time after which a request leaves a stalled node. Later attempts get longer, for large values.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The limit of all attempts. The services remember an idempotency key for at least 5 minutes.
const RETRY_TIMEOUT: Duration = Duration::from_secs(120);
const RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct LiveCluster {
    endpoints: Endpoints,
    current: AtomicUsize,
    /// The number of writes that the cluster has not rejected.
    writes: AtomicUsize,
}

impl LiveCluster {
    /// Fails unless a node of `service` responds, and accepts imports with this token.
    pub(super) async fn connect(service: Service, shared: &SharedArgs) -> Result<Self> {
        let endpoints = Endpoints::of_arguments(Some(service), shared)?;
        let mut first_failure = None;
        for index in 0..endpoints.endpoint_count() {
            match endpoints.client(index).await {
                Ok(_) => {
                    let current = index.into();
                    let live = Self { endpoints, current, writes: 0.into() };
                    live.check_import(service, 0).await?;
                    return Ok(live);
                }
                Err(error @ ServiceError::Rejected(_)) => return Err(error.into()),
                Err(error) => first_failure = first_failure.or(Some(error)),
            }
        }
        let cause = first_failure.map(|error| error.to_string()).unwrap_or_default();
        bail!("cannot reach the live {}; name its nodes with --endpoint: {cause}", service.name())
    }

    /// Sends an invalid import of this size, so that no purge precedes the discovery that imports are
    /// rejected.
    pub(super) async fn check_import(&self, service: Service, bytes: usize) -> Result<()> {
        let path = match service {
            Service::Coordinator => return Ok(()),
            Service::Replica => archive::extract::KEY_IMPORT_ROUTE.into(),
            Service::Broker => Path::fill(archive::extract::TOPIC_IMPORT_ROUTE, &["probe"])?,
        };
        let probe = |client: &Client| {
            client.call(Method::POST, path.clone()).body(archive::MEDIA_TYPE, vec![0_u8; bytes])
        };
        let Err(error) = self.read(probe).await else { return Ok(()) };
        match status(&error) {
            Some(StatusCode::BAD_REQUEST) => Ok(()),
            Some(StatusCode::NOT_FOUND | StatusCode::METHOD_NOT_ALLOWED) => {
                bail!("the live {} must run 0.3.0 or later", service.name())
            }
            _ => Err(error),
        }
    }

    /// Returns true if a request may have changed the cluster.
    pub(super) fn has_written(&self) -> bool {
        self.writes.load(Relaxed) > 0
    }

    /// Sends a request that changes nothing.
    pub(super) async fn read(&self, call: impl Fn(&Client) -> Call) -> Result<Reply> {
        self.send(call).await
    }

    async fn send(&self, call: impl Fn(&Client) -> Call) -> Result<Reply> {
        let started = Instant::now();
        let deadline = started + RETRY_TIMEOUT;
        loop {
            let attempt_timeout = ATTEMPT_TIMEOUT.max(started.elapsed() / 2);
            let index = self.current.load(Relaxed);
            // Concurrent requests identify a node one after the other, each with its own timeout.
            let client = timeout(ATTEMPT_TIMEOUT, self.endpoints.client(index)).await;
            let stalled = |_| Err(ServiceError::Failed("a node does not respond".to_owned()));
            let error = match client.unwrap_or_else(stalled) {
                Ok(client) => match call(client).timeout(attempt_timeout).send().await {
                    Ok(reply) => return Ok(reply),
                    Err(error) if error.is_transient() => anyhow!(error),
                    Err(error) => return Err(explain(error)),
                },
                Err(error @ ServiceError::Rejected(_)) => return Err(error.into()),
                Err(error) => anyhow!(error),
            };
            if Instant::now() >= deadline {
                return Err(error);
            }
            // Concurrent requests that fail on one node move on together.
            let _ = self.current.compare_exchange(index, index + 1, Relaxed, Relaxed);
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    /// Sends a write that is safe to repeat.
    pub(super) async fn write(&self, call: impl Fn(&Client) -> Call) -> Result<Reply> {
        self.writes.fetch_add(1, Relaxed);
        let outcome = self.send(call).await;
        if outcome.as_ref().is_err_and(is_rejection) {
            self.writes.fetch_sub(1, Relaxed);
        }
        outcome
    }

    /// Sends a write with an `Idempotency-Key`.
    pub(super) async fn write_once(&self, call: impl Fn(&Client) -> Call) -> Result<Reply> {
        let key = client::idempotency_key();
        self.write(|client| call(client).idempotency_key(&key)).await
    }

    /// Returns a resource, or `None` if it does not exist.
    pub(super) async fn find<T: DeserializeOwned>(&self, path: &Path) -> Result<Option<T>> {
        match self.read(|client| client.call(Method::GET, path.clone())).await {
            Ok(reply) => Ok(Some(reply.json()?)),
            Err(error) if status(&error) == Some(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// Returns the status with which the cluster has rejected a request.
pub(super) fn status(error: &anyhow::Error) -> Option<StatusCode> {
    error.downcast_ref::<client::Error>()?.status
}

/// Returns true for an error response that a retry would get too.
pub(super) fn is_rejection(error: &anyhow::Error) -> bool {
    error.downcast_ref::<client::Error>().is_some_and(|error| {
        !error.is_transient() && error.status.is_some_and(|status| status.is_client_error())
    })
}

fn explain(error: client::Error) -> anyhow::Error {
    match error.status {
        Some(StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
            anyhow!(error).context("the live cluster has rejected --token or QUARTET_TOKEN")
        }
        _ => anyhow!(error),
    }
}
