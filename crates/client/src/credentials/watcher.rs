//! Polls the files of a process, and reports failed reloads and the loaded certificates.

use std::collections::BTreeMap;
use std::error::Error;
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use mutex::Mutex;
use rustls::pki_types::CertificateDer;
use telemetry::metrics::{Overflow, Registry};
use tokio::sync::watch;

use super::expiry::{ExpiryGauges, FixedChain};
use super::{Defect, LoadedCertificate, ReportedCertificate};
use crate::BoxError;

const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate that a listener of this node presents. Other users of its files follow the
/// listener's decision, so that a rejected file is used nowhere.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct NodeCertificate {
    pub file: PathBuf,
    /// The CA file with which the cluster verifies the certificate.
    pub ca_file: Option<PathBuf>,
    pub chain: Vec<CertificateDer<'static>>,
}

impl NodeCertificate {
    /// Describes `chain`, which was read from `file`.
    #[must_use]
    pub fn new(
        file: PathBuf,
        ca_file: Option<PathBuf>,
        chain: Vec<CertificateDer<'static>>,
    ) -> Self {
        Self { file, ca_file, chain }
    }
}

/// A value that is loaded from files.
pub trait Reload: Send + Sync {
    /// Reads the files and returns true if they have changed. `node` has the certificates of the
    /// listeners that were registered earlier.
    ///
    /// # Errors
    ///
    /// Fails if the files are invalid. The previous contents must then stay in use.
    fn reload(&self, node: &[NodeCertificate]) -> Result<bool, BoxError>;

    /// Returns the certificates in use.
    fn certificates(
        &self,
        _setting: &'static str,
        _node: &[NodeCertificate],
    ) -> Vec<LoadedCertificate> {
        Vec::new()
    }

    /// Returns the defects of the certificates in use.
    fn defects(&self) -> Vec<Defect> {
        Vec::new()
    }

    /// Returns the certificate of a listener.
    fn node_certificate(&self) -> Option<NodeCertificate> {
        None
    }
}

struct ReloadFn<F>(F);

impl<F: Fn() -> Result<bool, BoxError> + Send + Sync> Reload for ReloadFn<F> {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        (self.0)()
    }
}

struct Entry {
    setting: &'static str,
    value: Weak<dyn Reload>,
    /// The error of the latest reload.
    failure: Mutex<Option<String>>,
}

impl Entry {
    /// Logs a change, or an error that differs from the previous one.
    fn record(&self, result: Result<bool, BoxError>) {
        let file = self.setting;
        let mut failure = self.failure.lock();
        match result {
            Ok(has_changed) => {
                if failure.take().is_some() || has_changed {
                    tracing::info!(file, "reloaded a changed file");
                }
            }
            Err(error) => {
                let error = with_causes(&*error);
                if failure.as_ref() != Some(&error) {
                    tracing::error!(file, error, "reload failed; keeping the previous contents");
                    *failure = Some(error);
                }
            }
        }
    }
}

fn with_causes(error: &dyn Error) -> String {
    match error.source() {
        Some(cause) => format!("{error}: {}", with_causes(cause)),
        None => error.to_string(),
    }
}

/// The reloadable files of a process. Clones share them.
#[derive(Clone, Default)]
pub struct FileWatcher(Arc<Shared>);

#[derive(Default)]
struct Shared {
    entries: Mutex<Vec<Arc<Entry>>>,
    /// The values that have no other owner.
    owned: Mutex<Vec<Arc<dyn Reload>>>,
}

impl fmt::Debug for FileWatcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FileWatcher").finish_non_exhaustive()
    }
}

impl FileWatcher {
    /// Creates a watcher without files, and registers its metrics.
    #[must_use]
    pub fn new(registry: &Registry) -> Self {
        let watcher = Self::default();
        let expiry = ExpiryGauges::register(registry);
        let help =
            "1 while a changed file is rejected and its previous contents stay in use, otherwise 0";
        let failing = registry.gauges("file_reload_failing", help, &["setting"]);
        let shared = Arc::downgrade(&watcher.0);
        registry.before_encoding(move || {
            let Some(watcher) = shared.upgrade().map(Self) else { return };
            let node = watcher.node_certificates();
            let mut certificates = Vec::new();
            let mut failures = BTreeMap::<&str, bool>::new();
            for entry in watcher.entries() {
                let Some(value) = entry.value.upgrade() else { continue };
                certificates.extend(value.certificates(entry.setting, &node));
                *failures.entry(entry.setting).or_default() |= entry.failure.lock().is_some();
            }
            expiry.set(certificates);
            let samples =
                failures.into_iter().map(|(setting, fails)| ([setting], f64::from(fails)));
            failing.set_all(samples, Overflow::Max);
        });
        watcher
    }

    /// Logs the defects of `value`, and reloads it for as long as it exists.
    pub fn watch<T: Reload + 'static>(&self, setting: &'static str, value: &Arc<T>) {
        for defect in value.defects() {
            tracing::warn!(setting, %defect, "loaded a certificate that may be rejected");
        }
        let value: Weak<T> = Arc::downgrade(value);
        self.0.entries.lock().push(Arc::new(Entry { setting, value, failure: Mutex::default() }));
    }

    /// Watches with a function that behaves like [`Reload::reload`].
    pub fn watch_fn(
        &self,
        setting: &'static str,
        reload: impl Fn() -> Result<bool, BoxError> + Send + Sync + 'static,
    ) {
        let value = Arc::new(ReloadFn(reload));
        self.watch(setting, &value);
        self.0.owned.lock().push(value);
    }

    /// Adds a certificate that the caller loads itself to the gauges.
    pub fn report(
        &self,
        setting: &'static str,
        chain: &[CertificateDer<'_>],
    ) -> ReportedCertificate {
        let chain = FixedChain(LoadedCertificate::of_chain(setting, chain));
        let reported = ReportedCertificate(Arc::new(chain));
        self.watch(setting, &reported.0);
        reported
    }

    /// Reloads all files periodically and on each request, until the sender of `requests` is dropped.
    pub async fn run(self, mut requests: watch::Receiver<()>) {
        while !matches!(tokio::time::timeout(RELOAD_INTERVAL, requests.changed()).await, Ok(Err(_)))
        {
            if !self.entries().is_empty() {
                let watcher = self.clone();
                let _ = runtime::spawn_blocking("file_reload_read", move || watcher.reload()).await;
            }
        }
    }

    /// Reloads all files in the order of their registration. It blocks.
    pub fn reload(&self) {
        let mut node = Vec::new();
        for entry in self.entries() {
            let Some(value) = entry.value.upgrade() else { continue };
            entry.record(value.reload(&node));
            if let Some(certificate) = value.node_certificate() {
                node.push(certificate);
            }
        }
    }

    pub(crate) fn node_certificates(&self) -> Vec<NodeCertificate> {
        self.entries()
            .iter()
            .filter_map(|entry| entry.value.upgrade()?.node_certificate())
            .collect()
    }

    fn entries(&self) -> Vec<Arc<Entry>> {
        let mut entries = self.0.entries.lock();
        entries.retain(|entry| entry.value.strong_count() > 0);
        entries.clone()
    }
}
