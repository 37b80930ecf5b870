//! Service registration: keeps an instance's key alive under a lease while its process runs.

use std::time::Duration;

use api::coordinator::{InstanceValue, SERVICE_PREFIX};
use resilience::retry::Backoff;
use resilience::{Clock as _, SystemClock, system_random};
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::admission::{Admission, Verdict};
use super::registrar::Registrar;
use super::{ClusterIdentity, Etcd, Lease, LeaseId, RangeRequest, Rejection};
use crate::Error;

/// The instance to register and the TTL of its lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrationConfig {
    /// Service name, such as `broker`.
    pub service: String,
    /// Instance name, unique within the service.
    pub instance: String,
    /// Address and metadata of the instance.
    pub value: InstanceValue,
    /// TTL of the lease: the time for which the registration outlives a crashed process.
    pub ttl: Duration,
}

impl RegistrationConfig {
    /// Creates a configuration with a TTL of 10 seconds.
    #[must_use]
    pub fn new(
        service: impl Into<String>,
        instance: impl Into<String>,
        value: InstanceValue,
    ) -> Self {
        let ttl = Duration::from_secs(10);
        Self { service: service.into(), instance: instance.into(), value, ttl }
    }

    /// Returns the coordinator key of this instance.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{SERVICE_PREFIX}{}/{}", self.service, self.instance)
    }
}

/// The state of a [`Registration`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// The instance is not registered yet, was rejected, or cannot reach the coordinator. `error`
    /// is the reason, if it is known.
    Pending { error: Option<String> },
    /// The instance is registered under this lease.
    Registered { lease: LeaseId },
    /// The instance has deregistered because the process is shutting down.
    Ended,
}

/// Handle of a registration that a background task renews.
#[derive(Clone, Debug)]
pub struct Registration {
    state: watch::Receiver<RegistrationState>,
    rejection: watch::Receiver<Option<Rejection>>,
    is_withdrawn: watch::Sender<bool>,
}

const BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(2) };
/// Maximum time by which deregistration may delay shutdown.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

impl Registration {
    /// Metadata key that identifies the listening socket, if the registered address does not.
    /// It distinguishes a restart from a second process that advertises the same address.
    pub const LISTENER_KEY: &str = "listener";

    /// Starts registering, in a task on `tasks`. Cancelling `stop` deregisters the instance. Pass
    /// the token that a graceful shutdown cancels first, so that clients stop sending before the
    /// listener closes.
    #[must_use]
    pub fn start(
        etcd: Etcd,
        config: RegistrationConfig,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        RegistrationTask::new(etcd, config).spawn(tasks, stop)
    }

    /// Like [`Registration::start`], for a member of a cluster. The registration carries the
    /// current `cluster_id`, and is rejected while a conflicting cluster provides the service.
    #[must_use]
    pub fn start_member(
        etcd: Etcd,
        config: RegistrationConfig,
        cluster_id: watch::Receiver<Option<String>>,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        let task = RegistrationTask::new(etcd, config);
        RegistrationTask { cluster_id: Some(cluster_id), ..task }.spawn(tasks, stop)
    }

    /// Withdraws or restores the registration. The last instance of a service stays registered, so
    /// that clients receive its errors and no other cluster takes over the service.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.is_withdrawn.send_replace(is_withdrawn);
    }

    /// Subscribes to the reason for which the registration is rejected. The node keeps retrying.
    #[must_use]
    pub fn rejection(&self) -> watch::Receiver<Option<Rejection>> {
        self.rejection.clone()
    }

    /// Subscribes to the state and its changes.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<RegistrationState> {
        self.state.clone()
    }

    /// Waits until the instance is registered or the registration has ended, without a timeout.
    pub async fn registered(&self) {
        let mut state = self.state.clone();
        let done = |state: &RegistrationState| !matches!(state, RegistrationState::Pending { .. });
        // An error means that the task has stopped, so there is nothing to wait for.
        let _ = state.wait_for(done).await;
    }
}

/// The background task that holds the lease.
struct RegistrationTask {
    etcd: Etcd,
    config: RegistrationConfig,
    state: watch::Sender<RegistrationState>,
    rejection: watch::Sender<Option<Rejection>>,
    is_withdrawn: watch::Sender<bool>,
    /// `None` for a stateless service.
    cluster_id: Option<watch::Receiver<Option<String>>>,
    admission: Admission,
    lease: Option<Lease>,
    /// The current value has been written under the current lease.
    is_written: bool,
}

impl RegistrationTask {
    fn new(etcd: Etcd, config: RegistrationConfig) -> Self {
        Self {
            etcd,
            config,
            state: watch::Sender::new(RegistrationState::Pending { error: None }),
            rejection: watch::Sender::new(None),
            is_withdrawn: watch::Sender::new(false),
            cluster_id: None,
            admission: Admission::default(),
            lease: None,
            is_written: false,
        }
    }

    fn spawn(self, tasks: &TaskTracker, stop: CancellationToken) -> Registration {
        let state = self.state.subscribe();
        let rejection = self.rejection.subscribe();
        let is_withdrawn = self.is_withdrawn.clone();
        tasks.spawn_essential("service_registration", self.run(stop));
        Registration { state, rejection, is_withdrawn }
    }

    async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep_registered()).await;
        if let Some(lease) = self.lease.take() {
            let revoked = tokio::time::timeout(REVOKE_TIMEOUT, self.etcd.revoke(lease.id)).await;
            if !matches!(revoked, Ok(Ok(()))) {
                tracing::warn!(
                    "deregistration failed or timed out; the registration will expire with its lease"
                );
            }
        }
        self.state.send_replace(RegistrationState::Ended);
    }

    async fn keep_registered(&mut self) {
        let mut failures = 0;
        let mut is_withdrawn = self.is_withdrawn.subscribe();
        loop {
            self.refresh_cluster_id();
            let wait = match Box::pin(self.renew()).await {
                Ok(wait) => {
                    failures = 0;
                    wait
                }
                Err(error) => {
                    tracing::debug!(%error, "service registration failed; retrying");
                    self.set_state(RegistrationState::Pending { error: Some(error.to_string()) });
                    self.admission.handle_outage(SystemClock.now());
                    failures += 1;
                    BACKOFF.delay(failures, system_random())
                }
            };
            tokio::select! {
                _ = tokio::time::timeout(wait, self.cluster_id_changed()) => {}
                _ = is_withdrawn.changed() => {}
            }
        }
    }

    fn refresh_cluster_id(&mut self) {
        let Some(source) = &mut self.cluster_id else { return };
        let id = source.borrow_and_update().clone().unwrap_or_default();
        let previous =
            self.config.value.meta.insert(ClusterIdentity::ID_KEY.to_owned(), id.clone());
        self.is_written &= previous == Some(id);
    }

    async fn cluster_id_changed(&mut self) {
        if let Some(source) = &mut self.cluster_id
            && source.changed().await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }

    /// Renews the lease and registers if necessary. Returns the time until the next renewal.
    async fn renew(&mut self) -> Result<Duration, Error> {
        if self.withdraw().await? {
            return Ok(self.config.ttl / 10);
        }
        let lease = self.live_lease().await?;
        if self.is_written && !self.owns_key(lease.id).await? {
            tracing::info!(lease = %lease.id, "service registration was lost; registering again");
            self.is_written = false;
        }
        if !self.is_written {
            let registrar = Registrar { etcd: &self.etcd, node: &self.config, lease: lease.id };
            let Some(verdict) = registrar.attempt(&mut self.admission).await? else {
                return Ok(BACKOFF.delay(1, system_random()));
            };
            self.report(verdict);
        }
        if !self.is_written {
            return Ok(lease.ttl / 10);
        }
        self.set_state(RegistrationState::Registered { lease: lease.id });
        // Two renewals may fail before the lease expires.
        Ok(lease.ttl / 3)
    }

    /// Revokes the lease and returns true if the instance must not be registered now.
    async fn withdraw(&mut self) -> Result<bool, Error> {
        // A rejected instance is not registered, and its lease publishes the rejection.
        if !*self.is_withdrawn.borrow() || self.rejection.borrow().is_some() {
            return Ok(false);
        }
        let prefix = format!("{SERVICE_PREFIX}{}/", self.config.service);
        let instances = self.etcd.range(&RangeRequest::prefix(prefix.as_bytes())).await?.kvs;
        let key = self.config.key();
        if instances.iter().all(|instance| instance.key == key.as_bytes()) {
            return Ok(false);
        }
        self.is_written = false;
        self.admission.handle_outage(SystemClock.now());
        if let Some(lease) = self.lease.take() {
            tracing::info!("withdrawing the service registration");
            self.etcd.revoke(lease.id).await?;
        }
        let error = Some("the registration is withdrawn".to_owned());
        self.set_state(RegistrationState::Pending { error });
        Ok(true)
    }

    async fn live_lease(&mut self) -> Result<Lease, Error> {
        if let Some(lease) = self.lease {
            if self.etcd.keepalive(lease.id).await?.is_some() {
                return Ok(lease);
            }
            // The lease expired during an outage, or the coordinator was replaced.
            tracing::info!(lease = %lease.id, "service registration was lost; registering again");
            self.admission.handle_outage(SystemClock.now());
            self.lease = None;
            self.is_written = false;
        }
        let lease = self.etcd.grant(self.config.ttl).await?;
        self.lease = Some(lease);
        Ok(lease)
    }

    async fn owns_key(&self, lease: LeaseId) -> Result<bool, Error> {
        let key = self.config.key();
        Ok(self.etcd.get(key.as_bytes()).await?.is_some_and(|kv| kv.lease == lease))
    }

    fn report(&mut self, verdict: Verdict) {
        let rejection = match verdict {
            Verdict::Admit => {
                self.is_written = true;
                None
            }
            Verdict::AwaitExpiry => {
                let reason = "waiting for the previous registration of this name to expire";
                self.set_state(RegistrationState::Pending { error: Some(reason.to_owned()) });
                // A process that was found to be a duplicate remains one until it is admitted.
                return;
            }
            Verdict::Reject(rejection) => {
                self.set_state(RegistrationState::Pending { error: Some(rejection.to_string()) });
                Some(rejection)
            }
        };
        if *self.rejection.borrow() == rejection {
            return;
        }
        if let Some(reason) = &rejection {
            tracing::error!(%reason, remedy = reason.kind.remedy(), "service registration rejected");
        } else {
            tracing::info!("service registration accepted");
        }
        self.rejection.send_replace(rejection);
    }

    fn set_state(&self, state: RegistrationState) {
        self.state.send_if_modified(|current| std::mem::replace(current, state) != *current);
    }
}
