//! The resources that the tasks of all hosts share.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use chassis::clock::Clock;
use client::credentials::{FileWatcher, NodeCertificate, Reload};
use client::etcd::Etcd;
use client::{BoxError, TlsConfig};
use rustls::sign::CertifiedKey;
use telemetry::metrics::{Counter, Family, Registry};
use tokio::sync::{Semaphore, watch};

use super::account::Registrar;
use super::challenges::Challenges;
use super::files::{PrivateFiles, short_hash};
use super::secrets::Secrets;
use super::settings::AcmeSettings;
use super::store::{PREFIX, Store};
use super::transport::read_trust;
use crate::upstream::pool::Tasks;

/// Number of attempts that start concurrently.
const MAX_STARTING: usize = 16;

/// The certificates to serve, by host.
pub(crate) type Certificates = BTreeMap<String, Arc<CertifiedKey>>;

/// The parts of the gateway that the ACME client uses.
pub(crate) struct Environment {
    pub node: String,
    /// Empty: nothing is stored on disk.
    pub data_dir: PathBuf,
    pub etcd: Option<Etcd>,
    pub clock: Clock,
    pub tasks: Tasks,
    pub file_watcher: FileWatcher,
    pub metrics: Registry,
}

pub(super) struct Issuer {
    sealing_key_file: String,
    directory_hash: String,
    pub node: String,
    pub clock: Clock,
    pub tasks: Tasks,
    pub file_watcher: FileWatcher,
    pub store: Store,
    pub secrets: ArcSwap<Secrets>,
    pub trust: Arc<TlsConfig>,
    pub registrar: Registrar,
    pub challenges: Challenges,
    pub certificates: watch::Sender<Certificates>,
    /// The certificate that each host served last, for a restart without the coordinator.
    pub copies: PrivateFiles,
    pub starting: Semaphore,
    pub attempts: Family<Counter>,
}

impl Issuer {
    pub(super) fn new(settings: &AcmeSettings, environment: &Environment) -> Result<Self, String> {
        let directory = settings.directory_url()?;
        let contact = settings.contact()?;
        let trust = read_trust(&settings.ca_file)?;
        let (secrets, store) = match &environment.etcd {
            Some(etcd) if !settings.sealing_key_file.is_empty() => {
                let secrets = Secrets::read(&settings.sealing_key_file)?;
                (secrets, Store::shared(etcd.clone(), &environment.tasks))
            }
            _ => (Secrets::unprotected(), Store::local(&environment.data_dir)),
        };
        Ok(Self {
            sealing_key_file: settings.sealing_key_file.clone(),
            file_watcher: environment.file_watcher.clone(),
            directory_hash: short_hash(&directory),
            node: environment.node.clone(),
            clock: environment.clock.clone(),
            tasks: environment.tasks.clone(),
            store,
            secrets: ArcSwap::from_pointee(secrets),
            trust,
            registrar: Registrar::new(directory, contact),
            challenges: Challenges::new(environment.etcd.clone(), environment.tasks.clone()),
            certificates: watch::Sender::new(Certificates::new()),
            copies: PrivateFiles::new(&environment.data_dir, "pem"),
            starting: Semaphore::new(MAX_STARTING),
            attempts: environment.metrics.counters(
                "gateway_acme_attempts",
                "Attempts of this gateway to obtain a certificate, by outcome: issued or failed",
                &["outcome"],
            ),
        })
    }

    /// Each directory has its own record, so that gateways with different directories do not keep
    /// replacing each other's certificates.
    pub(super) fn host_key(&self, host: &str) -> String {
        format!("{}{}", host_prefix(host), self.directory_hash)
    }

    pub(super) fn lock_key(&self, host: &str) -> String {
        format!("{PREFIX}locks/{host}/{}", self.directory_hash)
    }

    /// Keeps the host's record, because another gateway may use it, or the site may return.
    pub(super) fn remove_host(&self, host: &str) {
        self.certificates.send_if_modified(|certificates| certificates.remove(host).is_some());
        self.challenges.remove(host);
        self.copies.remove(host);
    }
}

/// Reloads the sealing keys.
impl Reload for Issuer {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        let secrets = Arc::new(Secrets::read(&self.sealing_key_file)?);
        let previous = self.secrets.swap(Arc::clone(&secrets));
        Ok(secrets != previous)
    }
}

/// Returns the prefix of a host's records for all directories.
pub(super) fn host_prefix(host: &str) -> String {
    format!("{PREFIX}hosts/{host}/")
}
