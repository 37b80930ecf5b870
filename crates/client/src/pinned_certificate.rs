//! The certificate verifier of [`TlsConfig::pinned`](crate::TlsConfig::pinned).
//!
//! The standard verifier parses the server's certificate again to check the handshake signature, and
//! then rejects X.509 version 1 and unknown critical extensions. Appliances and old OpenSSL commands
//! issue such certificates, so this verifier reads only the public key.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use webpki::RawPublicKeyEntity;

/// Accepts only a server that presents one of the pinned certificates and has its private key.
#[derive(Debug)]
pub(crate) struct PinnedCertificate {
    pub(crate) pinned: Vec<CertificateDer<'static>>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// Returns the public key of a certificate of any X.509 version.
pub(crate) fn public_key(
    certificate: &CertificateDer<'_>,
) -> Result<SubjectPublicKeyInfoDer<'static>, Error> {
    match webpki::anchor_from_trusted_cert(certificate) {
        Ok(anchor) => Ok(webpki::spki_for_anchor(&anchor)),
        Err(_) => Err(CertificateError::BadEncoding.into()),
    }
}

impl ServerCertVerifier for PinnedCertificate {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.pinned.iter().any(|pinned| pinned == leaf) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(CertificateError::UnknownIssuer.into())
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        let key = RawPublicKeyEntity::try_from(&key).map_err(|_| CertificateError::BadEncoding)?;
        // In TLS 1.2 an ECDSA scheme does not name the curve, so it has several algorithms.
        let is_valid = (self.algorithms.mapping.iter())
            .filter(|(scheme, _)| *scheme == signed.scheme)
            .flat_map(|(_, algorithms)| algorithms.iter())
            .any(|algorithm| key.verify_signature(*algorithm, message, signed.signature()).is_ok());
        if is_valid {
            Ok(HandshakeSignatureValid::assertion())
        } else {
            Err(CertificateError::BadSignature.into())
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = public_key(certificate)?;
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use rcgen::{
        BasicConstraints, CertificateParams, CustomExtension, IsCa, KeyPair, PublicKeyData as _,
        SigningKey as _, date_time_ymd,
    };
    use rustls::pki_types::PrivateKeyDer;
    use rustls::pki_types::pem::PemObject as _;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ServerConfig, SupportedProtocolVersion};
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    use super::*;
    use crate::TlsConfig;

    /// Encodes a DER element.
    fn element(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let content = parts.concat();
        let header = match u16::try_from(content.len()).unwrap().to_be_bytes() {
            [0, low @ ..128] => vec![tag, low],
            [0, low] => vec![tag, 0x81, low],
            [high, low] => vec![tag, 0x82, high, low],
        };
        [header, content].concat()
    }

    /// Returns a certificate of X.509 version 1, which rcgen cannot issue, followed by its key.
    fn version_1() -> String {
        const SEQUENCE: u8 = 0x30;
        let key = KeyPair::generate().unwrap();
        let serial = element(0x02, &[&[1]]);
        let algorithm = element(SEQUENCE, &[b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"]);
        let name = element(SEQUENCE, &[]);
        let time = element(0x17, &[b"010101000000Z"]);
        let validity = element(SEQUENCE, &[&time, &time]);
        let public_key = key.subject_public_key_info();
        let fields =
            element(SEQUENCE, &[&serial, &algorithm, &name, &validity, &name, &public_key]);
        let signature = element(0x03, &[&[0], &key.sign(&fields).unwrap()]);
        let encoded = BASE64_STANDARD.encode(element(SEQUENCE, &[&fields, &algorithm, &signature]));
        let key = key.serialize_pem();
        format!("-----BEGIN CERTIFICATE-----\n{encoded}\n-----END CERTIFICATE-----\n{key}")
    }

    /// Returns a certificate without a subject alternative name, followed by its key.
    fn issue(change: impl FnOnce(&mut CertificateParams)) -> String {
        let mut parameters = CertificateParams::default();
        change(&mut parameters);
        let key = KeyPair::generate().unwrap();
        parameters.self_signed(&key).unwrap().pem() + &key.serialize_pem()
    }

    /// Connects to a server that presents the certificate in `presented` and signs with the key in `key`.
    async fn connects(
        pinned: &str,
        presented: &str,
        key: &str,
        version: &'static SupportedProtocolVersion,
    ) -> bool {
        let provider = Arc::new(tls_provider::ring());
        let chain = vec![CertificateDer::from_pem_slice(presented.as_bytes()).unwrap()];
        let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
        let key = provider.key_provider.load_private_key(key).unwrap();
        let resolver = SingleCertAndKey::from(CertifiedKey::new(chain, key));
        let server = ServerConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::new(resolver));

        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, pinned).unwrap();
        let client = TlsConfig::pinned(file.path()).unwrap().config().await;
        let (client_end, server_end) = tokio::io::duplex(64 * 1024);
        let name = ServerName::try_from("other.test").unwrap();
        let connecting = TlsConnector::from(client).connect(name, client_end);
        let accepting = TlsAcceptor::from(Arc::new(server)).accept(server_end);
        tokio::join!(connecting, accepting).0.is_ok()
    }

    #[tokio::test]
    async fn pinned_certificate_of_any_age_is_accepted_only_with_its_key() {
        let mut critical = CustomExtension::from_oid_content(&[1, 2, 3, 4], vec![5, 0]);
        critical.set_criticality(true);
        let other = issue(|_| ());
        for (kind, pem) in [
            ("version 1", version_1()),
            ("expired", issue(|issued| issued.not_after = date_time_ymd(2001, 1, 1))),
            ("not yet valid", issue(|issued| issued.not_before = date_time_ymd(3000, 1, 1))),
            ("CA", issue(|issued| issued.is_ca = IsCa::Ca(BasicConstraints::Unconstrained))),
            ("critical extension", issue(|issued| issued.custom_extensions.push(critical))),
        ] {
            for version in rustls::ALL_VERSIONS {
                assert!(connects(&pem, &pem, &pem, version).await, "{kind}, {version:?}");
                assert!(!connects(&pem, &pem, &other, version).await, "{kind}, {version:?}");
                assert!(!connects(&pem, &other, &other, version).await, "{kind}, {version:?}");
            }
        }
    }

    #[test]
    fn client_certificate_of_version_1_is_accepted_only_with_its_key() {
        let directory = tempfile::tempdir().unwrap();
        let own = directory.path().join("own.pem");
        let other = directory.path().join("other.pem");
        std::fs::write(&own, version_1()).unwrap();
        std::fs::write(&other, issue(|_| ())).unwrap();
        TlsConfig::default().with_certificate(&own, &own).unwrap();
        let error = TlsConfig::default().with_certificate(&own, &other).unwrap_err();
        assert!(error.to_string().contains("does not match"), "{error}");
    }
}
