//! Poison messages and webhook ids.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use reqwest::Method;
use serde_json::{Value, json};

use crate::server::data;
use crate::webhook_receiver::{Action, Endpoint, OK};
use crate::webhooks::{SUBSCRIPTION, publish, start_with_webhook};

const BAD_GATEWAY: Action = Action::Respond("502 Bad Gateway\r\n");

fn settings(max_deliveries: u32) -> Value {
    json!({ "max_deliveries": max_deliveries, "dead_letter": "dead", "retry": { "delays_ms": [10] } })
}

#[tokio::test]
async fn only_message_that_always_fails_is_dead_lettered_after_max_deliveries() {
    let script = [
        BAD_GATEWAY,
        Action::Respond("503 Service Unavailable\r\n"),
        Action::Respond("504 Gateway Timeout\r\n"),
        Action::Respond("429 Too Many Requests\r\nretry-after: 0\r\n"),
        Action::HangUp,
    ];
    let endpoint = Endpoint::start(&script, BAD_GATEWAY).await;
    // More failures than it takes to open the circuit breaker.
    let broker = start_with_webhook(&endpoint, settings(8)).await;
    publish(&broker, &[], "poison").await;
    let dead = broker.receive("/v1/queues/dead/receive", 1, 30.0).await;
    assert_eq!(data(&dead), ["poison"]);
    assert_eq!(dead[0]["dead_letter"]["failure"], "the endpoint returned 502");
    assert_eq!(endpoint.count(), 8);
    broker.stop().await;
}

#[tokio::test]
async fn poison_message_does_not_block_later_messages() {
    let run = async |ordered: bool| {
        let endpoint = Endpoint::start(&[], Action::OnPoison(&BAD_GATEWAY)).await;
        let mut settings = settings(3);
        settings["ordered_by_key"] = json!(ordered);
        settings["max_in_flight"] = json!(1);
        let broker = start_with_webhook(&endpoint, settings).await;
        let lines = ["poison", "a", "b"].map(|data| {
            json!({ "data": data, "content_type": "text/plain", "key": "k" }).to_string()
        });
        publish(&broker, &[("content-type", "application/x-ndjson")], &lines.join("\n")).await;
        let is_done = |view: &Value| view["stats"]["acked"] == 2 && view["stats"]["lag"] == 0;
        broker.until(SUBSCRIPTION, is_done).await;
        assert_eq!(data(&broker.receive("/v1/queues/dead/receive", 9, 30.0).await), ["poison"]);
        broker.stop().await;
    };
    join_all([run(false), run(true)]).await;
}

#[tokio::test]
async fn oldest_failing_message_is_not_used_as_probe() {
    let endpoint = Endpoint::start(&[], BAD_GATEWAY).await;
    let mut settings = settings(9);
    // Message 0 is due again before the breaker allows a probe.
    settings["retry"] = json!({ "delays_ms": [400] });
    settings["max_in_flight"] = json!(1);
    let broker = start_with_webhook(&endpoint, settings).await;
    let lines: Vec<_> = (0..9).map(|data| json!({ "data": data }).to_string()).collect();
    publish(&broker, &[("content-type", "application/x-ndjson")], &lines.join("\n")).await;
    // The fifth distinct message opens the breaker, so the next request is the probe.
    let mut calls = endpoint.calls(6).await;
    while calls[..calls.len() - 1].iter().all(|call| call.text() != "4") {
        calls = endpoint.calls(calls.len() + 1).await;
    }
    let fifth = calls.iter().position(|call| call.text() == "4").unwrap();
    assert_ne!(calls[fifth + 1].text(), "0");
    broker.stop().await;
}

#[tokio::test]
async fn webhook_id_differs_between_clusters_and_recreated_objects() {
    let endpoint = Endpoint::start(&[], OK).await;
    let spec = json!({ "start": "earliest", "push": { "url": endpoint.url } });
    // The same trace context and body, so that only the message's identity differs.
    let trace = [("x-attr-traceparent", "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-00")];
    for cluster in 0..2 {
        let broker = start_with_webhook(&endpoint, json!({})).await;
        publish(&broker, &trace, "x").await;
        for (step, deleted) in [(1, SUBSCRIPTION), (2, "/v1/topics/t")] {
            endpoint.calls(3 * cluster + step).await;
            crate::server::read(broker.request(Method::DELETE, deleted).send().await.unwrap())
                .await;
            broker.put("/v1/topics/t", json!({})).await;
            broker.put(SUBSCRIPTION, spec.clone()).await;
        }
        publish(&broker, &trace, "x").await;
        endpoint.calls(3 * cluster + 3).await;
        broker.stop().await;
    }
    let calls = endpoint.calls(6).await;
    let ids: BTreeSet<_> = calls.iter().map(|call| call.header("webhook-id")).collect();
    assert_eq!(ids.len(), 6, "{ids:?}");
}
