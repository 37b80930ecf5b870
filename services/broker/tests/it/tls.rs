//! A broker that serves TLS uses `https` in the URLs that it returns.

use std::sync::Arc;

use broker::Config;
use chassis::testing::Options;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};

use crate::cluster_node::start_broker;

#[tokio::test]
async fn returned_urls_use_scheme_of_listener() {
    let dir = tempfile::tempdir().unwrap();
    let generated = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let certificate = dir.path().join("cert.pem");
    let key = dir.path().join("key.pem");
    std::fs::write(&certificate, generated.cert.pem()).unwrap();
    std::fs::write(&key, generated.signing_key.serialize_pem()).unwrap();
    let mut config = Config::default();
    config.base.data_dir = dir.path().join("data");
    config.base.tls.certificate_file = certificate.to_str().unwrap().to_owned();
    config.base.tls.key_file = key.to_str().unwrap().to_owned();
    let broker = start_broker(config, Options::of::<Config>()).await.unwrap();

    let mut roots = RootCertStore::empty();
    roots.add(generated.cert.der().clone()).unwrap();
    let provider = Arc::new(tls_provider::ring());
    let client_config = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let connector = TlsConnector::from(Arc::new(client_config));
    for (head, expected) in [
        (
            "POST / HTTP/1.1\r\nx-amz-target: AmazonSQS.CreateQueue",
            r#""QueueUrl":"https://b.test/000000000000/q""#,
        ),
        ("PUT /streams/s HTTP/1.1", "location: https://b.test/streams/s"),
    ] {
        let body = r#"{"QueueName":"q"}"#;
        let headers =
            format!("host: b.test\r\nconnection: close\r\ncontent-length: {}", body.len());
        let stream = TcpStream::connect(broker.context.listen).await.unwrap();
        let name = "localhost".try_into().unwrap();
        let mut stream = connector.connect(name, stream).await.unwrap();
        stream.write_all(format!("{head}\r\n{headers}\r\n\r\n{body}").as_bytes()).await.unwrap();
        let mut response = Vec::new();
        // The server may close the connection without a TLS `close_notify`.
        let _ = stream.read_to_end(&mut response).await;
        let response = String::from_utf8(response).unwrap();
        assert!(response.contains(expected), "{response}");
    }
    broker.stop().await;
}
