//! TLS for connections to the collector. Both transports use the same certificate verifier.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};
use tonic::transport::{ClientTlsConfig, Endpoint, Identity};

use super::BoxError;
use crate::settings::{PemFile, TlsFiles};

/// The trust anchors and the client certificate, read once at startup.
pub(super) struct TlsSettings {
    verifier: Arc<Verifier>,
    identity: Option<ClientIdentity>,
}

/// The client certificate chain and its private key. tonic takes them in PEM, and rustls in DER.
struct ClientIdentity {
    pem: Identity,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
}

impl TlsSettings {
    pub(super) fn load(files: &TlsFiles) -> Result<Self, BoxError> {
        let identity = match (&files.client_certificate, &files.client_key) {
            (Some(certificate), Some(key)) => Some(ClientIdentity::load(certificate, key)?),
            (None, None) => None,
            (Some(file), None) => return Err(missing(file, "OTEL_EXPORTER_OTLP_CLIENT_KEY")),
            (None, Some(file)) => {
                return Err(missing(file, "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE"));
            }
        };
        Ok(Self { verifier: Arc::new(Verifier::load(files.certificate.as_ref())?), identity })
    }

    pub(super) fn into_http(self) -> Result<ClientConfig, Error> {
        let builder = ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()))
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(self.verifier);
        match self.identity {
            Some(identity) => builder.with_client_auth_cert(identity.chain, identity.key),
            None => Ok(builder.with_no_client_auth()),
        }
    }

    pub(super) fn apply_to_grpc(
        self,
        endpoint: Endpoint,
        handshake_timeout: Duration,
    ) -> Result<Endpoint, BoxError> {
        let mut config = ClientTlsConfig::new().timeout(handshake_timeout);
        if let Some(identity) = self.identity {
            config = config.identity(identity.pem);
        }
        Ok(endpoint.tls_config_with_verifier(config, self.verifier)?)
    }
}

impl ClientIdentity {
    fn load(certificate_file: &PemFile, key_file: &PemFile) -> Result<Self, BoxError> {
        let chain_pem = read(certificate_file)?;
        let key_pem = read(key_file)?;
        let chain = certificates(certificate_file, &chain_pem)?;
        let key = PrivateKeyDer::from_pem_slice(&key_pem)
            .map_err(|_error| unusable(key_file, "it holds no unencrypted private key in PEM"))?;
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &tls_provider::ring()).map_err(
            |error| {
                unusable(key_file, format!("it does not match the client certificate: {error}"))
            },
        )?;
        Ok(Self { pem: Identity::from_pem(chain_pem, key_pem), chain, key })
    }
}

fn read(file: &PemFile) -> Result<Vec<u8>, BoxError> {
    if file.path.contains("-----BEGIN") {
        return Err(format!("{} must be the path of a file, not its content", file.variable).into());
    }
    std::fs::read(&file.path).map_err(|error| unusable(file, error))
}

fn certificates(file: &PemFile, pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, BoxError> {
    let parsed: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let parsed = parsed.ok().filter(|certificates| !certificates.is_empty());
    parsed.ok_or_else(|| unusable(file, "it holds no certificate in PEM"))
}

fn unusable(file: &PemFile, reason: impl fmt::Display) -> BoxError {
    format!("{}: cannot use `{}`: {reason}", file.variable, file.path).into()
}

fn missing(file: &PemFile, other: &str) -> BoxError {
    format!("{} is set without {other}; set both or neither", file.variable).into()
}

/// Standard WebPKI verification, which also accepts a trusted CA certificate as the server's own.
///
/// `openssl req -x509` marks a self-signed certificate as a CA. OpenSSL and Go, and therefore other
/// OpenTelemetry SDKs, accept it from a server if it is in the trust file; rustls does not.
#[derive(Debug)]
struct Verifier {
    roots: RootCertStore,
    /// The complete certificates of `roots`.
    trusted: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    /// Trusts the certificates in `file`, or else the system's trust store. An empty store is not an
    /// error at startup; each export then fails with an unknown issuer.
    fn load(file: Option<&PemFile>) -> Result<Self, BoxError> {
        let trusted = match file {
            Some(file) => certificates(file, &read(file)?)?,
            None => rustls_native_certs::load_native_certs().certs,
        };
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(trusted.iter().cloned());
        if roots.is_empty()
            && let Some(file) = file
        {
            return Err(unusable(file, "it holds no valid X.509 certificate"));
        }
        let algorithms = tls_provider::ring().signature_verification_algorithms;
        Ok(Self { roots, trusted, algorithms })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let parsed = ParsedCertificate::try_from(end_entity)?;
        let roots = &self.roots;
        let all = self.algorithms.all;
        match verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all) {
            // webpki reports this error only after it has checked the validity period.
            Err(Error::InvalidCertificate(CertificateError::Other(error)))
                if error.to_string() == "CaUsedAsEndEntity"
                    && self
                        .trusted
                        .iter()
                        .any(|certificate| certificate.as_ref() == end_entity.as_ref()) => {}
            result => result?,
        }
        verify_server_name(&parsed, server_name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
