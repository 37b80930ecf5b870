//! TLS on a listener: with anybody, or with peers only, who prove who they are.
//!
//! The files are read again when they change, as whoever renews certificates expects. What cannot be used
//! leaves the old in its place.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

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

/// The first byte of a client that speaks TLS: the type of a record with a handshake (RFC 8446 §5.1).
const HANDSHAKE: u8 = 22;

/// A connection, encrypted or not.
pub(super) type Socket = Either<TcpStream, Box<tokio_rustls::server::TlsStream<TcpStream>>>;

/// Why a certificate cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("{key}: cannot read `{path}`")]
    Unreadable { key: &'static str, path: String, source: io::Error },
    #[error("{key}: `{path}` contains no valid PEM {what}")]
    Malformed { key: &'static str, path: String, what: &'static str, source: pem::Error },
    #[error("{key}: `{path}` contains no PEM certificate")]
    Empty { key: &'static str, path: String },
    #[error("{key} does not match {certificate}, or its key type is unsupported")]
    Unusable { certificate: &'static str, key: &'static str, source: rustls::Error },
    #[error("{key}: `{path}` contains no usable CA certificate")]
    Authority { key: &'static str, path: String, source: VerifierBuilderError },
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
    /// Of those who have to prove who they are.
    authorities: Option<File>,
}

/// What the files hold.
#[derive(PartialEq, Eq)]
struct Contents {
    chain: Vec<u8>,
    key: Vec<u8>,
    authorities: Option<Vec<u8>>,
}

/// Who this server is, to those who ask over TLS.
pub(crate) struct Identity {
    files: Files,
    /// Whoever may come.
    members: Members,
    shown: Mutex<(Contents, Arc<ServerConfig>)>,
}

impl std::fmt::Debug for Identity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Identity").field(&self.files).finish()
    }
}

impl Identity {
    /// Reads the files. Nothing, if none are named.
    pub(crate) fn open(tls: &Tls) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let files = Files {
            certificate: File::new("tls.certificate_file", &tls.certificate_file),
            key: File::new("tls.key_file", &tls.key_file),
            authorities: None,
        };
        Self::of(files, Members::default()).map(Some)
    }

    /// The same for peers, who have to be members and prove it.
    pub(crate) fn among_peers(
        tls: &PeerTls,
        members: Members,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let files = Files {
            certificate: File::new("peer_tls.certificate_file", &tls.certificate_file),
            key: File::new("peer_tls.key_file", &tls.key_file),
            authorities: Some(File::new("peer_tls.ca_file", &tls.ca_file)),
        };
        Self::of(files, members).map(Some)
    }

    fn of(files: Files, members: Members) -> Result<Arc<Self>, TlsError> {
        let contents = files.read()?;
        let config = files.configure(&contents)?;
        Ok(Arc::new(Self { files, members, shown: Mutex::new((contents, config)) }))
    }

    /// Whether the files were others, and can be used.
    pub(crate) fn look(&self) -> Result<bool, TlsError> {
        let contents = self.files.read()?;
        if self.shown().0 == contents {
            return Ok(false);
        }
        let config = self.files.configure(&contents)?;
        *self.shown() = (contents, config);
        Ok(true)
    }

    fn shown(&self) -> std::sync::MutexGuard<'_, (Contents, Arc<ServerConfig>)> {
        // Replaced as a whole.
        self.shown.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Greets a client. Hands the connection back if it speaks something else than TLS.
    pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<Result<Socket, TcpStream>> {
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && first != [HANDSHAKE] {
            return Ok(Err(stream));
        }
        let config = Arc::clone(&self.shown().1);
        let stream = TlsAcceptor::from(config).accept(stream).await?;
        if self.files.authorities.is_some() {
            let shown = stream.get_ref().1.peer_certificates().and_then(|chain| chain.first());
            if !shown.is_some_and(|shown| is_members(shown, &self.members)) {
                // Our authority vouches for it, but it may have others to vouch for.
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

/// Whether a certificate is for the host of some member.
fn is_members(shown: &CertificateDer<'_>, members: &Members) -> bool {
    let Ok(parsed) = ParsedCertificate::try_from(shown) else { return false };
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
        crate::text_file::read_pem(path).map_err(|source| TlsError::Unreadable {
            key,
            path: path.clone(),
            source,
        })
    }

    fn certificates(&self, contents: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let Self { key, path } = self;
        let read: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents).collect();
        let read = read.map_err(|source| {
            let (path, what) = (path.clone(), "certificate");
            TlsError::Malformed { key, path, what, source }
        })?;
        match read.is_empty() {
            true => Err(TlsError::Empty { key, path: path.clone() }),
            false => Ok(read),
        }
    }
}

impl Files {
    fn read(&self) -> Result<Contents, TlsError> {
        Ok(Contents {
            chain: self.certificate.read()?,
            key: self.key.read()?,
            authorities: self.authorities.as_ref().map(File::read).transpose()?,
        })
    }

    fn configure(&self, contents: &Contents) -> Result<Arc<ServerConfig>, TlsError> {
        let chain = self.certificate.certificates(&contents.chain)?;
        let key = PrivateKeyDer::from_pem_slice(&contents.key).map_err(|source| {
            let File { key, path } = self.key.clone();
            TlsError::Malformed { key, path, what: "private key", source }
        })?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .expect("the crypto provider supports TLS 1.2 and 1.3");
        let config = match (&self.authorities, &contents.authorities) {
            (Some(file), Some(contents)) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(file.certificates(contents)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider);
                let verifier = verifier.build().map_err(|source| {
                    let File { key, path } = file.clone();
                    TlsError::Authority { key, path, source }
                })?;
                config.with_client_cert_verifier(verifier)
            }
            _ => config.with_no_client_auth(),
        };
        let config = config.with_single_cert(chain, key).map_err(|source| {
            let (certificate, key) = (self.certificate.key, self.key.key);
            TlsError::Unusable { certificate, key, source }
        });
        let mut config = config?;
        let protocols: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).into();
        Ok(Arc::new(config))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_certificate_is_taken_over_and_one_that_cannot_be_used_is_not() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
        let files = Tls { certificate_file: path("certificate"), key_file: path("key") };
        let renew = || {
            let made = rcgen::generate_simple_self_signed(["shop.example".to_owned()]).unwrap();
            let windows = |pem: String| format!("\u{feff}{}", pem.replace('\n', "\r\n"));
            std::fs::write(&files.certificate_file, windows(made.cert.pem())).unwrap();
            std::fs::write(&files.key_file, windows(made.signing_key.serialize_pem())).unwrap();
        };
        renew();
        let identity = Identity::open(&files).unwrap().expect("files are named");
        assert!(!identity.look().unwrap());
        let first = Arc::clone(&identity.shown().1);
        renew();
        assert!(identity.look().unwrap());
        let second = Arc::clone(&identity.shown().1);
        assert!(!Arc::ptr_eq(&first, &second));
        // A key without its certificate: the other file is written a moment later.
        let certificate = std::fs::read(&files.certificate_file).unwrap();
        renew();
        std::fs::write(&files.certificate_file, certificate).unwrap();
        assert!(matches!(identity.look(), Err(TlsError::Unusable { .. })));
        assert!(Arc::ptr_eq(&identity.shown().1, &second));
    }
}
