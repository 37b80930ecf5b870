//! A service registration that sends its heartbeats and restores itself.

use std::collections::BTreeMap;
use std::time::Duration;

use api::coordinator::{Check, RegisterRequest, Registered};
use api::problem::Code;
use resilience::retry::Repeat;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::Coordinator;
use super::renewal::{DEFAULT_TTL_SECONDS, RenewalTask, release};
use crate::Error;
use crate::http::InBackground as _;
use crate::outage::RETRY_LIMIT;

impl Coordinator {
    /// Prepares the registration of an instance with a TTL check.
    pub fn registration(
        &self,
        service: &str,
        instance: &str,
        address: &str,
        port: u16,
    ) -> Registration {
        let address = address.to_owned();
        let tags = Vec::new();
        let meta = BTreeMap::new();
        Registration {
            coordinator: self.clone(),
            service: service.to_owned(),
            instance: instance.to_owned(),
            request: RegisterRequest { address, port, tags, meta, check: None },
            ttl_seconds: DEFAULT_TTL_SECONDS,
        }
    }
}

/// The registration of a service instance. While it runs, it sends 3 heartbeats per TTL, and
/// registers again after an expiry, a removal or a restore of the coordinator.
#[derive(Clone, Debug)]
#[must_use = "nothing is registered until `run` or `start` is called"]
pub struct Registration {
    coordinator: Coordinator,
    service: String,
    instance: String,
    request: RegisterRequest,
    ttl_seconds: u64,
}

impl Registration {
    /// Sets the time for which a crashed instance stays registered. Default: 10.
    pub fn ttl_seconds(self, ttl_seconds: u64) -> Self {
        Self { ttl_seconds, ..self }
    }

    /// Adds a tag.
    pub fn tag(mut self, tag: &str) -> Self {
        self.request.tags.push(tag.to_owned());
        self
    }

    /// Adds a metadata entry, such as `scheme` = `https`.
    pub fn meta(mut self, name: &str, value: &str) -> Self {
        self.request.meta.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Keeps the instance registered, through any outage, until `stop` is cancelled. Then
    /// deregisters it; if that fails, the registration expires.
    ///
    /// # Errors
    ///
    /// Returns a permanent error, such as `forbidden` or an invalid name.
    pub async fn run(self, stop: &CancellationToken) -> Result<(), Error> {
        let keep = async { self.keep(self.register(Duration::MAX).await?).await };
        stop.run_until_cancelled(Box::pin(keep).in_background()).await.transpose()?;
        if let Err(error) = self.deregister().in_background().await {
            tracing::warn!(%error, "cannot deregister the instance; it will expire");
        }
        Ok(())
    }

    /// Registers the instance, and keeps it registered in the background.
    ///
    /// # Errors
    ///
    /// Returns a permanent error, or fails after 30 seconds of an outage.
    pub async fn start(self) -> Result<RegistrationGuard, Error> {
        let registered = self.register(RETRY_LIMIT).await?;
        Ok(RegistrationGuard(RenewalTask::spawn(|stop| async move {
            if let Some(Err(error)) = stop.run_until_cancelled(self.keep(registered)).await {
                tracing::error!(%error, "cannot renew the registration; it will expire");
                return Err(error);
            }
            self.deregister().await
        })))
    }

    async fn register(&self, retry_limit: Duration) -> Result<Registered, Error> {
        let check = Some(Check { ttl_seconds: Some(self.ttl_seconds), ..Check::default() });
        let body = RegisterRequest { check, ..self.request.clone() };
        let put = self.coordinator.requests().instance(&self.service, &self.instance).put(&body);
        // This process owns the instance, so a second execution undoes no other client's write.
        let put = put.map(|call| call.repeat(Repeat::Safe));
        put.send_with_retry(retry_limit).await?.parse()
    }

    /// Returns only with a permanent error.
    async fn keep(&self, mut own: Registered) -> Result<(), Error> {
        let interval = Duration::from_secs(self.ttl_seconds) / 3;
        let heartbeat = self.coordinator.requests().heartbeat(&self.service, &self.instance);
        let heartbeat = heartbeat.timeout(interval.max(Duration::from_secs(1)));
        loop {
            sleep(interval).await;
            let current = match heartbeat.send_with_retry(Duration::MAX).await {
                Ok(response) => Some(response.parse()?),
                Err(error) => match error.known_code() {
                    Some(Code::ServiceNotFound | Code::LeaseNotFound | Code::Conflict) => None,
                    _ => return Err(error),
                },
            };
            // A restored backup can contain an older registration under the same name.
            if current
                .is_none_or(|current| current.lease != own.lease || current.revision < own.revision)
            {
                tracing::warn!(service = %self.service, "registration lost; registering again");
                own = self.register(Duration::MAX).await?;
            }
        }
    }

    async fn deregister(&self) -> Result<(), Error> {
        let instance = self.coordinator.requests().instance(&self.service, &self.instance);
        release(instance.delete(), Code::ServiceNotFound).await
    }
}

/// A running registration. Dropping the guard deregisters in the background; before the process
/// exits, call [`RegistrationGuard::deregister`] instead.
#[derive(Debug)]
#[must_use = "dropping the guard deregisters the instance"]
pub struct RegistrationGuard(RenewalTask);

impl RegistrationGuard {
    /// Deregisters the instance.
    ///
    /// # Errors
    ///
    /// Fails if the coordinator does not confirm it within 5 seconds, or returns the permanent
    /// error that ended the heartbeats.
    pub async fn deregister(self) -> Result<(), Error> {
        self.0.finish().await
    }
}
