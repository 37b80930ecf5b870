//! The REST routes of live subjects.

use broker::Config;
use chassis::testing::token_entry;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use testkit::TIMEOUT;

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, problem, read};
use crate::sse::SseStream;

const LIST: &str = "/v1/live/subscriptions";
const TRACE_ID: &str = "4bf92f3577b34da6a3ce929d0e0e4736";

fn get(broker: &Broker, route: &str) -> RequestBuilder {
    broker.request(Method::GET, &format!("/v1/live/{route}"))
}

fn post(broker: &Broker, route: &str) -> RequestBuilder {
    broker.request(Method::POST, &format!("/v1/live/{route}"))
}

async fn send(request: RequestBuilder) -> Value {
    read(request.send_once().await.unwrap()).await
}

async fn fail(request: RequestBuilder, status: u16) -> Value {
    problem(request.send_once().await.unwrap(), status).await
}

async fn next(stream: &mut SseStream) -> Option<Value> {
    tokio::time::timeout(TIMEOUT, stream.next())
        .await
        .expect("an event arrives, or the stream ends")
}

/// Returns the route that replies to a received request.
fn reply_route(request: &Value) -> String {
    format!("publish/{}", request["reply"].as_str().unwrap())
}

fn traceparent(message: &Value) -> &str {
    message["headers"]["traceparent"][0].as_str().unwrap()
}

async fn start_with_tokens(tokens: &[(&str, &str)]) -> (Broker, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    let entries: Vec<_> = tokens.iter().map(|(name, grant)| token_entry(name, grant)).collect();
    std::fs::write(file.path(), entries.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    (Broker::start_with(config).await, file)
}

#[tokio::test]
async fn subject_headers_and_body_survive() {
    let broker = Broker::start().await;
    let mut stream = SseStream::open(get(&broker, "subscribe/a.*")).await;
    let publish = post(&broker, "publish/a.%C3%A9%2F%3F?reply=b.c")
        .header("x-header", "Order-Id: 7, 8")
        .header("x-header", "Order-Id:a:b")
        .header("x-attr-Region", "eu")
        .header("idempotency-key", "k")
        .header("content-type", "application/json")
        .body(" {\r\n\"a\": 1.0}\n");
    assert_eq!(send(publish).await, json!({ "matched": true }));
    let message = next(&mut stream).await.unwrap();
    let headers = json!({
        "Order-Id": ["7, 8", "a:b"], "region": ["eu"], "Content-Type": ["application/json"],
        "Nats-Msg-Id": ["k"], "traceparent": [traceparent(&message)],
    });
    let data = " {\r\n\"a\": 1.0}\n";
    let expected = json!({ "subject": "a.é/?", "reply": "b.c", "headers": headers, "data": data });
    assert_eq!(message, expected);

    for (body, field, expected) in
        [(&b""[..], "data", ""), (b"\xff\n", "data_base64", "/wo="), (b"\0", "data_base64", "AA==")]
    {
        send(post(&broker, "publish/a.b").body(body)).await;
        assert_eq!(next(&mut stream).await.unwrap()[field], expected);
    }
    assert_eq!(send(post(&broker, "publish/a.b.c")).await, json!({ "matched": false }));
    broker.stop().await;
}

#[tokio::test]
async fn invalid_request_is_rejected_and_publishes_nothing() {
    let broker = Broker::start().await;
    let mut stream = SseStream::open(get(&broker, "subscribe/%3E")).await;
    let publish = || post(&broker, "publish/a");
    for request in [
        post(&broker, "publish/a.*"),
        post(&broker, "publish/a..b"),
        post(&broker, "publish/a%20b"),
        post(&broker, "publish/a%0D%0APING"),
        post(&broker, "publish/a%FF"),
        post(&broker, "publish/a?reply="),
        post(&broker, "publish/a?reply=b.%3E"),
        post(&broker, "publish/a?reply=b%20c"),
        post(&broker, "publish/a?dry_run=true"),
        post(&broker, "request/a.%3E"),
        post(&broker, "request/a?wait_seconds=0"),
        post(&broker, "request/a?wait_seconds=61"),
        publish().header("x-header", "no colon"),
        publish().header("x-header", ": no name"),
        publish().header("x-delay-ms", "5"),
        publish().header("content-type", "application/x-ndjson"),
        get(&broker, "subscribe/a.%3E.b"),
        get(&broker, "subscribe/a?group="),
        get(&broker, "subscribe/a?group=b%20c"),
        get(&broker, "subscribe/a?limit=0"),
        get(&broker, "subscribe/a?from=earliest"),
    ] {
        fail(request, 400).await;
    }
    fail(publish().body(vec![b'x'; 100_001]), 413).await;
    send(post(&broker, "publish/last")).await;
    assert_eq!(next(&mut stream).await.unwrap()["subject"], "last");
    broker.stop().await;
}

#[tokio::test]
async fn group_member_at_its_limit_leaves_further_messages_to_others() {
    let broker = Broker::start().await;
    let mut streams = Vec::new();
    for limit in [1, 2, 17] {
        let route = format!("subscribe/jobs?group=workers&limit={limit}");
        streams.push(SseStream::open(get(&broker, &route)).await);
    }
    for number in 0..20 {
        let response = send(post(&broker, "publish/jobs").body(number.to_string())).await;
        assert_eq!(response["matched"], true);
    }
    let mut received = Vec::new();
    for stream in &mut streams {
        while let Some(message) = next(stream).await {
            received.push(message["data"].as_str().unwrap().parse::<u32>().unwrap());
        }
    }
    received.sort_unstable();
    assert_eq!(received, Vec::from_iter(0..20));
    assert_eq!(broker.get(LIST).await["subscriptions"], json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn request_without_responder_or_reply_fails_with_distinct_codes() {
    let broker = Broker::start().await;
    let error = fail(post(&broker, "request/time?wait_seconds=60"), 404).await;
    assert_eq!(error["code"], "service-not-found");
    let mut stream = SseStream::open(get(&broker, "subscribe/time")).await;
    let error = fail(post(&broker, "request/time?wait_seconds=0.01"), 504).await;
    assert_eq!(error["code"], "upstream-timeout");
    let late_reply = post(&broker, &reply_route(&next(&mut stream).await.unwrap()));
    assert_eq!(send(late_reply).await["matched"], false);
    broker.stop().await;
}

#[test]
fn request_and_reply_cross_three_brokers_in_one_trace() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        let subscribe = cluster.request(0, Method::GET, "/v1/live/subscribe/prices.*?group=shop");
        let mut stream = SseStream::open(subscribe).await;
        // The links may open after the brokers have become ready.
        let mut markers = Vec::new();
        for node in [1, 2] {
            let route = format!("/v1/live/subscribe/ready.{node}");
            markers.push(SseStream::open(cluster.request(node, Method::GET, &route)).await);
        }
        for node in 0..3 {
            cluster.until(node, LIST, |list| list["subscriptions"][2].is_object()).await;
        }
        let request =
            cluster.request(1, Method::POST, "/v1/live/request/prices.tea?wait_seconds=60");
        let request = request.header("traceparent", format!("00-{TRACE_ID}-00f067aa0ba902b7-01"));
        let respond = async {
            let request = next(&mut stream).await.unwrap();
            let reply =
                cluster.request(2, Method::POST, &format!("/v1/live/{}", reply_route(&request)));
            send(reply.header("traceparent", traceparent(&request)).body("450")).await
        };
        let (reply, published) = tokio::join!(send(request), respond);
        assert_eq!([&published["matched"], &reply["data"]], [&json!(true), &json!("450")]);
        assert!(traceparent(&reply).contains(TRACE_ID), "{reply}");
        drop(markers);
        cluster.stop().await;
    });
}

#[test]
fn broker_without_quorum_still_serves_live_subjects() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let subscribe = |cluster: &Cluster| cluster.request(0, Method::GET, "/v1/live/subscribe/a");
        let mut earlier = SseStream::open(subscribe(&cluster)).await;
        for node in [1, 2] {
            cluster.nodes[node].kill().await;
        }
        eventually("the broker reports the lost quorum", async || {
            cluster.request(0, Method::GET, "/readyz").send_once().await.unwrap().status() == 503
        })
        .await;
        let mut later = SseStream::open(subscribe(&cluster)).await;
        send(cluster.request(0, Method::POST, "/v1/live/publish/a").body("x")).await;
        assert_eq!(next(&mut earlier).await.unwrap()["data"], "x");
        assert_eq!(next(&mut later).await.unwrap()["data"], "x");
        cluster.stop().await;
    });
}

#[tokio::test]
async fn token_is_limited_to_its_prefixes_but_may_reply() {
    let (broker, _file) = start_with_tokens(&[
        ("caller", "roles = ['write']\nprefixes = ['prices.']"),
        ("service", "roles = ['read']\nprefixes = ['prices.']"),
        ("admin", "roles = ['admin']"),
    ])
    .await;
    fail(post(&broker, "publish/prices.tea"), 401).await;
    fail(get(&broker, "subscribe/prices.tea"), 401).await;
    for (token, request) in [
        ("caller", post(&broker, "publish/orders.paid")),
        ("caller", post(&broker, "request/orders.paid")),
        ("caller", post(&broker, "publish/prices.tea?reply=orders.paid")),
        ("caller", get(&broker, "subscribe/prices.tea")),
        ("service", post(&broker, "publish/prices.tea")),
        ("service", get(&broker, "subscribe/*.tea")),
        ("service", get(&broker, "subscriptions")),
    ] {
        fail(request.bearer_auth(token), 403).await;
    }
    let mut all = SseStream::open(get(&broker, "subscribe/%3E").bearer_auth("admin")).await;
    let mut stream =
        SseStream::open(get(&broker, "subscribe/prices.*").bearer_auth("service")).await;
    let request = post(&broker, "request/prices.tea?wait_seconds=60").bearer_auth("caller");
    let respond = async {
        let request = next(&mut stream).await.unwrap();
        let list = send(get(&broker, "subscriptions").bearer_auth("admin")).await.to_string();
        let inbox_id = request["reply"].as_str().unwrap().split('.').nth(1).unwrap();
        assert!(!list.contains(inbox_id), "{list}");
        send(post(&broker, &reply_route(&request)).bearer_auth("service").body("450")).await;
    };
    let (reply, ()) = tokio::join!(send(request), respond);
    assert_eq!(reply["data"], "450");

    send(post(&broker, "publish/last").bearer_auth("admin")).await;
    for subject in ["prices.tea", "last"] {
        assert_eq!(next(&mut all).await.unwrap()["subject"], subject);
    }
    let own = send(get(&broker, "subscriptions?prefix=prices.").bearer_auth("service")).await;
    assert_eq!(own["subscriptions"].as_array().unwrap().len(), 1, "{own}");
    broker.stop().await;
}

#[tokio::test]
async fn revoked_token_loses_its_subscription_and_its_waiting_request() {
    let admin = ("admin", "roles = ['admin']");
    let (broker, file) = start_with_tokens(&[admin, ("app", "roles = ['read', 'write']")]).await;
    let mut stream = SseStream::open(get(&broker, "subscribe/a").bearer_auth("app")).await;
    let request = post(&broker, "request/a?wait_seconds=60").bearer_auth("app");
    let revoke = async {
        next(&mut stream).await.unwrap();
        std::fs::write(file.path(), token_entry(admin.0, admin.1)).unwrap();
        assert_eq!(next(&mut stream).await, None);
    };
    tokio::join!(fail(request, 401), revoke);
    eventually("the subscription has ended", async || {
        send(post(&broker, "publish/a").bearer_auth("admin")).await["matched"] == false
    })
    .await;
    broker.stop().await;
}

#[tokio::test]
async fn drain_ends_stream_after_its_messages_and_fails_waiting_request() {
    let broker = Broker::start().await;
    let mut stream = SseStream::open(get(&broker, "subscribe/a")).await;
    let request = post(&broker, "request/a?wait_seconds=60");
    let stop = async {
        next(&mut stream).await.unwrap();
        send(post(&broker, "publish/a").body("last")).await;
        broker.stop().await;
    };
    tokio::join!(fail(request, 504), stop);
    assert_eq!(next(&mut stream).await.unwrap()["data"], "last");
    assert_eq!(next(&mut stream).await.unwrap()["reason"], "draining");
    assert_eq!(next(&mut stream).await, None);
}

#[tokio::test]
async fn slow_subscriber_is_told_and_disconnected() {
    let settings = json!({ "live": { "max_pending_bytes": 4 << 20 } });
    let broker = Broker::start_with_settings(&settings).await;
    let mut stream = SseStream::open(get(&broker, "subscribe/a")).await;
    let body = "x".repeat(500_000);
    let mut published = 0;
    while send(post(&broker, "publish/a").body(body.clone())).await["matched"] == true {
        published += 1;
        assert!(published < 200, "the broker buffers without a limit");
    }
    let mut last = Value::Null;
    while let Some(event) = next(&mut stream).await {
        last = event;
    }
    assert_eq!(last, json!({ "reason": "slow-subscriber" }));
    broker.stop().await;
}

#[tokio::test]
async fn subscriptions_are_listed_in_pages_until_they_close() {
    let broker = Broker::start().await;
    let mut streams = Vec::new();
    for route in ["b.*", "a.b?group=g", "a.b?group=g", "a.b?group=h", "a.b", "a.%3E"] {
        streams.push(SseStream::open(get(&broker, &format!("subscribe/{route}"))).await);
    }
    let mut rows = Vec::new();
    let mut cursor = Some(String::new());
    while let Some(position) = cursor {
        let page = broker.get(&format!("{LIST}?prefix=a.&limit=1&cursor={position}")).await;
        let row = &page["subscriptions"][0];
        rows.push(json!([row["pattern"], row["group"], row["subscribers"]]));
        cursor = page["cursor"].as_str().map(str::to_owned);
    }
    let expected = json!([["a.>", null, 1], ["a.b", null, 1], ["a.b", "g", 2], ["a.b", "h", 1]]);
    assert_eq!(json!(rows), expected);
    drop(streams);
    broker.until(LIST, |list| list["subscriptions"] == json!([])).await;
    broker.stop().await;
}

#[tokio::test]
async fn observer_receives_requests_and_cannot_take_or_answer_them() {
    let (broker, _file) = start_with_tokens(&[
        ("admin", "roles = ['admin']"),
        ("reader", "roles = ['read']"),
        ("screen", "roles = ['observe']"),
        ("mixed", "roles = ['observe', 'consume']"),
    ])
    .await;
    for token in ["screen", "mixed"] {
        fail(get(&broker, "subscribe/jobs?group=workers").bearer_auth(token), 403).await;
        let mut stream = SseStream::open(get(&broker, "subscribe/jobs").bearer_auth(token)).await;
        send(post(&broker, "publish/jobs?reply=results").bearer_auth("admin")).await;
        let request = next(&mut stream).await.unwrap();
        fail(post(&broker, &reply_route(&request)).bearer_auth(token), 403).await;
        send(get(&broker, "subscriptions").bearer_auth(token)).await;
    }
    for route in ["subscribe/_INBOX.0123456789abcdefghijkl", "subscribe/jobs?group=workers"] {
        fail(get(&broker, route).bearer_auth("screen"), 403).await;
        drop(SseStream::open(get(&broker, route).bearer_auth("reader")).await);
    }
    broker.stop().await;
}

#[tokio::test]
async fn reply_is_delivered_and_captured_only_where_its_token_may_write() {
    let (broker, _file) = start_with_tokens(&[
        ("admin", "roles = ['admin']"),
        ("service", "roles = ['read', 'write']\nprefixes = ['prices.']"),
    ])
    .await;
    let admin = |method, path: &str| broker.request(method, path).bearer_auth("admin");
    for resource in ["/v1/topics/ledger", "/v1/queues/ledger", "/v1/queues/prices.log"] {
        send(admin(Method::PUT, resource).json(&json!({}))).await;
        let capture = json!({ "subjects": ["quotes"] });
        send(admin(Method::PUT, &format!("{resource}/capture")).json(&capture)).await;
    }
    let mut requests =
        SseStream::open(get(&broker, "subscribe/prices.*").bearer_auth("service")).await;
    let mut replies = SseStream::open(get(&broker, "subscribe/quotes").bearer_auth("admin")).await;
    send(post(&broker, "publish/prices.tea?reply=quotes").bearer_auth("admin")).await;
    next(&mut requests).await.unwrap();

    send(post(&broker, "publish/quotes").bearer_auth("service").body("450")).await;
    assert_eq!(next(&mut replies).await.unwrap()["data"], "450");
    let request = |token| send(post(&broker, "request/quotes?wait_seconds=60").bearer_auth(token));
    let denied = request("service").await;
    assert!(denied["data"].as_str().unwrap().contains(r#""problem":"forbidden""#), "{denied}");
    fail(post(&broker, "publish/prices.tea?reply=quotes").bearer_auth("service"), 403).await;

    // Each destination stores this message after the earlier ones.
    request("admin").await;
    for (path, count) in [
        ("/v1/topics/ledger/messages?from=earliest", 1),
        ("/v1/queues/ledger/peek", 1),
        ("/v1/queues/prices.log/peek", 3),
    ] {
        let page = send(admin(Method::GET, path)).await;
        assert_eq!(page["messages"].as_array().unwrap().len(), count, "{path}");
    }
    broker.stop().await;
}
