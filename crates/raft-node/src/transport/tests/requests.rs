//! Plain HTTP requests to the peer endpoints.

use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1 as client;
use serde_json::json;
use tokio::net::TcpStream;

use super::*;

/// Posts a finite `body` to the stream endpoint, and returns the status and response body.
pub(super) async fn post(address: SocketAddr, body: Bytes) -> (u16, String) {
    let request = http::Request::post("/peer/v1/stream").body(Full::new(body)).unwrap();
    let (status, _, body) = send(address, request).await;
    (status, String::from_utf8_lossy(&body).into_owned())
}

pub(super) async fn get(
    address: SocketAddr,
    path: &str,
    headers: &[(&str, &str)],
) -> (u16, http::HeaderMap, Bytes) {
    let request = headers
        .iter()
        .fold(http::Request::get(path), |request, (name, value)| request.header(*name, *value));
    send(address, request.body(Full::default()).unwrap()).await
}

async fn send(
    address: SocketAddr,
    mut request: http::Request<Full<Bytes>>,
) -> (u16, http::HeaderMap, Bytes) {
    let host = address.to_string().parse().unwrap();
    request.headers_mut().insert(http::header::HOST, host);
    let socket = TcpStream::connect(address).await.unwrap();
    let (mut sender, connection) = client::handshake(TokioIo::new(socket)).await.unwrap();
    // Dropping the sender closes the connection.
    let exchange = async move {
        let response = sender.send_request(request).await.unwrap();
        let (head, body) = response.into_parts();
        (head.status.as_u16(), head.headers, body.collect().await.unwrap().to_bytes())
    };
    let both = async { tokio::join!(exchange, connection).0 };
    tokio::time::timeout(TIMEOUT, both).await.expect("the response arrives in time")
}

fn hello(from: u64, to: u64, version: u32) -> Bytes {
    let from = NodeId(from);
    let to = NodeId(to);
    wire::Hello { version, cluster: CLUSTER, from, to, epoch: 1, url: String::new(), origin: None }
        .encode()
}

#[tokio::test]
async fn stream_without_hello_returns_400() {
    let node = Node::start(2).await;
    let zeros = wire::KEEPALIVE.to_vec();
    let long = [&[0xff; 4][..], &[0; 4]].concat();
    for body in [b"garbage that is long enough".to_vec(), zeros, long, Vec::new(), vec![1]] {
        let (status, text) = post(node.address, body.into()).await;
        assert_eq!(status, 400, "{text}");
        assert!(text.contains("hello"), "{text}");
    }
}

#[tokio::test]
async fn protocol_version_mismatch_is_rejected_with_both_versions() {
    let node = Node::start(2).await;
    let (status, text) = post(node.address, hello(1, 2, 9)).await;
    assert_eq!(status, 409);
    assert!(text.contains("the receiver uses version 1, the sender 9"), "{text}");
}

#[tokio::test]
async fn corrupt_frame_closes_stream_with_reason() {
    let mut node = Node::start(2).await;
    let corrupt = {
        let mut bytes = bytes::BytesMut::from(&hello(1, 2, 1)[..]);
        wire::encode(&small(1), &mut bytes);
        let frame_at = bytes.len();
        wire::encode(&small(2), &mut bytes);
        bytes[frame_at + 9] ^= 1;
        bytes.freeze()
    };
    let (status, reason) = post(node.address, corrupt).await;
    assert_eq!(status, 200);
    assert!(reason.contains("frame checksum mismatch"), "{reason}");
    assert_eq!(node.next_messages().await.len(), 1, "the earlier frame is delivered");
}

#[tokio::test]
async fn identity_endpoint_returns_published_identity() {
    let node = Node::start(2).await;
    node.transport.set_identity(json!({"name": "n2", "node": "2"}));
    let (status, headers, body) = get(node.address, "/peer/v1/identity", &[]).await;
    assert_eq!((status, &headers["content-type"]), (200, &"application/json".parse().unwrap()));
    assert_eq!(serde_json::from_slice::<Value>(&body).unwrap()["name"], "n2");
}

#[tokio::test]
async fn unknown_path_or_method_returns_problem() {
    let node = Node::start(2).await;
    for (path, status) in [
        ("/peer/v1/stream", 405),
        ("/peer/v1/nothing", 404),
        ("/peer/v1/snapshots/1/2", 404),
        ("/peer/v1/snapshots/1", 404),
        ("/peer/v1/snapshots/x/2", 404),
    ] {
        let (actual, headers, body) = get(node.address, path, &[]).await;
        assert_eq!((actual, path), (status, path));
        assert_eq!(headers["content-type"], api::headers::PROBLEM_JSON);
        let problem: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(problem["status"], status);
    }
}

#[tokio::test]
async fn request_addressed_to_other_node_returns_409() {
    let node = Node::start(2).await;
    let right = format!("{:016x}", 2);
    let wrong = format!("{:016x}", 3);
    let send =
        async |to: &str| get(node.address, "/peer/v1/identity", &[("x-quartet-to", to)]).await.0;
    assert_eq!((send(&right).await, send(&wrong).await), (200, 409));
}
