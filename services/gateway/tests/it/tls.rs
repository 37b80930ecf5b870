//! HTTPS on both sides: clients that are proved to, endpoints that have to prove who they are.

use std::path::Path;
use std::sync::Arc;

use api::gateway::Protocol;
use bytes::Bytes;
use chassis::testing::Running;
use gateway::Config;
use http::{Request, Response, Version};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::backend::{Backend, spawn};
use crate::support::gateway_with;

/// A certificate of 127.0.0.1 that nobody has signed but its owner, in a folder of its own.
struct Certificate {
    dir: tempfile::TempDir,
    der: CertificateDer<'static>,
}

impl Certificate {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(dir.path().join("cert.pem"), made.cert.pem()).unwrap();
        std::fs::write(dir.path().join("key.pem"), made.signing_key.serialize_pem()).unwrap();
        Self { dir, der: made.cert.der().clone() }
    }

    fn file(&self, name: &str) -> String {
        Path::join(self.dir.path(), name).to_str().unwrap().to_owned()
    }

    fn shown_by(&self, config: &mut Config) {
        config.base.tls.certificate_file = self.file("cert.pem");
        config.base.tls.key_file = self.file("key.pem");
    }
}

/// A gateway on `https` in front of `inner`, which is on `https` as well.
async fn outer(
    inner: &Running<Config>,
    certificate: &Certificate,
    protocol: Protocol,
    ca_file: String,
) -> Running<Config> {
    gateway_with(&[], |config| {
        certificate.shown_by(config);
        let broker = config.upstreams.get_mut("broker").expect("it is there");
        broker.endpoints = vec![format!("https://{}", inner.context.listen)];
        broker.protocol = protocol;
        config.pool.ca_file = ca_file;
    })
    .await
}

/// Two gateways take a prefix off each.
const PATH: &str = "/broker/broker/x";

/// Asks over TLS.
async fn ask(
    gateway: &Running<Config>,
    certificate: &Certificate,
    (version, path): (Version, &str),
) -> Response<Incoming> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der.clone()).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let protocol: &[u8] = match version {
        Version::HTTP_2 => b"h2",
        Version::HTTP_10 => b"http/1.0",
        _ => b"http/1.1",
    };
    config.alpn_protocols = vec![protocol.to_vec()];
    let stream = TcpStream::connect(gateway.context.listen).await.unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await.unwrap();
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(protocol));
    let stream = TokioIo::new(stream);
    let request = Request::get(format!("https://gw.test{path}")).header("host", "gw.test");
    let request = request.body(Full::<Bytes>::default()).unwrap();
    if version == Version::HTTP_2 {
        let (mut sender, connection) =
            http2::handshake(TokioExecutor::new(), stream).await.unwrap();
        spawn(async move { drop(connection.await) });
        return sender.send_request(request).await.unwrap();
    }
    let (mut sender, connection) = http1::handshake(stream).await.unwrap();
    spawn(async move { drop(connection.await) });
    let (mut head, body) = request.into_parts();
    head.uri = path.parse().unwrap();
    sender.send_request(Request::from_parts(head, body)).await.unwrap()
}

#[tokio::test]
async fn both_sides_speak_tls_and_either_version_of_http() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let inner = gateway_with(&[&backend], |config| certificate.shown_by(config)).await;
    for (protocol, version) in
        [(Protocol::Http1, Version::HTTP_2), (Protocol::Http2, Version::HTTP_11)]
    {
        let outer = outer(&inner, &certificate, protocol, certificate.file("cert.pem")).await;
        let answer = ask(&outer, &certificate, (version, PATH)).await;
        assert_eq!((answer.status().as_u16(), answer.version()), (200, version));
        assert_eq!(answer.into_body().collect().await.unwrap().to_bytes(), "hello");
    }
    for seen in backend.seen() {
        assert_eq!(seen.header("x-forwarded-proto"), ["https"], "{}", seen.head);
        assert_eq!(seen.header("host"), ["gw.test"], "{}", seen.head);
    }
}

#[tokio::test]
async fn an_endpoint_that_does_not_prove_who_it_is_gets_nothing() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let inner = gateway_with(&[&backend], |config| certificate.shown_by(config)).await;
    let outer = outer(&inner, &certificate, Protocol::Http1, String::new()).await;
    let answer = ask(&outer, &certificate, (Version::HTTP_11, PATH)).await;
    assert_eq!(answer.status(), 502);
    let told = answer.into_body().collect().await.unwrap().to_bytes();
    let told = String::from_utf8_lossy(&told);
    assert!(told.contains("TLS") && !told.contains("retry"), "{told}");
    assert_eq!(backend.seen().len(), 0);
    // Why is the operator's business.
    let known = ask(&outer, &certificate, (Version::HTTP_11, "/v1/upstreams")).await;
    let known = known.into_body().collect().await.unwrap().to_bytes();
    let known = String::from_utf8_lossy(&known);
    assert!(known.contains("TLS handshake failed: invalid peer certificate"), "{known}");
}

#[tokio::test]
async fn clients_that_speak_only_the_first_version_are_served() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let gateway = gateway_with(&[&backend], |config| certificate.shown_by(config)).await;
    let answer = ask(&gateway, &certificate, (Version::HTTP_10, "/broker/x")).await;
    assert_eq!(answer.status(), 200);
}
