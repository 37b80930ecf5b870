//! TLS on the client listener and mTLS on the peer listener.

use std::path::Path;
use std::sync::Arc;

use chassis::config::{PeerTls, Tls};
use client::http::Client;
use client::{ClientIdentity, TlsConfig, Url};
use http::Method;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use crate::raw::{REQUEST, Raw};
use crate::service::{self, Config};

/// Writes a self-signed certificate and its key to `dir`.
pub(crate) fn certificate(dir: &Path) -> Tls {
    certificate_of("trial", dir)
}

fn certificate_of(name: &str, dir: &Path) -> Tls {
    let generated = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    Tls {
        certificate_file: write("certificate.pem", generated.cert.pem()),
        key_file: write("key.pem", generated.signing_key.serialize_pem()),
    }
}

#[tokio::test]
async fn client_connects_only_with_trusted_ca() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate_of("127.0.0.1", dir.path());
    let authority = config.base.tls.certificate_file.clone();
    let server = chassis::testing::start(config, service::start).await;
    let url: Url = format!("https://{}", server.context.listen).parse().unwrap();
    let call = async |trust: TlsConfig| {
        let config = client::http::Config { trust: Arc::new(trust), ..Default::default() };
        let client = Client::new(config, [url.clone()]).unwrap();
        client.call(Method::GET, client::http::Path::encoded("/items/7")).send().await
    };
    let response = call(TlsConfig::with_file(Path::new(&authority)).unwrap()).await.unwrap();
    assert_eq!(response.body, "7");
    let error = call(TlsConfig::default()).await.unwrap_err();
    assert_eq!(error.outcome, client::Outcome::NotDone, "{error:?}");
    assert!(error.detail.contains("`TlsConfig::with_file`"), "{error:?}");
    let error = call(TlsConfig::default().with_setting_names("--ca-file", None)).await.unwrap_err();
    assert!(error.detail.contains("`--ca-file`"), "{error:?}");
}

#[tokio::test]
async fn plain_http_on_tls_port_gets_400() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate(dir.path());
    let server = chassis::testing::start(config, service::start).await;
    let mut raw = Raw::connect(&server).await;
    raw.send(REQUEST).await;
    let response = raw.response().await;
    assert_eq!(response.status(), 400);
    assert!(response.body.contains("use an https:// URL"), "{response:?}");
    assert!(raw.until_closed().await.is_empty());
}

#[tokio::test]
async fn stalled_handshake_times_out() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate(dir.path());
    config.base.limits.header_timeout_seconds = 1;
    let server = chassis::testing::start(config, service::start).await;
    // No bytes, and a truncated ClientHello.
    for sent in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
        let mut raw = Raw::connect(&server).await;
        raw.send(sent).await;
        assert!(raw.until_closed().await.is_empty());
    }
}

#[tokio::test]
async fn unusable_certificate_fails_startup() {
    let dir = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let good = certificate(dir.path());
    let foreign = Tls { key_file: certificate(other.path()).key_file, ..good.clone() };
    let missing = Tls { certificate_file: "/nowhere/a.pem".to_owned(), ..good.clone() };
    let swapped =
        Tls { certificate_file: good.key_file.clone(), key_file: good.certificate_file.clone() };
    for (tls, expected) in [
        (foreign, "does not match"),
        (missing, "cannot read `/nowhere/a.pem`"),
        (swapped, "contains no PEM certificate"),
    ] {
        let mut config = Config::default();
        config.base.tls = tls;
        let started =
            chassis::testing::try_start(config, chassis::clock::Clock::system(), service::start);
        let error = started.await.err().expect("startup fails").to_string();
        assert!(error.contains(expected), "{error}");
    }
}

/// A certificate authority.
struct Ca {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Ca {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(["authority".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(params, key), pem }
    }

    /// Issues a certificate for `name` and returns settings that trust the CA `trusted`.
    fn sign(&self, name: &str, trusted: &Self, dir: &Path) -> PeerTls {
        std::fs::create_dir_all(dir).unwrap();
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let key = KeyPair::generate().unwrap();
        let generated = CertificateParams::new([name.to_owned()]).unwrap();
        let generated = generated.signed_by(&key, &self.issuer).unwrap();
        PeerTls {
            certificate_file: write("certificate.pem", generated.pem()),
            key_file: write("key.pem", key.serialize_pem()),
            ca_file: write("ca.pem", trusted.pem.clone()),
            also: Vec::new(),
        }
    }
}

fn trust(tls: &PeerTls) -> TlsConfig {
    let [certificate, key, authorities] =
        [&tls.certificate_file, &tls.key_file, &tls.ca_file].map(Path::new);
    TlsConfig::mutual(ClientIdentity { certificate, key, authorities }).unwrap()
}

#[tokio::test]
async fn peer_listener_accepts_only_member_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let ours = Ca::new();
    let theirs = Ca::new();
    let mut config = Config::default();
    config.base.peer_tls = ours.sign("127.0.0.1", &ours, &dir.path().join("server"));
    config.base.peer_tls.also = vec!["follower.example".to_owned()];
    let server = chassis::testing::start(config, async |context| {
        context.members.set(|is| ["127.0.0.1", "b.example"].into_iter().any(is));
        let peer = Some(axum::Router::new().route("/who", axum::routing::get(|| async { "peer" })));
        service::start(context).await.map(|service| chassis::Service { peer, ..service })
    })
    .await;
    let url: Url = format!("https://{}", server.context.peer_listen).parse().unwrap();
    let call = async |trust: TlsConfig| {
        let mut config = client::http::Config { trust: Arc::new(trust), ..Default::default() };
        config.retry.retries_max = 0;
        let client = Client::new(config, [url.clone()]).unwrap();
        let result = client.call(Method::GET, client::http::Path::encoded("/who")).send().await;
        result.map(|response| response.body)
    };
    let mut number = 0;
    let mut sign = |authority: &Ca, name: &str| {
        number += 1;
        trust(&authority.sign(name, &ours, &dir.path().join(number.to_string())))
    };
    assert_eq!(call(sign(&ours, "127.0.0.1")).await.unwrap(), "peer");
    assert_eq!(call(sign(&ours, "b.example")).await.unwrap(), "peer");
    assert_eq!(call(sign(&ours, "follower.example")).await.unwrap(), "peer");
    // Our CA but not a member's host; a member's host from another CA; no certificate.
    assert!(call(sign(&ours, "web.example")).await.is_err());
    assert!(call(sign(&theirs, "b.example")).await.is_err());
    let authority = Path::new(&server.context.config.base.peer_tls.ca_file).to_owned();
    assert!(call(TlsConfig::with_file(&authority).unwrap()).await.is_err());
}
