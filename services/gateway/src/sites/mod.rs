//! Sites: the certificate, the HTTPS redirect and the response headers of each host.
//!
//! One task merges the stored sites with those of the routes file, which override them.

mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use api::gateway::RouteSource;
use api::gateway::latest::{CertificateStatus, SiteSpec, SiteView};
use arc_swap::ArcSwap;
use chassis::clock::Clock;
use chassis::proxy::Body;
use chassis::virtual_hosts::VirtualHosts;
use client::credentials::FileWatcher;
use http::{HeaderMap, Request};
use rustls::sign::CertifiedKey;
use tokio::sync::watch;

pub(crate) use self::stored::{wait_for_uncached, watch_stored};
use crate::acme::{Acme, Certificates, HostStatus};
use crate::message::target;
use crate::routing::registry::{Documents, Registry};
use crate::routing::routes_file::FileContents;
use crate::routing::site_listeners::{NO_TLS, SiteListeners};
use crate::routing::site_settings::{self, SiteSpecs, find};
use crate::timestamp::rfc3339;

/// One version of all sites.
#[derive(Default)]
pub(crate) struct SiteTable {
    pub specs: SiteSpecs,
    pub file: Arc<FileContents>,
    headers: BTreeMap<String, Arc<HeaderMap>>,
}

pub(crate) struct Sites {
    pub registry: Registry<SiteSpec>,
    pub listeners: SiteListeners,
    pub acme: Acme,
    /// Becomes true when the sites that the coordinator has returned are in effect.
    pub is_loaded: watch::Sender<bool>,
    issued: watch::Receiver<Certificates>,
    table: ArcSwap<SiteTable>,
    /// The only state that a request reads on a gateway without sites.
    is_empty: AtomicBool,
    clock: Clock,
}

impl Sites {
    pub(crate) fn new(
        registry: Registry<SiteSpec>,
        listeners: SiteListeners,
        acme: Acme,
        clock: Clock,
    ) -> Self {
        Self {
            registry,
            listeners,
            issued: acme.certificates(),
            acme,
            is_loaded: watch::Sender::new(false),
            table: ArcSwap::default(),
            is_empty: AtomicBool::new(true),
            clock,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.is_empty.load(Ordering::Acquire)
    }

    pub(crate) fn table(&self) -> Arc<SiteTable> {
        self.table.load_full()
    }

    pub(crate) fn requires_https(&self, request: &Request<Body>) -> bool {
        host_of(request)
            .is_some_and(|host| site_settings::requires_https(&self.table.load().specs, &host))
    }

    /// Returns all sites, sorted by host.
    pub(crate) fn views(&self) -> Vec<SiteView> {
        let mut specs = self.registry.current().entries.clone();
        specs.extend(self.table().file.sites.clone());
        specs.into_iter().map(|(host, spec)| self.view(&host, spec)).collect()
    }

    pub(crate) fn view(&self, host: &str, spec: SiteSpec) -> SiteView {
        let table = self.table();
        let status = match table.file.certificates.get(host) {
            Some(certificate) => Some(certificate.status()),
            None if spec.certificate.is_none() => None,
            None => Some(self.acme.status(host).unwrap_or_else(|| HostStatus {
                last_error: self.check_order(host, &spec).err(),
                ..HostStatus::default()
            })),
        };
        let is_in_file = table.file.sites.contains_key(host);
        let source = if is_in_file { RouteSource::File } else { RouteSource::Coordinator };
        let mut view = SiteView::new(host, source, spec);
        if let Some(status) = status {
            let shown = view.certificate_status.insert(CertificateStatus::default());
            shown.state = status.label(self.clock.unix_ms()).to_owned();
            shown.expires_at = status.not_after_ms.map(rfc3339);
            shown.next_attempt_at = status.next_attempt_ms.map(rfc3339);
            shown.last_error = status.last_error;
        }
        view
    }

    /// Checks that this gateway has a use for an ACME certificate, and that a CA can issue it.
    fn check_order(&self, host: &str, spec: &SiteSpec) -> Result<(), String> {
        if !self.listeners.has_tls() {
            return Err(NO_TLS.to_owned());
        }
        site_settings::check_host(host, spec)
    }
}

fn host_of(request: &Request<Body>) -> Option<String> {
    target::host(request.uri(), request.version(), request.headers()).ok()?.host
}

impl fmt::Debug for Sites {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sites")
    }
}

impl VirtualHosts for Sites {
    fn certificate(&self, server_name: &str) -> Option<Arc<CertifiedKey>> {
        let issued = self.issued.borrow().get(server_name).cloned();
        if issued.is_some() {
            return issued;
        }
        let table = self.table.load();
        let files = &table.file.certificates;
        // The wildcard of a certificate stands for exactly one label.
        let wildcard = || files.get(&format!("*.{}", server_name.split_once('.')?.1));
        files.get(server_name).or_else(wildcard).map(|certificate| certificate.current())
    }

    fn response_headers(&self, request: &Request<Body>) -> Option<Arc<HeaderMap>> {
        if self.is_empty() {
            return None;
        }
        find(&self.table.load().headers, &host_of(request)?).cloned()
    }
}

/// The task that keeps [`Sites`] current.
pub(crate) struct SiteUpdater {
    pub sites: Arc<Sites>,
    pub stored: watch::Receiver<Arc<Documents<SiteSpec>>>,
    pub file: watch::Receiver<Arc<FileContents>>,
    pub applied_revision: watch::Sender<i64>,
    pub file_watcher: FileWatcher,
}

impl SiteUpdater {
    pub(crate) async fn run(mut self) {
        loop {
            tokio::select! {
                Ok(()) = self.stored.changed() => (),
                Ok(()) = self.file.changed() => (),
                else => return,
            }
            self.apply();
        }
    }

    pub(crate) fn apply(&mut self) {
        let stored = self.stored.borrow_and_update().clone();
        let file = self.file.borrow_and_update().clone();
        let sites = &self.sites;
        let previous = sites.table();
        if !Arc::ptr_eq(&previous.file, &file) {
            for (host, certificate) in &file.certificates {
                if let Some(previous) = previous.file.certificates.get(host) {
                    certificate.take_over_from(previous);
                }
                self.file_watcher.watch("sites", certificate);
            }
        }
        let mut specs = stored.entries.clone();
        specs.extend(file.sites.clone());
        let mut headers = BTreeMap::new();
        let mut acme_hosts = BTreeSet::new();
        for (host, spec) in &specs {
            let validated = site_settings::response_headers(spec).unwrap_or_default();
            headers.insert(host.clone(), Arc::new(validated));
            if spec.certificate.is_some() && sites.check_order(host, spec).is_ok() {
                acme_hosts.insert(host.clone());
            }
        }
        sites.is_empty.store(specs.is_empty(), Ordering::Release);
        sites.table.store(Arc::new(SiteTable { specs, file, headers }));
        sites.acme.set_hosts(&acme_hosts);
        self.applied_revision.send_replace(stored.revision);
        if stored.connected {
            sites.is_loaded.send_if_modified(|is_loaded| !std::mem::replace(is_loaded, true));
        }
    }
}
