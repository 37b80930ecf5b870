//! Generates keys, and checks a certificate before a host serves it.

use std::sync::Arc;

use client::credentials::CertificateInfo;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

use crate::timestamp::rfc3339;

/// Tolerance for a CA whose clock is ahead.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// A chain that names its host and matches its private key.
pub(super) struct Certificate {
    pub key: Arc<CertifiedKey>,
    pub not_after_ms: u64,
}

impl Certificate {
    /// Parses a chain and its private key from one PEM text, and checks them.
    pub(super) fn check(host: &str, pem: &[u8], now_ms: u64) -> Result<Self, String> {
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
        let chain = chain.map_err(|_| "it is not valid PEM")?;
        let (leaf, intermediates) = chain.split_first().ok_or("the chain is empty")?;
        let not_after_ms = check_dates(leaf, now_ms)?;
        check_name(leaf, host)?;
        if intermediates.iter().any(|der| CertificateInfo::parse(der).is_none()) {
            return Err("an intermediate certificate is malformed".to_owned());
        }
        let key = PrivateKeyDer::from_pem_slice(pem).map_err(|_| "it has no private key")?;
        let provider = tls_provider::ring();
        let key = CertifiedKey::from_der(chain, key, &provider)
            .map_err(|_| "it does not match the private key")?;
        Ok(Self { key: Arc::new(key), not_after_ms })
    }
}

/// Generates a P-256 key in PEM. An account accepts no other curve, and `rcgen` defaults to P-384.
pub(super) fn generate_key() -> Result<String, rcgen::Error> {
    Ok(KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?.serialize_pem())
}

/// Returns the end date in Unix milliseconds.
fn check_dates(leaf: &CertificateDer<'_>, now_ms: u64) -> Result<u64, String> {
    let leaf = CertificateInfo::parse(leaf).ok_or("it is malformed")?;
    let to_ms = |seconds: i64| u64::try_from(seconds).unwrap_or(0) * 1000;
    let not_before_ms = to_ms(leaf.not_before);
    let not_after_ms = to_ms(leaf.not_after);
    if not_before_ms > now_ms + MAX_CLOCK_SKEW_MS {
        return Err(format!("it is not valid before {}; check the clock", rfc3339(not_before_ms)));
    }
    if not_after_ms <= now_ms {
        return Err(format!("it expired at {}", rfc3339(not_after_ms)));
    }
    Ok(not_after_ms)
}

fn check_name(leaf: &CertificateDer<'_>, host: &str) -> Result<(), String> {
    let leaf = ParsedCertificate::try_from(leaf).map_err(|_| "it is malformed")?;
    let name = ServerName::try_from(host).map_err(|error| error.to_string())?;
    rustls::client::verify_server_name(&leaf, &name).map_err(|_| format!("it does not name {host}"))
}
