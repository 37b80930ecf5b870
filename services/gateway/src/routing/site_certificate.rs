//! The certificate files of a site.

use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};
use chassis::problem::chain;
use client::BoxError;
use client::credentials::{
    CertificateInfo, Defect, LoadedCertificate, NodeCertificate, Reload, Requirements, Usage,
    check_replacement, read_certified_key,
};
use rustls::sign::CertifiedKey;

use crate::acme::HostStatus;

/// A reloadable certificate. A defective one never replaces it.
#[derive(Debug)]
pub(crate) struct SiteCertificate {
    /// The site's host, or a name below its wildcard.
    host: String,
    certificate_file: PathBuf,
    key_file: PathBuf,
    current: ArcSwap<CertifiedKey>,
    last_error: ArcSwapOption<String>,
}

impl SiteCertificate {
    /// Accepts an expired certificate, because one site must not keep the others from starting.
    pub(super) fn open(
        host: &str,
        certificate_file: PathBuf,
        key_file: PathBuf,
    ) -> Result<Self, String> {
        let current =
            read_certified_key(&certificate_file, &key_file).map_err(|error| chain(&error))?;
        let opened = Self {
            host: host.replace('*', "any-name"),
            certificate_file,
            key_file,
            current: ArcSwap::new(current),
            last_error: ArcSwapOption::empty(),
        };
        let is_permanent =
            |defect: &Defect| !matches!(defect, Defect::Expired | Defect::NotYetValid);
        match opened.defects().into_iter().find(is_permanent) {
            Some(defect) => Err(defect.to_string()),
            None => Ok(opened),
        }
    }

    pub(crate) fn current(&self) -> Arc<CertifiedKey> {
        self.current.load_full()
    }

    /// Keeps serving the certificate of `previous` if the one in the files is worse.
    pub(crate) fn take_over_from(&self, previous: &Self) {
        if check_replacement(&previous.defects(), self.defects()).is_err() {
            self.current.store(previous.current());
        }
    }

    pub(crate) fn status(&self) -> HostStatus {
        let leaf = self.current().cert.first().and_then(CertificateInfo::parse);
        HostStatus {
            not_after_ms: leaf.and_then(|leaf| u64::try_from(leaf.not_after * 1000).ok()),
            last_error: self.last_error.load_full().as_deref().cloned(),
            next_attempt_ms: None,
        }
    }

    fn defects_of(&self, certified: &CertifiedKey) -> Vec<Defect> {
        let hosts = std::slice::from_ref(&self.host);
        Requirements::new(&[Usage::Server]).for_hosts(hosts).defects(&certified.cert)
    }

    fn read_again(&self) -> Result<bool, String> {
        let renewed = read_certified_key(&self.certificate_file, &self.key_file)
            .map_err(|error| chain(&error))?;
        if renewed.cert == self.current().cert {
            return Ok(false);
        }
        check_replacement(&self.defects(), self.defects_of(&renewed))
            .map_err(|defect| format!("`{}`: {defect}", self.certificate_file.display()))?;
        self.current.store(renewed);
        Ok(true)
    }
}

impl Reload for SiteCertificate {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        let result = self.read_again();
        self.last_error.store(result.clone().err().map(Arc::new));
        Ok(result?)
    }

    fn certificates(&self, setting: &'static str, _: &[NodeCertificate]) -> Vec<LoadedCertificate> {
        LoadedCertificate::of_chain(setting, &self.current().cert)
    }

    fn defects(&self) -> Vec<Defect> {
        self.defects_of(&self.current())
    }
}
