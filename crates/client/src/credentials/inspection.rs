//! Finds the reasons for which the other side of a connection would reject a certificate.

use std::time::Duration;

use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

/// The longest DNS name.
const MAX_NAME_CHARS: usize = 253;

/// The identity and the validity period of a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct CertificateInfo {
    /// The end of the validity period, in seconds since the Unix epoch.
    pub not_after: i64,
    /// The start of the validity period, in seconds since the Unix epoch.
    pub not_before: i64,
    /// The first DNS name, or else the common name.
    pub name: String,
    /// The serial number in hex.
    pub serial: String,
}

impl CertificateInfo {
    /// Returns `None` if `certificate` is not valid X.509.
    #[must_use]
    pub fn parse(certificate: &CertificateDer<'_>) -> Option<Self> {
        let (_, parsed) = parse_x509_certificate(certificate).ok()?;
        let common_name = parsed.subject().iter_common_name().last();
        let common_name = common_name.and_then(|name| name.as_str().ok());
        let name = first_dns_name(&parsed).or(common_name).unwrap_or_default();
        // The name becomes a metric label.
        let printable = name
            .chars()
            .filter(|character| !character.is_control() && !matches!(character, '"' | '\\'));
        Some(Self {
            not_after: parsed.validity().not_after.timestamp(),
            not_before: parsed.validity().not_before.timestamp(),
            name: printable.take(MAX_NAME_CHARS).collect(),
            serial: parsed.raw_serial_as_string().replace(':', ""),
        })
    }

    fn validity_defect(&self) -> Option<Defect> {
        let now = unix_seconds();
        if now > self.not_after {
            return Some(Defect::Expired);
        }
        (now < self.not_before).then_some(Defect::NotYetValid)
    }
}

fn first_dns_name<'a>(certificate: &X509Certificate<'a>) -> Option<&'a str> {
    let names = certificate.subject_alternative_name().ok().flatten()?;
    names.value.general_names.iter().find_map(|name| match name {
        GeneralName::DNSName(name) => Some(*name),
        _ => None,
    })
}

/// Reads the clock with which rustls verifies certificates.
fn unix_seconds() -> i64 {
    UnixTime::now().as_secs().cast_signed()
}

/// The side of a connection that presents a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Usage {
    Server,
    Client,
}

/// A reason for which a verifier rejects a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Defect {
    #[error("the certificate is not valid X.509")]
    Malformed,
    #[error("the certificate has expired; renew it")]
    Expired,
    #[error("the certificate is not valid yet; check its start date and this host's clock")]
    NotYetValid,
    #[error("the certificate lacks the extended key usage serverAuth; reissue it")]
    NoServerAuth,
    #[error("the certificate lacks the extended key usage clientAuth; reissue it")]
    NoClientAuth,
    #[error("the certificate is not valid for {0}; use this host's certificate, or reissue it")]
    WrongHost(String),
    #[error(
        "no CA in the CA file has signed the node's certificate; during a rotation, keep both CAs \
         in that file"
    )]
    UnknownIssuer,
}

/// The conditions that a certificate must meet besides its validity period. An empty list is not checked.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct Requirements<'a> {
    pub usages: &'a [Usage],
    /// The certificate must be valid for at least one of these names or addresses.
    pub hosts: &'a [String],
    /// The chain must lead to one of these CAs.
    pub authorities: &'a [CertificateDer<'static>],
}

impl<'a> Requirements<'a> {
    /// Requires only `usages`.
    #[must_use]
    pub fn new(usages: &'a [Usage]) -> Self {
        Self { usages, ..Self::default() }
    }

    /// Also requires one of `hosts`.
    #[must_use]
    pub fn for_hosts(self, hosts: &'a [String]) -> Self {
        Self { hosts, ..self }
    }

    /// Also requires one of `authorities`.
    #[must_use]
    pub fn issued_by(self, authorities: &'a [CertificateDer<'static>]) -> Self {
        Self { authorities, ..self }
    }

    /// Returns all defects of a chain, which starts with the end-entity certificate.
    #[must_use]
    pub fn defects(&self, chain: &[CertificateDer<'_>]) -> Vec<Defect> {
        let Some(info) = chain.first().and_then(CertificateInfo::parse) else {
            return vec![Defect::Malformed];
        };
        let leaf = &chain[0];
        let mut defects = Vec::from_iter(info.validity_defect());
        defects.extend(self.usages.iter().filter_map(|usage| usage_defect(leaf, *usage)));
        if !self.hosts.is_empty() && !self.hosts.iter().any(|host| is_valid_for(leaf, host)) {
            defects.push(Defect::WrongHost(self.hosts.join(" or ")));
        }
        if !self.authorities.is_empty() && !is_issued_by(chain, self.authorities) {
            defects.push(Defect::UnknownIssuer);
        }
        defects
    }
}

/// A certificate without the extension allows every usage (RFC 5280 §4.2.1.12).
fn usage_defect(leaf: &CertificateDer<'_>, usage: Usage) -> Option<Defect> {
    let (_, parsed) = parse_x509_certificate(leaf).ok()?;
    let allowed = parsed.extended_key_usage().ok().flatten()?.value;
    match usage {
        Usage::Server => (!allowed.server_auth).then_some(Defect::NoServerAuth),
        Usage::Client => (!allowed.client_auth).then_some(Defect::NoClientAuth),
    }
}

/// Returns true if a certificate names `host`, which is a DNS name or an IP address.
#[must_use]
pub fn is_valid_for(leaf: &CertificateDer<'_>, host: &str) -> bool {
    let Ok(leaf) = EndEntityCert::try_from(leaf) else { return false };
    let name = ServerName::try_from(host.trim_matches(['[', ']']));
    name.is_ok_and(|name| leaf.verify_is_valid_for_subject_name(&name).is_ok())
}

/// Returns true if `chain` leads to one of `authorities`, even if its first certificate has expired.
pub(super) fn is_issued_by(
    chain: &[CertificateDer<'_>],
    authorities: &[CertificateDer<'_>],
) -> bool {
    let Some((leaf, intermediates)) = chain.split_first() else { return false };
    if authorities.iter().any(|authority| authority[..] == leaf[..]) {
        return true;
    }
    let Some(info) = CertificateInfo::parse(leaf) else { return false };
    let Ok(leaf) = EndEntityCert::try_from(leaf) else { return false };
    let seconds = unix_seconds().max(info.not_before).min(info.not_after);
    let time = UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)));
    let anchors: Vec<_> = authorities.iter().flat_map(webpki::anchor_from_trusted_cert).collect();
    let algorithms = tls_provider::ring().signature_verification_algorithms.all;
    [KeyUsage::server_auth(), KeyUsage::client_auth()].into_iter().any(|usage| {
        leaf.verify_for_usage(algorithms, &anchors, intermediates, time, usage, None, None).is_ok()
    })
}

/// Returns the defects of a CA file. It has none while one of its CAs is valid.
#[must_use]
pub fn authority_defects(authorities: &[CertificateDer<'_>]) -> Vec<Defect> {
    let parsed = authorities.iter().filter_map(CertificateInfo::parse);
    let defects: Option<Vec<_>> = parsed.map(|info| info.validity_defect()).collect();
    defects.unwrap_or_default()
}

/// Decides on a replacement by its defects and those of the current certificate.
///
/// # Errors
///
/// Returns the first new defect, unless the current certificate has expired and is of no use.
pub fn check_replacement(current: &[Defect], replacement: Vec<Defect>) -> Result<(), Defect> {
    match replacement.into_iter().find(|defect| !current.contains(defect)) {
        Some(defect) if !current.contains(&Defect::Expired) => Err(defect),
        _ => Ok(()),
    }
}
