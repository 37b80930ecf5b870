//! Forwarding to the primary preserves the meaning of requests and responses.

use api::replica::Position;
use reqwest::StatusCode;
use reqwest::header::HeaderValue;
use serde_json::json;
use testkit::Link;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster_fixture::Cluster;
use crate::support::{BufferedResponse, http, send, send_expiring};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn retry_on_other_node_is_recognized_as_duplicate() {
    let cluster = Cluster::start(2, |_| ()).await;
    for (first, second, name) in [(0, 1, "plain"), (1, 0, "заказ 7")] {
        let batch = json!({"operations": [{"op": "delete", "key": name}]});
        // No content type, which is how most libraries send text.
        let put = |node| http().put(cluster.url(node, "/v1/kv/a?ttl_seconds=3600")).body("1");
        let delete = |node| http().delete(cluster.url(node, "/v1/kv/b"));
        let batch = |node| http().post(cluster.url(node, "/v1/batch")).json(&batch);
        let requests: [(&str, &dyn Fn(usize) -> _); 3] =
            [("put", &put), ("delete", &delete), ("batch", &batch)];
        for (kind, request) in requests {
            let key = HeaderValue::from_bytes(format!("{name} {kind}").as_bytes()).unwrap();
            let at = |node| send(request(node).header("idempotency-key", key.clone()));
            let first = at(first).await;
            let second = at(second).await;
            assert_eq!(first.status, StatusCode::OK, "{first:?}");
            assert_eq!(second.header("x-session"), first.header("x-session"), "{kind} {second:?}");
            assert_eq!(second.json()["replayed"], true);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn preconditions_and_errors_are_forwarded_unchanged() {
    let cluster = Cluster::start(2, |_| ()).await;
    let written = cluster.put(0, "a", "1").await;
    let url = cluster.url(1, "/v1/kv/a");
    // One precondition, split over two header lines.
    let put =
        http().put(&url).header("if-match", "\"9:9\"").header("if-match", written.header("etag"));
    let put = send(put.body("2")).await;
    assert_eq!(put.status, StatusCode::OK, "{put:?}");
    let strong = format!("{url}?consistency=strong");
    let cached = send(http().get(&strong).header("if-none-match", put.header("etag"))).await;
    assert_eq!(
        (cached.status, cached.header("etag")),
        (StatusCode::NOT_MODIFIED, put.header("etag"))
    );
    // A compressing proxy turns the ETag into a weak one.
    let weak = format!("W/{}", put.header("etag"));
    for url in [&url, &strong] {
        let cached = send(http().get(url).header("if-none-match", &weak)).await;
        assert_eq!(cached.status, StatusCode::NOT_MODIFIED, "{cached:?}");
    }

    // A replica forwards a strong read only if it cannot serve it.
    cluster.peer[0].set(Link::Cut);
    let absent = send(http().get(cluster.url(1, "/v1/kv/absent?consistency=strong"))).await;
    assert_eq!(absent.code(), "key-not-found");
    let session =
        |response: &BufferedResponse| response.header("x-session").parse::<Position>().unwrap();
    assert!(session(&put) <= session(&absent), "a 404 also carries a session token");
    for (name, value) in [
        ("x-role", "primary"),
        ("x-lag-ms", "0"),
        ("x-served-by", "replica-1"),
        ("x-quartet-node", "replica-1"),
    ] {
        assert_eq!(absent.header(name), value, "{name}");
    }
}

/// Sends `path` verbatim over TCP, since HTTP libraries normalize dot segments.
async fn put_as_is(url: &str, path: &str) -> String {
    let address = url.trim_start_matches("http://");
    let mut socket = TcpStream::connect(address).await.unwrap();
    let request = format!(
        "PUT {path} HTTP/1.1\r\nhost: {address}\r\nconnection: close\r\ncontent-length: 1\r\n\r\n1"
    );
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).await.unwrap();
    response
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dot_segments_in_key_are_not_normalized() {
    let cluster = Cluster::start(2, |_| ()).await;
    for (node, path) in ["/v1/kv/a/../b", "/v1/kv/c/%2E%2E/./b"].into_iter().enumerate() {
        let response = put_as_is(&cluster.url(1 - node, ""), path).await;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
    let page = send(http().get(cluster.url(0, "/v1/kv"))).await.json();
    let keys: Vec<_> = page["items"].as_array().unwrap().iter().map(|item| &item["key"]).collect();
    assert_eq!(keys, ["a%2F..%2Fb", "c%2F..%2F.%2Fb"]);
    for key in keys {
        let path = format!("/v1/kv/{}?consistency=strong", key.as_str().unwrap());
        assert_eq!(send(http().get(cluster.url(1, &path))).await.text(), "1", "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitioned_primary_reports_no_lag_and_rejects_bounded_reads() {
    let (cluster, primary) = Cluster::elected(3).await;
    assert_eq!(cluster.put(primary, "a", "1").await.status, StatusCode::OK);
    let url = cluster.url(primary, "/v1/kv/a");
    let bounded = || http().get(format!("{url}?max_lag_ms=1000"));
    let confirmed = send(bounded()).await;
    assert_eq!(confirmed.status, StatusCode::OK, "{confirmed:?}");
    assert_eq!(confirmed.header("x-lag-ms"), "0", "a quorum has just confirmed the primary");
    cluster.link(primary, Link::Cut);
    let eventual = cluster.get(primary, "a").await;
    assert_eq!((eventual.text(), eventual.headers.get("x-lag-ms")), ("1", None));
    assert_eq!(send_expiring(bounded()).await.status, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn requests_forwarded_to_unresponsive_primary_end_when_it_is_replaced() {
    let (cluster, old) = Cluster::elected(3).await;
    let next = (old + 1) % 3;
    assert_eq!(cluster.put(next, "key?ack=all", "1").await.status, 200);
    cluster.link(old, Link::Paused);
    let (get, put, ()) = tokio::join!(
        cluster.get(next, "key?consistency=strong"),
        cluster.put(next, "other", "2"),
        cluster.promote(next),
    );
    assert_eq!(get.text(), "1");
    assert_eq!(put.code(), "indeterminate");
    assert!(put.text().contains("no longer the primary"), "{}", put.text());
}
