//! Reads the X.509 fields that rustls does not expose: names, serial numbers and revocation lists.
//!
//! Nothing here verifies a signature. The handshake has verified the certificates already, and a
//! revocation list is trusted like any other file that the operator configures.

use std::collections::BTreeSet;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::{parse_x509_certificate, parse_x509_crl};

use crate::request_info::CommonName;

/// A longer common name is ignored. RFC 5280 allows 64 characters.
const MAX_COMMON_NAME_BYTES: usize = 1024;

/// Request headers that mark a request as forwarded by a proxy. The last is grpc-gateway's.
const PROXY_HEADERS: [&str; 4] = ["via", "forwarded", "x-forwarded-for", "grpcgateway-accept"];

/// Returns the common name of the verified client certificate with which a request was sent.
///
/// Returns `None` for a request that a proxy has forwarded. The certificate is then the proxy's,
/// and the proxy's clients must not inherit its identity.
#[must_use]
pub fn client_common_name(parts: &http::request::Parts) -> Option<&Arc<str>> {
    let CommonName(name) = parts.extensions.get()?;
    let is_forwarded = parts.headers.keys().any(|key| PROXY_HEADERS.contains(&key.as_str()));
    (!is_forwarded).then_some(name)
}

/// Returns the subject's common name. If there are several, the last one counts, as in etcd.
pub(super) fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    let (_, parsed) = parse_x509_certificate(certificate).ok()?;
    let name = parsed.subject().iter_common_name().last()?.as_str().ok()?;
    (1..=MAX_COMMON_NAME_BYTES).contains(&name.len()).then(|| name.to_owned())
}

/// The serial numbers of revoked certificates.
///
/// As in etcd, the issuer and the expiry of a list are ignored. The verifier of rustls is not used
/// because it rejects version 1 lists, which `openssl ca -gencrl` writes by default.
#[derive(Debug, Default)]
pub(super) struct RevokedSerials(BTreeSet<Vec<u8>>);

impl RevokedSerials {
    /// Parses one list in DER, or any number in PEM. Returns `None` for any other input.
    pub(super) fn parse(file: &[u8]) -> Option<Self> {
        let lists = match crate::text_file::decode_pem(file) {
            Ok(pem) if parse_x509_crl(file).is_err() => {
                CertificateRevocationListDer::pem_slice_iter(&pem).collect::<Result<_, _>>().ok()?
            }
            _ => vec![CertificateRevocationListDer::from(file)],
        };
        let mut serials = BTreeSet::new();
        for list in &lists {
            let (_, list) = parse_x509_crl(list).ok()?;
            for revoked in list.iter_revoked_certificates() {
                serials.insert(revoked.serial().to_bytes_be());
            }
        }
        (!lists.is_empty()).then_some(Self(serials))
    }

    /// A certificate whose serial number cannot be read counts as revoked if any is.
    pub(super) fn contains(&self, certificate: &CertificateDer<'_>) -> bool {
        let Self(serials) = self;
        if serials.is_empty() {
            return false;
        }
        match parse_x509_certificate(certificate) {
            Ok((_, parsed)) => serials.contains(&parsed.serial.to_bytes_be()),
            Err(_) => true,
        }
    }
}
