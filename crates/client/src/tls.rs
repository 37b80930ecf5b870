//! Client-side TLS configuration: trusted CAs and, for mTLS, the client certificate.

use std::io;
use std::path::Path;
use std::sync::Arc;

use runtime::Subtask;
use rustls::client::{Resumption, WantsClientCert};
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
use rustls_native_certs::{CertificateResult, load_native_certs};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::Error;
use crate::any_certificate::AnyCertificate;
use crate::credentials::{
    Authorities, ClientCertificate, FileWatcher, Reload as _, Sessions, read_certified_key,
};
use crate::tls_remedy::SettingNames;

/// TLS settings of a client. By default it trusts the system's CAs, and [`TlsConfig::with_file`]
/// adds more. With [`TlsConfig::mutual`], it trusts only the given CAs and presents a client
/// certificate.
#[derive(Debug, Default)]
pub struct TlsConfig {
    pub(crate) authorities: Option<Arc<Authorities>>,
    /// The system's CAs are not trusted.
    is_private: bool,
    sessions: Arc<Sessions>,
    pub(crate) client_certificate: Option<Arc<ClientCertificate>>,
    pub(crate) setting_names: Option<SettingNames>,
    /// Built on first use, so that a process that never uses `https` does not load the system's
    /// CAs.
    config: OnceCell<Arc<ClientConfig>>,
    /// The unfinished load of the system's CAs. If its caller is cancelled, the next one waits for it.
    loading: tokio::sync::Mutex<Option<Subtask<CertificateResult>>>,
}

/// The PEM files for mTLS.
#[derive(Clone, Copy, Debug)]
pub struct ClientIdentity<'a> {
    /// The client certificate, followed by its intermediate certificates.
    pub certificate: &'a Path,
    /// The private key of the client certificate.
    pub key: &'a Path,
    /// The CA certificates that servers are verified against.
    pub authorities: &'a Path,
}

impl TlsConfig {
    /// Trusts the system's CAs and all certificates in the PEM file at `path`.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read, contains no certificate, or contains an invalid one.
    pub fn with_file(path: &Path) -> Result<Self, Error> {
        Authorities::open(path).map(Self::trusting)
    }

    fn trusting(authorities: Authorities) -> Self {
        let sessions = authorities.sessions();
        Self { authorities: Some(Arc::new(authorities)), sessions, ..Self::default() }
    }

    /// Like [`TlsConfig::with_file`], but does not trust the system's CAs.
    ///
    /// # Errors
    ///
    /// Fails like [`TlsConfig::with_file`].
    pub fn with_only_file(path: &Path) -> Result<Self, Error> {
        Ok(Self { is_private: true, ..Self::with_file(path)? })
    }

    /// Accepts only a server that presents one of the certificates in the PEM file at `path`. The
    /// certificate's names, validity period, version and extensions are not checked.
    ///
    /// # Errors
    ///
    /// Fails like [`TlsConfig::with_file`].
    pub fn pinned(path: &Path) -> Result<Self, Error> {
        Ok(Self { is_private: true, ..Self::trusting(Authorities::open(path)?.pinned()) })
    }

    /// Accepts any server certificate. The connection is encrypted but the server is not
    /// authenticated, so this suits only requests without secrets, such as health checks.
    #[must_use]
    pub fn unverified() -> Self {
        let mut config = without_roots();
        config.dangerous().set_certificate_verifier(Arc::new(AnyCertificate::new()));
        Self { config: OnceCell::from(Arc::new(config)), ..Self::default() }
    }

    /// Configures mTLS: presents the given certificate and trusts only the given CAs.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or parsed, or the certificate does not match the key.
    pub fn mutual(files: ClientIdentity<'_>) -> Result<Self, Error> {
        Self::with_only_file(files.authorities)?.with_certificate(files.certificate, files.key)
    }

    /// Presents the certificate chain and the key in these PEM files to a server that requests a
    /// client certificate.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or parsed, or the certificate does not match the key.
    pub fn with_certificate(self, certificate: &Path, key: &Path) -> Result<Self, Error> {
        let client_certificate =
            ClientCertificate::open(certificate, key, Arc::clone(&self.sessions))?;
        let client_certificate = Some(Arc::new(client_certificate));
        Ok(Self { client_certificate, config: OnceCell::new(), ..self })
    }

    /// Names the settings or flags with which the program's user sets the trusted CAs and, if there
    /// is one, the client certificate. A certificate error then names the one that fixes it.
    #[must_use]
    pub fn with_setting_names(self, ca: &'static str, certificate: Option<&'static str>) -> Self {
        Self { setting_names: Some(SettingNames { ca, certificate }), ..self }
    }

    /// Reloads the client certificate and its key. New connections present the new certificate.
    ///
    /// # Errors
    ///
    /// Fails like [`TlsConfig::mutual`]. The previous certificate then stays in use.
    pub fn renew(&self, files: ClientIdentity<'_>) -> Result<(), Error> {
        self.reload_certificate(files.certificate, files.key).map(drop)
    }

    /// Like [`TlsConfig::renew`], and returns true if the certificate has changed.
    ///
    /// # Errors
    ///
    /// Fails like [`TlsConfig::with_certificate`], or if the new certificate is outside its validity
    /// period or has lost the usage `clientAuth`. The previous certificate then stays in use.
    pub fn reload_certificate(&self, certificate: &Path, key: &Path) -> Result<bool, Error> {
        let renewed = read_certified_key(certificate, key)?;
        let Some(client_certificate) = &self.client_certificate else { return Ok(false) };
        client_certificate.replace(certificate, renewed)
    }

    /// Returns the rustls configuration, and builds it on the first call.
    pub async fn config(&self) -> Arc<ClientConfig> {
        self.config.get_or_init(|| self.build()).await.clone()
    }

    /// Performs the TLS handshake on `stream` and verifies the server's certificate for `host`.
    /// `protocol` is offered through ALPN (RFC 7301).
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks or the certificate is invalid.
    pub async fn secure(
        &self,
        host: &str,
        protocol: Option<&[u8]>,
        stream: TcpStream,
    ) -> io::Result<TlsStream<TcpStream>> {
        self.handshake(host, protocol, stream).await
    }

    /// Like [`TlsConfig::secure`], for the socket of a node. This method is internal to Quartet.
    #[doc(hidden)]
    pub async fn secure_socket(
        &self,
        host: &str,
        protocol: Option<&[u8]>,
        stream: runtime::net::TcpStream,
    ) -> io::Result<TlsStream<runtime::net::TcpStream>> {
        self.handshake(host, protocol, stream).await
    }

    async fn handshake<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        host: &str,
        protocol: Option<&[u8]>,
        stream: S,
    ) -> io::Result<TlsStream<S>> {
        // In a URL, an IPv6 address is enclosed in brackets.
        let host = host.trim_matches(['[', ']']).to_owned();
        let name = ServerName::try_from(host).map_err(io::Error::other)?;
        let mut config = self.config().await;
        if let Some(protocol) = protocol {
            // The clone is cheap: it shares the root certificates and the session cache.
            Arc::make_mut(&mut config).alpn_protocols = vec![protocol.to_vec()];
        }
        TlsConnector::from(config).connect(name, stream).await.map_err(|error| {
            let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
            match cause.and_then(|cause| self.setting_names?.remedy(cause)) {
                Some(remedy) => io::Error::new(error.kind(), format!("{error}; {remedy}")),
                None => error,
            }
        })
    }

    async fn load_system_cas(&self) -> Option<CertificateResult> {
        let start = || runtime::spawn_blocking("load_system_cas", load_native_certs);
        let mut loading = self.loading.lock().await;
        let loaded = loading.get_or_insert_with(start).await;
        *loading = None;
        match loaded {
            // The Tokio runtime of an earlier caller has shut down.
            Err(error) if error.is_cancelled() => start().await.ok(),
            loaded => loaded.ok(),
        }
    }

    async fn build(&self) -> Arc<ClientConfig> {
        let mut roots = RootCertStore::empty();
        if !self.is_private
            && let Some(system) = self.load_system_cas().await
        {
            if system.certs.is_empty() {
                let errors = system.errors;
                tracing::warn!(?errors, "no CA certificates found in the system trust store");
            }
            roots.add_parsable_certificates(system.certs);
        }
        let roots = Arc::new(roots);
        let config = builder(Arc::clone(&roots));
        let mut config = match &self.client_certificate {
            None => config.with_no_client_auth(),
            Some(client_certificate) => {
                config.with_client_cert_resolver(client_certificate.clone())
            }
        };
        config.resumption = Resumption::store(self.sessions.clone());
        if let Some(authorities) = self.authorities.clone() {
            config.dangerous().set_certificate_verifier(authorities.verifier(roots));
        }
        Arc::new(config)
    }
}

fn builder(roots: Arc<RootCertStore>) -> ConfigBuilder<ClientConfig, WantsClientCert> {
    ClientConfig::builder_with_provider(Arc::new(tls_provider::ring()))
        .with_safe_default_protocol_versions()
        .expect("the crypto provider supports TLS 1.2 and 1.3")
        .with_root_certificates(roots)
}

/// Returns a configuration that trusts no server, for a client that only sends plain HTTP.
pub(crate) fn without_roots() -> ClientConfig {
    let mut config = builder(RootCertStore::empty().into()).with_no_client_auth();
    config.resumption = Resumption::disabled();
    config
}

impl FileWatcher {
    /// Watches the CA file of `tls`, if it has one.
    pub fn watch_tls(&self, setting: &'static str, tls: &TlsConfig) {
        if let Some(authorities) = &tls.authorities {
            self.watch(setting, authorities);
        }
    }

    /// Watches the client certificate of `tls`, if it has one.
    pub fn watch_client_certificate(&self, setting: &'static str, tls: &TlsConfig) {
        if let Some(certificate) = &tls.client_certificate {
            self.watch(setting, certificate);
        }
    }

    /// Reloads the files of `tls` ahead of the next poll, which reports any error.
    pub fn reload_tls(&self, tls: &TlsConfig) {
        let node = self.node_certificates();
        if let Some(authorities) = &tls.authorities {
            let _ = authorities.reload(&node);
        }
        if let Some(certificate) = &tls.client_certificate {
            let _ = certificate.reload(&node);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio_util::sync::CancellationToken;
    use tokio_util::task::TaskTracker;

    use super::*;

    #[test]
    fn cancelled_caller_does_not_restart_load_of_system_cas() {
        let tasks = TaskTracker::new();
        let owner = runtime::Owner::new(tasks.clone(), CancellationToken::new());
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.max_blocking_threads(1).build().unwrap().block_on(async {
            let (release, released) = std::sync::mpsc::sync_channel::<()>(1);
            runtime::spawn_blocking("occupy_thread", move || released.recv());
            let tls = TlsConfig::default();
            for _ in 0..3 {
                assert!(owner.scope(tls.config()).now_or_never().is_none());
            }
            assert_eq!(tasks.len(), 1);
            drop(release);
            assert!(Arc::ptr_eq(&tls.config().await, &tls.config().await));
        });
    }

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
        let config = TlsConfig::mutual(ClientIdentity {
            certificate: &write("node.pem", issued.cert.pem(), 1),
            key: &write("node.key", issued.signing_key.serialize_pem(), 1),
            authorities: &write("ca.pem", issued.cert.pem(), 2),
        });
        assert_eq!(
            config.unwrap().authorities.unwrap().current().to_vec(),
            vec![issued.cert.der().clone(); 2]
        );
    }

    #[test]
    fn file_without_valid_certificate_is_rejected_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ca.pem");
        let error_message = || TlsConfig::with_file(&file).unwrap_err().to_string();
        assert!(error_message().contains("ca.pem"), "{}", error_message());
        let bad = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n";
        for text in ["", "no certificate", bad] {
            std::fs::write(&file, text).unwrap();
            assert!(error_message().contains("ca.pem"), "{text:?}: {}", error_message());
        }
    }
}
