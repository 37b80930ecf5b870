//! Keeps one instance of a service registered for as long as its process lives.

use std::time::Duration;

use api::coordinator::{InstanceValue, SERVICE_PREFIX};
use resilience::retry::Backoff;
use resilience::{Clock as _, SystemClock, system_random};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::admission::{Admission, Verdict};
use super::registrar::Registrar;
use super::{ClusterIdentity, Etcd, Lease, LeaseId, Rejection};
use crate::Error;

/// Who registers, and under which terms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegistrationConfig {
    /// The service, such as `broker`.
    pub service: String,
    /// The instance; unique within its service.
    pub instance: String,
    /// Where it is reached.
    pub value: InstanceValue,
    /// How long the registration outlives a process that is gone.
    pub ttl: Duration,
}

impl RegistrationConfig {
    /// With a ttl of ten seconds.
    #[must_use]
    pub fn new(
        service: impl Into<String>,
        instance: impl Into<String>,
        value: InstanceValue,
    ) -> Self {
        let ttl = Duration::from_secs(10);
        Self { service: service.into(), instance: instance.into(), value, ttl }
    }

    /// The key that stands for this instance.
    #[must_use]
    pub fn key(&self) -> String {
        format!("{SERVICE_PREFIX}{}/{}", self.service, self.instance)
    }
}

/// How the registration is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// Not yet registered, rejected, or the coordinator is unavailable. With the reason, if known.
    Pending { error: Option<String> },
    /// The key is there, under this lease.
    Registered { lease: LeaseId },
    /// Deregistered: the process stops.
    Ended,
}

/// A registration that renews itself.
#[derive(Clone, Debug)]
pub struct Registration {
    state: watch::Receiver<RegistrationState>,
    rejection: watch::Receiver<Option<Rejection>>,
}

/// Waits before trying again.
const BACKOFF: Backoff = Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(2) };
/// How long deregistering may hold up the end of the process.
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

impl Registration {
    /// Metadata key that identifies the listening socket, if the registered address does not.
    /// It distinguishes a restart from a second process that advertises the same address.
    pub const LISTENER_KEY: &str = "listener";

    /// Begins to register, on a task of `tasks`. `stop` deregisters: give it the token that is
    /// cancelled first in a drain, so that callers leave before the listener does.
    #[must_use]
    pub fn start(
        etcd: Etcd,
        config: RegistrationConfig,
        tasks: &TaskTracker,
        stop: CancellationToken,
    ) -> Self {
        Self::spawn(Owner::new(etcd, config, None), tasks, stop)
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
        Self::spawn(Owner::new(etcd, config, Some(cluster_id)), tasks, stop)
    }

    fn spawn(owner: Owner, tasks: &TaskTracker, stop: CancellationToken) -> Self {
        let (state, rejection) = (owner.publish.subscribe(), owner.rejection.subscribe());
        tasks.spawn(owner.run(stop));
        Self { state, rejection }
    }

    /// Follows the reason for which the registration is rejected. The node keeps retrying.
    #[must_use]
    pub fn rejection(&self) -> watch::Receiver<Option<Rejection>> {
        self.rejection.clone()
    }

    /// How it is, and every change of that.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<RegistrationState> {
        self.state.clone()
    }

    /// Waits until it is registered. Put a bound around it.
    pub async fn registered(&self) {
        let mut state = self.state.clone();
        let done = |state: &RegistrationState| !matches!(state, RegistrationState::Pending { .. });
        // An error means that the owner ended: there is nothing left to wait for.
        let _ = state.wait_for(done).await;
    }
}

/// The task that owns the lease.
struct Owner {
    etcd: Etcd,
    config: RegistrationConfig,
    publish: watch::Sender<RegistrationState>,
    rejection: watch::Sender<Option<Rejection>>,
    /// `None` for a stateless service.
    cluster_id: Option<watch::Receiver<Option<String>>>,
    admission: Admission,
    lease: Option<Lease>,
    /// The current value has been written under the current lease.
    is_written: bool,
}

impl Owner {
    fn new(
        etcd: Etcd,
        config: RegistrationConfig,
        cluster_id: Option<watch::Receiver<Option<String>>>,
    ) -> Self {
        Self {
            etcd,
            config,
            publish: watch::Sender::new(RegistrationState::Pending { error: None }),
            rejection: watch::Sender::new(None),
            cluster_id,
            admission: Admission::default(),
            lease: None,
            is_written: false,
        }
    }

    async fn run(mut self, stop: CancellationToken) {
        stop.run_until_cancelled(self.keep()).await;
        if let Some(lease) = self.lease.take() {
            let revoked = tokio::time::timeout(REVOKE_TIMEOUT, self.etcd.revoke(lease.id)).await;
            if !matches!(revoked, Ok(Ok(()))) {
                tracing::warn!(
                    "deregistration failed or timed out; the registration will expire with its lease"
                );
            }
        }
        self.publish.send_replace(RegistrationState::Ended);
    }

    async fn keep(&mut self) {
        let mut failures = 0;
        loop {
            self.refresh_cluster_id();
            let wait = match Box::pin(self.renew()).await {
                Ok(wait) => {
                    failures = 0;
                    wait
                }
                Err(error) => {
                    tracing::debug!(%error, "service registration failed; retrying");
                    self.set(RegistrationState::Pending { error: Some(error.to_string()) });
                    self.admission.handle_outage(SystemClock.now());
                    failures += 1;
                    BACKOFF.delay(failures, system_random())
                }
            };
            let _ = tokio::time::timeout(wait, self.cluster_id_changed()).await;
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
        let lease = self.live_lease().await?;
        if self.is_written && !self.is_ours(lease.id).await? {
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
        self.set(RegistrationState::Registered { lease: lease.id });
        // Two renewals may fail before the lease expires.
        Ok(lease.ttl / 3)
    }

    async fn live_lease(&mut self) -> Result<Lease, Error> {
        if let Some(lease) = self.lease {
            if self.etcd.keepalive(lease.id).await?.is_some() {
                return Ok(lease);
            }
            // The lease expired during an outage, or the coordinator was replaced.
            tracing::info!(lease = %lease.id, "service registration was lost; registering again");
            self.admission.handle_outage(SystemClock.now());
            (self.lease, self.is_written) = (None, false);
        }
        let lease = self.etcd.grant(self.config.ttl).await?;
        self.lease = Some(lease);
        Ok(lease)
    }

    async fn is_ours(&self, lease: LeaseId) -> Result<bool, Error> {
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
                self.set(RegistrationState::Pending { error: Some(reason.to_owned()) });
                // A process that was found to be a duplicate remains one until it is admitted.
                return;
            }
            Verdict::Reject(rejection) => {
                self.set(RegistrationState::Pending { error: Some(rejection.to_string()) });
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

    fn set(&self, state: RegistrationState) {
        self.publish.send_if_modified(|current| {
            let changed = *current != state;
            *current = state;
            changed
        });
    }
}
