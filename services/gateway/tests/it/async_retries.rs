//! An accepted asynchronous call is retried until it has a result, which may be an error.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use testkit::{FakeEtcd, eventually};

use crate::async_calls::Queues;
use crate::async_failover::{count, start_broker};
use crate::support::{Backend, Reply, gateway_with, http};

/// Starts a broker that redelivers a released call immediately.
async fn redelivering_broker(age_minutes: u32) -> Backend {
    let mut queues = Queues::default();
    queues.age_minutes = age_minutes;
    let queues = Mutex::new(queues);
    Backend::start(move |received| queues.lock().unwrap().respond(received)).await
}

/// Starts a service that responds with `failure` to its first `failures` requests for `/buy`.
async fn flaky_service(failures: usize, failure: fn() -> Reply) -> Backend {
    let requests = AtomicUsize::new(0);
    Backend::start(move |received| {
        let fails =
            received.request_line().contains("buy") && requests.fetch_add(1, Relaxed) < failures;
        if fails { failure() } else { Reply::ok("bought") }
    })
    .await
}

fn lost_response() -> Reply {
    Reply::ThenClose(Vec::new())
}

fn unavailable() -> Reply {
    Reply::status("503 Service Unavailable", "restarting")
}

/// Calls a method of `service`, and returns its stored result. `settings` change the method.
async fn result_of(broker: &Backend, service: &Backend, settings: Value) -> Value {
    let mut method = json!({ "service": "shop", "path": "/buy" });
    method.as_object_mut().unwrap().extend(settings.as_object().unwrap().clone());
    let etcd = FakeEtcd::start().await;
    etcd.put("quartet/methods/buy", &method.to_string());
    let gateway = gateway_with(&[broker], |config| {
        config.base.coordinator.endpoints = vec![etcd.url.clone()];
        let mut upstream = config.upstreams["broker"].clone();
        upstream.endpoints = vec![service.url.clone()];
        config.upstreams.insert(method["service"].as_str().unwrap().to_owned(), upstream);
    })
    .await;
    let submit = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let accepted = submit.json(&json!({ "method": "buy" })).send().await.unwrap();
    assert_eq!(accepted.status(), 202);
    eventually("the call is acked", async || count(broker, "/quartet.rpc/ack") > 0).await;
    let url = format!("{}{}", gateway.url, accepted.headers()["location"].to_str().unwrap());
    let result = http().get(url).send().await.unwrap().json().await.unwrap();
    gateway.stop().await;
    result
}

#[tokio::test]
async fn rejected_call_returns_to_queue_until_it_runs() {
    let broker = redelivering_broker(0).await;
    let shop = flaky_service(4, unavailable).await;
    assert_eq!(result_of(&broker, &shop, json!({ "idempotent": false })).await["data"], "bought");
    assert_eq!(count(&broker, "/quartet.rpc/nack"), 4);
}

#[tokio::test]
async fn call_that_waited_too_long_ends_in_stored_error_without_running() {
    let broker = redelivering_broker(61).await;
    let shop = Backend::always("bought").await;
    assert_eq!(result_of(&broker, &shop, json!({})).await["code"], "deadline-exceeded");
    assert_eq!(count(&shop, "/buy"), 0);
}

#[tokio::test]
async fn call_that_fails_until_it_expires_ends_in_stored_error_with_cause() {
    let broker = redelivering_broker(59).await;
    let busy = || {
        let response = "HTTP/1.1 429 X\r\nretry-after: 90\r\ncontent-length: 4\r\n\r\nbusy";
        Reply::Bytes(response.into())
    };
    let result = result_of(&broker, &flaky_service(usize::MAX, busy).await, json!({})).await;
    let error = result["error"].as_str().unwrap();
    assert!(error.contains("within 1 hour") && error.contains("busy"), "{result}");
}

#[tokio::test]
async fn call_with_lost_responses_runs_again_only_as_often_as_its_method_allows() {
    let put_key = json!({ "service": "replica", "path": "/v1/kv/buy", "http_method": "PUT" });
    let live = json!({ "service": "replica", "path": "/v1/live/publish/buy", "idempotent": true });
    for (settings, losses, code, executions) in [
        (json!({}), 2, None, 3),
        (json!({}), 3, Some("indeterminate"), 3),
        (json!({ "idempotent": false }), 1, Some("indeterminate"), 1),
        (put_key, 4, None, 5),
        (live, 1, Some("indeterminate"), 1),
    ] {
        let broker = start_broker(|_| None).await;
        let service = flaky_service(losses, lost_response).await;
        let result = result_of(&broker, &service, settings.clone()).await;
        assert_eq!(result["code"].as_str(), code, "{settings}: {result}");
        assert_eq!(count(&service, "buy"), executions, "{settings}");
    }
}

#[tokio::test]
async fn call_that_times_out_is_not_executed_again() {
    let broker = start_broker(|_| None).await;
    let shop = flaky_service(1, || Reply::Hang(Arc::default())).await;
    assert_eq!(result_of(&broker, &shop, json!({})).await["code"], "indeterminate");
    assert_eq!(count(&shop, "/buy"), 1);
}

#[tokio::test]
async fn result_waits_for_capacity_of_its_queue_without_second_execution() {
    let sends = AtomicUsize::new(0);
    let broker = start_broker(move |line| {
        let is_full = line.contains(".results/messages") && sends.fetch_add(1, Relaxed) < 12;
        is_full.then(|| Reply::status("429 Too Many Requests", r#"{"code":"queue-full"}"#))
    })
    .await;
    let shop = Backend::always("bought").await;
    assert_eq!(result_of(&broker, &shop, json!({})).await["data"], "bought");
    assert_eq!(count(&shop, "/buy"), 1);
}

#[tokio::test]
async fn result_too_large_for_callback_is_announced_by_error() {
    let queues = Mutex::new(Queues::default());
    let broker = Backend::start(move |received| {
        if received.request_line().contains(".callbacks/messages") && received.body.len() > 1_000 {
            return Reply::status("413 Content Too Large", r#"{"code":"too-large"}"#);
        }
        queues.lock().unwrap().respond(received)
    })
    .await;
    let receiver = Backend::always("thanks").await;
    let gateway = gateway_with(&[&broker], |config| config.callbacks.allow_private = true).await;
    let call = json!({ "method": "echo", "data": "x".repeat(1_000), "callback": receiver.url });
    let submit = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let accepted = submit.json(&call).send().await.unwrap();
    let location = accepted.headers()["location"].to_str().unwrap();
    let callback = eventually("the callback is sent", async || receiver.received().pop()).await;
    let notice: Value = serde_json::from_slice(&callback.body).unwrap();
    assert!(notice["error"].as_str().unwrap().ends_with(location), "{notice}");
    let result = http().get(format!("{}{location}", gateway.url)).send().await.unwrap();
    assert_eq!(result.json::<Value>().await.unwrap()["status"], "ok");
    gateway.stop().await;
}
