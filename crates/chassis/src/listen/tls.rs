//! TLS for the client listener and mTLS for the peer listener.
//!
//! Certificates are reloaded when their files change. If the new files are invalid, the previous
//! certificate stays in use.

use std::io;
use std::sync::{Arc, Mutex};

use rustls::client::verify_server_name;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_util::either::Either;

use crate::config::{PeerTls, Tls};
use crate::context::Members;
use crate::mutex::lock;

/// The first byte of a TLS connection: the record type `handshake` (RFC 8446 §5.1).
const HANDSHAKE: u8 = 22;

/// A plain or encrypted connection.
pub(super) type Transport = Either<TcpStream, Box<tokio_rustls::server::TlsStream<TcpStream>>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("{key}: cannot read `{path}`")]
    Unreadable { key: &'static str, path: String, source: io::Error },
    #[error("{key}: `{path}` contains no valid PEM {kind}")]
    Malformed { key: &'static str, path: String, kind: &'static str, source: pem::Error },
    #[error("{key}: `{path}` contains no PEM certificate")]
    Empty { key: &'static str, path: String },
    #[error("{key} does not match {certificate}, or its key type is unsupported")]
    Unusable { certificate: &'static str, key: &'static str, source: rustls::Error },
    #[error("{key}: `{path}` contains no usable CA certificate")]
    InvalidCa { key: &'static str, path: String, source: VerifierBuilderError },
}

/// A setting that names a file.
#[derive(Clone, Debug)]
struct File {
    key: &'static str,
    path: String,
}

#[derive(Clone, Debug)]
struct Files {
    certificate: File,
    key: File,
    /// The CA for client certificates, with mTLS.
    ca: Option<File>,
}

#[derive(PartialEq, Eq)]
struct Contents {
    chain: Vec<u8>,
    key: Vec<u8>,
    ca: Option<Vec<u8>>,
}

/// The reloadable TLS configuration of a listener.
pub(crate) struct ServerTls {
    files: Files,
    /// The hosts whose client certificates are accepted, with mTLS.
    members: Members,
    current: Mutex<(Contents, Arc<ServerConfig>)>,
}

impl std::fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ServerTls").field(&self.files).finish()
    }
}

impl ServerTls {
    /// Loads the configuration of the client listener. Returns `None` if TLS is off.
    pub(crate) fn open(tls: &Tls) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let files = Files {
            certificate: File::new("tls.certificate_file", &tls.certificate_file),
            key: File::new("tls.key_file", &tls.key_file),
            ca: None,
        };
        Self::of(files, Members::default()).map(Some)
    }

    /// Loads the configuration of the peer listener, which requires a member's client certificate.
    pub(crate) fn open_for_peers(
        tls: &PeerTls,
        members: Members,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let files = Files {
            certificate: File::new("peer_tls.certificate_file", &tls.certificate_file),
            key: File::new("peer_tls.key_file", &tls.key_file),
            ca: Some(File::new("peer_tls.ca_file", &tls.ca_file)),
        };
        Self::of(files, members).map(Some)
    }

    fn of(files: Files, members: Members) -> Result<Arc<Self>, TlsError> {
        let contents = files.read()?;
        let config = files.configure(&contents)?;
        Ok(Arc::new(Self { files, members, current: Mutex::new((contents, config)) }))
    }

    /// Reloads the files and returns true if they have changed.
    pub(crate) fn reload(&self) -> Result<bool, TlsError> {
        let contents = self.files.read()?;
        if lock(&self.current).0 == contents {
            return Ok(false);
        }
        let config = self.files.configure(&contents)?;
        *lock(&self.current) = (contents, config);
        Ok(true)
    }

    /// Performs the handshake. Returns the stream as the inner error if the client does not use
    /// TLS.
    pub(super) async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<Result<Transport, TcpStream>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE] {
            return Ok(Err(stream));
        }
        let config = Arc::clone(&lock(&self.current).1);
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        if self.files.ca.is_some() {
            let presented = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            if !presented.is_some_and(|presented| is_member_certificate(presented, &self.members)) {
                // The CA may also sign certificates for hosts outside the cluster.
                tracing::warn!(
                    "rejected a peer certificate that matches no member's host; reissue \
                         it or add its host to peer_tls.also"
                );
                return Err(io::ErrorKind::PermissionDenied.into());
            }
        }
        Ok(Ok(Either::Right(Box::new(stream))))
    }
}

/// Returns true if a certificate is valid for the host of a member.
fn is_member_certificate(presented: &CertificateDer<'_>, members: &Members) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(presented) else { return false };
    members.any(&|host| {
        let name = ServerName::try_from(host.trim_matches(['[', ']']));
        name.is_ok_and(|name| verify_server_name(&parsed, &name).is_ok())
    })
}

impl File {
    fn new(key: &'static str, path: &str) -> Self {
        Self { key, path: path.to_owned() }
    }

    fn read(&self) -> Result<Vec<u8>, TlsError> {
        let Self { key, path } = self;
        let unreadable = |source| TlsError::Unreadable { key, path: path.clone(), source };
        crate::text_file::read_pem(path).map_err(unreadable)
    }

    fn certificates(&self, contents: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let Self { key, path } = self;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents).collect();
        let path = path.clone();
        match chain {
            Err(source) => Err(TlsError::Malformed { key, path, kind: "certificate", source }),
            Ok(chain) if chain.is_empty() => Err(TlsError::Empty { key, path }),
            Ok(chain) => Ok(chain),
        }
    }
}

impl Files {
    fn read(&self) -> Result<Contents, TlsError> {
        Ok(Contents {
            chain: self.certificate.read()?,
            key: self.key.read()?,
            ca: self.ca.as_ref().map(File::read).transpose()?,
        })
    }

    fn configure(&self, contents: &Contents) -> Result<Arc<ServerConfig>, TlsError> {
        let chain = self.certificate.certificates(&contents.chain)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|source| {
            let File { key, path } = self.key.clone();
            TlsError::Malformed { key, path, kind: "private key", source }
        })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("the crypto provider supports TLS 1.2 and 1.3");
        let config = match (&self.ca, &contents.ca) {
            (Some(file), Some(contents)) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(file.certificates(contents)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.build().map_err(|source| {
                    let File { key, path } = file.clone();
                    TlsError::InvalidCa { key, path, source }
                })?;
                config.with_client_cert_verifier(verifier)
            }
            _ => config.with_no_client_auth(),
        };
        let mut config = config.with_single_cert(chain, key).map_err(|source| {
            let (certificate, key) = (self.certificate.key, self.key.key);
            TlsError::Unusable { certificate, key, source }
        })?;
        let protocols: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).into();
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_applies_new_certificate_and_keeps_old_one_on_error() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let files = Tls { certificate_file: path("certificate"), key_file: path("key") };
        let renew = || {
            let generated =
                rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
            let windows = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
            std::fs::write(&files.certificate_file, windows(generated.cert.pem())).unwrap();
            std::fs::write(&files.key_file, windows(generated.signing_key.serialize_pem()))
                .unwrap();
        };
        renew();
        let tls = ServerTls::open(&files).unwrap().expect("TLS is configured");
        assert!(!tls.reload().unwrap());
        let first = Arc::clone(&lock(&tls.current).1);
        renew();
        assert!(tls.reload().unwrap());
        let second = Arc::clone(&lock(&tls.current).1);
        assert!(!Arc::ptr_eq(&first, &second));
        // During a rotation, the key may be written before its certificate.
        let certificate = std::fs::read(&files.certificate_file).unwrap();
        renew();
        std::fs::write(&files.certificate_file, certificate).unwrap();
        assert!(matches!(tls.reload(), Err(TlsError::Unusable { .. })));
        assert!(Arc::ptr_eq(&lock(&tls.current).1, &second));
    }
}
