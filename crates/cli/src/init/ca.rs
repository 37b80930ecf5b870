//! The cluster's private CA. Its certificates have the extensions that strict verifiers require
//! (RFC 5280), and P-256 keys, which all clients support.

use std::path::Path;

use anyhow::{Context as _, ensure};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SerialNumber,
};
use sha2::{Digest as _, Sha256};
use time::{Duration, OffsetDateTime};

use crate::atomic_file::{self, PRIVATE};

/// The path of the CA's files, without the extensions `key` and `pem`.
pub(super) const CURRENT: &str = "ca/ca";
/// The path of its successor's files during a rotation.
pub(super) const NEXT: &str = "ca/next";

const CA_LIFETIME: Duration = Duration::days(20 * 365);
/// Covers a clock that was set to local time instead of UTC.
const BACKDATING: Duration = Duration::days(1);
const MAX_COMMON_NAME_CHARS: usize = 64;

pub(super) struct Ca {
    key: KeyPair,
    pub(super) pem: String,
    not_after: OffsetDateTime,
}

impl Ca {
    pub(super) fn generate() -> anyhow::Result<Self> {
        Self::with_key(generate_key()?)
    }

    fn with_key(key: KeyPair) -> anyhow::Result<Self> {
        let params = ca_params(&key)?;
        let pem = params.self_signed(&key)?.pem();
        Ok(Self { key, pem, not_after: params.not_after })
    }

    pub(super) fn load(stem: &Path) -> anyhow::Result<Self> {
        let key = load_key(&stem.with_extension("key"))?;
        let pem = read_certificate(stem)?;
        let not_after = expiry(&pem, &ca_name(&key)).with_context(|| {
            format!("{0}.pem is not the certificate that was created for {0}.key", stem.display())
        })?;
        Ok(Self { key, pem, not_after })
    }

    /// Creates the CA's files, but keeps those of an interrupted run.
    pub(super) fn load_or_create(stem: &Path) -> anyhow::Result<Self> {
        if stem.with_extension("pem").exists() {
            return Self::load(stem);
        }
        let ca = Self::with_key(load_or_generate_key(&stem.with_extension("key"))?)?;
        ca.save(stem)?;
        Ok(ca)
    }

    pub(super) fn save(&self, stem: &Path) -> anyhow::Result<()> {
        atomic_file::write(&stem.with_extension("key"), &self.key.serialize_pem(), PRIVATE)?;
        atomic_file::write(&stem.with_extension("pem"), &self.pem, PRIVATE)
    }

    /// Issues a server and client certificate in PEM. The first name is also its subject.
    pub(super) fn issue(
        &self,
        key: &KeyPair,
        names: &[String],
        days: u16,
    ) -> anyhow::Result<String> {
        let subject: String = names[0].chars().take(MAX_COMMON_NAME_CHARS).collect();
        let mut params = common_params(subject, names, Duration::days(days.into()))?;
        ensure!(
            params.not_after < self.not_after,
            "the CA expires on {}, before the new certificate; replace it with --rotate ca",
            self.not_after.date()
        );
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::new(ca_params(&self.key)?, &self.key);
        Ok(params.signed_by(key, &issuer)?.pem())
    }
}

pub(super) fn load_or_generate_key(path: &Path) -> anyhow::Result<KeyPair> {
    if path.exists() { load_key(path) } else { generate_key() }
}

fn generate_key() -> anyhow::Result<KeyPair> {
    Ok(KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)
}

fn load_key(path: &Path) -> anyhow::Result<KeyPair> {
    KeyPair::from_pem(&atomic_file::read(path)?)
        .with_context(|| format!("{} is not a PKCS #8 private key", path.display()))
}

/// Reads the certificate of a CA, with normalized line ends.
pub(super) fn read_certificate(stem: &Path) -> anyhow::Result<String> {
    let text = atomic_file::read(&stem.with_extension("pem"))?;
    Ok(normalize(&text))
}

/// Removes the blank lines and surrounding spaces of PEM text, and ends each line with LF.
pub(super) fn normalize(pem: &str) -> String {
    let lines = pem.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Returns the end date of a certificate, provided that it has this common name.
fn expiry(pem: &str, common_name: &str) -> Option<OffsetDateTime> {
    let (_, pem) = x509_parser::pem::parse_x509_pem(pem.as_bytes()).ok()?;
    let certificate = pem.parse_x509().ok()?;
    let is_named = certificate.subject().to_string().contains(common_name);
    is_named.then_some(certificate.validity().not_after.to_datetime())
}

/// Derives the name from the key, so that two CAs in one trust store have different subjects.
fn ca_name(key: &KeyPair) -> String {
    let digest = Sha256::digest(key.public_key_raw());
    let id: String = digest.iter().take(8).map(|byte| format!("{byte:02x}")).collect();
    format!("Quartet CA {id}")
}

fn ca_params(key: &KeyPair) -> anyhow::Result<CertificateParams> {
    let mut params = common_params(ca_name(key), &[], CA_LIFETIME)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn common_params(
    subject: String,
    names: &[String],
    lifetime: Duration,
) -> anyhow::Result<CertificateParams> {
    let now = OffsetDateTime::now_utc();
    let mut params = CertificateParams::new(names.to_vec())?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, subject);
    params.not_before = now - BACKDATING;
    params.not_after = now + lifetime;
    // The default follows from the key, which a renewal keeps.
    params.serial_number = Some(SerialNumber::from_slice(&rand::random::<[u8; 16]>()));
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}
