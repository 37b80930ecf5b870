//! Client certificates on the client listener, and the restrictions of both TLS listeners.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use chassis::config::{Extensions, Tls};
use chassis::testing::{Options, Running};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, IsCa, Issuer,
    KeyIdMethod, KeyPair, RevokedCertParams, date_time_ymd,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::version::{TLS12, TLS13};
use rustls::{CipherSuite, ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::service::{self, Config};

struct Ca {
    issuer: Issuer<'static, KeyPair>,
    certificate: rcgen::Certificate,
}

type Identity = (rcgen::Certificate, KeyPair);

fn write(dir: &Path, name: &str, contents: impl AsRef<[u8]>) -> String {
    std::fs::write(dir.join(name), contents).unwrap();
    dir.join(name).to_str().unwrap().to_owned()
}

impl Ca {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        Self { certificate: params.self_signed(&key).unwrap(), issuer: Issuer::new(params, key) }
    }

    fn issue(&self, common_name: &str, host: &str, serial: u64) -> Identity {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.serial_number = Some(serial.into());
        let key = KeyPair::generate().unwrap();
        (params.signed_by(&key, &self.issuer).unwrap(), key)
    }

    fn revoke(&self, serial: u64) -> rcgen::CertificateRevocationList {
        let revoked = RevokedCertParams {
            serial_number: serial.into(),
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(2021, 1, 1),
            crl_number: 1.into(),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        list.signed_by(&self.issuer).unwrap()
    }

    /// Starts a node with mTLS on both listeners.
    async fn serve(&self, dir: &Path, adjust: impl FnOnce(&mut Extensions)) -> Running<Config> {
        let (certificate, key) = self.issue("node", "127.0.0.1", 1);
        let mut config = Config::default();
        let certificate_file = write(dir, "node.pem", certificate.pem());
        let key_file = write(dir, "node.key", key.serialize_pem());
        let ca_file = write(dir, "ca.pem", self.certificate.pem());
        let mut options = Options::of::<Config>();
        options.extensions.tls.client_ca_file.clone_from(&ca_file);
        adjust(&mut options.extensions);
        let peer_tls = &mut config.base.peer_tls;
        peer_tls.certificate_file = certificate_file.clone();
        peer_tls.key_file = key_file.clone();
        peer_tls.ca_file = ca_file;
        config.base.tls = Tls { certificate_file, key_file };
        let start = async |context| {
            let peer = Some(axum::Router::new());
            service::start(context).await.map(|service| chassis::Service { peer, ..service })
        };
        chassis::testing::start_with(config, options, start).await.unwrap()
    }

    /// Sends a probe. Returns the negotiated cipher suite if the server responds.
    async fn probe(
        &self,
        address: SocketAddr,
        identity: Option<&Identity>,
        version: &'static SupportedProtocolVersion,
    ) -> Option<CipherSuite> {
        let mut roots = RootCertStore::empty();
        roots.add(self.certificate.der().clone()).unwrap();
        let provider = Arc::new(tls_provider::ring());
        let config = ClientConfig::builder_with_provider(provider);
        let config =
            config.with_protocol_versions(&[version]).unwrap().with_root_certificates(roots);
        let config = match identity {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain: Vec<CertificateDer<'_>> = vec![certificate.der().clone()];
                let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
                config.with_client_auth_cert(chain, key).unwrap()
            }
        };
        let stream = tokio::net::TcpStream::connect(address).await.unwrap();
        let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
        let mut stream = connector.connect(address.ip().into(), stream).await.ok()?;
        stream.write_all(b"GET /livez HTTP/1.1\r\nhost: node\r\n\r\n").await.ok()?;
        let mut status = [0; 12];
        stream.read_exact(&mut status).await.ok()?;
        assert_eq!(&status, b"HTTP/1.1 200");
        stream.get_ref().1.negotiated_cipher_suite().map(|suite| suite.suite())
    }
}

#[tokio::test]
async fn both_listeners_accept_only_allowed_and_unrevoked_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::new();
    let server = ca.serve(dir.path(), |extensions| {
        let list = ca.revoke(0x80);
        extensions.tls.policy.crl_file = write(dir.path(), "crl.der", list.der());
        let windows = format!("\u{feff}{}", list.pem().unwrap().replace('\n', "\r\n"));
        extensions.peer_tls.crl_file = write(dir.path(), "crl.pem", windows);
        for policy in [&mut extensions.tls.policy, &mut extensions.peer_tls] {
            policy.allowed_common_names = vec!["other".into(), "app".into()];
            policy.allowed_sans = vec!["10.0.0.1".into(), "app.example".into()];
        }
    });
    let server = server.await;
    for (identity, is_accepted, case) in [
        (Some(ca.issue("app", "app.example", 2)), true, "allowed"),
        (Some(ca.issue("app", "app.example", 0x80)), false, "revoked"),
        (Some(ca.issue("web", "app.example", 3)), false, "common name"),
        (Some(ca.issue("app", "web.example", 4)), false, "host"),
        (Some(Ca::new().issue("app", "app.example", 5)), false, "CA"),
        (None, false, "no certificate"),
    ] {
        for address in [server.context.listen, server.context.peer_listen] {
            for version in [&TLS12, &TLS13] {
                let suite = ca.probe(address, identity.as_ref(), version).await;
                assert_eq!(suite.is_some(), is_accepted, "{case}, {version:?}");
            }
        }
    }
}

#[tokio::test]
async fn listeners_negotiate_only_configured_versions_and_suites() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::new();
    let server = ca.serve(dir.path(), |extensions| {
        let policy = &mut extensions.tls.policy;
        policy.max_version = "1.2".into();
        policy.cipher_suites = vec!["TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256".into()];
        extensions.peer_tls.min_version = "1.3".into();
    });
    let server = server.await;
    let identity = ca.issue("app", "app.example", 2);
    let probe = async |address, version| ca.probe(address, Some(&identity), version).await;
    let listen = server.context.listen;
    let peer_listen = server.context.peer_listen;
    let expected = CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256;
    assert_eq!(probe(listen, &TLS12).await, Some(expected));
    assert_eq!(probe(listen, &TLS13).await, None);
    assert_eq!(probe(peer_listen, &TLS12).await, None);
    assert!(probe(peer_listen, &TLS13).await.is_some());
}

#[tokio::test]
async fn changed_revocation_list_applies_without_restart() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Ca::new();
    let revoke = |serial| write(dir.path(), "crl.der", ca.revoke(serial).der());
    let server =
        ca.serve(dir.path(), |extensions| extensions.tls.policy.crl_file = revoke(9)).await;
    let identity = ca.issue("app", "app.example", 2);
    let is_accepted =
        async || ca.probe(server.context.listen, Some(&identity), &TLS13).await.is_some();
    assert!(is_accepted().await);
    revoke(2);
    testkit::eventually("the certificate is rejected", async || !is_accepted().await).await;
}
