//! Verifies the node's certificates as its peers and clients will.

use std::path::Path;

use client::credentials::{
    CertificateInfo, Defect, Requirements, Usage, authority_defects, is_valid_for,
    read_certificates,
};
use rustls::pki_types::CertificateDer;
use x509_parser::parse_x509_certificate;

use super::{Address, Findings, MemberList, Severity, files};
use crate::clock::Clock;
use crate::config::{BaseSettings, ServiceInfo, Setting};

const DAY_SECONDS: i64 = 86_400;

/// A readable file with at least one certificate.
struct CertificateFile {
    /// The setting and the path.
    label: String,
    chain: Vec<CertificateDer<'static>>,
}

impl CertificateFile {
    fn read(key: &str, path: &str) -> Option<Self> {
        let chain = read(path);
        (!chain.is_empty()).then(|| Self { label: format!("{key} `{path}`"), chain })
    }

    fn check(
        &self,
        requirements: Requirements<'_>,
        severity: impl Fn(&Defect) -> Severity,
        findings: &mut Findings,
    ) {
        let label = &self.label;
        if parse_x509_certificate(&self.chain[0]).is_ok_and(|(_, leaf)| leaf.is_ca()) {
            findings.warn(format!(
                "{label} starts with a CA certificate, which many clients reject; use a certificate \
                 that the CA has issued for this host"
            ));
        }
        for defect in requirements.defects(&self.chain) {
            let message = match &defect {
                Defect::UnknownIssuer => format!(
                    "{label} does not lead to a CA in the CA file; use this cluster's certificate \
                     and CA, and append any intermediate certificates to the certificate file"
                ),
                other => format!("{label}: {other}"),
            };
            findings.add(severity(&defect), message);
        }
        self.check_remaining_life(
            self.chain.iter().filter_map(CertificateInfo::parse).min(),
            findings,
        );
    }

    /// The threshold is that of the alert `QuartetCertificateExpiring`.
    fn check_remaining_life(&self, certificate: Option<CertificateInfo>, findings: &mut Findings) {
        let Some(CertificateInfo { not_before, not_after, .. }) = certificate else { return };
        let remaining = not_after - (Clock::system().unix_ms() / 1000).cast_signed();
        let threshold = ((not_after - not_before) / 5).min(30 * DAY_SECONDS);
        if (0..threshold).contains(&remaining) {
            let days = remaining as f64 / DAY_SECONDS as f64;
            findings.warn(format!("{} expires in {days:.1} days; renew it", self.label));
        }
    }
}

fn read(path: &str) -> Vec<CertificateDer<'static>> {
    read_certificates(Path::new(path)).unwrap_or_default()
}

fn is_in_secrets_dir(base: &BaseSettings, path: &str) -> bool {
    !base.secrets_dir.is_empty() && Path::new(path).starts_with(&base.secrets_dir)
}

pub(super) fn check_peer(
    info: &ServiceInfo,
    members: &MemberList,
    severity: Severity,
    findings: &mut Findings,
) {
    let settings = &info.base.peer_tls;
    let Some(file) = CertificateFile::read("peer_tls.certificate_file", &settings.certificate_file)
    else {
        return;
    };
    let own = members.own_peer_url.as_deref().and_then(Address::parse);
    let hosts = Vec::from_iter(own.map(|address| address.host));
    let authorities = read(&settings.ca_file);
    let requirements = Requirements::new(&[Usage::Server, Usage::Client])
        .for_hosts(&hosts)
        .issued_by(&authorities);
    // Any other CA file may hold only the CAs of the other nodes.
    let has_cluster_ca = is_in_secrets_dir(&info.base, &settings.ca_file);
    let severity_of = |defect: &Defect| {
        let may_work = match defect {
            Defect::NotYetValid => true,
            Defect::UnknownIssuer => !has_cluster_ca,
            _ => false,
        };
        if may_work { Severity::Warning } else { severity }
    };
    file.check(requirements, severity_of, findings);
}

/// Every finding is a warning, because a client may skip verification.
pub(super) fn check_server(
    info: &ServiceInfo,
    members: &MemberList,
    effective: &[Setting],
    findings: &mut Findings,
) {
    let base = &info.base;
    let Some(default) = CertificateFile::read("tls.certificate_file", &base.tls.certificate_file)
    else {
        return;
    };
    let is_internal = is_in_secrets_dir(base, &base.tls.certificate_file);
    let authorities =
        if is_internal { read(&format!("{}/ca.pem", base.secrets_dir)) } else { Vec::new() };
    let server = Requirements::new(&[Usage::Server]);
    default.check(server.issued_by(&authorities), |_| Severity::Warning, findings);

    let mut served = vec![default];
    for additional in &base.tls.additional_certificates {
        if let Some(file) =
            CertificateFile::read("tls.additional_certificates", &additional.certificate_file)
        {
            file.check(server, |_| Severity::Warning, findings);
            served.push(file);
        }
    }
    // A proxy's own certificate is for the names of its applications.
    if info.is_proxy && !is_internal {
        return;
    }
    for (key, host) in advertised_hosts(base, members, effective) {
        if !served.iter().any(|file| is_valid_for(&file.chain[0], &host)) {
            findings.warn(format!(
                "{} is not valid for {host}, the host of {key}; use this host's certificate, or \
                 reissue it with that name",
                served[0].label
            ));
        }
    }
}

/// Returns each setting from which clients learn a host of this node, with that host.
fn advertised_hosts(
    base: &BaseSettings,
    members: &MemberList,
    effective: &[Setting],
) -> Vec<(String, String)> {
    let mut hosts = Vec::new();
    let (host, _) = base.advertised(base.listen, members.own_peer_url.as_deref());
    if !base.advertise.is_empty() {
        hosts.push(("advertise".to_owned(), host));
    } else if !base.coordinator.endpoints.is_empty() || members.peer_urls.len() > 1 {
        hosts.push(("listen".to_owned(), host));
    }
    let mut add = |key: String, text: Option<&str>| {
        if let Some(address) = text.and_then(Address::parse) {
            hosts.push((key, address.host));
        }
    };
    add(members.key.to_owned(), members.own_client_url.as_deref());
    for Setting { key, value, .. } in effective {
        if key.ends_with(".advertise") {
            add(key.clone(), value.as_str());
        } else if key.ends_with(".listeners") {
            for (name, listener) in value.as_object().into_iter().flatten() {
                add(format!("{key}.{name}.advertise"), listener["advertise"].as_str());
            }
        }
    }
    hosts
}

pub(super) fn check_coordinator_client(base: &BaseSettings, findings: &mut Findings) {
    let path = &base.coordinator.certificate_file;
    if *path != base.peer_tls.certificate_file
        && let Some(file) = CertificateFile::read("coordinator.certificate_file", path)
    {
        let requirements = Requirements::new(&[Usage::Client]);
        file.check(requirements, |_| Severity::Warning, findings);
    }
}

/// A CA file that overrides `secrets_dir` replaces the cluster's CA instead of adding to it.
pub(super) fn check_overrides(base: &BaseSettings, effective: &[Setting], findings: &mut Findings) {
    if base.secrets_dir.is_empty() || base.coordinator.endpoints.is_empty() {
        return;
    }
    let cluster_file = format!("{}/ca.pem", base.secrets_dir);
    let cluster = read(&cluster_file);
    for (key, path) in files(effective, &["pool.ca_file", "coordinator.ca_file"]) {
        let Some(file) = CertificateFile::read(key, path) else { continue };
        if cluster.iter().any(|authority| !file.chain.contains(authority)) {
            findings.warn(format!(
                "{} lacks a CA of `{cluster_file}`, so this node rejects the services that use that \
                 CA; append it, or remove the setting",
                file.label
            ));
        }
    }
}

pub(super) fn check_authorities(effective: &[Setting], findings: &mut Findings) {
    for (key, path) in files(effective, &["ca_file"]) {
        let Some(file) = CertificateFile::read(key, path) else { continue };
        if let Some(defect) = authority_defects(&file.chain).first() {
            findings.warn(format!("{}: {defect}", file.label));
        }
        file.check_remaining_life(
            file.chain.iter().filter_map(CertificateInfo::parse).max(),
            findings,
        );
    }
}
