//! The default timeout restarts while a request body flows.

use std::time::Duration;

use crate::support::raw::{RawClient, status};
use crate::support::{Backend, gateway_with, upstream};

#[tokio::test]
async fn b2_default_timeout_cuts_idle_upload_but_not_flowing_one() {
    const CHUNKS: usize = 50;
    const LEN: usize = CHUNKS * 1000;
    let backend = Backend::always("ok").await;
    // This setting caps every default timeout.
    let gateway =
        gateway_with(&[&backend], |config| config.base.limits.request_timeout_seconds = 2).await;
    let upload = async |chunks: usize| {
        let mut raw = RawClient::connect(&gateway.url).await;
        let head =
            format!("POST /broker/x HTTP/1.1\r\nhost: localhost\r\ncontent-length: {LEN}\r\n\r\n");
        raw.send(head).await;
        for _ in 0..chunks {
            raw.send([b'x'; LEN / CHUNKS]).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        status(&raw.read_head().await)
    };
    assert_eq!(tokio::join!(upload(CHUNKS), upload(1)), (200, 504));
    let received = backend.only_request();
    assert_eq!(received.body.len(), LEN);
    assert!(received.header("x-deadline-ms").is_empty(), "the upstream would end the upload");
    assert_eq!(upstream(&gateway, "broker").await.endpoints[0].failures, 0);
}
