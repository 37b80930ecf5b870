//! Chooses the certificate that a listener presents.
//!
//! The candidates are the certificates for the name that the client requests (SNI). Without a name,
//! they are those for the address that it connected to. The best candidate is, in this order, one that
//! the client can verify, one within its validity period, and one with the exact name. Traefik and
//! Caddy also prefer an exact name to a wildcard, but they do so even if its certificate has expired.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::pki_types::UnixTime;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use x509_parser::extensions::GeneralName;
use x509_parser::parse_x509_certificate;

use crate::virtual_hosts::HostsSlot;

/// The way in which a certificate names a host, from the worst to the best.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum NameMatch {
    /// The subject's common name, which most clients do not accept.
    CommonName,
    Wildcard,
    Exact,
}

/// The suitability of a certificate for a client. An earlier field outweighs all later ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// The client can verify signatures of the certificate's key.
    is_supported: bool,
    /// The certificate is within its validity period.
    is_current: bool,
    name_match: NameMatch,
}

/// The names of a certificate, in lower case.
#[derive(Debug, Default, PartialEq, Eq)]
struct Names {
    hosts: BTreeSet<String>,
    addresses: BTreeSet<IpAddr>,
    /// Set only if there are no `hosts`.
    common_name: Option<String>,
}

impl Names {
    fn matches(&self, host: &str) -> Option<NameMatch> {
        // A wildcard stands for exactly one label.
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        let is_wildcard = |name: &String| Some(name) == wildcard.as_ref();
        if self.hosts.contains(host) {
            Some(NameMatch::Exact)
        } else if self.hosts.iter().any(is_wildcard) {
            Some(NameMatch::Wildcard)
        } else if self.common_name.as_ref().is_some_and(|name| name == host || is_wildcard(name)) {
            Some(NameMatch::CommonName)
        } else {
            None
        }
    }
}

/// A certificate chain with its key, and the fields that the choice depends on.
#[derive(Debug)]
pub(super) struct ServerCertificate {
    certified_key: Arc<CertifiedKey>,
    names: Names,
    /// In seconds since the Unix epoch.
    validity: RangeInclusive<i64>,
}

impl ServerCertificate {
    /// A certificate whose fields cannot be read has no names, so it can only be the default.
    pub(super) fn new(certified_key: CertifiedKey) -> Self {
        let mut names = Names::default();
        let mut validity = i64::MIN..=i64::MAX;
        if let Ok((_, leaf)) = parse_x509_certificate(&certified_key.cert[0]) {
            let dates = leaf.validity();
            validity = dates.not_before.timestamp()..=dates.not_after.timestamp();
            let extension = leaf.subject_alternative_name().ok().flatten();
            for name in extension.iter().flat_map(|extension| &extension.value.general_names) {
                match name {
                    GeneralName::DNSName(host) => {
                        names.hosts.insert(normalize(host));
                    }
                    GeneralName::IPAddress(octets) => {
                        if let Some(address) = ip_address(octets) {
                            names.addresses.insert(address);
                        }
                    }
                    _ => (),
                }
            }
        }
        if names.hosts.is_empty() {
            let common_name = super::certificate::common_name(&certified_key.cert[0]);
            names.common_name = common_name.as_deref().map(normalize);
        }
        Self { certified_key: Arc::new(certified_key), names, validity }
    }
}

fn normalize(host: &str) -> String {
    host.trim_end_matches('.').to_ascii_lowercase()
}

fn ip_address(octets: &[u8]) -> Option<IpAddr> {
    match <[u8; 4]>::try_from(octets) {
        Ok(ipv4) => Some(ipv4.into()),
        Err(_) => <[u8; 16]>::try_from(octets).ok().map(IpAddr::from),
    }
}

/// The certificates of a listener.
#[derive(Clone, Debug)]
pub(super) struct ServerCertificates {
    default: Arc<ServerCertificate>,
    additional: Arc<[ServerCertificate]>,
    /// The address that the client connected to, if an additional certificate names it.
    local_address: Option<IpAddr>,
}

impl ServerCertificates {
    pub(super) fn new(default: ServerCertificate, additional: Vec<ServerCertificate>) -> Self {
        Self { default: Arc::new(default), additional: additional.into(), local_address: None }
    }

    /// Returns a resolver for the connections to each IP address that an additional certificate names.
    /// rustls does not pass that address to a resolver.
    pub(super) fn by_local_address(&self) -> impl Iterator<Item = (IpAddr, Self)> {
        let addresses = self.additional.iter().flat_map(|certificate| &certificate.names.addresses);
        addresses.map(|address| (*address, Self { local_address: Some(*address), ..self.clone() }))
    }

    fn choose(
        &self,
        host: Option<&str>,
        schemes: &[SignatureScheme],
        now: i64,
    ) -> &ServerCertificate {
        let default = &*self.default;
        // The default has the last position for a host name, and the first one otherwise.
        let default_last = self.additional.iter().chain([default]);
        let default_first = || [default].into_iter().chain(self.additional.iter());
        let by_host = |names: &Names| names.matches(host?);
        let by_address = |names: &Names| {
            let address = self.local_address.filter(|_| host.is_none())?;
            names.addresses.contains(&address).then_some(NameMatch::Exact)
        };
        // A renewal of the default, or its equivalent with another key type, can stand in for it.
        let like_default = |names: &Names| (*names == default.names).then_some(NameMatch::Exact);
        best(default_last, by_host, schemes, now)
            .or_else(|| best(default_first(), by_address, schemes, now))
            .or_else(|| best(default_first(), like_default, schemes, now))
            .unwrap_or(default)
    }
}

/// Returns the best of the certificates whose names match, and the first one of several equal ones.
fn best<'a>(
    certificates: impl Iterator<Item = &'a ServerCertificate>,
    matches: impl Fn(&Names) -> Option<NameMatch>,
    schemes: &[SignatureScheme],
    now: i64,
) -> Option<&'a ServerCertificate> {
    let ranked = certificates.filter_map(|certificate| {
        let name_match = matches(&certificate.names)?;
        let is_supported = certificate.certified_key.key.choose_scheme(schemes).is_some();
        let is_current = certificate.validity.contains(&now);
        Some((certificate, Rank { is_supported, is_current, name_match }))
    });
    ranked.min_by_key(|(_, rank)| Reverse(*rank)).map(|(certificate, _)| certificate)
}

/// Prefers the certificate of a proxy's host to those of the listener's files.
#[derive(Debug)]
pub(super) struct Resolver {
    pub(super) hosts: HostsSlot,
    pub(super) files: Option<ServerCertificates>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let Some(hosts) = self.hosts.get()
            && let Some(name) = hello.server_name()
            && let Some(certificate) = hosts.certificate(&normalize(name))
        {
            return Some(certificate);
        }
        self.files.as_ref()?.resolve(hello)
    }
}

impl ResolvesServerCert for ServerCertificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if self.additional.is_empty() {
            return Some(Arc::clone(&self.default.certified_key));
        }
        let host = hello.server_name().map(normalize);
        let now = UnixTime::now().as_secs().cast_signed();
        let chosen = self.choose(host.as_deref(), hello.signature_schemes(), now);
        Some(Arc::clone(&chosen.certified_key))
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, date_time_ymd};
    use rustls::SignatureScheme::{ECDSA_NISTP256_SHA256, ED25519};
    use rustls::pki_types::PrivateKeyDer;

    use super::*;

    const ALL_SCHEMES: &[SignatureScheme] = &[ECDSA_NISTP256_SHA256, ED25519];

    /// Creates a certificate from words: names, `cn=NAME`, `ed25519`, and `YEAR..YEAR`.
    fn certificate(description: &str) -> ServerCertificate {
        let mut parameters = CertificateParams::default();
        let mut algorithm = &rcgen::PKCS_ECDSA_P256_SHA256;
        for word in description.split(' ') {
            if word == "ed25519" {
                algorithm = &rcgen::PKCS_ED25519;
            } else if let Some(name) = word.strip_prefix("cn=") {
                parameters.distinguished_name.push(DnType::CommonName, name);
            } else if let Some((from, until)) = word.split_once("..") {
                parameters.not_before = date_time_ymd(from.parse().unwrap(), 1, 1);
                parameters.not_after = date_time_ymd(until.parse().unwrap(), 1, 1);
            } else {
                let named = CertificateParams::new([word.to_owned()]).unwrap();
                parameters.subject_alt_names.extend(named.subject_alt_names);
            }
        }
        let key = KeyPair::generate_for(algorithm).unwrap();
        let chain = vec![parameters.self_signed(&key).unwrap().der().clone()];
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let provider = tls_provider::ring();
        ServerCertificate::new(CertifiedKey::from_der(chain, key, &provider).unwrap())
    }

    /// The first description is that of the default.
    fn certificates(descriptions: &[&str]) -> ServerCertificates {
        let additional = descriptions[1..].iter().copied().map(certificate).collect();
        ServerCertificates::new(certificate(descriptions[0]), additional)
    }

    /// Returns the position of the certificate that is chosen in the middle of `year`.
    fn position(
        all: &ServerCertificates,
        host: Option<&str>,
        schemes: &[SignatureScheme],
        year: i32,
    ) -> usize {
        let chosen = all.choose(host, schemes, date_time_ymd(year, 7, 1).unix_timestamp());
        let index = all.additional.iter().position(|other| std::ptr::eq(other, chosen));
        index.map_or(0, |index| index + 1)
    }

    #[test]
    fn most_specific_current_certificate_is_chosen() {
        for (descriptions, expected) in [
            (&["other.test", "*.a.test", "www.a.test"][..], 2),
            (&["www.a.test", "*.a.test"], 0),
            (&["*.a.test", "WWW.A.test"], 1),
            (&["www.a.test", "www.a.test", "www.a.test"], 1),
            (&["other.test", "*.test", "a.test", "*.www.a.test"], 0),
            (&["other.test", "www.a.test 2000..2001", "www.a.test"], 2),
            (&["other.test", "www.a.test 2090..2091", "www.a.test"], 2),
            (&["other.test", "www.a.test 2000..2001", "*.a.test"], 2),
            (&["other.test", "www.a.test 2000..2001"], 1),
            (&["other.test", "cn=www.a.test"], 1),
            (&["other.test", "cn=www.a.test", "*.a.test"], 2),
            (&["other.test", "cn=www.a.test b.test"], 0),
        ] {
            let chosen =
                position(&certificates(descriptions), Some("www.a.test"), ALL_SCHEMES, 2030);
            assert_eq!(chosen, expected, "{descriptions:?}");
        }
    }

    #[test]
    fn successor_takes_over_without_reload() {
        let all = certificates(&["other.test", "a.test 2030..2031", "a.test 2031..2032"]);
        assert_eq!(position(&all, Some("a.test"), ALL_SCHEMES, 2030), 1);
        assert_eq!(position(&all, Some("a.test"), ALL_SCHEMES, 2031), 2);
    }

    #[test]
    fn client_gets_key_type_that_it_supports() {
        let all = certificates(&["a.test", "a.test ed25519"]);
        for host in [Some("a.test"), Some("unknown.test"), None] {
            assert_eq!(position(&all, host, &[ECDSA_NISTP256_SHA256], 2030), 0, "{host:?}");
            assert_eq!(position(&all, host, &[ED25519], 2030), 1, "{host:?}");
        }
    }

    #[test]
    fn client_without_server_name_gets_certificate_of_local_address() {
        let all = certificates(&["a.test 10.0.0.1", "10.0.0.1 10.0.0.2"]);
        let chosen = |(_, resolver): (IpAddr, ServerCertificates)| {
            assert_eq!(position(&resolver, Some("unknown.test"), ALL_SCHEMES, 2030), 0);
            position(&resolver, None, ALL_SCHEMES, 2030)
        };
        assert_eq!(all.by_local_address().map(chosen).collect::<Vec<_>>(), [0, 1]);
    }
}
