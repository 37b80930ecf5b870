//! TLS termination, and TLS with certificate verification to upstreams.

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
use hyper_util::rt::TokioIo;
use runtime::Executor;
use rustls::pki_types::CertificateDer;
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::support::backend::{Backend, spawn};
use crate::support::gateway_with;

/// A self-signed certificate for 127.0.0.1, in a temporary directory.
struct Certificate {
    dir: tempfile::TempDir,
    der: CertificateDer<'static>,
}

impl Certificate {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let generated = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        std::fs::write(dir.path().join("cert.pem"), generated.cert.pem()).unwrap();
        std::fs::write(dir.path().join("key.pem"), generated.signing_key.serialize_pem()).unwrap();
        Self { dir, der: generated.cert.der().clone() }
    }

    fn file(&self, name: &str) -> String {
        Path::join(self.dir.path(), name).to_str().unwrap().to_owned()
    }

    fn configure(&self, config: &mut Config) {
        config.base.tls.certificate_file = self.file("cert.pem");
        config.base.tls.key_file = self.file("key.pem");
    }
}

/// Starts an HTTPS gateway in front of `inner`, which also serves HTTPS.
async fn outer(
    inner: &Running<Config>,
    certificate: &Certificate,
    protocol: Protocol,
    ca_file: String,
) -> Running<Config> {
    gateway_with(&[], |config| {
        certificate.configure(config);
        let broker = config.upstreams.get_mut("broker").expect("the upstream is configured");
        broker.endpoints = vec![format!("https://{}", inner.context.listen)];
        broker.protocol = protocol;
        config.pool.ca_file = ca_file;
    })
    .await
}

/// Each of the two gateways strips one prefix.
const PATH: &str = "/broker/broker/x";

/// Sends a GET over TLS, negotiating `version` with ALPN.
async fn get(
    gateway: &Running<Config>,
    certificate: &Certificate,
    version: Version,
    path: &str,
) -> Response<Incoming> {
    let mut roots = RootCertStore::empty();
    roots.add(certificate.der.clone()).unwrap();
    let provider = Arc::new(tls_provider::ring());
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
        let (mut sender, connection) = http2::handshake(Executor::CLIENT, stream).await.unwrap();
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
async fn tls_on_both_sides_works_with_http1_and_http2() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let inner = gateway_with(&[&backend], |config| certificate.configure(config)).await;
    for (protocol, version) in
        [(Protocol::Http1, Version::HTTP_2), (Protocol::Http2, Version::HTTP_11)]
    {
        let outer = outer(&inner, &certificate, protocol, certificate.file("cert.pem")).await;
        let response = get(&outer, &certificate, version, PATH).await;
        assert_eq!((response.status().as_u16(), response.version()), (200, version));
        assert_eq!(response.into_body().collect().await.unwrap().to_bytes(), "hello");
    }
    for received in backend.received() {
        assert_eq!(received.header("x-forwarded-proto"), ["https"], "{}", received.head);
        assert_eq!(received.header("host"), ["gw.test"], "{}", received.head);
    }
}

#[tokio::test]
async fn upstream_with_untrusted_certificate_receives_no_request() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let inner = gateway_with(&[&backend], |config| certificate.configure(config)).await;
    let outer = outer(&inner, &certificate, Protocol::Http1, String::new()).await;
    let response = get(&outer, &certificate, Version::HTTP_11, PATH).await;
    assert_eq!(response.status(), 502);
    let body = response.into_body().collect().await.unwrap().to_bytes();
    let body = String::from_utf8_lossy(&body);
    assert!(body.contains("TLS") && !body.contains("retry"), "{body}");
    assert_eq!(backend.received().len(), 0);
    // The cause is reported only to the operator.
    let upstreams = get(&outer, &certificate, Version::HTTP_11, "/v1/upstreams").await;
    let upstreams = upstreams.into_body().collect().await.unwrap().to_bytes();
    let upstreams = String::from_utf8_lossy(&upstreams);
    assert!(upstreams.contains("TLS handshake failed: invalid peer certificate"), "{upstreams}");
}

#[tokio::test]
async fn http_1_0_client_is_served_over_tls() {
    let certificate = Certificate::new();
    let backend = Backend::always("hello").await;
    let gateway = gateway_with(&[&backend], |config| certificate.configure(config)).await;
    let response = get(&gateway, &certificate, Version::HTTP_10, "/broker/x").await;
    assert_eq!(response.status(), 200);
}
