//! Whose word counts for who the other side is, and who we are to it.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use rustls::client::{ResolvesClientCert, Resumption, WantsClientCert};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Error;

/// The certificate authorities of the system, and perhaps some more; or only some, to whom we prove who we are.
#[derive(Debug, Default)]
pub struct Trust {
    more: Vec<CertificateDer<'static>>,
    own: Option<Arc<Own>>,
    /// Made when `https` is called first: who never calls it reads nothing.
    config: OnceCell<Arc<ClientConfig>>,
}

/// Files in PEM: a certificate with those between it and its authority, its key, and the authorities of others.
#[derive(Clone, Copy, Debug)]
pub struct Mutual<'a> {
    pub certificate: &'a Path,
    pub key: &'a Path,
    pub authorities: &'a Path,
}

impl Trust {
    /// Those of the system, and all in this file, in PEM.
    ///
    /// # Errors
    ///
    /// When the file cannot be read, or holds none, or something else.
    pub fn with_file(path: &Path) -> Result<Self, Error> {
        Ok(Self { more: authorities(path)?, ..Self::default() })
    }

    /// Only those in a file; and this is how we prove to the other side who we are.
    ///
    /// # Errors
    ///
    /// When a file cannot be read, or certificate and key do not belong together.
    pub fn mutual(files: Mutual<'_>) -> Result<Self, Error> {
        let own = Own(Mutex::new(certified(files)?));
        Ok(Self {
            more: authorities(files.authorities)?,
            own: Some(Arc::new(own)),
            config: OnceCell::new(),
        })
    }

    /// Takes a renewed certificate over: connections from now on show it.
    ///
    /// # Errors
    ///
    /// As [`Trust::mutual`]; the old one stays.
    pub fn renew(&self, files: Mutual<'_>) -> Result<(), Error> {
        let renewed = certified(files)?;
        if let Some(own) = &self.own {
            *own.0.lock().unwrap_or_else(PoisonError::into_inner) = renewed;
        }
        Ok(())
    }

    /// What connections begin with.
    pub async fn config(&self) -> Arc<ClientConfig> {
        self.config.get_or_init(|| self.make()).await.clone()
    }

    /// Agrees on TLS with whoever is at the other end, who has to prove to be `host`; and on `protocol`, if one
    /// is named and the other side knows of such names (ALPN, RFC 7301).
    ///
    /// # Errors
    ///
    /// When the connection breaks, or the proof is missing or wrong.
    pub async fn secure(
        &self,
        host: &str,
        protocol: Option<&[u8]>,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        // An IPv6 address stands in brackets within a URL.
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let mut config = self.config().await;
        if let Some(protocol) = protocol {
            // Cheap: what is big in it is shared, also what shortens the next agreement.
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
        }
        TlsConnector::from(config).connect(name, stream).await
    }

    async fn make(&self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        if self.own.is_none()
            && let Ok(system) =
                tokio::task::spawn_blocking(rustls_native_certs::load_native_certs).await
        {
            if system.certs.is_empty() {
                let errors = system.errors;
                tracing::warn!(?errors, "no CA certificates found in the system trust store");
            }
            roots.add_parsable_certificates(system.certs);
        }
        roots.add_parsable_certificates(self.more.iter().cloned());
        let config = builder(roots);
        Arc::new(match &self.own {
            None => config.with_no_client_auth(),
            Some(own) => config.with_client_cert_resolver(own.clone()),
        })
    }
}

fn builder(roots: RootCertStore) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .with_safe_default_protocol_versions()
        .expect("the crypto provider supports TLS 1.2 and 1.3")
        .with_root_certificates(roots)
}

/// A configuration that trusts no server, for a client that only sends plain HTTP.
pub(crate) fn without_roots() -> ClientConfig {
    let mut config = builder(RootCertStore::empty()).with_no_client_auth();
    config.resumption = Resumption::disabled();
    config
}

/// Who we are, as of now.
#[derive(Debug)]
struct Own(Mutex<Arc<CertifiedKey>>);

impl ResolvesClientCert for Own {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.0.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn wrong(path: &Path, what: &str) -> Error {
    Error::invalid(format!("{}: {what}", path.display()))
}

/// Reads a PEM file. The parser accepts CRLF, but would skip a block behind a byte order mark.
/// Concatenated files can have one in front of every block.
fn read_pem(path: &Path) -> Result<Vec<u8>, Error> {
    let bytes =
        std::fs::read(path).map_err(|error| wrong(path, "cannot read the file").because(error))?;
    Ok(String::from_utf8_lossy(&bytes).replace('\u{feff}', "").into_bytes())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read: Result<_, _> = CertificateDer::pem_slice_iter(&read_pem(path)?).collect();
    let read: Vec<_> =
        read.map_err(|error| wrong(path, "cannot parse the certificates").because(error))?;
    if read.is_empty() {
        return Err(wrong(path, "the file contains no PEM certificate"));
    }
    Ok(read)
}

fn authorities(path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let read = certificates(path)?;
    for one in &read {
        let added = RootCertStore::empty().add(one.clone());
        added.map_err(|error| wrong(path, "invalid CA certificate").because(error))?;
    }
    Ok(read)
}

fn certified(files: Mutual<'_>) -> Result<Arc<CertifiedKey>, Error> {
    let chain = certificates(files.certificate)?;
    let key = PrivateKeyDer::from_pem_slice(&read_pem(files.key)?).map_err(|error| {
        wrong(files.key, "the file contains no valid PEM private key").because(error)
    })?;
    let provider = rustls::crypto::ring::default_provider();
    let certified = CertifiedKey::from_der(chain, key, &provider).map_err(|error| {
        let what = "the certificate does not match the private key, or the key type is unsupported";
        wrong(files.certificate, what).because(error)
    })?;
    Ok(Arc::new(certified))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pem_files_with_bom_and_crlf_are_read_completely() {
        let dir = tempfile::tempdir().unwrap();
        let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        let write = |name: &str, pem: String, blocks: usize| {
            let path = dir.path().join(name);
            let block = format!("\u{feff}{}", pem.replace('\n', "\r\n"));
            std::fs::write(&path, block.repeat(blocks)).unwrap();
            path
        };
        let trust = Trust::mutual(Mutual {
            certificate: &write("node.pem", issued.cert.pem(), 1),
            key: &write("node.key", issued.signing_key.serialize_pem(), 1),
            authorities: &write("ca.pem", issued.cert.pem(), 2),
        });
        assert_eq!(trust.unwrap().more, vec![issued.cert.der().clone(); 2]);
    }

    #[test]
    fn a_file_without_a_certificate_is_refused_by_name() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        let refused = || Trust::with_file(&file).unwrap_err().to_string();
        assert!(refused().contains("ca.pem"), "{}", refused());
        let bad = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for text in ["", "no certificate", bad] {
            std::fs::write(&file, text).unwrap();
            assert!(refused().contains("ca.pem"), "{text:?}: {}", refused());
        }
    }
}
