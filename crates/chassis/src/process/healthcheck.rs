//! The `healthcheck` subcommand: queries `/readyz`, for container images without curl.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{self, CryptoProvider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, SignatureScheme, StreamOwned};

use crate::config::{Listener, Purpose, ServiceInfo};
use crate::text_file::read_pem;

/// A process that responds more slowly counts as unhealthy.
const TIMEOUT: Duration = Duration::from_secs(3);

const MAX_RESPONSE_BYTES: u64 = 64 * 1024;

/// The PEM files of a client certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CertificateFiles {
    pub(super) certificate: PathBuf,
    pub(super) key: PathBuf,
}

/// A readiness request to the node that the settings describe.
pub(super) struct Probe {
    address: SocketAddr,
    is_tls: bool,
    certificate: Option<CertificateFiles>,
}

impl Probe {
    /// If the node requires a client certificate and `given` is none, the probe uses a plain-HTTP
    /// metrics listener, or else presents the node's own certificate.
    pub(super) fn new(info: &ServiceInfo, given: Option<CertificateFiles>) -> Self {
        let api = ServiceInfo::api_endpoint(&info.endpoints);
        let address = reachable(api.address);
        let tls = &info.base.tls;
        if given.is_some() || !(api.is_tls && tls.requires_client_certificate()) {
            return Self { address, is_tls: api.is_tls || given.is_some(), certificate: given };
        }
        let mut plain = info
            .endpoints
            .iter()
            .filter(|endpoint| !endpoint.is_tls && endpoint.address.port() != 0);
        if let Some(metrics) =
            plain.find(|endpoint| endpoint.purpose == Purpose::Named(Listener::METRICS))
        {
            return Self { address: reachable(metrics.address), is_tls: false, certificate: None };
        }
        let certificate = (&tls.certificate_file).into();
        let key = (&tls.key_file).into();
        Self { address, is_tls: true, certificate: Some(CertificateFiles { certificate, key }) }
    }

    /// Returns the response body, as the inner error if the node is not ready.
    pub(super) fn query(&self) -> io::Result<Result<String, String>> {
        let stream = TcpStream::connect_timeout(&self.address, TIMEOUT)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        if self.is_tls {
            exchange(over_tls(self.address, stream, self.certificate.as_ref())?, self.address)
        } else {
            exchange(stream, self.address)
        }
    }

    /// Describes a failed query and its likely remedy.
    pub(super) fn explain(&self, error: &io::Error) -> String {
        use io::ErrorKind::{ConnectionRefused, TimedOut, WouldBlock};
        let is_unreachable = matches!(error.kind(), ConnectionRefused | TimedOut | WouldBlock);
        let remedy = if self.is_tls && !is_unreachable {
            "if it requires a client certificate, pass a valid --cert-file and --key-file"
        } else {
            "is the service running?"
        };
        format!("cannot query {}/readyz: {error}; {remedy}", self.address)
    }
}

impl CertificateFiles {
    fn read(&self) -> io::Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>)> {
        let chain = read_pem(&self.certificate).and_then(|pem| {
            CertificateDer::pem_slice_iter(&pem).collect::<Result<_, _>>().map_err(io::Error::other)
        });
        let key = read_pem(&self.key)
            .and_then(|pem| PrivateKeyDer::from_pem_slice(&pem).map_err(io::Error::other));
        let failed = |path: &PathBuf, error| {
            io::Error::other(format!("cannot load `{}`: {error}", path.display()))
        };
        let chain = chain.map_err(|error| failed(&self.certificate, error))?;
        Ok((chain, key.map_err(|error| failed(&self.key, error))?))
    }
}

fn exchange(
    mut stream: impl Read + Write,
    address: SocketAddr,
) -> io::Result<Result<String, String>> {
    write!(stream, "GET /readyz HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\n\r\n")?;
    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES).read_to_end(&mut response)?;
    let response = String::from_utf8_lossy(&response);
    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let body = body.trim().to_owned();
    Ok(if head.split(' ').nth(1) == Some("200") { Ok(body) } else { Err(body) })
}

fn over_tls(
    address: SocketAddr,
    stream: TcpStream,
    certificate: Option<&CertificateFiles>,
) -> io::Result<StreamOwned<ClientConnection, TcpStream>> {
    let provider = Arc::new(tls_provider::ring());
    let config = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_safe_default_protocol_versions()
        .expect("the crypto provider supports TLS 1.2 and 1.3")
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate(provider)));
    let config = match certificate.map(CertificateFiles::read).transpose()? {
        Some((chain, key)) => config.with_client_auth_cert(chain, key).map_err(io::Error::other)?,
        None => config.with_no_client_auth(),
    };
    let name = ServerName::IpAddress(address.ip().into());
    let connection = ClientConnection::new(Arc::new(config), name).map_err(io::Error::other)?;
    Ok(StreamOwned::new(connection, stream))
}

/// Accepts any certificate. The request goes to this machine and carries nothing secret.
#[derive(Debug)]
struct AcceptAnyCertificate(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        crypto::verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.0.signature_verification_algorithms;
        crypto::verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}

/// Replaces a wildcard address, which cannot be connected to, with loopback.
pub(super) fn reachable(listen: SocketAddr) -> SocketAddr {
    let ip = match listen.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, listen.port())
}
