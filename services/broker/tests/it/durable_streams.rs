//! Durable Streams behaviour that the conformance suite does not cover, mainly restarts and
//! clusters.

use std::time::Duration;

use reqwest::{Client, Method, Response};
use serde_json::Value;
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::{SendRequest as _, send_idempotent};
use crate::server::Broker;

const OFFSET: &str = "stream-next-offset";
const TEXT: [(&str, &str); 1] = [("content-type", "text/plain")];

async fn send(
    broker: &Broker,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response {
    let request = broker.request(method, path).body(body.to_owned());
    let request =
        headers.iter().fold(request, |request, (name, value)| request.header(*name, *value));
    request.send_once().await.unwrap()
}

async fn status(
    broker: &Broker,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> u16 {
    send(broker, method, path, headers, body).await.status().as_u16()
}

fn header<'a>(response: &'a Response, name: &str) -> &'a str {
    response.headers().get(name).map_or("", |value| value.to_str().unwrap())
}

#[tokio::test]
async fn stream_and_producers_survive_restart() {
    let broker = Broker::start().await;
    let producer_headers = |seq: &'static str| {
        [TEXT[0], ("producer-id", "p"), ("producer-epoch", "3"), ("producer-seq", seq)]
    };
    assert_eq!(status(&broker, Method::PUT, "/streams/a/b", &TEXT, "zero").await, 201);
    for (seq, body) in [("0", "one"), ("1", "two")] {
        assert_eq!(
            status(&broker, Method::POST, "/streams/a/b", &producer_headers(seq), body).await,
            200
        );
    }
    assert_eq!(status(&broker, Method::PUT, "/streams/gone", &TEXT, "x").await, 201);
    assert_eq!(status(&broker, Method::DELETE, "/streams/gone", &[], "").await, 204);
    let tag = header(&send(&broker, Method::GET, "/streams/a/b", &[], "").await, "etag").to_owned();

    let broker = broker.restart().await;
    let read = send(&broker, Method::GET, "/streams/a/b", &[], "").await;
    assert_eq!((header(&read, "etag"), header(&read, "content-type")), (&*tag, "text/plain"));
    let tail = header(&read, OFFSET).to_owned();
    assert_eq!(read.text().await.unwrap(), "zeroonetwo");
    let again = send(&broker, Method::POST, "/streams/a/b", &producer_headers("1"), "two").await;
    assert_eq!((again.status().as_u16(), header(&again, OFFSET)), (204, &*tail));
    assert_eq!(
        status(&broker, Method::POST, "/streams/a/b", &producer_headers("3"), "four").await,
        409
    );
    assert_eq!(status(&broker, Method::GET, "/streams/gone", &[], "").await, 404);
    let closing = [("stream-closed", "true")];
    assert_eq!(status(&broker, Method::POST, "/streams/a/b", &closing, "").await, 204);

    let broker = broker.restart().await;
    let end = send(&broker, Method::GET, &format!("/streams/a/b?offset={tail}"), &[], "").await;
    assert_eq!((end.status().as_u16(), header(&end, "stream-closed")), (200, "true"));
    assert_eq!(status(&broker, Method::POST, "/streams/a/b", &TEXT, "five").await, 409);
    broker.stop().await;
}

/// Writes enough to compact the log around the surviving stream.
#[tokio::test]
async fn stream_is_readable_after_log_compaction() {
    let broker = Broker::start().await;
    assert_eq!(status(&broker, Method::PUT, "/streams/stays", &TEXT, "first,").await, 201);
    let large = "x".repeat(900_000);
    for _ in 0..25 {
        assert_eq!(status(&broker, Method::PUT, "/streams/goes", &TEXT, &large).await, 201);
        assert_eq!(status(&broker, Method::DELETE, "/streams/goes", &[], "").await, 204);
    }
    assert_eq!(status(&broker, Method::POST, "/streams/stays", &TEXT, "last").await, 204);
    let broker = broker.restart().await;
    let read = send(&broker, Method::GET, "/streams/stays", &[], "").await;
    assert_eq!(read.text().await.unwrap(), "first,last");
    broker.stop().await;
}

#[tokio::test]
async fn long_stream_is_read_in_chunks() {
    let broker = Broker::start().await;
    assert_eq!(status(&broker, Method::PUT, "/streams/long", &TEXT, "").await, 201);
    let part = "y".repeat(400_000);
    for _ in 0..8 {
        assert_eq!(status(&broker, Method::POST, "/streams/long", &TEXT, &part).await, 204);
    }
    let mut offset = "-1".to_owned();
    let mut bytes = 0;
    let mut parts = 0;
    loop {
        let path = format!("/streams/long?offset={offset}");
        let read = send(&broker, Method::GET, &path, &[], "").await;
        offset = header(&read, OFFSET).to_owned();
        let is_last = header(&read, "stream-up-to-date") == "true";
        bytes += read.bytes().await.unwrap().len();
        parts += 1;
        if is_last {
            break;
        }
    }
    assert_eq!((bytes, parts), (8 * part.len(), 3));
    let within = "/streams/long?offset=0000000000000001_0000000000000007";
    assert_eq!(status(&broker, Method::GET, within, &[], "").await, 400);
    let beyond = "/streams/long?offset=0000000000000009_0000000003200000";
    assert_eq!(status(&broker, Method::GET, beyond, &[], "").await, 400);
    broker.stop().await;
}

#[tokio::test]
async fn location_header_uses_request_authority() {
    let broker = Broker::start().await;
    let mut url = broker.request(Method::PUT, "/streams/new").build().unwrap().url().clone();
    url.set_host(Some("localhost")).unwrap();
    let client = Client::builder().http2_prior_knowledge().build().unwrap();
    let created =
        client.put(url.clone()).header("content-type", "text/plain").send_once().await.unwrap();
    assert_eq!((created.status().as_u16(), header(&created, "location")), (201, url.as_str()));
}

#[tokio::test]
async fn listed_origin_may_use_only_streams() {
    let mut config = broker::Config::default();
    config.broker.streams.origins = vec!["https://app.example".to_owned()];
    let broker = Broker::start_with(config).await;
    let page = [TEXT[0], ("origin", "https://app.example"), ("host", "broker.example")];
    let created = send(&broker, Method::PUT, "/streams/a", &page, "x").await;
    assert_eq!(created.status(), 201);
    assert_eq!(header(&created, "access-control-allow-origin"), "https://app.example");
    assert_eq!(status(&broker, Method::POST, "/v1/queues/q/purge", &page, "").await, 403);
    let other = [("origin", "https://other.example")];
    let rejected = send(&broker, Method::GET, "/streams/a", &other, "").await;
    assert_eq!(rejected.status(), 403);
    assert!(rejected.text().await.unwrap().contains("broker.streams.origins"));
    // Over plain HTTP, a browser sends only these headers for an image on a page without a
    // referrer.
    let hidden = [("user-agent", "Mozilla/5.0"), ("host", "10.0.0.7:7070")];
    assert_eq!(status(&broker, Method::GET, "/streams/a", &hidden, "").await, 403);
    assert_eq!(status(&broker, Method::GET, "/v1/queues", &hidden, "").await, 200);
}

#[tokio::test]
async fn cors_preflight_allows_authorization_header() {
    let mut config = broker::Config::default();
    config.broker.streams.origins = vec!["*".to_owned()];
    let broker = Broker::start_with(config).await;
    let response = send(&broker, Method::OPTIONS, "/streams/any", &[], "").await;
    let allowed = header(&response, "access-control-allow-headers");
    assert!(allowed.split(", ").any(|name| name == "authorization"), "{allowed}");
    assert_eq!(response.status(), 204);
    assert_eq!(header(&response, "access-control-max-age"), "86400");
    let missing = send(&broker, Method::GET, "/streams/any", &[], "").await;
    assert_eq!(header(&missing, "access-control-allow-origin"), "*");
    assert!(header(&missing, "access-control-expose-headers").starts_with(OFFSET));
}

#[tokio::test]
async fn unsupported_or_invalid_request_returns_error_document() {
    let broker = Broker::start().await;
    let fork = [("stream-forked-from", "/streams/a")];
    for (method, path, headers, expected) in [
        (Method::PUT, "/streams/f", &fork[..], 501),
        (Method::PUT, "/streams/__ds/subscriptions/s", &[], 501),
        (Method::GET, "/streams/__ds/jwks.json", &[], 501),
        (Method::PUT, "/streams/a//b", &TEXT, 400),
        (Method::PATCH, "/streams/a", &TEXT, 405),
        (Method::GET, "/streams/", &[], 404),
        (Method::POST, "/streams/none", &TEXT, 404),
        (Method::GET, "/streams/none?offset=x", &[], 400),
    ] {
        let response = send(&broker, method.clone(), path, headers, "x").await;
        assert_eq!(response.status().as_u16(), expected, "{method} {path}");
        assert_eq!(header(&response, "x-content-type-options"), "nosniff", "{method} {path}");
        let response: Value = response.json().await.unwrap();
        assert!(response["error"]["code"].is_string(), "{method} {path}: {response}");
        assert!(response["error"]["message"].is_string(), "{method} {path}: {response}");
    }
    let long = format!("/streams/{}", "a".repeat(1_025));
    assert_eq!(status(&broker, Method::PUT, &long, &TEXT, "").await, 400);
    let large = "x".repeat(9 << 20);
    assert_eq!(status(&broker, Method::PUT, "/streams/large", &TEXT, &large).await, 413);
    broker.stop().await;
}

#[tokio::test]
async fn stream_expires_only_when_idle() {
    let broker = Broker::start_with_manual_clock().await;
    let idle = [TEXT[0], ("stream-ttl", "1")];
    for name in ["read", "left"] {
        assert_eq!(
            status(&broker, Method::PUT, &format!("/streams/{name}"), &idle, "x").await,
            201
        );
    }
    // A long poll keeps the stream alive beyond its TTL.
    let long_poll = send(&broker, Method::GET, "/streams/read?offset=now&live=long-poll", &[], "");
    let appends = async {
        // The reader resets the TTL on a real timer, three times per second. The broker runs on
        // this thread, so a stall delays the clock as well.
        for _ in 0..15 {
            tokio::time::sleep(Duration::from_millis(100)).await;
            broker.advance(Duration::from_millis(80));
        }
        broker.until_status(Method::HEAD, "/streams/left", 404).await;
        let body = send(&broker, Method::POST, "/streams/read", &TEXT, "y").await;
        assert_eq!(body.status(), 204);
    };
    let (polled, ()) = tokio::join!(long_poll, appends);
    assert_eq!(polled.status(), 200);
    assert_eq!(polled.text().await.unwrap(), "y");
    // A restart resets the TTL, and the stream still expires.
    let broker = broker.restart().await;
    assert_eq!(status(&broker, Method::HEAD, "/streams/read", &[], "").await, 200);
    eventually("the stream has expired", async || {
        broker.advance(Duration::from_secs(1));
        status(&broker, Method::HEAD, "/streams/read", &[], "").await == 404
    })
    .await;
    assert_eq!(status(&broker, Method::PUT, "/streams/read", &TEXT, "").await, 201);
    broker.stop().await;
}

/// Reads SSE events until the text contains `expected`, and returns the text.
async fn events_until(response: &mut Response, expected: &str) -> String {
    let mut text = String::new();
    let reading = async {
        while !text.contains(expected) {
            let chunk = response.chunk().await.unwrap();
            text.push_str(std::str::from_utf8(&chunk.expect("the stream stays open")).unwrap());
        }
    };
    let read = tokio::time::timeout(TIMEOUT, reading).await;
    assert!(read.is_ok(), "`{expected}` was not received: {text}");
    text
}

#[test]
fn any_broker_serves_any_stream_request() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let put = |node: usize, path: &str| {
            cluster
                .request(node, Method::PUT, path)
                .header("content-type", "text/plain")
                .send_when_available()
        };
        let post = |node: usize, path: &str, body: &str| {
            let request =
                cluster.request(node, Method::POST, path).header("content-type", "text/plain");
            request.body(body.to_owned()).send_when_available()
        };
        for number in 0..12 {
            let path = format!("/streams/chat/{number}");
            assert_eq!(put(number % 3, &path).await.status(), 201);
            // Creating the stream again through another broker finds the existing one.
            assert_eq!(put((number + 1) % 3, &path).await.status(), 200);
            for node in 0..3 {
                assert_eq!(post(node, &path, &node.to_string()).await.status(), 204);
            }
            for node in 0..3 {
                let read = cluster.request(node, Method::GET, &path).send_when_available().await;
                assert_eq!(read.text().await.unwrap(), "012");
            }
        }
        // A reader at one broker receives appends and the close that go through the others.
        let path = "/streams/chat/0";
        let mut live = cluster
            .request(2, Method::GET, &format!("{path}?offset=-1&live=sse"))
            .send_when_available()
            .await;
        events_until(&mut live, "data:012\n").await;
        assert_eq!(post(1, path, "next").await.status(), 204);
        events_until(&mut live, "data:next\n").await;
        let closed = cluster
            .request(0, Method::POST, path)
            .header("stream-closed", "true")
            .send_when_available()
            .await;
        assert_eq!(closed.status(), 204);
        events_until(&mut live, "\"streamClosed\":true").await;
        assert_eq!(live.chunk().await.unwrap(), None, "the connection ends with the stream");
        let deleted = cluster.request(1, Method::DELETE, path).send_when_available().await;
        assert_eq!(deleted.status(), 204);
        for node in 0..3 {
            let read = cluster.request(node, Method::GET, path).send_when_available().await;
            assert_eq!(read.status(), 404);
        }
        cluster.stop().await;
    });
}

#[test]
fn broker_failure_loses_no_acknowledged_append() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let streams: Vec<_> = (0..8).map(|number| format!("/streams/s{number}")).collect();
        for path in &streams {
            let put = cluster.request(0, Method::PUT, path).header("content-type", "text/plain");
            assert_eq!(put.send_when_available().await.status(), 201);
        }
        for turn in 0..10 {
            if turn == 5 {
                cluster.nodes[1].kill().await;
            }
            for path in &streams {
                let node = if turn % 2 == 0 { 0 } else { 2 };
                // The producer headers make it safe to retry after an unknown outcome.
                let append = cluster
                    .request(node, Method::POST, path)
                    .header("content-type", "text/plain")
                    .header("producer-id", "p")
                    .header("producer-epoch", "0")
                    .header("producer-seq", turn);
                let status = send_idempotent(append.body(turn.to_string())).await.status().as_u16();
                assert!(matches!(status, 200 | 204), "{path}: {status}");
            }
        }
        cluster.nodes[1].start().await;
        for path in &streams {
            for node in 0..3 {
                let read = cluster.request(node, Method::GET, path).send_when_available().await;
                assert_eq!(read.text().await.unwrap(), "0123456789", "{path} at {node}");
            }
        }
        cluster.stop().await;
    });
}
