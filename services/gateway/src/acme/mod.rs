//! Obtains and renews certificates with ACME (RFC 8555) and the HTTP-01 challenge.
//! `docs/design/acme.md` describes how gateways share the work.
//!
//! **Invariant:** only a checked certificate replaces the one that a host serves. No failure of the
//! CA, the coordinator or the disk removes it.
//!
//! **Invariant:** a gateway never overwrites a record that it cannot decrypt.

mod account;
mod certificate;
mod challenges;
mod error;
mod files;
mod host;
mod issuer;
mod lock;
mod maintenance;
mod order;
mod record;
mod secrets;
mod settings;
mod state;
mod status;
mod store;
#[cfg(test)]
mod tests;
mod transport;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::watch;

use self::host::{HostHandle, HostTask};
use self::issuer::Issuer;
pub(crate) use self::issuer::{Certificates, Environment};
pub(crate) use self::secrets::Secrets;
pub(crate) use self::settings::{AcmeSettings, check_host};
pub(crate) use self::status::HostStatus;
use self::store::Store;

/// Handle to the gateway's ACME client. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Acme {
    issuer: Arc<Issuer>,
    hosts: Arc<Mutex<BTreeMap<String, HostHandle>>>,
}

impl Acme {
    /// Starts the client. It contacts no CA and writes no file until it has a host.
    pub(crate) async fn start(
        settings: &AcmeSettings,
        environment: Environment,
    ) -> Result<Self, String> {
        let issuer = Arc::new(Issuer::new(settings, &environment)?);
        issuer.file_watcher.watch_tls("acme.ca_file", &issuer.trust);
        if matches!(issuer.store, Store::Shared { .. }) {
            issuer.file_watcher.watch("acme.sealing_key_file", &issuer);
        }
        issuer.store.wait_until_loaded().await;
        let maintenance = maintenance::run(Arc::clone(&issuer));
        issuer.tasks.tracker.spawn_until(
            "acme_maintenance",
            issuer.tasks.stop.clone(),
            maintenance,
        );
        let acme = Self { issuer, hosts: Arc::default() };
        let hosts = Arc::clone(&acme.hosts);
        status::export(&environment.metrics, environment.clock, move || {
            hosts.lock().values().map(HostHandle::status).collect()
        });
        Ok(acme)
    }

    /// Sets the hosts that need a certificate. Each must pass [`check_host`]. The stored
    /// certificates of new hosts are published before the call returns.
    pub(crate) fn set_hosts(&self, wanted: &BTreeSet<String>) {
        let mut hosts = self.hosts.lock();
        hosts.retain(|host, handle| {
            let is_wanted = wanted.contains(host);
            if !is_wanted {
                handle.stop.cancel();
                self.issuer.remove_host(host);
            }
            is_wanted
        });
        for host in wanted {
            hosts.entry(host.clone()).or_insert_with(|| HostTask::start(&self.issuer, host));
        }
    }

    /// Subscribes to the certificates to serve.
    pub(crate) fn certificates(&self) -> watch::Receiver<Certificates> {
        self.issuer.certificates.subscribe()
    }

    /// Returns the token if `path` is that of an HTTP-01 challenge.
    pub(crate) fn challenge_token(path: &str) -> Option<&str> {
        let token = path.strip_prefix("/.well-known/acme-challenge/")?;
        challenges::is_token(token).then_some(token)
    }

    /// Returns the response body for a challenge of any gateway of the cluster.
    pub(crate) async fn challenge_response(&self, token: &str) -> Option<String> {
        Box::pin(self.issuer.challenges.response(token)).await
    }

    /// Returns `None` unless the last [`Self::set_hosts`] included `host`.
    pub(crate) fn status(&self, host: &str) -> Option<HostStatus> {
        self.hosts.lock().get(host).map(HostHandle::status)
    }
}
