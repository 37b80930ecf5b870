//! TLS for the client listener, optionally with client certificates, and mTLS for the peer listener.
//!
//! Certificates are reloaded when their files change. If the new files are invalid, the previous
//! certificate stays in use.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use client::BoxError;
use client::credentials::{
    Defect, FileWatcher, LoadedCertificate, NodeCertificate, Reload, authority_defects,
    check_replacement,
};
use mutex::Mutex;
use runtime::net::TcpStream;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ResolvesServerCert, VerifierBuilderError, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{RootCertStore, ServerConfig};
use tokio_util::either::Either;

use super::certificate::{self, RevokedSerials};
use super::key_exchange::ServerConfigs;
use super::server_certificates::{Resolver, ServerCertificate, ServerCertificates};
use super::tls_checks::{Certificates, Expectations, NodeIdentity};
use super::tls_stream::TlsStream;
use crate::config::{PeerTlsSettings, TlsPolicy, TlsSettings};
use crate::context::Members;
use crate::request_info::CommonName;
use crate::virtual_hosts::HostsSlot;

/// The first byte of a TLS connection: the record type `handshake` (RFC 8446 §5.1).
const HANDSHAKE: u8 = 22;

/// A plain or encrypted connection.
pub(super) type Transport = Either<TcpStream, Box<TlsStream>>;

#[derive(Debug, thiserror::Error)]
pub(crate) enum TlsError {
    #[error("{key}: cannot read `{path}`")]
    Unreadable { key: &'static str, path: String, source: io::Error },
    #[error("{key}: `{path}` contains no valid PEM {kind}")]
    Malformed { key: &'static str, path: String, kind: &'static str, source: pem::Error },
    #[error("{key}: `{path}` is cut off within a PEM block; copy it again")]
    Truncated { key: &'static str, path: String },
    #[error("{key}: `{path}` contains no PEM certificate")]
    Empty { key: &'static str, path: String },
    #[error(
        "{key} does not match {certificate} (`{key_path}` and `{path}`), or its key type is \
         unsupported, or the certificate is not of X.509 version 3"
    )]
    Unusable {
        certificate: &'static str,
        key: &'static str,
        path: String,
        key_path: String,
        source: Box<rustls::Error>,
    },
    #[error("{key}: `{path}` contains no usable CA certificate")]
    InvalidCa { key: &'static str, path: String, source: VerifierBuilderError },
    #[error("{key}: `{path}` contains no valid certificate revocation list in PEM or DER")]
    InvalidCrl { key: &'static str, path: String },
    #[error("{key}: cannot use `{path}`")]
    Rejected { key: &'static str, path: String, source: Defect },
}

/// The reason for which a client gets no TLS connection.
#[derive(Debug, thiserror::Error)]
pub(super) enum HandshakeError {
    #[error("the client closed the connection without sending anything")]
    NoInput,
    /// No byte of the stream has been consumed.
    #[error("the client does not use TLS, which this listener requires")]
    Plaintext(TcpStream),
    #[error("TLS handshake failed: {0}")]
    Failed(#[from] io::Error),
    #[error("rejected a client certificate, which {setting} does not verify: {error}")]
    Untrusted { setting: &'static str, error: io::Error },
    #[error("rejected a client certificate: {0}")]
    Unauthorized(&'static str),
}

/// A setting that names a file.
#[derive(Clone, Debug)]
struct File {
    key: &'static str,
    path: String,
}

/// A certificate chain and its private key, as files or as their contents.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Identity<T> {
    certificate: T,
    key: T,
}

#[derive(Clone, Debug)]
struct Files {
    /// The first identity is the default.
    identities: Vec<Identity<File>>,
    /// The CA for client certificates, with mTLS.
    ca: Option<File>,
    crl: Option<File>,
    hosts: HostsSlot,
}

#[derive(Clone, PartialEq, Eq)]
struct Contents {
    identities: Vec<Identity<Vec<u8>>>,
    ca: Option<Vec<u8>>,
    crl: Option<Vec<u8>>,
}

/// One version of the files, parsed.
struct Loaded {
    configs: ServerConfigs,
    /// Replaces `configs` on a local address that an additional certificate names.
    by_local_address: BTreeMap<IpAddr, ServerConfigs>,
    revoked: RevokedSerials,
    certificates: Certificates,
}

/// The reloadable TLS configuration of a listener.
pub(crate) struct ServerTls {
    files: Files,
    policy: TlsPolicy,
    /// The hosts whose client certificates the peer listener accepts.
    members: Option<Members>,
    node: Mutex<NodeIdentity>,
    current: Mutex<Version>,
}

/// The files as they were last loaded.
struct Version {
    contents: Contents,
    loaded: Arc<Loaded>,
}

impl std::fmt::Debug for ServerTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("ServerTls").field(&self.files).finish()
    }
}

impl ServerTls {
    /// Loads the configuration of the client listener. Returns `None` if TLS is off.
    pub(crate) fn open(tls: &TlsSettings) -> Result<Option<Arc<Self>>, TlsError> {
        Self::open_with_hosts(tls, HostsSlot::default())
    }

    /// Serves only the certificates of `hosts`. The result has no files and must not be watched.
    pub(crate) fn without_files(
        tls: &TlsSettings,
        hosts: HostsSlot,
    ) -> Result<Arc<Self>, TlsError> {
        let files = Files { identities: Vec::new(), ca: None, crl: None, hosts };
        Self::of(files, tls.policy.clone(), None)
    }

    /// Like [`Self::open`], and prefers the certificates of `hosts`.
    pub(crate) fn open_with_hosts(
        tls: &TlsSettings,
        hosts: HostsSlot,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let default = Identity {
            certificate: File::new("tls.certificate_file", &tls.certificate_file),
            key: File::new("tls.key_file", &tls.key_file),
        };
        let additional = tls.additional_certificates.iter().map(|files| Identity {
            certificate: File::new(
                "tls.additional_certificates.certificate_file",
                &files.certificate_file,
            ),
            key: File::new("tls.additional_certificates.key_file", &files.key_file),
        });
        let files = Files {
            identities: std::iter::once(default).chain(additional).collect(),
            ca: File::optional("tls.client_ca_file", &tls.client_ca_file),
            crl: File::optional("tls.crl_file", &tls.policy.crl_file),
            hosts,
        };
        Self::of(files, tls.policy.clone(), None).map(Some)
    }

    /// Loads the configuration of the peer listener, which requires a member's client certificate.
    pub(crate) fn open_for_peers(
        tls: &PeerTlsSettings,
        members: Members,
    ) -> Result<Option<Arc<Self>>, TlsError> {
        if !tls.is_on() {
            return Ok(None);
        }
        let files = Files {
            identities: vec![Identity {
                certificate: File::new("peer_tls.certificate_file", &tls.certificate_file),
                key: File::new("peer_tls.key_file", &tls.key_file),
            }],
            ca: Some(File::new("peer_tls.ca_file", &tls.ca_file)),
            crl: File::optional("peer_tls.crl_file", &tls.policy.crl_file),
            hosts: HostsSlot::default(),
        };
        Self::of(files, tls.policy.clone(), Some(members)).map(Some)
    }

    fn of(
        files: Files,
        policy: TlsPolicy,
        members: Option<Members>,
    ) -> Result<Arc<Self>, TlsError> {
        let contents = files.read()?;
        let loaded = files.load(&contents, &policy)?;
        let current = Mutex::new(Version { contents, loaded });
        Ok(Arc::new(Self { files, policy, members, node: Mutex::default(), current }))
    }

    /// Makes `watcher` reload the files. A new certificate must still identify `node`.
    pub(crate) fn watch(self: &Arc<Self>, watcher: &FileWatcher, node: NodeIdentity) {
        *self.node.lock() = node;
        watcher.watch(if self.members.is_some() { "peer_tls" } else { "tls" }, self);
    }

    /// Reloads the files and returns true if they have changed.
    fn reload_files(&self, listeners: &[NodeCertificate]) -> Result<bool, TlsError> {
        let mut contents = self.files.read()?;
        let identities = self.current.lock().contents.identities.clone();
        let file = &self.files.identities[0].certificate;
        // The peer listener has the stricter checks, and reports why it rejects a shared file.
        if let Some(peer) = listeners.iter().find(|peer| peer.file == Path::new(&file.path))
            && !file
                .certificates(&contents.identities[0].certificate)
                .is_ok_and(|chain| chain == peer.chain)
        {
            contents.identities[0].clone_from(&identities[0]);
        }
        let replaced = self.replace(contents.clone());
        if replaced.is_err() {
            // A bad certificate must not delay a revocation or a new CA.
            let _ = self.replace(Contents { identities, ..contents });
        }
        replaced
    }

    fn expectations(&self, current: &Certificates, renewed: &Certificates) -> Expectations {
        let node = self.node.lock().clone();
        match &self.members {
            Some(members) => Expectations::of_peer(&node, members, current),
            None => Expectations::of_server(&node, renewed),
        }
    }

    fn check(&self, current: &Certificates, renewed: &Certificates) -> Result<(), TlsError> {
        let expectations = self.expectations(current, renewed);
        for (index, identity) in self.files.identities.iter().enumerate() {
            let defects = |version: &Certificates| {
                expectations.requirements(version, index).defects(&version.chains[index])
            };
            let changed = match &self.files.ca {
                Some(ca) if current.chains[index] == renewed.chains[index] => ca,
                _ => &identity.certificate,
            };
            check_replacement(&defects(current), defects(renewed))
                .map_err(|defect| changed.rejected(defect))?;
        }
        let Some(ca) = &self.files.ca else { return Ok(()) };
        let known = authority_defects(&current.authorities);
        check_replacement(&known, authority_defects(&renewed.authorities))
            .map_err(|defect| ca.rejected(defect))
    }

    fn replace(&self, contents: Contents) -> Result<bool, TlsError> {
        if self.current.lock().contents == contents {
            return Ok(false);
        }
        let loaded = self.files.load(&contents, &self.policy)?;
        self.check(&self.loaded().certificates, &loaded.certificates)?;
        *self.current.lock() = Version { contents, loaded };
        Ok(true)
    }

    /// Performs the handshake, and checks the client's certificate.
    pub(super) async fn accept(&self, stream: TcpStream) -> Result<Transport, HandshakeError> {
        let TcpStream::System(stream) = stream else {
            return Err(io::Error::other("a simulated connection has no TLS").into());
        };
        let mut first_byte = [0];
        match stream.peek(&mut first_byte).await {
            Ok(0) | Err(_) => return Err(HandshakeError::NoInput),
            Ok(_) if first_byte != [HANDSHAKE] => {
                return Err(HandshakeError::Plaintext(stream.into()));
            }
            Ok(_) => (),
        }
        let loaded = self.loaded();
        let local_address = stream.local_addr()?.ip().to_canonical();
        let configs = loaded.by_local_address.get(&local_address).unwrap_or(&loaded.configs);
        let accepted = TlsStream::accept(stream, |groups| configs.select(groups)).await;
        let stream = accepted.map_err(|error| self.classify(error))?;
        if self.files.ca.is_some() {
            self.authorize(stream.peer_certificates(), &loaded.revoked)
                .map_err(HandshakeError::Unauthorized)?;
        }
        Ok(Either::Right(Box::new(stream)))
    }

    fn loaded(&self) -> Arc<Loaded> {
        Arc::clone(&self.current.lock().loaded)
    }

    /// Names the CA's setting in the error of a client certificate that fails its verification.
    fn classify(&self, error: io::Error) -> HandshakeError {
        let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
        match (cause, &self.files.ca) {
            (Some(rustls::Error::InvalidCertificate(_)), Some(ca)) => {
                HandshakeError::Untrusted { setting: ca.key, error }
            }
            _ => HandshakeError::Failed(error),
        }
    }

    /// Applies the restrictions to a chain that the CA has signed. The error is the reason.
    fn authorize(
        &self,
        chain: &[CertificateDer<'_>],
        revoked: &RevokedSerials,
    ) -> Result<(), &'static str> {
        let TlsPolicy { allowed_common_names: names, allowed_sans: hosts, .. } = &self.policy;
        let leaf = chain.first().ok_or("the client presented no certificate")?;
        let is_valid_for = |host: &str| client::credentials::is_valid_for(leaf, host);
        let has_allowed_name =
            || certificate::common_name(leaf).is_some_and(|name| names.contains(&name));
        if chain.iter().any(|certificate| revoked.contains(certificate)) {
            Err("it is revoked in crl_file")
        } else if !names.is_empty() && !has_allowed_name() {
            Err("its common name is not in allowed_common_names")
        } else if !hosts.is_empty() && !hosts.iter().any(|host| is_valid_for(host)) {
            Err("it is not valid for any host in allowed_sans")
        } else if self.members.as_ref().is_some_and(|members| !members.any(&is_valid_for)) {
            // The CA may also sign certificates for clients and for hosts outside the cluster.
            Err("it matches no member's host; reissue it or add its host to peer_tls.also")
        } else {
            Ok(())
        }
    }
}

impl Reload for ServerTls {
    fn reload(&self, node: &[NodeCertificate]) -> Result<bool, BoxError> {
        Ok(self.reload_files(node)?)
    }

    fn certificates(&self, _: &'static str, node: &[NodeCertificate]) -> Vec<LoadedCertificate> {
        let loaded = self.loaded();
        let Certificates { chains, authorities } = &loaded.certificates;
        let mut all = Vec::new();
        for (identity, chain) in self.files.identities.iter().zip(chains) {
            all.extend(LoadedCertificate::of_chain(identity.certificate.key, chain));
        }
        if let Some(ca) = &self.files.ca {
            all.extend(LoadedCertificate::of_authorities(ca.key, authorities, node));
        }
        all
    }

    fn defects(&self) -> Vec<Defect> {
        let loaded = self.loaded();
        let current = &loaded.certificates;
        let expectations = self.expectations(current, current);
        let mut defects = authority_defects(&current.authorities);
        for (index, chain) in current.chains.iter().enumerate() {
            defects.extend(expectations.requirements(current, index).defects(chain));
        }
        // Clients may use another name than the node's own.
        defects.retain(|defect| !matches!(defect, Defect::WrongHost(_)));
        defects
    }

    fn node_certificate(&self) -> Option<NodeCertificate> {
        let ca_file = match &self.files.ca {
            Some(ca) if self.members.is_some() => Some(PathBuf::from(&ca.path)),
            _ => self.node.lock().ca_file.clone(),
        };
        let file = PathBuf::from(&self.files.identities.first()?.certificate.path);
        let chain = self.loaded().certificates.chains.first()?.clone();
        Some(NodeCertificate::new(file, ca_file, chain))
    }
}

/// Returns the common name of the connection's verified client certificate.
pub(super) fn common_name(transport: &Transport) -> Option<CommonName> {
    let Either::Right(stream) = transport else { return None };
    let name = certificate::common_name(stream.peer_certificates().first()?)?;
    Some(CommonName(name.into()))
}

impl File {
    fn new(key: &'static str, path: &str) -> Self {
        Self { key, path: path.to_owned() }
    }

    fn optional(key: &'static str, path: &str) -> Option<Self> {
        (!path.is_empty()).then(|| Self::new(key, path))
    }

    fn unreadable(&self, source: io::Error) -> TlsError {
        TlsError::Unreadable { key: self.key, path: self.path.clone(), source }
    }

    fn malformed(&self, kind: &'static str, source: pem::Error) -> TlsError {
        let Self { key, path } = self.clone();
        match source {
            pem::Error::MissingSectionEnd { .. } => TlsError::Truncated { key, path },
            source => TlsError::Malformed { key, path, kind, source },
        }
    }

    fn rejected(&self, source: Defect) -> TlsError {
        TlsError::Rejected { key: self.key, path: self.path.clone(), source }
    }

    fn read_binary(&self) -> Result<Vec<u8>, TlsError> {
        std::fs::read(&self.path).map_err(|source| self.unreadable(source))
    }

    fn read(&self) -> Result<Vec<u8>, TlsError> {
        crate::text_file::read_pem(&self.path).map_err(|source| self.unreadable(source))
    }

    fn certificates(&self, contents: &[u8]) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let Self { key, path } = self;
        let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(contents).collect();
        let path = path.clone();
        match chain {
            Err(source) => Err(self.malformed("certificate", source)),
            Ok(chain) if chain.is_empty() => Err(TlsError::Empty { key, path }),
            Ok(chain) => Ok(chain),
        }
    }
}

fn server_certificate(
    files: &Identity<File>,
    contents: &Identity<Vec<u8>>,
) -> Result<ServerCertificate, TlsError> {
    let Identity { certificate, key } = files;
    let chain = certificate.certificates(&contents.certificate)?;
    let der = PrivateKeyDer::from_pem_slice(&contents.key)
        .map_err(|source| key.malformed("private key", source))?;
    let certified = CertifiedKey::from_der(chain, der, &tls_provider::ring());
    certified.map(ServerCertificate::new).map_err(|source| {
        let path = certificate.path.clone();
        TlsError::Unusable {
            certificate: certificate.key,
            key: key.key,
            path,
            key_path: key.path.clone(),
            source: Box::new(source),
        }
    })
}

impl Files {
    fn read(&self) -> Result<Contents, TlsError> {
        let mut identities = Vec::new();
        for Identity { certificate, key } in &self.identities {
            identities.push(Identity { certificate: certificate.read()?, key: key.read()? });
        }
        Ok(Contents {
            identities,
            ca: self.ca.as_ref().map(File::read).transpose()?,
            crl: self.crl.as_ref().map(File::read_binary).transpose()?,
        })
    }

    fn certificates(&self, contents: &Contents) -> Result<Certificates, TlsError> {
        let mut chains = Vec::new();
        for (files, contents) in self.identities.iter().zip(&contents.identities) {
            chains.push(files.certificate.certificates(&contents.certificate)?);
        }
        let authorities = match (&self.ca, &contents.ca) {
            (Some(file), Some(contents)) => file.certificates(contents)?,
            _ => Vec::new(),
        };
        Ok(Certificates { chains, authorities })
    }

    fn load(&self, contents: &Contents, policy: &TlsPolicy) -> Result<Arc<Loaded>, TlsError> {
        let revoked = match (&self.crl, &contents.crl) {
            (Some(File { key, path }), Some(contents)) => RevokedSerials::parse(contents)
                .ok_or_else(|| TlsError::InvalidCrl { key, path: path.clone() })?,
            _ => RevokedSerials::default(),
        };
        let mut additional = Vec::new();
        for (files, contents) in self.identities.iter().zip(&contents.identities) {
            additional.push(server_certificate(files, contents)?);
        }
        let default = (!additional.is_empty()).then(|| additional.remove(0));
        let certificates = default.map(|default| ServerCertificates::new(default, additional));
        let resolver = |files| -> Arc<dyn ResolvesServerCert> {
            Arc::new(Resolver { hosts: Arc::clone(&self.hosts), files })
        };
        let mut provider = tls_provider::ring();
        provider.cipher_suites.retain(|suite| policy.allows_suite(*suite));
        let configs = ServerConfigs::new(provider, |provider| {
            self.configure(contents, provider, resolver(certificates.clone()))
        })?;
        let mut by_local_address = BTreeMap::new();
        for (address, files) in certificates.iter().flat_map(ServerCertificates::by_local_address) {
            by_local_address.insert(address, configs.with_certificates(&resolver(Some(files))));
        }
        let certificates = self.certificates(contents)?;
        Ok(Arc::new(Loaded { configs, by_local_address, revoked, certificates }))
    }

    fn configure(
        &self,
        contents: &Contents,
        provider: Arc<CryptoProvider>,
        certificates: Arc<dyn ResolvesServerCert>,
    ) -> Result<ServerConfig, TlsError> {
        let mut versions = rustls::ALL_VERSIONS.to_vec();
        versions.retain(|version| {
            provider.cipher_suites.iter().any(|suite| suite.version() == *version)
        });
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&versions)
            .expect("a valid policy allows at least one cipher suite");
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
        let mut config = config.with_cert_resolver(certificates);
        let protocols: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];
        config.alpn_protocols = protocols.map(<[u8]>::to_vec).into();
        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
    use rustls::version::{TLS12, TLS13};
    use rustls::{ClientConfig, HandshakeKind};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::*;

    fn settings_in(dir: &Path) -> TlsSettings {
        let path = |name: &str| dir.join(name).to_str().unwrap().to_owned();
        TlsSettings {
            certificate_file: path("certificate"),
            key_file: path("key"),
            ..TlsSettings::default()
        }
    }

    #[tokio::test]
    async fn handshake_uses_first_group_of_client_without_retry() {
        let dir = tempfile::tempdir().unwrap();
        let files = settings_in(dir.path());
        let identity = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        std::fs::write(&files.certificate_file, identity.cert.pem()).unwrap();
        std::fs::write(&files.key_file, identity.signing_key.serialize_pem()).unwrap();
        let tls = ServerTls::open(&files).unwrap().expect("TLS is configured");
        let mut roots = RootCertStore::empty();
        roots.add(identity.cert.der().clone()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let cases = [
            (tls_provider::ring().kx_groups, X25519),
            (vec![SECP256R1, SECP384R1, X25519], SECP256R1),
            (vec![SECP384R1, X25519], SECP384R1),
            (vec![SECP384R1], SECP384R1),
        ];
        for (groups, expected) in cases {
            for (version, fragment) in [(&TLS12, None), (&TLS13, None), (&TLS13, Some(32))] {
                let provider = CryptoProvider { kx_groups: groups.clone(), ..tls_provider::ring() };
                let mut config = ClientConfig::builder_with_provider(provider.into())
                    .with_protocol_versions(&[version])
                    .unwrap()
                    .with_root_certificates(roots.clone())
                    .with_no_client_auth();
                config.max_fragment_size = fragment;
                let address = listener.local_addr().unwrap();
                let socket = tokio::net::TcpStream::connect(address).await.unwrap();
                let name = "localhost".try_into().unwrap();
                let (server, client) = tokio::join!(
                    tls.accept(listener.accept().await.unwrap().0.into()),
                    TlsConnector::from(Arc::new(config)).connect(name, socket)
                );
                server.unwrap();
                let (_, client) = client.unwrap().into_inner();
                let group = client.negotiated_key_exchange_group().unwrap();
                assert_eq!(
                    (group.name(), client.handshake_kind()),
                    (expected.name(), Some(HandshakeKind::Full)),
                    "{groups:?}, {version:?}, {fragment:?}"
                );
            }
        }
    }

    #[test]
    fn reload_applies_new_certificate_and_keeps_old_one_on_error() {
        let dir = tempfile::tempdir().unwrap();
        let files = settings_in(dir.path());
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
        assert!(!tls.reload_files(&[]).unwrap());
        let first = tls.loaded();
        renew();
        assert!(tls.reload_files(&[]).unwrap());
        let second = tls.loaded();
        assert!(!Arc::ptr_eq(&first, &second));
        // During a rotation, the key may be written before its certificate.
        let certificate = std::fs::read(&files.certificate_file).unwrap();
        renew();
        std::fs::write(&files.certificate_file, certificate).unwrap();
        assert!(matches!(tls.reload_files(&[]), Err(TlsError::Unusable { .. })));
        assert!(Arc::ptr_eq(&tls.loaded(), &second));
    }
}
