//! Request-reply over a queue, including late replies, retries and authorization.

use broker::Config;
use reqwest::{Method, Response};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, problem, read};

const REQUESTS: &str = "/v1/queues/q/requests";
const NDJSON: (&str, &str) = ("content-type", "application/x-ndjson");

/// Receives one request and replies to it with `data`.
async fn reply_to_next(broker: &Broker, data: Value) -> Value {
    let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
    let ack_id = &received[0]["ack_id"];
    let attributes = json!({ "by": "w" });
    let reply = json!({ "ack_id": ack_id, "data": data, "attributes": attributes });
    let replied = broker.post("/v1/queues/q/replies", reply).await;
    assert_eq!(replied["correlation_id"], received[0]["attributes"]["correlation-id"]);
    replied
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn request_returns_reply_of_consumer() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    for number in 0..3 {
        let body = number.to_string();
        let request = broker.post_raw(REQUESTS, &[("x-attr-kind", "sum")], &body);
        let (response, replied) =
            tokio::join!(request, reply_to_next(&broker, json!({ "sum": number })));
        assert_eq!(replied["result"], "ok");
        let response = read(response).await;
        assert_eq!(response["reply"]["data"], json!({ "sum": number }));
        assert_eq!(response["reply"]["attributes"]["by"], "w");
    }
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["messages"], 0);
    broker.until("/v1/queues/quartet.replies", |queue| queue["stats"]["messages"] == 0).await;
    broker.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_requests_each_get_own_reply() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let requests = (0..40).map(|number: u32| {
        let broker = &broker;
        async move {
            let body = number.to_string();
            let response = read(broker.post_raw(REQUESTS, &[], &body).await).await;
            assert_eq!(response["reply"]["data"], format!("re {number}"));
        }
    });
    let replies = async {
        for _ in 0..40 {
            let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
            let data = format!("re {}", received[0]["data"].as_str().unwrap());
            let reply = json!({ "ack_id": received[0]["ack_id"], "data": data });
            assert_eq!(broker.post("/v1/queues/q/replies", reply).await["result"], "ok");
        }
    };
    tokio::join!(futures_util::future::join_all(requests), replies);
    broker.stop().await;
}

#[tokio::test]
async fn location_escapes_extended_queue_name() {
    let broker = Broker::start().await;
    let queue = "/v1/queues/w%40host%2F%C3%BC%3F";
    broker.put(queue, json!({ "options": {} })).await;
    let accepted = broker.post_raw(&format!("{queue}/requests?wait_seconds=0"), &[], "x").await;
    assert_eq!(accepted.status(), 202);
    let location = accepted.headers()["location"].to_str().unwrap().to_owned();

    let received = broker.receive(&format!("{queue}/receive"), 1, 20.0).await;
    let reply = json!({ "ack_id": received[0]["ack_id"], "data": "late" });
    assert_eq!(broker.post(&format!("{queue}/replies"), reply).await["result"], "ok");
    let found = broker.get(&format!("{location}&wait_seconds=20")).await;
    assert_eq!(found["messages"][0]["data"], "late");
    broker.stop().await;
}

#[tokio::test]
async fn late_reply_is_available_at_location() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let headers = [("idempotency-key", "a key/1")];
    let path = format!("{REQUESTS}?wait_seconds=0");
    let first = broker.post_raw(&path, &headers, "x").await;
    assert_eq!(first.status(), 202);
    let location = first.headers()["location"].to_str().unwrap().to_owned();
    assert_eq!(read(first).await, json!({ "correlation_id": "a key/1" }));
    assert_eq!(broker.get(&location).await, json!({ "messages": [] }));
    let waiting = format!("{location}&wait_seconds=20");
    let (found, _) = tokio::join!(broker.get(&waiting), reply_to_next(&broker, json!("late")));
    assert_eq!(found["messages"][0]["data"], "late");
    assert_eq!(broker.get(&location).await["messages"][0]["data"], "late");
    // A retry returns the same reply without enqueuing the request again.
    let again = read(broker.post_raw(&path, &headers, "x").await).await;
    assert_eq!(again["reply"]["data"], "late");
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 1);
    broker.stop().await;
}

#[tokio::test]
async fn location_reports_request_that_has_ended_without_reply() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({ "max_deliveries": 1 })).await;
    let accept = async |wait_seconds: &str| {
        let path = format!("{REQUESTS}?wait_seconds={wait_seconds}");
        let accepted = broker.post_raw(&path, &[], "x").await;
        assert_eq!(accepted.status(), 202);
        accepted.headers()["location"].to_str().unwrap().to_owned()
    };
    let has_error = |outcome: &Value| outcome["error"].is_string();
    let expired = accept("0.05").await;
    broker.until(&expired, has_error).await;

    for settlement in ["ack", "nack"] {
        let location = accept("0").await;
        let received = broker.receive("/v1/queues/q/receive", 1, 20.0).await;
        assert_eq!(broker.get(&location).await, json!({ "messages": [] }));
        broker.settle(&format!("/v1/queues/q/{settlement}"), &received, json!({})).await;
        broker.until(&location, has_error).await;
    }
    let purged = accept("0").await;
    broker.post("/v1/queues/q/purge", json!({})).await;
    assert!(has_error(&broker.get(&purged).await));
    broker.stop().await;
}

#[tokio::test]
async fn reply_needs_in_flight_request_and_requests_expire() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.send("q", &["no question"]).await;
    let received = broker.receive("/v1/queues/q/receive", 1, 5.0).await;
    let reply = json!({ "ack_id": received[0]["ack_id"], "data": 1 });
    problem(
        broker
            .post_raw(
                "/v1/queues/q/replies",
                &[("content-type", "application/json")],
                &reply.to_string(),
            )
            .await,
        400,
    )
    .await;
    broker.settle("/v1/queues/q/ack", &received, json!({})).await;
    let reply = broker.post("/v1/queues/q/replies", reply).await;
    assert_eq!(reply["result"], "unknown");
    let reply = broker.post("/v1/queues/q/replies", json!({ "ack_id": "x", "data": 1 })).await;
    assert_eq!(reply["result"], "unknown");

    let response =
        broker.post_raw(&format!("{REQUESTS}?wait_seconds=0"), &[("x-ttl-ms", "50")], "x").await;
    assert_eq!(response.status(), 202);
    broker.until("/v1/queues/q", |queue| queue["stats"]["expired"] == 1).await;

    let missing = broker.request(Method::POST, "/v1/queues/none/requests").body("x");
    problem(missing.send_once().await.unwrap(), 404).await;
    problem(broker.post_raw(REQUESTS, &[NDJSON], r#"{"data":1}"#).await, 400).await;
    problem(broker.post_raw(&format!("{REQUESTS}?wait_seconds=61"), &[], "x").await, 400).await;
    broker.stop().await;
}

#[test]
fn reply_reaches_requester_through_any_brokers() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/q", json!({})).await;
        for node in 0..3 {
            let request = cluster.send(node, REQUESTS, "x");
            let replies = async {
                let other = (node + 1) % 3;
                let body = json!({ "max": 1, "wait_seconds": 20 });
                let received = cluster.post(other, "/v1/queues/q/receive", body).await;
                let reply = json!({ "ack_id": received["messages"][0]["ack_id"], "data": node });
                let replied = cluster.post((node + 2) % 3, "/v1/queues/q/replies", reply).await;
                assert_eq!(replied["result"], "ok");
            };
            let (response, ()) = tokio::join!(request, replies);
            assert_eq!(read(response).await["reply"]["data"], node);
        }
        cluster.stop().await;
    });
}

#[tokio::test]
async fn idempotency_key_is_scoped_to_request_queue() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/queues/other", json!({})).await;
    let headers = [("idempotency-key", "k")];
    let request = broker.post_raw(REQUESTS, &headers, "x");
    let (response, _) = tokio::join!(request, reply_to_next(&broker, json!("of q")));
    assert_eq!(read(response).await["reply"]["data"], "of q");
    let path = "/v1/queues/other/requests?wait_seconds=0";
    let response = broker.post_raw(path, &headers, "x").await;
    assert_eq!(response.status(), 202);
    let location = response.headers()["location"].to_str().unwrap().to_owned();
    let received = broker.receive("/v1/queues/other/receive", 1, 0.0).await;
    let reply = json!({ "ack_id": received[0]["ack_id"], "data": "of other" });
    assert_eq!(broker.post("/v1/queues/other/replies", reply).await["result"], "ok");
    assert_eq!(broker.get(&location).await["messages"][0]["data"], "of other");
    broker.stop().await;
}

#[tokio::test]
async fn request_with_other_body_does_not_get_stored_reply() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    for headers in [[("idempotency-key", "k")], [("x-correlation-id", "c")]] {
        let request = broker.post_raw(REQUESTS, &headers, "1+1");
        let (response, _) = tokio::join!(request, reply_to_next(&broker, json!(2)));
        let first = read(response).await;
        assert!(first["reply"]["attributes"]["quartet.request-digest"].is_null(), "{first}");
        let other = problem(broker.post_raw(REQUESTS, &headers, "2+2").await, 422).await;
        assert_eq!(other["code"], "idempotency-mismatch");
        assert_eq!(read(broker.post_raw(REQUESTS, &headers, "1+1").await).await, first);
    }
    broker.stop().await;
}

#[tokio::test]
async fn requests_with_same_correlation_id_each_store_their_reply() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    broker.put("/v1/queues/results", json!({})).await;
    let address = [("x-attr-reply-to", "results"), ("x-attr-correlation-id", "job-1")];
    for part in ["first", "second"] {
        read(broker.post_raw("/v1/queues/q/messages", &address, part).await).await;
        assert_eq!(reply_to_next(&broker, json!(part)).await["result"], "ok");
    }
    assert_eq!(broker.get("/v1/queues/results").await["stats"]["messages"], 2);
    broker.stop().await;
}

#[tokio::test]
async fn request_with_stored_reply_is_not_enqueued_again() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    // Without an idempotency key, only the stored reply shows that the request was already sent.
    let headers = [("x-correlation-id", "c")];
    let request = broker.post_raw(REQUESTS, &headers, "x");
    let (response, _) = tokio::join!(request, reply_to_next(&broker, json!("once")));
    assert_eq!(read(response).await["reply"]["data"], "once");
    let again = read(broker.post_raw(REQUESTS, &headers, "x").await).await;
    assert_eq!((&again["correlation_id"], &again["reply"]["data"]), (&json!("c"), &json!("once")));
    assert_eq!(broker.get("/v1/queues/q").await["stats"]["sent"], 1);
    broker.stop().await;
}

/// Sends a JSON request with a bearer token and a fixed idempotency key.
async fn send_as(broker: &Broker, token: &str, method: Method, path: &str, body: &str) -> Response {
    let request = broker.request(method, path).bearer_auth(token).body(body.to_owned());
    let request = request.header("content-type", "application/json");
    request.header("idempotency-key", "k").send_once().await.unwrap()
}

#[tokio::test]
async fn only_requester_can_read_reply() {
    let dir = tempfile::tempdir().unwrap();
    let entry = |name: &str, grants: &str| {
        let sha256: String =
            Sha256::digest(name).iter().map(|byte| format!("{byte:02x}")).collect();
        format!("[[token]]\nname = \"{name}\"\nsha256 = \"{sha256}\"\n{grants}\n")
    };
    let tokens = [
        entry("admin", "roles = ['admin']"),
        entry("asker", "roles = ['write']\nprefixes = ['jobs']"),
        entry("second", "roles = ['write']\nprefixes = ['jobs']"),
        entry("worker", "roles = ['consume']\nprefixes = ['jobs']"),
        entry("other", "roles = ['write', 'consume']\nprefixes = ['other']"),
    ];
    let file = dir.path().join("tokens.toml");
    std::fs::write(&file, tokens.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.to_str().unwrap().to_owned();
    let broker = Broker::start_with(config).await;
    for queue in ["/v1/queues/jobs", "/v1/queues/other"] {
        assert_eq!(send_as(&broker, "admin", Method::PUT, queue, "{}").await.status(), 201);
    }
    let requests = "/v1/queues/jobs/requests?wait_seconds=0";
    let response = send_as(&broker, "asker", Method::POST, requests, "1").await;
    assert_eq!(response.status(), 202);
    let location = response.headers()["location"].to_str().unwrap().to_owned();

    let receive = "/v1/queues/jobs/receive";
    let received =
        read(send_as(&broker, "worker", Method::POST, receive, r#"{"max":1}"#).await).await;
    let message = &received["messages"][0];
    let reply = json!({ "ack_id": message["ack_id"], "data": "secret" }).to_string();
    let replied = send_as(&broker, "worker", Method::POST, "/v1/queues/jobs/replies", &reply).await;
    assert_eq!(read(replied).await["result"], "ok");

    let found = read(send_as(&broker, "asker", Method::GET, &location, "").await).await;
    assert_eq!(found["messages"][0]["data"], "secret");
    // Another client uses the same key, in the same queue and in its own queue.
    let found = read(send_as(&broker, "second", Method::GET, &location, "").await).await;
    assert_eq!(found["messages"], json!([]));
    assert_eq!(send_as(&broker, "second", Method::POST, requests, "1").await.status(), 202);
    problem(send_as(&broker, "other", Method::GET, &location, "").await, 403).await;
    let requests = "/v1/queues/other/requests?wait_seconds=0";
    assert_eq!(send_as(&broker, "other", Method::POST, requests, "1").await.status(), 202);

    // A client cannot forge a reply to a request in a queue that it has no access to.
    let correlation = message["attributes"]["correlation-id"].as_str().unwrap();
    let forged = broker.request(Method::POST, "/v1/queues/other/messages").bearer_auth("other");
    let forged = forged.header("x-attr-reply-to", "quartet.replies").header("x-priority", "9");
    let forged = forged.header("x-attr-correlation-id", correlation).body("x").send_once().await;
    assert_eq!(forged.unwrap().status(), 201);
    let receive = "/v1/queues/other/receive";
    let received =
        read(send_as(&broker, "other", Method::POST, receive, r#"{"max":1}"#).await).await;
    let reply = json!({ "ack_id": received["messages"][0]["ack_id"], "data": "false" }).to_string();
    let replied = send_as(&broker, "other", Method::POST, "/v1/queues/other/replies", &reply).await;
    problem(replied, 403).await;
    broker.stop().await;
}
