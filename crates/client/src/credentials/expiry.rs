//! The gauges with the validity periods of the loaded certificates.

use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use telemetry::metrics::{Family, Gauge, MAX_SERIES, Overflow, Registry};

use super::inspection::is_issued_by;
use super::{CertificateInfo, NodeCertificate, Reload};
use crate::BoxError;

const LABELS: &[&str] = &["setting", "role", "name", "serial"];

/// One series of the gauges. The order is that of the end dates.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadedCertificate {
    info: CertificateInfo,
    setting: &'static str,
    role: &'static str,
}

impl LoadedCertificate {
    /// Describes a certificate and its intermediate certificates.
    #[must_use]
    pub fn of_chain(setting: &'static str, chain: &[CertificateDer<'_>]) -> Vec<Self> {
        let roles = std::iter::once("leaf").chain(std::iter::repeat("intermediate"));
        let parsed = chain.iter().filter_map(CertificateInfo::parse);
        parsed.zip(roles).map(|(info, role)| Self { info, setting, role }).collect()
    }

    /// Describes a CA file. The issuer of the node's certificate, or else the CA that expires last,
    /// has the role `ca`. The others may be retired, and have the role `other_ca`.
    #[must_use]
    pub fn of_authorities(
        setting: &'static str,
        authorities: &[CertificateDer<'_>],
        node: &[NodeCertificate],
    ) -> Vec<Self> {
        let mut ranked = Vec::new();
        for authority in authorities {
            let Some(info) = CertificateInfo::parse(authority) else { continue };
            let alone = std::slice::from_ref(authority);
            let is_issuer = node.iter().any(|own| is_issued_by(&own.chain, alone));
            ranked.push((is_issuer, info));
        }
        ranked.sort();
        let roles = std::iter::once("ca").chain(std::iter::repeat("other_ca"));
        let with_roles = ranked.into_iter().rev().zip(roles);
        with_roles.map(|((_, info), role)| Self { info, setting, role }).collect()
    }

    fn labels(&self) -> [&str; 4] {
        [self.setting, self.role, &self.info.name, &self.info.serial]
    }
}

/// Keeps a certificate in the gauges until its last clone is dropped.
#[derive(Clone, Debug)]
#[must_use]
pub struct ReportedCertificate(pub(super) Arc<FixedChain>);

/// A chain that its owner replaces as a whole.
#[derive(Debug)]
pub(super) struct FixedChain(pub(super) Vec<LoadedCertificate>);

impl Reload for FixedChain {
    fn reload(&self, _: &[NodeCertificate]) -> Result<bool, BoxError> {
        Ok(false)
    }

    fn certificates(&self, _: &'static str, _: &[NodeCertificate]) -> Vec<LoadedCertificate> {
        self.0.clone()
    }
}

pub(super) struct ExpiryGauges {
    start: Family<Gauge>,
    expiry: Family<Gauge>,
}

impl ExpiryGauges {
    pub(super) fn register(registry: &Registry) -> Self {
        Self {
            start: registry.gauges(
                "certificate_start_timestamp_seconds",
                "Unix time from which a loaded certificate or CA is valid",
                LABELS,
            ),
            expiry: registry.gauges(
                "certificate_expiry_timestamp_seconds",
                "Unix time at which a loaded certificate or CA expires",
                LABELS,
            ),
        }
    }

    /// Replaces all series. Beyond the limit, it omits the certificates that expire last.
    pub(super) fn set(&self, mut loaded: Vec<LoadedCertificate>) {
        loaded.sort();
        loaded.dedup();
        loaded.truncate(MAX_SERIES);
        let starts = loaded.iter().map(|series| (series.labels(), series.info.not_before as f64));
        self.start.set_all(starts, Overflow::Max);
        let ends = loaded.iter().map(|series| (series.labels(), series.info.not_after as f64));
        self.expiry.set_all(ends, Overflow::Max);
    }
}
