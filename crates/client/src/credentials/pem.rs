//! Reads certificates and keys from PEM files.

use std::path::Path;
use std::sync::Arc;

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{InconsistentKeys, RootCertStore};

use crate::Error;
use crate::pinned_certificate::public_key;

pub(super) fn file_error(path: &Path, problem: &str) -> Error {
    Error::invalid(format!("{}: {problem}", path.display()))
}

fn parse_error(path: &Path, problem: &str, error: pem::Error) -> Error {
    match error {
        // Its own text is a list of byte values.
        pem::Error::MissingSectionEnd { .. } => {
            file_error(path, "the file is cut off within a PEM block; copy it again")
        }
        error => file_error(path, problem).because(error),
    }
}

fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    crate::text_file::read_pem(path)
        .map_err(|error| file_error(path, "cannot read the file").because(error))
}

/// Reads the certificates of a PEM file, which must have at least one.
pub fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates: Result<_, _> = CertificateDer::pem_slice_iter(&read_pem(path)?).collect();
    let certificates: Vec<_> =
        certificates.map_err(|error| parse_error(path, "cannot parse the certificates", error))?;
    if certificates.is_empty() {
        return Err(file_error(path, "the file contains no PEM certificate"));
    }
    Ok(certificates)
}

pub(super) fn read_ca_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let certificates = read_certificates(path)?;
    for certificate in &certificates {
        let added = RootCertStore::empty().add(certificate.clone());
        added.map_err(|error| file_error(path, "invalid CA certificate").because(error))?;
    }
    Ok(certificates)
}

/// Reads a certificate chain and its private key, which must match.
pub fn read_certified_key(certificate: &Path, key: &Path) -> Result<Arc<CertifiedKey>, Error> {
    let chain = read_certificates(certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&read_pem(key)?)
        .map_err(|error| parse_error(key, "the file contains no valid PEM private key", error))?;
    let provider = tls_provider::ring();
    let unusable = |error: rustls::Error| {
        let problem =
            "the certificate does not match the private key, or the key type is unsupported";
        file_error(certificate, problem).because(error)
    };
    let key = provider.key_provider.load_private_key(key).map_err(unusable)?;
    // `CertifiedKey::from_der` would reject X.509 version 1, which many servers accept from clients.
    let certified = public_key(&chain[0]).map_err(unusable)?;
    if key.public_key().is_some_and(|own| own != certified) {
        return Err(unusable(InconsistentKeys::KeyMismatch.into()));
    }
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}
