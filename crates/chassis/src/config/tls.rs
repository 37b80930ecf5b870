//! The `[tls]` and `[peer_tls]` settings.

use std::path::Path;

use client::ClientIdentity;
use rustls::SupportedCipherSuite;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::pki_types::ServerName;
use serde::{Deserialize, Serialize};

/// The TLS versions that a listener supports, oldest first.
const VERSIONS: [&str; 2] = ["1.2", "1.3"];

/// TLS settings of the client listener. Without them it serves plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct TlsSettings {
    /// PEM file with the server certificate and its intermediates.
    pub(crate) certificate_file: String,
    /// PEM file with the private key. Both files are reloaded when they change.
    pub(crate) key_file: String,
    /// Certificates for other host names. A client gets the best one for the name that it requests
    /// (SNI), and otherwise `certificate_file`.
    pub(crate) additional_certificates: Vec<CertificateSettings>,
    /// PEM file with the CAs of client certificates. If set, every client must present one.
    pub(crate) client_ca_file: String,
    /// Further restrictions on connections.
    #[serde(flatten)]
    pub(crate) policy: TlsPolicy,
}

/// An entry of `tls.additional_certificates`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CertificateSettings {
    /// PEM file with the certificate and its intermediates.
    pub certificate_file: String,
    /// PEM file with the private key.
    pub key_file: String,
}

impl TlsSettings {
    pub(crate) fn is_on(&self) -> bool {
        !self.certificate_file.is_empty()
    }

    pub(crate) fn requires_client_certificate(&self) -> bool {
        !self.client_ca_file.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        if self.certificate_file.is_empty() != self.key_file.is_empty() {
            return Err("tls.certificate_file and tls.key_file must be set together".to_owned());
        }
        if !self.additional_certificates.is_empty() && !self.is_on() {
            let detail =
                "tls.additional_certificates requires tls.certificate_file and tls.key_file";
            return Err(detail.to_owned());
        }
        if self.requires_client_certificate() && !self.is_on() {
            return Err("tls.client_ca_file requires tls.certificate_file and tls.key_file".into());
        }
        let TlsPolicy { crl_file, allowed_common_names, allowed_sans, .. } = &self.policy;
        let restrictions = [
            ("crl_file", crl_file.is_empty()),
            ("allowed_common_names", allowed_common_names.is_empty()),
            ("allowed_sans", allowed_sans.is_empty()),
        ];
        if self.is_on()
            && !self.requires_client_certificate()
            && let Some((key, _)) = restrictions.iter().find(|(_, is_empty)| !is_empty)
        {
            return Err(format!("tls.{key} restricts client certificates; set tls.client_ca_file"));
        }
        self.policy.check("tls")
    }
}

/// mTLS settings for peer traffic. With them peer URLs use `https`, otherwise plain HTTP.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct PeerTlsSettings {
    /// PEM file with the certificate for the host of this node's peer URL, and its intermediates.
    /// It serves as both the server and the client certificate.
    pub(crate) certificate_file: String,
    /// PEM file with the private key.
    pub(crate) key_file: String,
    /// PEM file with the CA certificates that sign peers' certificates. All three files are
    /// reloaded when they change.
    pub(crate) ca_file: String,
    /// Hosts whose certificates are accepted in addition to the members', such as a replica that
    /// follows without being a member.
    pub(crate) also: Vec<String>,
    /// Further restrictions on connections.
    #[serde(flatten, deserialize_with = "super::load::coerced")]
    pub(crate) policy: TlsPolicy,
}

impl PeerTlsSettings {
    pub(crate) fn is_on(&self) -> bool {
        !self.certificate_file.is_empty()
    }

    pub(crate) fn files(&self) -> ClientIdentity<'_> {
        ClientIdentity {
            certificate: Path::new(&self.certificate_file),
            key: Path::new(&self.key_file),
            authorities: Path::new(&self.ca_file),
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let files = [&self.certificate_file, &self.key_file, &self.ca_file];
        if files.iter().all(|file| file.is_empty()) || files.iter().all(|file| !file.is_empty()) {
            return self.policy.check("peer_tls");
        }
        let detail = "peer_tls.certificate_file, key_file and ca_file must be set together";
        Err(detail.to_owned())
    }
}

/// Restrictions on the connections of a TLS listener. `[tls]` and `[peer_tls]` both have them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct TlsPolicy {
    /// File with certificate revocation lists, in PEM or DER.
    pub crl_file: String,
    /// If not empty, a client certificate must have one of these common names.
    pub allowed_common_names: Vec<String>,
    /// If not empty, a client certificate must be valid for one of these host names or addresses.
    pub allowed_sans: Vec<String>,
    /// The oldest accepted TLS version: `1.2` or `1.3`.
    pub min_version: String,
    /// The newest accepted TLS version.
    pub max_version: String,
    /// The accepted TLS 1.2 cipher suites, by IANA name. If empty, all supported ones.
    pub cipher_suites: Vec<String>,
}

impl Default for TlsPolicy {
    fn default() -> Self {
        Self {
            crl_file: String::new(),
            allowed_common_names: Vec::new(),
            allowed_sans: Vec::new(),
            min_version: VERSIONS[0].to_owned(),
            max_version: VERSIONS[1].to_owned(),
            cipher_suites: Vec::new(),
        }
    }
}

impl TlsPolicy {
    /// Returns the names that `cipher_suites` may list.
    #[must_use]
    pub fn supported_cipher_suites() -> Vec<&'static str> {
        DEFAULT_CIPHER_SUITES.iter().filter_map(|suite| tls12_name(*suite)).collect()
    }

    /// As in Go and OpenSSL, the list of cipher suites does not apply to TLS 1.3.
    pub(crate) fn allows_suite(&self, suite: SupportedCipherSuite) -> bool {
        let Some(name) = tls12_name(suite) else { return self.max_version == VERSIONS[1] };
        self.min_version == VERSIONS[0]
            && (self.cipher_suites.is_empty()
                || self.cipher_suites.iter().any(|allowed| allowed == name))
    }

    /// `table` is the name of the policy's table, for error messages.
    fn check(&self, table: &str) -> Result<(), String> {
        let Self { min_version, max_version, .. } = self;
        for (key, version) in [("min_version", min_version), ("max_version", max_version)] {
            if !VERSIONS.contains(&version.as_str()) {
                return Err(format!("{table}.{key} = {version:?} must be \"1.2\" or \"1.3\""));
            }
        }
        if min_version > max_version {
            return Err(format!("{table}.min_version must not be above {table}.max_version"));
        }
        let supported = Self::supported_cipher_suites();
        if let Some(name) =
            self.cipher_suites.iter().find(|suite| !supported.contains(&suite.as_str()))
        {
            return Err(format!(
                "{table}.cipher_suites: `{name}` is not a supported TLS 1.2 cipher suite; choose \
                 from {}",
                supported.join(", ")
            ));
        }
        match self.allowed_sans.iter().find(|host| ServerName::try_from(host.as_str()).is_err()) {
            Some(host) => {
                Err(format!("{table}.allowed_sans: `{host}` is not a host name or an IP address"))
            }
            None => Ok(()),
        }
    }
}

fn tls12_name(suite: SupportedCipherSuite) -> Option<&'static str> {
    suite.suite().as_str().filter(|_| suite.tls13().is_none())
}
