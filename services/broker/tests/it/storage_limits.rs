//! Storage limits per name prefix.

use broker::Config;
use chassis::testing::token_entry;
use futures_util::future::join_all;
use reqwest::{Method, Response};
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::poll::eventually;
use crate::requests::SendRequest as _;
use crate::server::{Broker, problem, read};
use crate::sqs;

const LIMIT: &str = "/v1/storage-limits/a.";

fn kilobytes(count: usize) -> String {
    "x".repeat(count * 1_000)
}

async fn post(broker: &Broker, path: &str, body: &str) -> Response {
    broker.post_raw(path, &[("content-type", "text/plain")], body).await
}

async fn until_accepted(broker: &Broker, path: &str) {
    eventually("the write is accepted", async || {
        post(broker, path, "x").await.status().is_success()
    })
    .await;
}

/// Returns the value of the series that starts with `name`.
pub(crate) async fn metric(broker: &Broker, name: &str) -> f64 {
    let response = broker.request(Method::GET, "/metrics").send_once().await.unwrap();
    let text = response.text().await.unwrap();
    let line = text.lines().find(|line| line.starts_with(name));
    line.unwrap_or_else(|| panic!("{name}")).rsplit(' ').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn reached_limit_rejects_every_kind_of_write_under_its_prefix_only() {
    let broker = Broker::start().await;
    for resource in ["topics/a.t", "queues/a.q", "topics/b.t"] {
        broker.put(&format!("/v1/{resource}"), json!({})).await;
    }
    let stream = "/streams/a.s/1";
    let create = broker.request(Method::PUT, stream).header("content-type", "text/plain");
    assert_eq!(create.send_once().await.unwrap().status(), 201);
    broker.put(LIMIT, json!({ "bytes": 30_000 })).await;
    for path in ["/v1/topics/a.t/messages", "/v1/queues/a.q/messages", stream] {
        assert!(post(&broker, path, &kilobytes(10)).await.status().is_success(), "{path}");
    }

    let event = json!({ "specversion": "1.0", "id": "1", "source": "s", "type": "t" }).to_string();
    for (path, content_type, body) in [
        ("/v1/topics/a.t/messages", "text/plain", "x"),
        ("/v1/topics/a.t/messages", "application/x-ndjson", "{\"data\":1}\n{\"data\":2}\n"),
        ("/v1/topics/a.t/messages", "application/cloudevents+json", &event),
        ("/v1/queues/a.q/messages", "text/plain", "x"),
        ("/v1/queues/a.q/requests", "text/plain", "x"),
    ] {
        let response = broker.post_raw(path, &[("content-type", content_type)], body).await;
        assert!(response.headers().contains_key("retry-after"), "{path} {content_type}");
        let rejection = problem(response, 429).await;
        assert_eq!(rejection["code"], "limit-reached");
        assert_eq!(rejection["limit"], "storage");
        assert_eq!(rejection["prefix"], "a.");
    }
    let append = post(&broker, stream, "x").await;
    assert_eq!(append.status(), 429);
    assert_eq!(append.json::<Value>().await.unwrap()["error"]["code"], "LIMIT_REACHED");
    let create = broker.request(Method::PUT, "/streams/a.s/2").body("x");
    assert_eq!(create.send_once().await.unwrap().status(), 429);
    let queue = sqs::call(&broker, "GetQueueUrl", json!({ "QueueName": "a.q" })).await;
    let message = json!({ "QueueUrl": queue["QueueUrl"], "MessageBody": "x" });
    assert_eq!(sqs::error_code(&broker, "SendMessage", message, 429).await, "RequestThrottled");
    assert_eq!(post(&broker, "/v1/topics/b.t/messages", "x").await.status(), 201);

    let topic_bytes = broker.get("/v1/topics/a.t").await["bytes"].as_f64().unwrap();
    let queue_bytes = broker.get("/v1/queues/a.q").await["stats"]["bytes"].as_f64().unwrap();
    let used_bytes = topic_bytes + queue_bytes + 10_000.0;
    assert_eq!(broker.get(LIMIT).await["used_bytes"].as_f64(), Some(used_bytes));
    for (name, expected) in [
        ("storage_limit_used_bytes{prefix=\"a.\"}", used_bytes),
        ("storage_limit_bytes{prefix=\"a.\"}", 30_000.0),
        ("storage_limit_rejections_total{prefix=\"a.\"}", 8.0),
        ("topic_bytes{messaging_destination_name=\"a.t\"}", topic_bytes),
        ("queue_bytes{messaging_destination_name=\"a.q\"}", queue_bytes),
    ] {
        assert_eq!(metric(&broker, &format!("messaging_quartet_{name}")).await, expected, "{name}");
    }
    let free_bytes = metric(&broker, "storage_filesystem_free_bytes").await;
    assert!(free_bytes > 0.0);
    assert!(free_bytes < metric(&broker, "storage_filesystem_size_bytes").await);
    broker.stop().await;
}

#[tokio::test]
async fn writes_resume_after_ack_purge_delete_or_higher_limit() {
    let broker = Broker::start().await;
    broker.put(LIMIT, json!({ "bytes": 5_000 })).await;
    broker.put("/v1/topics/a.t", json!({})).await;
    broker.put("/v1/queues/a.q", json!({})).await;
    let topic = "/v1/topics/a.t/messages";
    let fill = async |path| {
        assert_eq!(post(&broker, path, &kilobytes(10)).await.status(), 201);
        assert_eq!(post(&broker, topic, "x").await.status(), 429);
    };

    fill("/v1/queues/a.q/messages").await;
    let received = broker.receive("/v1/queues/a.q/receive", 1, 5.0).await;
    assert_eq!(broker.settle("/v1/queues/a.q/ack", &received, json!({})).await, ["ok"]);
    until_accepted(&broker, topic).await;

    fill(topic).await;
    broker.post("/v1/topics/a.t/purge", json!({ "before": "latest" })).await;
    until_accepted(&broker, topic).await;

    fill("/v1/queues/a.q/messages").await;
    read(broker.request(Method::DELETE, "/v1/queues/a.q").send_once().await.unwrap()).await;
    until_accepted(&broker, topic).await;

    fill(topic).await;
    let broker = broker.restart().await;
    assert_eq!(post(&broker, topic, "x").await.status(), 429);
    broker.put(LIMIT, json!({ "bytes": 50_000 })).await;
    assert_eq!(post(&broker, topic, "x").await.status(), 201);
    broker.put("/v1/storage-limits/*", json!({ "bytes": 1 })).await;
    assert_eq!(problem(post(&broker, topic, "x").await, 429).await["prefix"], "*");
    read(broker.request(Method::DELETE, "/v1/storage-limits/*").send_once().await.unwrap()).await;
    assert_eq!(post(&broker, topic, "x").await.status(), 201);
    broker.stop().await;
}

#[tokio::test]
async fn first_measurement_after_restart_counts_every_partition() {
    let mut broker = Broker::start().await;
    broker.put(LIMIT, json!({ "bytes": 1_000_000 })).await;
    broker.put("/v1/topics/a.t", json!({ "partitions": 64 })).await;
    for _ in 0..3 {
        let publishes = (0..128).map(|_| post(&broker, "/v1/topics/a.t/messages", "x"));
        for response in join_all(publishes).await {
            assert_eq!(response.status(), 201);
        }
        let stored_bytes = broker.get("/v1/topics/a.t").await["bytes"].take();
        broker = broker.restart().await;
        assert_eq!(broker.get(LIMIT).await["used_bytes"], stored_bytes);
    }
    broker.stop().await;
}

#[tokio::test]
async fn dead_letters_redrives_replies_and_tombstones_pass_reached_limit() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/a.dead", json!({})).await;
    broker.put("/v1/queues/a.replies", json!({})).await;
    broker.put("/v1/queues/a.q", json!({ "dead_letter": "a.dead", "max_deliveries": 1 })).await;
    broker.put("/v1/topics/a.keys", json!({ "compact_by_key": true })).await;
    let reply_address = [("x-attr-reply-to", "a.replies"), ("x-correlation-id", "1")];
    read(broker.post_raw("/v1/queues/a.q/messages", &reply_address, "job").await).await;
    broker.put(LIMIT, json!({ "bytes": 1 })).await;

    let keys = "/v1/topics/a.keys/messages";
    assert_eq!(broker.post_raw(keys, &[("x-key", "k")], "value").await.status(), 429);
    assert_eq!(broker.post_raw(keys, &[("x-key", "k")], "").await.status(), 201);

    let received = broker.receive("/v1/queues/a.q/receive", 1, 5.0).await;
    broker.settle("/v1/queues/a.q/nack", &received, json!({})).await;
    broker.until("/v1/queues/a.dead", |queue| queue["stats"]["messages"] == 1).await;
    broker.post("/v1/queues/a.dead/redrive", json!({})).await;
    let received = broker.receive("/v1/queues/a.q/receive", 1, 5.0).await;
    let reply = json!({ "ack_id": received[0]["ack_id"], "data": "done" });
    broker.post("/v1/queues/a.q/replies", reply).await;
    assert_eq!(broker.get("/v1/queues/a.replies").await["stats"]["messages"], 1);
    broker.stop().await;
}

#[tokio::test]
async fn concurrent_writes_to_one_broker_exceed_limit_by_at_most_one_request() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/a.t", json!({ "partitions": 4 })).await;
    broker.put(LIMIT, json!({ "bytes": 100_000 })).await;
    let body = kilobytes(10);
    let writes = (0..100).map(|_| post(&broker, "/v1/topics/a.t/messages", &body));
    let responses = join_all(writes).await;
    let accepted = responses.iter().filter(|response| response.status() == 201).count();
    assert!((1..=10).contains(&accepted), "{accepted}");
    assert_eq!(broker.get("/v1/topics/a.t").await["messages"], accepted);
    broker.stop().await;
}

#[tokio::test]
async fn writes_far_below_limit_share_one_measurement() {
    let broker = Broker::start_with_manual_clock().await;
    broker.put("/v1/topics/a.t", json!({})).await;
    broker.put(LIMIT, json!({ "bytes": 1 << 30 })).await;
    let measurements = "messaging_quartet_storage_limit_measurements_total";
    let before = metric(&broker, measurements).await;
    for _ in 0..50 {
        assert_eq!(post(&broker, "/v1/topics/a.t/messages", "x").await.status(), 201);
    }
    assert_eq!(metric(&broker, measurements).await, before + 1.0, "only the scrape measures");
    broker.stop().await;
}

#[test]
fn limit_counts_partitions_of_other_brokers_and_outlasts_their_failure() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/a.t", json!({ "partitions": 3, "replicas": 1 })).await;
        cluster.put(1, LIMIT, json!({ "bytes": 60_000 })).await;
        let path = "/v1/topics/a.t/messages";
        for node in 0..3 {
            cluster.until(node, LIMIT, |limit| limit["used_bytes"] == 0).await;
        }
        // Each of the three partitions gets two messages.
        for _ in 0..6 {
            assert_eq!(cluster.send(0, path, &kilobytes(10)).await.status(), 201);
        }
        for node in 0..3 {
            assert_eq!(
                cluster.send(node, path, &kilobytes(1)).await.status(),
                429,
                "broker {node}"
            );
        }

        let used_bytes = cluster.get(0, LIMIT).await["used_bytes"].take();
        cluster.nodes[2].kill().await;
        assert_eq!(cluster.get(0, LIMIT).await["used_bytes"], used_bytes);
        assert_eq!(cluster.send(0, path, &kilobytes(1)).await.status(), 429);
        cluster.nodes[2].start().await;

        cluster.until(1, "/v1/topics/a.t", |topic| topic["messages"] == 6).await;
        cluster.post(1, "/v1/topics/a.t/purge", json!({ "before": "latest" })).await;
        cluster.until(0, LIMIT, |limit| limit["used_bytes"] == 0).await;
        assert_eq!(cluster.send(0, path, &kilobytes(1)).await.status(), 201);
        cluster.stop().await;
    });
}

#[tokio::test]
async fn administrator_of_prefix_reads_its_limit_and_cannot_change_it() {
    let tokens = [
        token_entry("admin", "roles = ['admin']"),
        token_entry("tenant", "roles = ['admin']\nprefixes = ['a.']"),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), tokens.concat()).unwrap();
    let mut config = Config::default();
    config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    let broker = Broker::start_with(config).await;
    let request = |token, method, path| broker.request(method, path).bearer_auth(token);
    let settings = json!({ "bytes": 5 });

    read(request("admin", Method::PUT, LIMIT).json(&settings).send_once().await.unwrap()).await;
    assert_eq!(
        read(request("tenant", Method::GET, LIMIT).send_once().await.unwrap()).await["bytes"],
        5
    );
    for forbidden in [
        request("tenant", Method::PUT, LIMIT).json(&settings),
        request("tenant", Method::DELETE, LIMIT),
        request("tenant", Method::GET, "/v1/storage-limits"),
        request("tenant", Method::GET, "/v1/storage-limits/b."),
    ] {
        problem(forbidden.send_once().await.unwrap(), 403).await;
    }
    let resource = json!({ "kind": "storage-limit", "name": "a.", "settings": settings });
    let plan =
        request("tenant", Method::POST, "/v1/plan").json(&json!({ "resources": [resource] }));
    let plan = read(plan.send_once().await.unwrap()).await;
    assert_eq!(plan["results"][0]["error"]["code"], "forbidden");
    broker.stop().await;
}

#[tokio::test]
async fn prefix_is_normalized_and_invalid_input_is_rejected() {
    let broker = Broker::start().await;
    for prefix in ["a.*", "a.", "docs/", "docs%2F"] {
        let view = broker.put(&format!("/v1/storage-limits/{prefix}"), json!({ "bytes": 9 })).await;
        // The response is a valid body of the same request.
        broker.put(&format!("/v1/storage-limits/{prefix}"), view).await;
    }
    for (prefix, settings) in [
        ("a.", json!({ "bytes": 0 })),
        ("a.", json!({ "bytes": -1 })),
        ("a.", json!({ "bytes": 1, "messages": 1 })),
        ("a.", json!({})),
        ("a.*.b", json!({ "bytes": 1 })),
        ("a%0Ab", json!({ "bytes": 1 })),
        ("%2Fdocs", json!({ "bytes": 1 })),
        (&"a".repeat(257), json!({ "bytes": 1 })),
    ] {
        let request = broker.request(Method::PUT, &format!("/v1/storage-limits/{prefix}"));
        problem(request.json(&settings).send_once().await.unwrap(), 400).await;
    }
    for method in [Method::GET, Method::DELETE] {
        problem(broker.request(method, "/v1/storage-limits/a").send_once().await.unwrap(), 404)
            .await;
    }
    for path in ["/streams/docs/1", "/streams/other"] {
        read(broker.request(Method::PUT, path).body("12345").send_once().await.unwrap()).await;
    }
    let list = broker.get("/v1/storage-limits").await;
    let expected = json!([
        { "prefix": "a.", "bytes": 9, "used_bytes": 0 },
        { "prefix": "docs/", "bytes": 9, "used_bytes": 5 },
    ]);
    assert_eq!(list["storage_limits"], expected);
    assert_eq!(list["unlimited_stream_bytes"], 5);
    broker.stop().await;
}
