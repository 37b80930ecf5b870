//! The REST resources on one broker.

use reqwest::Method;
use serde_json::{Value, json};

use super::{payloads, to, to_queue};
use crate::server::{Broker, problem, read};

async fn start_with_queues(queues: &[&str]) -> Broker {
    let broker = Broker::start().await;
    for queue in queues {
        broker.put(&format!("/v1/queues/{queue}"), json!({})).await;
    }
    broker
}

async fn status(broker: &Broker, method: Method, path: &str, body: Value) -> u16 {
    broker.request(method, path).json(&body).send().await.unwrap().status().as_u16()
}

async fn publish(broker: &Broker, path: &str, headers: &[(&str, &str)], body: &str) -> Value {
    read(broker.post_raw(path, headers, body).await).await
}

#[tokio::test]
async fn exchange_is_created_replaced_and_deleted() {
    let broker = start_with_queues(&["q"]).await;
    let path = "/v1/exchanges/My%20Company%3AOrder%2Fv1";
    let topic = json!({ "type": "topic", "arguments": { "a": [1] } });
    let dry_run = format!("{path}?dry_run=true");
    assert_eq!(status(&broker, Method::PUT, &dry_run, topic.clone()).await, 201);
    broker.until_status(Method::GET, path, 404).await;
    assert_eq!(status(&broker, Method::PUT, path, topic).await, 201);
    assert_eq!(status(&broker, Method::PUT, path, json!({ "type": "fanout" })).await, 409);
    let binding = broker.post(&format!("{path}/bindings"), to_queue("q", "#")).await;

    let mut edited = broker.get(path).await;
    assert_eq!(edited["name"], "My Company:Order/v1");
    assert_eq!((&edited["bindings"], &edited["arguments"]), (&json!(1), &json!({ "a": [1] })));
    edited["internal"] = json!(true);
    assert_eq!(broker.put(path, edited.clone()).await, edited);
    problem(broker.post_raw(&format!("{path}/messages"), &[], "m").await, 409).await;

    let broker = broker.restart().await;
    assert_eq!(broker.get("/v1/queues/q/bindings").await["bindings"], json!([binding]));
    assert_eq!(
        status(&broker, Method::DELETE, &format!("{path}?if_unused=true"), json!({})).await,
        409
    );
    assert_eq!(status(&broker, Method::DELETE, path, json!({})).await, 204);
    assert_eq!(status(&broker, Method::DELETE, path, json!({})).await, 404);
    assert_eq!(broker.get("/v1/bindings").await["bindings"], json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn invalid_exchanges_and_bindings_are_rejected() {
    let broker = start_with_queues(&["q", "quartet.rpc"]).await;
    let deep = (0..20).fold(json!(1), |inner, _| json!([inner]));
    for (name, body) in [
        ("x", json!({ "type": "x-delayed-message" })),
        ("x", json!({ "arguments": { "alternate-exchange": "y" } })),
        ("x", json!({ "arguments": { "a": deep } })),
        ("x", json!({ "arguments": { "a": "x".repeat(20_000) } })),
        ("x", json!({ "alternate_exchange": "" })),
        ("x", json!({ "unknown": 1 })),
        ("amq.mine", json!({})),
        ("amq.direct", json!({ "internal": true })),
    ] {
        let path = format!("/v1/exchanges/{name}");
        assert_eq!(status(&broker, Method::PUT, &path, body.clone()).await, 400, "{name} {body}");
    }
    for (exchange, body, expected) in [
        ("missing", to("queue", "q"), 404),
        ("amq.direct", to("queue", "missing"), 404),
        ("amq.direct", to("topic", "missing"), 404),
        ("amq.direct", to("exchange", "missing"), 404),
        ("amq.direct", to("stream", "q"), 400),
        ("amq.direct", to("queue", "quartet.rpc"), 400),
        ("amq.direct", to_queue("q", &"k".repeat(256)), 400),
        ("amq.match", json!({ "destination": "q", "arguments": { "x-match": "most" } }), 400),
    ] {
        let path = format!("/v1/exchanges/{exchange}/bindings");
        assert_eq!(status(&broker, Method::POST, &path, body.clone()).await, expected, "{body}");
    }
    assert_eq!(broker.get("/v1/exchanges").await["exchanges"].as_array().unwrap().len(), 5);
    assert_eq!(broker.get("/v1/bindings").await["bindings"], json!([]));
    broker.stop().await;
}

#[tokio::test]
async fn bindings_are_paged_and_removed_with_their_id_or_queue() {
    let broker = start_with_queues(&["a", "b"]).await;
    broker.put("/v1/exchanges/x", json!({ "auto_delete": true })).await;
    let path = "/v1/exchanges/x/bindings";
    for (queue, key, expected) in
        [("b", "1", 201), ("a", "2", 201), ("a", "1", 201), ("a", "1", 200)]
    {
        assert_eq!(status(&broker, Method::POST, path, to_queue(queue, key)).await, expected);
    }
    let first = broker.get(&format!("{path}?limit=2")).await;
    assert_eq!(first["bindings"], broker.get("/v1/queues/a/bindings").await["bindings"]);
    let second = broker.get(&format!("{path}?cursor={}", first["cursor"].as_str().unwrap())).await;
    let [last] = &second["bindings"].as_array().unwrap()[..] else { panic!("{second}") };

    let by_id = format!("{path}/{}", last["id"].as_str().unwrap());
    assert_eq!(broker.get(&by_id).await["destination"], "b");
    assert_eq!(status(&broker, Method::DELETE, &by_id, json!({})).await, 204);
    assert_eq!(status(&broker, Method::DELETE, &by_id, json!({})).await, 404);
    assert_eq!(status(&broker, Method::DELETE, "/v1/queues/a", json!({})).await, 204);
    assert_eq!(status(&broker, Method::GET, "/v1/exchanges/x", json!({})).await, 404);
    broker.stop().await;
}

#[tokio::test]
async fn publish_stores_one_copy_per_destination_and_clamps_priority() {
    let broker = start_with_queues(&["orders", "pdf", "rest"]).await;
    broker.put("/v1/topics/audit", json!({})).await;
    broker
        .put("/v1/exchanges/x", json!({ "type": "topic", "alternate_exchange": "amq.match" }))
        .await;
    let bind = async |exchange: &str, binding| {
        broker.post(&format!("/v1/exchanges/{exchange}/bindings"), binding).await
    };
    bind("x", to_queue("orders", "order.*")).await;
    bind("x", to_queue("orders", "#.new")).await;
    bind(
        "x",
        json!({ "destination_type": "topic", "destination": "audit", "routing_key": "order.#" }),
    )
    .await;
    bind("amq.match", json!({ "destination": "pdf", "arguments": { "format": "pdf" } })).await;

    let path = "/v1/exchanges/x/messages?routing_key=order.new";
    let expected =
        json!({ "count": 1, "unroutable": 0, "queues": ["orders"], "topics": ["audit"] });
    assert_eq!(publish(&broker, &format!("{path}&dry_run=true"), &[], "dry").await, expected);
    assert_eq!(publish(&broker, path, &[("x-priority", "200")], "new").await, expected);
    assert_eq!(payloads(&broker.get("/v1/queues/orders/peek").await), ["new"]);
    let audit = broker.get("/v1/topics/audit/messages?from=earliest").await;
    assert_eq!(
        (payloads(&audit), &audit["messages"][0]["key"]),
        (vec!["new"], &json!("order.new"))
    );

    let path = "/v1/exchanges/x/messages?routing_key=other";
    let ndjson = [("content-type", "application/x-ndjson")];
    let lines = "{\"data\":\"doc\",\"attributes\":{\"format\":\"pdf\"}}\n{\"data\":\"lost\"}";
    problem(broker.post_raw(&format!("{path}&mandatory=true"), &ndjson, lines).await, 404).await;
    let expected = json!({ "count": 2, "unroutable": 1, "queues": ["pdf"], "topics": [] });
    assert_eq!(publish(&broker, path, &ndjson, lines).await, expected);
    assert_eq!(payloads(&broker.get("/v1/queues/pdf/peek").await), ["doc"]);
    problem(broker.post_raw("/v1/exchanges/missing/messages", &[], "m").await, 404).await;
    broker.stop().await;
}

#[tokio::test]
async fn retry_of_partly_stored_publish_adds_only_missing_copies() {
    let broker = start_with_queues(&["large"]).await;
    broker.put("/v1/queues/small", json!({ "capacity": { "messages": 1 } })).await;
    broker.send("small", &["blocker"]).await;
    for queue in ["large", "small"] {
        broker.post("/v1/exchanges/amq.fanout/bindings", to("queue", queue)).await;
    }
    let path = "/v1/exchanges/amq.fanout/messages";
    let key = [("idempotency-key", "k")];
    let partial = problem(broker.post_raw(path, &key, "m").await, 504).await;
    assert!(partial["detail"].as_str().unwrap().contains("queue `small` is full"), "{partial}");
    broker.post("/v1/queues/small/purge", json!({})).await;
    publish(&broker, path, &key, "m").await;
    for queue in ["large", "small"] {
        assert_eq!(payloads(&broker.get(&format!("/v1/queues/{queue}/peek")).await), ["m"]);
    }
    problem(broker.post_raw(path, &key, "other").await, 422).await;
    broker.stop().await;
}
