//! Malformed, truncated and oversized requests get an error and change nothing.

use api::etcd::protobuf::Message;
use api::etcd::{Int, method};
use futures_util::{StreamExt as _, stream};
use reqwest::{Body, Client, RequestBuilder};

use super::{connect, put_request, read_all};
use crate::server::Server;

pub(super) fn raw(server: &Server, path: &str, body: impl Into<Body>) -> RequestBuilder {
    let client = Client::builder().http2_prior_knowledge().timeout(testkit::TIMEOUT).build();
    client.unwrap().post(server.url(path)).header("content-type", "application/grpc").body(body)
}

pub(super) fn framed(message: &impl Message) -> Vec<u8> {
    frame(&message.to_vec())
}

fn frame(message: &[u8]) -> Vec<u8> {
    [&prefix(message.len()), message].concat()
}

fn prefix(len: usize) -> Vec<u8> {
    [&[0][..], &u32::try_from(len).unwrap().to_be_bytes()].concat()
}

/// Returns the code and the message of a trailers-only response.
async fn status(request: RequestBuilder) -> (u8, String) {
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), 200);
    assert_eq!(response.headers()["content-type"], "application/grpc");
    let header = |name| response.headers()[name].to_str().unwrap();
    (header("grpc-status").parse().unwrap(), header("grpc-message").to_owned())
}

#[tokio::test]
async fn invalid_message_is_rejected_and_changes_nothing() {
    let server = Server::start().await;
    let put = framed(&put_request("key", "value"));
    let with_flag = |flag: u8| [&[flag], &put[1..]].concat();
    for (path, body, code, text) in [
        (method::PUT, Vec::new(), 13, "missing or incomplete"),
        (method::PUT, put[..3].to_vec(), 13, "missing or incomplete"),
        (method::PUT, put[..put.len() - 1].to_vec(), 13, "missing or incomplete"),
        (method::PUT, put.repeat(2), 13, "only one request message"),
        (method::PUT, frame(b"\x0a\x03key\x12\x09value"), 13, "error unmarshalling request"),
        (method::PUT, frame(br#"{"key":"YQ=="}"#), 13, "error unmarshalling request"),
        (method::PUT, with_flag(1), 12, "not valid gzip"),
        (method::PUT, with_flag(7), 13, "payload format 7"),
        (method::RANGE, frame(b"\x0a\x01a\x28\x09"), 3, "etcdserver: invalid sort option"),
        (method::TXN, frame(&b"\x12\x00".repeat(500_000)), 3, "too many operations"),
        (method::USER_ADD, frame(b"\x0a\x01\xff"), 13, "UTF-8"),
        (method::AUTH_DISABLE, frame(b"\xff"), 13, "error unmarshalling request"),
    ] {
        let (actual, message) = status(raw(&server, path, body)).await;
        assert!(actual == code && message.contains(text), "{path}: {actual} {message}");
    }
    assert_eq!(read_all(&connect(&server.url(""))).await.unwrap().header.revision, Int(1));
}

#[tokio::test]
async fn oversized_message_is_rejected_by_its_prefix() {
    let server = Server::start().await;
    for (len, code, text) in [
        ((1536 << 10) + 1, 3, "etcdserver: request is too large"),
        (3 << 20, 8, "grpc: received message larger than max (3145728 vs. 2097152)"),
    ] {
        let unfinished = stream::iter([Ok::<_, String>(prefix(len))]).chain(stream::pending());
        let request = raw(&server, method::PUT, Body::wrap_stream(unfinished));
        assert_eq!(status(request).await, (code, text.to_owned()));
    }
}

#[tokio::test]
async fn invalid_message_ends_stream_with_status_in_trailers() {
    let server = Server::start().await;
    for (body, code) in [(frame(b"\x0a\x7f"), "13"), (prefix(9), "13"), (prefix(3 << 20), "8")] {
        for path in [method::WATCH, method::LEASE_KEEP_ALIVE] {
            let response = raw(&server, path, body.clone()).send().await.unwrap();
            let body = http_body_util::BodyExt::collect(Body::from(response)).await.unwrap();
            assert_eq!(body.trailers().unwrap()["grpc-status"], code, "{path}");
        }
    }
}

#[tokio::test]
async fn request_without_grpc_content_type_is_told_about_v3() {
    let server = Server::start().await;
    let response = server.call("POST", method::PUT, "{}").await;
    response.assert_problem(415, "unsupported-media-type");
    assert!(response.text().contains("/v3"), "{}", response.text());
}

#[tokio::test]
async fn rejections_of_middleware_are_grpc_statuses() {
    let mut config = coordinator::Config::default();
    config.access.hosts = vec!["etcd.example".into()];
    let server = Server::start_with(config).await;
    let put = || raw(&server, method::PUT, framed(&put_request("key", "value")));
    let (code, message) = status(put()).await;
    assert!(code == 3 && message.contains("access.hosts"), "{code} {message}");
    let expired = status(put().header("grpc-timeout", "0n")).await;
    assert_eq!(expired, (4, "context deadline exceeded".to_owned()));
}
