//! Webhooks: the requests that an endpoint receives, and the effect of its responses.

use reqwest::Method;
use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::requests::SendRequest as _;
use crate::server::{Broker, data, problem};
use crate::webhook_receiver::{Action, Endpoint, OK};

pub(crate) const SUBSCRIPTION: &str = "/v1/topics/t/subscriptions/s";
const SECRET: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLaSw";

/// Starts a broker that pushes topic `t` to `endpoint`, with extra subscription or webhook
/// `settings`.
pub(crate) async fn start_with_webhook(endpoint: &Endpoint, settings: Value) -> Broker {
    let broker = Broker::start().await;
    broker.put("/v1/queues/dead", json!({})).await;
    broker.put("/v1/topics/t", json!({})).await;
    let mut spec = json!({ "push": { "url": endpoint.url, "secret": SECRET } });
    for (name, value) in settings.as_object().unwrap() {
        match name.as_str() {
            "format" | "timeout_seconds" | "max_in_flight" => spec["push"][name] = value.clone(),
            _ => spec[name] = value.clone(),
        }
    }
    broker.put(SUBSCRIPTION, spec).await;
    broker
}

pub(crate) async fn publish(broker: &Broker, headers: &[(&str, &str)], body: &str) {
    let response = broker.post_raw("/v1/topics/t/messages", headers, body).await;
    assert_eq!(response.status(), 201);
}

async fn until_done(broker: &Broker, acked: u64) {
    broker
        .until(SUBSCRIPTION, |view| view["stats"]["acked"] == acked && view["stats"]["lag"] == 0)
        .await;
}

#[tokio::test]
async fn webhook_request_is_signed_and_carries_original_message() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = start_with_webhook(&endpoint, json!({})).await;
    let headers = [("x-attr-kind", "a"), ("x-key", "k"), ("content-type", "application/json")];
    publish(&broker, &headers, r#"{"a": 1.0}"#).await;
    let call = endpoint.calls(1).await.remove(0);
    assert_eq!(call.text(), r#"{"a": 1.0}"#);
    assert!(call.is_signed(SECRET), "{call:?}");
    let header = |name| call.header(name);
    assert_eq!((header("content-type"), header("x-attr-kind")), ("application/json", "a"));
    assert_eq!((header("x-key"), header("x-offset"), header("x-topic")), ("k", "0", "t"));
    assert_eq!(header("traceparent").len(), 55);
    assert!(!header("webhook-id").contains('.'));
    until_done(&broker, 1).await;
    broker.stop().await;
}

#[tokio::test]
async fn generated_secret_is_shown_once_and_can_be_rotated() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    let spec = json!({ "push": { "url": endpoint.url } });
    let first = broker.put(SUBSCRIPTION, spec.clone()).await["config"]["push"]["secret"].clone();
    let first = first.as_str().unwrap();
    assert!(broker.put(SUBSCRIPTION, spec).await["config"]["push"]["secret"].is_null());
    assert!(broker.get(SUBSCRIPTION).await["config"]["push"]["secret"].is_null());
    publish(&broker, &[], "x").await;
    assert!(endpoint.calls(1).await[0].is_signed(first));
    until_done(&broker, 1).await;
    let second =
        broker.post(&format!("{SUBSCRIPTION}/rotate-secret"), json!({})).await["secret"].clone();
    let tested = broker.post(&format!("{SUBSCRIPTION}/test"), json!({})).await;
    assert_eq!((&tested["delivered"], &tested["status"]), (&json!(true), &json!(204)));
    let call = endpoint.calls(2).await.remove(1);
    assert!(call.is_signed(first) && call.is_signed(second.as_str().unwrap()), "{call:?}");
    broker.stop().await;
}

#[tokio::test]
async fn test_call_is_event_in_cloudevents_formats() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for format in ["cloudevents-binary", "cloudevents-structured"] {
        broker
            .put(SUBSCRIPTION, json!({ "push": { "url": endpoint.url, "format": format } }))
            .await;
        broker.post(&format!("{SUBSCRIPTION}/test"), json!({})).await;
    }
    let [binary, structured] = &endpoint.calls(2).await[..] else { panic!("two calls") };
    let attributes =
        ["ce-specversion", "ce-type", "ce-source", "ce-id"].map(|name| binary.header(name));
    assert_eq!(attributes, ["1.0", "quartet.test", "/v1/topics/t", binary.header("webhook-id")]);
    let event: Value = serde_json::from_slice(&structured.body).unwrap();
    assert_eq!((&event["specversion"], &event["type"]), (&json!("1.0"), &json!("quartet.test")));
    broker.stop().await;
}

#[tokio::test]
async fn failed_delivery_is_retried_with_same_id_then_dead_lettered() {
    let failure_response = Action::Respond("500 Internal Server Error\r\n");
    let script = [
        failure_response.clone(),
        Action::HangUp,
        Action::Respond("302 Found\r\nlocation: /other\r\n"),
    ];
    let endpoint = Endpoint::start(&script, OK).await;
    let broker =
        start_with_webhook(&endpoint, json!({ "max_deliveries": 3, "dead_letter": "dead" })).await;
    publish(&broker, &[], "x").await;
    let dead = broker.receive("/v1/queues/dead/receive", 1, 30.0).await;
    assert_eq!(data(&dead), ["x"]);
    let failure = dead[0]["dead_letter"]["failure"].as_str().unwrap();
    assert!(failure.contains("302"), "{failure}");
    let calls = endpoint.calls(3).await;
    assert!(calls.iter().all(|call| call.header("webhook-id") == calls[0].header("webhook-id")));
    assert_eq!(calls[2].header("x-delivery"), "3");
    publish(&broker, &[], "y").await;
    assert_eq!(endpoint.calls(4).await[3].text(), "y");
    broker.stop().await;
}

#[tokio::test]
async fn endpoint_outage_opens_breaker_and_dead_letters_nothing() {
    let endpoint = Endpoint::start(&[], Action::Respond("503 Service Unavailable\r\n")).await;
    let settings = json!({ "max_deliveries": 2, "dead_letter": "dead" });
    let broker = start_with_webhook(&endpoint, settings).await;
    let lines = "{\"data\":1}\n".repeat(50);
    publish(&broker, &[("content-type", "application/x-ndjson")], &lines).await;
    broker.until(SUBSCRIPTION, |view| view["paused"][0]["cause"] == "circuit-open").await;
    endpoint.switch_to(OK);
    until_done(&broker, 50).await;
    assert_eq!(broker.get(SUBSCRIPTION).await["stats"]["dead_lettered"], 0);
    broker.stop().await;
}

#[tokio::test]
async fn slow_endpoint_times_out_and_is_retried() {
    let endpoint = Endpoint::start(&[Action::Hang], OK).await;
    let broker = start_with_webhook(&endpoint, json!({ "timeout_seconds": 0.2 })).await;
    publish(&broker, &[], "x").await;
    let calls = endpoint.calls(2).await;
    assert_eq!(calls[0].header("webhook-id"), calls[1].header("webhook-id"));
    until_done(&broker, 1).await;
    broker.stop().await;
}

/// Without a retry policy the broker still backs off. Immediate retries would loop as fast as the
/// endpoint responds.
#[tokio::test]
async fn rejecting_endpoint_gets_backoff_and_failure_is_reported() {
    let endpoint = Endpoint::start(&[], Action::Respond("400 Bad Request\r\n")).await;
    let broker = start_with_webhook(&endpoint, json!({})).await;
    let start = tokio::time::Instant::now();
    for n in 0..20 {
        publish(&broker, &[], &n.to_string()).await;
    }
    let mut calls = endpoint.calls(20).await;
    while calls.iter().all(|call| call.header("x-delivery") != "3") {
        calls = endpoint.calls(calls.len() + 1).await;
    }
    // The minimum jittered delays: half of 1 s plus half of 2 s.
    assert!(start.elapsed().as_millis() >= 1_500, "{:?}", start.elapsed());
    let view =
        broker.until(SUBSCRIPTION, |view| view["push_failing"]["next_try"].is_string()).await;
    let stats = &view["stats"];
    let failing = &view["push_failing"];
    assert_eq!((&stats["lag"], &stats["dead_lettered"]), (&json!(20), &json!(0)), "{view}");
    assert_eq!(failing["reason"], "the endpoint returned 400");
    assert!(failing["since"].as_str().unwrap() < failing["next_try"].as_str().unwrap(), "{view}");
    endpoint.switch_to(OK);
    until_done(&broker, 20).await;
    broker.until(SUBSCRIPTION, |view| view["push_failing"].is_null()).await;
    broker.stop().await;
}

#[tokio::test]
async fn rejected_message_is_dead_lettered_after_max_deliveries() {
    let endpoint = Endpoint::start(&[], Action::Respond("404 Not Found\r\n")).await;
    let retry = json!({ "initial_ms": 10, "max_ms": 20 });
    let settings = json!({ "max_deliveries": 2, "dead_letter": "dead", "retry": retry });
    let broker = start_with_webhook(&endpoint, settings).await;
    for n in 0..30 {
        publish(&broker, &[], &n.to_string()).await;
    }
    let is_done = |view: &Value| view["stats"]["dead_lettered"] == 30 && view["stats"]["lag"] == 0;
    broker.until(SUBSCRIPTION, is_done).await;
    assert_eq!(broker.receive("/v1/queues/dead/receive", 100, 0.0).await.len(), 30);
    assert_eq!(endpoint.count(), 60);
    let failing = broker.get(SUBSCRIPTION).await["push_failing"].clone();
    assert_eq!(failing["reason"], "the endpoint returned 404");
    assert!(failing["next_try"].is_null(), "no retry is pending: {failing}");
    broker.stop().await;
}

#[tokio::test]
async fn webhook_is_paused_after_configured_failure_period() {
    let endpoint = Endpoint::start(&[], Action::Respond("400 Bad Request\r\n")).await;
    let mut config = broker::Config::default();
    config.broker.webhooks.pause_after_seconds = 1;
    let broker = Broker::start_with(config).await;
    broker.put("/v1/topics/t", json!({})).await;
    broker.put(SUBSCRIPTION, json!({ "push": { "url": endpoint.url } })).await;
    publish(&broker, &[], "x").await;
    let is_paused = |view: &Value| !view["push_paused"].is_null() && view["push_failing"].is_null();
    let view = broker.until(SUBSCRIPTION, is_paused).await;
    let reason = view["push_paused"]["reason"].as_str().unwrap();
    assert_eq!(
        reason,
        "every webhook request has failed for 1 s; last error: the endpoint returned 400"
    );
    assert_eq!(view["stats"]["lag"], 1);
    endpoint.switch_to(OK);
    broker.post(&format!("{SUBSCRIPTION}/resume"), json!({})).await;
    until_done(&broker, 1).await;
    broker.stop().await;
}

#[tokio::test]
async fn status_410_pauses_webhook_until_resumed() {
    let endpoint = Endpoint::start(&[Action::Respond("410 Gone\r\n")], OK).await;
    let broker = start_with_webhook(&endpoint, json!({})).await;
    publish(&broker, &[], "x").await;
    broker.until(SUBSCRIPTION, |view| !view["push_paused"].is_null()).await;
    let view = broker.get(SUBSCRIPTION).await;
    assert!(view["push_paused"]["reason"].as_str().unwrap().contains("410"), "{view}");
    let pause = &view["paused"][0];
    assert_eq!((&pause["cause"], &pause["until"]), (&json!("webhook-paused"), &Value::Null));
    assert_eq!(pause["reason"], view["push_paused"]["reason"]);
    assert_eq!(view["stats"]["lag"], 1);
    publish(&broker, &[], "y").await;
    assert_eq!(endpoint.count(), 1);
    let resumed = broker.post(&format!("{SUBSCRIPTION}/resume"), json!({})).await;
    assert!(resumed["push_paused"].is_null(), "{resumed}");
    until_done(&broker, 2).await;
    broker.stop().await;
}

#[tokio::test]
async fn ordered_key_is_pushed_sequentially() {
    let failure_response = Action::Respond("500 Internal Server Error\r\n");
    let endpoint = Endpoint::start(&[failure_response], OK).await;
    let broker = start_with_webhook(&endpoint, json!({ "ordered_by_key": true })).await;
    for n in 0..10 {
        publish(&broker, &[("x-key", "k")], &n.to_string()).await;
    }
    let calls = endpoint.calls(11).await;
    let texts: Vec<_> = calls.iter().map(|call| call.text()).collect();
    assert_eq!(texts, ["0", "0", "1", "2", "3", "4", "5", "6", "7", "8", "9"]);
    broker.stop().await;
}

#[tokio::test]
async fn message_is_pushed_as_cloudevent() {
    let endpoint = Endpoint::start(&[], OK).await;
    let broker = start_with_webhook(&endpoint, json!({ "format": "cloudevents-structured" })).await;
    publish(&broker, &[("content-type", "text/plain")], "hello").await;
    let call = endpoint.calls(1).await.remove(0);
    assert_eq!(call.header("content-type"), "application/cloudevents+json");
    let event: Value = serde_json::from_slice(&call.body).unwrap();
    assert_eq!((&event["data"], &event["specversion"]), (&json!("hello"), &json!("1.0")));
    assert_eq!(event["source"], "/v1/topics/t");
    until_done(&broker, 1).await;
    let binary = json!({ "push": { "url": endpoint.url, "format": "cloudevents-binary" } });
    broker.put(SUBSCRIPTION, binary).await;
    publish(&broker, &[("content-type", "text/plain")], "again").await;
    let call = endpoint.calls(2).await.remove(1);
    assert_eq!((call.text(), call.header("content-type")), ("again", "text/plain"));
    assert_eq!((call.header("ce-specversion"), call.header("ce-type")), ("1.0", "quartet.message"));
    assert!(call.is_signed(SECRET), "an update without a secret keeps the old one");
    broker.stop().await;
}

#[tokio::test]
async fn invalid_webhook_settings_are_rejected() {
    let broker = Broker::start().await;
    broker.put("/v1/topics/t", json!({})).await;
    for push in [
        json!({}),
        json!({ "url": "nonsense" }),
        json!({ "url": "ftp://example.com/" }),
        json!({ "url": "http://10.1.2.3/" }),
        json!({ "url": "http://192.0.2.1/" }),
        json!({ "url": "http://[fd00::1]/" }),
        json!({ "url": "http://user:word@example.com/" }),
        json!({ "url": "http://example.com/", "secret": "whsec_AAAA" }),
        json!({ "url": "http://example.com/", "max_in_flight": 0 }),
        json!({ "url": "http://example.com/", "timeout_seconds": 1000 }),
    ] {
        let request = broker.request(Method::PUT, SUBSCRIPTION).json(&json!({ "push": push }));
        problem(request.send_once().await.unwrap(), 400).await;
    }
    broker.put(SUBSCRIPTION, json!({})).await;
    for action in ["resume", "test", "rotate-secret"] {
        let request = broker.request(Method::POST, &format!("{SUBSCRIPTION}/{action}"));
        assert_eq!(problem(request.send_once().await.unwrap(), 409).await["code"], "conflict");
    }
    broker.stop().await;
}

#[test]
fn leader_failure_during_push_redelivers_with_same_id() {
    simulator::test(async |world| {
        let endpoint = Endpoint::start(&[Action::Hang], OK).await;
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/topics/t", json!({})).await;
        let push = json!({ "url": endpoint.url, "timeout_seconds": 2 });
        cluster.put(0, SUBSCRIPTION, json!({ "push": push })).await;
        cluster.send(1, "/v1/topics/t/messages", "x").await;
        let _ = endpoint.calls(1).await;
        let leader = cluster.leader_of_topic(0, "t").await;
        cluster.nodes[leader].kill().await;
        let calls = endpoint.calls(2).await;
        assert_eq!(calls[0].header("webhook-id"), calls[1].header("webhook-id"));
        assert_eq!(calls[1].text(), "x");
        let other = (leader + 1) % 3;
        cluster
            .until(other, SUBSCRIPTION, |view| {
                view["stats"]["acked"] == 1 && view["stats"]["lag"] == 0
            })
            .await;
        cluster.stop().await;
    });
}
