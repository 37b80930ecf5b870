//! What a port that speaks TLS tells those who do not, and a certificate that cannot be used.

use std::path::Path;
use std::sync::Arc;

use chassis::config::{PeerTls, Tls};
use client::http::Client;
use client::{Mutual, Trust, Url};
use http::Method;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};

use crate::raw::{REQUEST, Raw};
use crate::service::{self, Config};

/// A certificate of nobody in particular, as files in `dir`.
pub(crate) fn certificate(dir: &Path) -> Tls {
    certificate_of("trial", dir)
}

fn certificate_of(name: &str, dir: &Path) -> Tls {
    let made = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
    let write = |name: &str, text: String| {
        let path = dir.join(name);
        std::fs::write(&path, text).unwrap();
        path.to_str().unwrap().to_owned()
    };
    Tls {
        certificate_file: write("certificate.pem", made.cert.pem()),
        key_file: write("key.pem", made.signing_key.serialize_pem()),
    }
}

#[tokio::test]
async fn our_own_client_speaks_https_with_whom_it_trusts() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate_of("127.0.0.1", dir.path());
    let authority = config.base.tls.certificate_file.clone();
    let server = chassis::testing::start(config, service::start).await;
    let url: Url = format!("https://{}", server.context.listen).parse().unwrap();
    let ask = async |trust: Trust| {
        let config = client::http::Config { trust: Arc::new(trust), ..Default::default() };
        let client = Client::new(config, [url.clone()]).unwrap();
        client.call(Method::GET, client::http::Path::encoded("/items/7")).send().await
    };
    let answer = ask(Trust::with_file(Path::new(&authority)).unwrap()).await.unwrap();
    assert_eq!(answer.body, "7");
    let refused = ask(Trust::default()).await.unwrap_err();
    assert_eq!(refused.outcome, client::Outcome::NotDone, "{refused:?}");
    assert!(refused.detail.contains("`--ca-file`"), "{refused:?}");
}

#[tokio::test]
async fn whoever_speaks_plain_http_is_told_to_use_https() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate(dir.path());
    let server = chassis::testing::start(config, service::start).await;
    let mut raw = Raw::connect(&server).await;
    raw.send(REQUEST).await;
    let answer = raw.answer().await;
    assert_eq!(answer.status(), 400);
    assert!(answer.body.contains("use an https:// URL"), "{answer:?}");
    assert!(raw.until_closed().await.is_empty());
}

#[tokio::test]
async fn whoever_does_not_agree_on_tls_is_not_waited_for() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::default();
    config.base.tls = certificate(dir.path());
    config.base.limits.header_timeout_seconds = 1;
    let server = chassis::testing::start(config, service::start).await;
    // Silence, and the beginning of a greeting.
    for beginning in [&b""[..], b"\x16\x03\x01\x02\x00\x01"] {
        let mut raw = Raw::connect(&server).await;
        raw.send(beginning).await;
        assert!(raw.until_closed().await.is_empty());
    }
}

#[tokio::test]
async fn a_server_does_not_start_with_a_certificate_that_cannot_be_used() {
    let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let good = certificate(dir.path());
    let foreign = Tls { key_file: certificate(other.path()).key_file, ..good.clone() };
    let missing = Tls { certificate_file: "/nowhere/a.pem".to_owned(), ..good.clone() };
    let swapped =
        Tls { certificate_file: good.key_file.clone(), key_file: good.certificate_file.clone() };
    for (tls, said) in [
        (foreign, "does not match"),
        (missing, "cannot read `/nowhere/a.pem`"),
        (swapped, "contains no PEM certificate"),
    ] {
        let mut config = Config::default();
        config.base.tls = tls;
        let started =
            chassis::testing::try_start(config, chassis::clock::Clock::system(), service::start);
        let refused = started.await.err().expect("it does not start").to_string();
        assert!(refused.contains(said), "{refused}");
    }
}

/// An authority, to sign with.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut own = CertificateParams::new(["authority".to_owned()]).unwrap();
        own.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = own.self_signed(&key).unwrap().pem();
        Self { issuer: Issuer::new(own, key), pem }
    }

    /// A certificate for `name`, and whom its owner trusts.
    fn sign(&self, name: &str, trusted: &Self, dir: &Path) -> PeerTls {
        std::fs::create_dir_all(dir).unwrap();
        let write = |name: &str, text: String| {
            let path = dir.join(name);
            std::fs::write(&path, text).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let key = KeyPair::generate().unwrap();
        let made = CertificateParams::new([name.to_owned()]).unwrap();
        let made = made.signed_by(&key, &self.issuer).unwrap();
        PeerTls {
            certificate_file: write("certificate.pem", made.pem()),
            key_file: write("key.pem", key.serialize_pem()),
            ca_file: write("ca.pem", trusted.pem.clone()),
            also: Vec::new(),
        }
    }
}

fn trust(tls: &PeerTls) -> Trust {
    let [certificate, key, authorities] =
        [&tls.certificate_file, &tls.key_file, &tls.ca_file].map(Path::new);
    Trust::mutual(Mutual { certificate, key, authorities }).unwrap()
}

#[tokio::test]
async fn only_members_get_through_to_the_peer_listener() {
    let dir = tempfile::tempdir().unwrap();
    let (ours, theirs) = (Authority::new(), Authority::new());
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
    let ask = async |trust: Trust| {
        let mut config = client::http::Config { trust: Arc::new(trust), ..Default::default() };
        config.retry.retries_max = 0;
        let client = Client::new(config, [url.clone()]).unwrap();
        let asked = client.call(Method::GET, client::http::Path::encoded("/who")).send().await;
        asked.map(|answer| answer.body)
    };
    let mut number = 0;
    let mut sign = |authority: &Authority, name: &str| {
        number += 1;
        trust(&authority.sign(name, &ours, &dir.path().join(number.to_string())))
    };
    assert_eq!(ask(sign(&ours, "127.0.0.1")).await.unwrap(), "peer");
    assert_eq!(ask(sign(&ours, "b.example")).await.unwrap(), "peer");
    assert_eq!(ask(sign(&ours, "follower.example")).await.unwrap(), "peer");
    // Ours, but no member's; a member's name by somebody else's word; no certificate at all.
    assert!(ask(sign(&ours, "web.example")).await.is_err());
    assert!(ask(sign(&theirs, "b.example")).await.is_err());
    let authority = Path::new(&server.context.config.base.peer_tls.ca_file).to_owned();
    assert!(ask(Trust::with_file(&authority).unwrap()).await.is_err());
}
