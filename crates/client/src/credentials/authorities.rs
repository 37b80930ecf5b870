//! A CA file, and a server verifier that follows it.
//!
//! HTTP clients keep the rustls configuration that they were built with, so the CAs change inside
//! its verifier.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mutex::Mutex;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, RootCertStore, SignatureScheme};

use super::inspection::is_issued_by;
use super::pem::{file_error, read_ca_certificates};
use super::{
    Defect, LoadedCertificate, NodeCertificate, Reload, Sessions, authority_defects,
    check_replacement,
};
use crate::listed_certificate::ListedCertificate;
use crate::pinned_certificate::PinnedCertificate;
use crate::{BoxError, Error};

type Certificates = Arc<[CertificateDer<'static>]>;

/// The current contents of a CA file.
#[derive(Debug)]
pub(crate) struct Authorities {
    file: PathBuf,
    /// A server must present one of the certificates as its own.
    is_pinned: bool,
    current: Mutex<Certificates>,
    sessions: Arc<Sessions>,
}

impl Authorities {
    pub(crate) fn open(file: &Path) -> Result<Self, Error> {
        let current = Mutex::new(read_ca_certificates(file)?.into());
        Ok(Self { file: file.to_owned(), is_pinned: false, current, sessions: Arc::default() })
    }

    pub(crate) fn pinned(self) -> Self {
        Self { is_pinned: true, ..self }
    }

    /// Returns the session cache that a reload clears.
    pub(crate) fn sessions(&self) -> Arc<Sessions> {
        Arc::clone(&self.sessions)
    }

    pub(crate) fn current(&self) -> Certificates {
        Arc::clone(&self.current.lock())
    }

    /// Returns a verifier that trusts `system` and the contents of the file.
    pub(crate) fn verifier(
        self: Arc<Self>,
        system: Arc<RootCertStore>,
    ) -> Arc<dyn ServerCertVerifier> {
        let version = Mutex::new(self.version(&system));
        Arc::new(Verifier { authorities: self, system, version })
    }

    fn version(&self, system: &RootCertStore) -> Version {
        let certificates = self.current();
        let listed = certificates.to_vec();
        let provider = Arc::new(tls_provider::ring());
        if self.is_pinned {
            let algorithms = provider.signature_verification_algorithms;
            let verifier = Arc::new(PinnedCertificate { pinned: listed, algorithms });
            return Version { certificates, verifier };
        }
        let mut roots = system.clone();
        roots.add_parsable_certificates(listed.iter().cloned());
        let standard = WebPkiServerVerifier::builder_with_provider(roots.into(), provider)
            .build()
            .expect("a loaded CA file has at least one valid root");
        Version { certificates, verifier: Arc::new(ListedCertificate { standard, listed }) }
    }

    fn defects_of(
        &self,
        certificates: &[CertificateDer<'_>],
        node: &[NodeCertificate],
    ) -> Vec<Defect> {
        if self.is_pinned {
            return Vec::new();
        }
        let mut defects = authority_defects(certificates);
        let mut verified = node.iter().filter(|own| own.ca_file.as_ref() == Some(&self.file));
        if verified.any(|own| !is_issued_by(&own.chain, certificates)) {
            defects.push(Defect::UnknownIssuer);
        }
        defects
    }
}

impl Reload for Authorities {
    fn reload(&self, node: &[NodeCertificate]) -> Result<bool, BoxError> {
        let renewed: Certificates = read_ca_certificates(&self.file)?.into();
        let current = self.current();
        if renewed == current {
            return Ok(false);
        }
        check_replacement(&self.defects_of(&current, node), self.defects_of(&renewed, node))
            .map_err(|defect| file_error(&self.file, &defect.to_string()))?;
        *self.current.lock() = renewed;
        self.sessions.clear();
        Ok(true)
    }

    fn certificates(
        &self,
        setting: &'static str,
        node: &[NodeCertificate],
    ) -> Vec<LoadedCertificate> {
        // The dates of a pinned certificate have no effect.
        if self.is_pinned {
            return Vec::new();
        }
        LoadedCertificate::of_authorities(setting, &self.current(), node)
    }

    fn defects(&self) -> Vec<Defect> {
        self.defects_of(&self.current(), &[])
    }
}

/// The verifier for one version of the file.
#[derive(Debug)]
struct Version {
    certificates: Certificates,
    verifier: Arc<dyn ServerCertVerifier>,
}

#[derive(Debug)]
struct Verifier {
    authorities: Arc<Authorities>,
    system: Arc<RootCertStore>,
    version: Mutex<Version>,
}

impl Verifier {
    fn current(&self) -> Arc<dyn ServerCertVerifier> {
        let mut version = self.version.lock();
        if !Arc::ptr_eq(&version.certificates, &self.authorities.current()) {
            *version = self.authorities.version(&self.system);
        }
        Arc::clone(&version.verifier)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.current().verify_server_cert(leaf, intermediates, name, ocsp_response, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current().verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.current().verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.current().supported_verify_schemes()
    }
}
