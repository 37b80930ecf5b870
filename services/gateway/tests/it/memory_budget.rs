//! Limits on what the gateway buffers.

use crate::support::raw::{RawClient, status};
use crate::support::{Backend, gateway, http};

#[tokio::test]
async fn large_login_form_is_rejected_before_it_is_read() {
    let gateway = gateway(&[]).await;
    let mut raw = RawClient::connect(&gateway.url).await;
    raw.send("POST /ui/login HTTP/1.1\r\nhost: localhost\r\ncontent-length: 8000000\r\n\r\n").await;
    assert_eq!(status(&raw.read_head().await), 413);
}

#[tokio::test]
async fn proxied_body_keeps_its_content_encoding() {
    let backend = Backend::always("ok").await;
    let gateway = gateway(&[&backend]).await;
    let body = vec![7; 100_000];
    let request = http().post(format!("{}/broker/x", gateway.url)).body(body.clone());
    assert_eq!(request.header("content-encoding", "br").send().await.unwrap().status(), 200);
    let received = backend.only_request();
    assert_eq!(received.header("content-encoding"), ["br"]);
    assert_eq!(received.body, body);
}
