//! `PATCH` of topics, subscriptions and queues.

use futures_util::future::join_all;
use reqwest::{Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, problem, read};
use crate::webhook_receiver::{Endpoint, OK};

const TOPIC: &str = "/v1/topics/orders";
const SUBSCRIPTION: &str = "/v1/topics/orders/subscriptions/billing";
const QUEUE: &str = "/v1/queues/jobs";

async fn send(request: RequestBuilder, patch: &Value) -> Response {
    let request = request.header("content-type", "application/merge-patch+json");
    request.body(patch.to_string()).send_once().await.unwrap()
}

async fn patch(broker: &Broker, path: &str, patch: Value) -> Response {
    send(broker.request(Method::PATCH, path), &patch).await
}

async fn sqs(broker: &Broker, action: &str, body: Value) -> Value {
    let request = broker.request(Method::POST, "/").body(body.to_string());
    read(request.header("x-amz-target", format!("AmazonSQS.{action}")).send_once().await.unwrap())
        .await
}

#[tokio::test]
async fn queue_patch_changes_only_named_fields() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    let spec = json!({ "fifo": true, "dead_letter": "dead", "ack_deadline_seconds": 7.5,
        "max_in_flight": 4, "capacity": { "messages": 10, "bytes": 5000 } });
    let mut expected = broker.put(QUEUE, spec).await["config"].take();

    let change = json!({ "capacity": { "messages": 20 }, "max_in_flight": null });
    let patched = read(patch(&broker, QUEUE, change).await).await;
    expected["capacity"]["messages"] = json!(20);
    expected.as_object_mut().unwrap().remove("max_in_flight");
    assert_eq!(patched["config"], expected);

    let reset = read(patch(&broker, QUEUE, json!({ "ack_deadline_seconds": null })).await).await;
    assert_eq!(reset["config"]["ack_deadline_seconds"], 30.0);
    assert_eq!(broker.put(QUEUE, json!({})).await["config"].get("fifo"), None, "PUT replaces");
    broker.stop().await;
}

#[tokio::test]
async fn queue_patch_keeps_sqs_attributes_and_tags() {
    let broker = Broker::start().await;
    let attributes = json!({ "VisibilityTimeout": "0", "ReceiveMessageWaitTimeSeconds": "7" });
    let create = json!({ "QueueName": "jobs", "Attributes": attributes, "tags": { "team": "a" } });
    sqs(&broker, "CreateQueue", create).await;
    let all = json!({ "QueueUrl": "jobs", "AttributeNames": ["All"] });
    let mut expected = sqs(&broker, "GetQueueAttributes", all.clone()).await;

    read(patch(&broker, QUEUE, json!({ "delay_ms": 2000 })).await).await;
    expected["Attributes"]["DelaySeconds"] = json!("2");
    assert_eq!(sqs(&broker, "GetQueueAttributes", all).await, expected);
    let tags = sqs(&broker, "ListQueueTags", json!({ "QueueUrl": "jobs" })).await;
    assert_eq!(tags["Tags"], json!({ "team": "a" }));
    broker.stop().await;
}

#[tokio::test]
async fn retry_patch_switches_between_both_forms() {
    let broker = Broker::start().await;
    broker.put(QUEUE, json!({ "retry": { "initial_ms": 100, "max_ms": 900 } })).await;
    for (retry, expected) in [
        (json!({ "initial_ms": 200 }), json!({ "initial_ms": 200, "max_ms": 900 })),
        (json!({ "delays_ms": [5] }), json!({ "initial_ms": 0, "max_ms": 0, "delays_ms": [5] })),
        (json!({ "initial_ms": 50 }), json!({ "initial_ms": 50, "max_ms": 3_600_000 })),
    ] {
        let patched = read(patch(&broker, QUEUE, json!({ "retry": retry })).await).await;
        assert_eq!(patched["config"]["retry"], expected);
    }
    let both = json!({ "retry": { "initial_ms": 1, "delays_ms": [5] } });
    assert_eq!(problem(patch(&broker, QUEUE, both).await, 400).await["code"], "invalid-request");
    broker.stop().await;
}

#[tokio::test]
async fn topic_patch_keeps_retention_and_partitions() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({ "partitions": 2, "retention": { "seconds": 60 } })).await;
    let patched =
        read(patch(&broker, TOPIC, json!({ "retention": { "bytes": 9000 } })).await).await;
    assert_eq!(patched["retention"], json!({ "seconds": 60, "bytes": 9000 }));
    assert_eq!(patched["partitions"], 2);

    let grown = read(patch(&broker, TOPIC, json!({ "partitions": 3 })).await).await;
    assert_eq!((&grown["partitions"], &grown["retention"]), (&json!(3), &patched["retention"]));
    for fixed in [json!({ "partitions": 1 }), json!({ "compact_by_key": true })] {
        let problem = problem(patch(&broker, TOPIC, fixed).await, 409).await;
        assert!(problem["detail"].as_str().unwrap().contains("`orders`"), "{problem}");
    }
    broker.stop().await;
}

#[tokio::test]
async fn subscription_patch_keeps_webhook_secret() {
    let broker = Broker::start().await;
    broker.put(TOPIC, json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "filter": { "kind": "a", "to": "b" } })).await;
    let endpoint = Endpoint::start(&[], OK).await;
    let url = &endpoint.url;
    let added = read(patch(&broker, SUBSCRIPTION, json!({ "push": { "url": url } })).await).await;
    let secret = added["config"]["push"]["secret"].as_str().unwrap();

    let change = json!({ "push": { "max_in_flight": 2 }, "filter": { "to": null } });
    let config = read(patch(&broker, SUBSCRIPTION, change).await).await["config"].take();
    let push = json!({ "url": url, "format": "raw", "max_in_flight": 2, "timeout_seconds": 20.0 });
    assert_eq!((&config["push"], &config["filter"]), (&push, &json!({ "kind": "a" })));
    read(broker.post_raw("/v1/topics/orders/messages", &[("x-attr-kind", "a")], "x").await).await;
    assert!(endpoint.calls(1).await[0].is_signed(secret));

    let removed = read(patch(&broker, SUBSCRIPTION, json!({ "push": null })).await).await;
    assert_eq!(removed["config"].get("push"), None);
    broker.stop().await;
}

#[tokio::test]
async fn patch_of_missing_resource_returns_404_and_creates_nothing() {
    let broker = Broker::start().await;
    for (path, code) in [(QUEUE, "queue-not-found"), (TOPIC, "topic-not-found")] {
        assert_eq!(problem(patch(&broker, path, json!({})).await, 404).await["code"], code);
        broker.until_status(Method::GET, path, 404).await;
    }
    broker.put(TOPIC, json!({})).await;
    let missing = problem(patch(&broker, SUBSCRIPTION, json!({})).await, 404).await;
    assert_eq!(missing["code"], "subscription-not-found");
    broker.stop().await;
}

#[tokio::test]
async fn invalid_patch_names_field_and_changes_nothing() {
    let broker = Broker::start().await;
    let before = broker.put(QUEUE, json!({ "fifo": true })).await["config"].take();
    for (change, field) in [
        (json!({ "fifo": false, "capasity": null }), "capasity"),
        (json!({ "capacity": { "messages": "many" } }), "capacity.messages"),
        (json!({ "ack_deadline_seconds": 0 }), "ack_deadline_seconds"),
    ] {
        let problem = problem(patch(&broker, QUEUE, change).await, 400).await;
        assert!(problem["detail"].as_str().unwrap().contains(field), "{problem}");
    }
    assert_eq!(broker.get(QUEUE).await["config"], before);
    broker.stop().await;
}

#[test]
fn concurrent_patches_through_different_brokers_all_take_effect() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        for path in [TOPIC, SUBSCRIPTION, QUEUE] {
            cluster.put(0, path, json!({})).await;
        }
        let filters = (0..12)
            .map(|number| (SUBSCRIPTION, json!({ "filter": { format!("a{number}"): "x" } })));
        let patches = filters.chain([
            (TOPIC, json!({ "retention": { "seconds": 60 } })),
            (TOPIC, json!({ "retention": { "bytes": 9000 } })),
            (TOPIC, json!({ "partitions": 2 })),
            (QUEUE, json!({ "fifo": true })),
            (QUEUE, json!({ "delay_ms": 5 })),
            (QUEUE, json!({ "max_priority": 3 })),
        ]);
        let requests = patches.enumerate().map(|(n, (path, patch))| {
            let request = cluster.request(n % 3, Method::PATCH, path);
            async move { read(send(request, &patch).await).await }
        });
        join_all(requests).await;

        // An empty patch is a linearizable read.
        let current = async |path| {
            read(send(cluster.request(1, Method::PATCH, path), &json!({})).await).await
        };
        assert_eq!(current(SUBSCRIPTION).await["config"]["filter"].as_object().unwrap().len(), 12);
        let topic = current(TOPIC).await;
        assert_eq!(topic["retention"], json!({ "seconds": 60, "bytes": 9000 }));
        assert_eq!(topic["partitions"], 2);
        let queue = current(QUEUE).await["config"].take();
        assert_eq!(
            json!([queue["fifo"], queue["delay_ms"], queue["max_priority"]]),
            json!([true, 5, 3])
        );
        cluster.stop().await;
    });
}

#[test]
fn patch_racing_with_delete_never_recreates_resource() {
    simulator::test(async |world| {
        let cluster = Cluster::start(&world).await;
        for round in 0..9 {
            for path in [TOPIC, SUBSCRIPTION, QUEUE] {
                cluster.put(round % 3, path, json!({})).await;
            }
            let deliveries = json!({ "max_deliveries": 3 });
            let retention = json!({ "retention": { "seconds": 60 } });
            for (path, patch) in
                [(QUEUE, &deliveries), (SUBSCRIPTION, &deliveries), (TOPIC, &retention)]
            {
                let patch_via = |node| send(cluster.request(node, Method::PATCH, path), patch);
                let delete = cluster.request(round % 3, Method::DELETE, path).send_once();
                let (_, deleted) = tokio::join!(join_all((0..3).map(patch_via)), delete);
                assert_eq!(deleted.unwrap().status(), 204);
                assert_eq!(patch_via(0).await.status(), 404, "{path} in round {round}");
            }
        }
        cluster.stop().await;
    });
}

#[tokio::test]
async fn put_without_body_only_creates() {
    let broker = Broker::start().await;
    let put = async |path: &str| broker.request(Method::PUT, path).send().await.unwrap();
    let resources = [
        ("/v1/queues/q", json!({ "fifo": true, "max_deliveries": 2 })),
        ("/v1/topics/t", json!({ "retention": { "seconds": 60 } })),
        ("/v1/topics/t/subscriptions/s", json!({ "filter": { "region": "eu" } })),
        ("/v1/exchanges/e", json!({ "alternate_exchange": "amq.fanout" })),
    ];
    for (path, patch) in resources {
        let (first, second) = tokio::join!(put(path), put(path));
        let mut statuses = [first.status().as_u16(), second.status().as_u16()];
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 201], "{path}");
        let defaults = first.headers()["etag"].clone();
        let patched = broker.request(Method::PATCH, path).json(&patch).send().await.unwrap();
        assert_ne!(patched.headers()["etag"], defaults, "{path}");
        for repeated in [put(&format!("{path}?dry_run=true")).await, put(path).await] {
            assert_eq!(repeated.status(), 200, "{path}");
            assert_eq!(repeated.headers()["etag"], patched.headers()["etag"], "{path}");
        }
        let reset = broker.request(Method::PUT, path).json(&json!({})).send().await.unwrap();
        assert_eq!(reset.headers()["etag"], defaults, "{path}");
    }
    // These resources have no default settings.
    for path in ["/v1/queues/q/capture", "/v1/storage-limits/q", "/v1/cluster/copy-limit"] {
        assert_eq!(put(path).await.status(), 400, "{path}");
    }
    broker.stop().await;
}
