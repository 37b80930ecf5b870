//! Asynchronous calls (`Prefer: respond-async`), against a fake broker.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use client::webhook::sign;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use testkit::eventually;

use crate::span_details::Traced;
use crate::support::backend::RecordedRequest;
use crate::support::{Backend, Reply, gateway, gateway_with, http, problem};

/// The subset of the broker API that asynchronous calls use. A message is redelivered only after a
/// nack.
#[derive(Default)]
pub(crate) struct Queues {
    by_name: BTreeMap<String, Vec<Stored>>,
    acks: usize,
    /// The time for which every delivered message has been in its queue.
    pub(crate) age_minutes: u32,
}

struct Stored {
    id: String,
    body: String,
    attributes: Value,
    in_flight: bool,
    deliveries: u32,
}

impl Stored {
    /// Marks the message as in flight, and returns its delivery.
    fn deliver(&mut self, age_minutes: u32) -> Value {
        self.in_flight = true;
        self.deliveries += 1;
        let data: Value = serde_json::from_str(&self.body).unwrap();
        let ack_deadline =
            format!("2026-01-01T{:02}:{:02}:30Z", age_minutes / 60, age_minutes % 60);
        json!({ "id": "1", "ack_id": self.id, "delivery": self.deliveries, "data": data,
                "content_type": "application/json", "attributes": self.attributes,
                "published_at": "2026-01-01T00:00:00Z", "ack_deadline": ack_deadline })
    }
}

impl Queues {
    pub(crate) fn respond(&mut self, received: &RecordedRequest) -> Reply {
        let line = received.request_line();
        let target = line.split(' ').nth(1).unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut parts = path.trim_start_matches("/v1/queues/").split('/');
        let name = parts.next().unwrap().to_owned();
        let operation = parts.next();
        let body = String::from_utf8(received.body.clone()).unwrap();
        if line.starts_with("PUT") {
            self.by_name.entry(name).or_default();
            return Reply::ok("{}");
        }
        let Some(queue) = self.by_name.get_mut(&name) else {
            let missing = r#"{"code":"queue-not-found","type":"","title":"","status":404,"detail":"none","trace_id":""}"#;
            return Reply::status("404 Not Found", missing);
        };
        match operation.unwrap_or("settings") {
            "settings" | "extend" => Reply::ok("{}"),
            "messages" => {
                let id = received.header("x-dedup-id")[0].to_owned();
                assert_eq!(received.header("x-correlation-id"), [&id]);
                assert_eq!(received.header("content-type"), ["application/json"]);
                let is_duplicate = queue.iter().any(|stored| stored.id == id);
                if !is_duplicate {
                    let attributes = attributes(received);
                    queue.push(Stored { id, body, attributes, in_flight: false, deliveries: 0 });
                }
                let deduplicated = u8::from(is_duplicate);
                Reply::ok(
                    &json!({ "count": 1, "ids": ["1"], "deduplicated": deduplicated }).to_string(),
                )
            }
            "peek" => {
                let id = query.trim_start_matches("correlation_id=");
                let found = queue.iter().find(|stored| stored.id == id);
                let message = |stored: &Stored| {
                    let data: Value = serde_json::from_str(&stored.body).unwrap();
                    json!({ "id": "1", "deliveries": 0, "priority": 0, "data": data,
                            "content_type": "application/json",
                            "attributes": stored.attributes,
                            "published_at": "" })
                };
                let messages: Vec<_> = found.map(message).into_iter().collect();
                Reply::ok(&json!({ "messages": messages }).to_string())
            }
            "receive" => {
                let next = queue.iter_mut().find(|stored| !stored.in_flight);
                let messages: Vec<_> =
                    next.map(|stored| stored.deliver(self.age_minutes)).into_iter().collect();
                Reply::ok(&json!({ "messages": messages }).to_string())
            }
            "nack" => {
                for stored in queue.iter_mut().filter(|stored| body.contains(&stored.id)) {
                    stored.in_flight = false;
                }
                Reply::ok("{}")
            }
            "ack" => {
                queue.retain(|stored| !body.contains(&stored.id));
                self.acks += 1;
                Reply::ok("{}")
            }
            other => panic!("{other}"),
        }
    }
}

fn attributes(received: &RecordedRequest) -> Value {
    let headers =
        received.head.lines().filter_map(|line| line.strip_prefix("x-attr-")?.split_once(": "));
    let context = received.header("traceparent").into_iter().map(|value| ("traceparent", value));
    headers.chain(context).map(|(name, value)| (name.to_owned(), Value::from(value))).collect()
}

#[tokio::test]
async fn async_call_with_idempotency_key_runs_once_and_result_can_be_polled() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |received| shared.lock().unwrap().respond(received)).await;
    let gateway = gateway(&[&broker]).await;
    let url = format!("{}/v1/rpc", gateway.url);
    let call = |key: &'static str, method: &str| {
        let call = json!({ "id": 7, "method": method, "data": { "a": 1 } });
        http()
            .post(&url)
            .header("prefer", "wait=1, respond-async")
            .header("idempotency-key", key)
            .json(&call)
            .send()
    };
    let first = call("k", "echo").await.unwrap();
    assert_eq!(first.status(), 202);
    assert_eq!(first.headers()["preference-applied"], "respond-async");
    let location = first.headers()["location"].to_str().unwrap().to_owned();
    let second = call("k", "echo").await.unwrap();
    assert_eq!(second.headers()["location"], location);
    let other = call("l", "none").await.unwrap();
    let other = other.headers()["location"].to_str().unwrap().to_owned();
    assert_ne!(other, location);

    let response = async |path: String| {
        eventually("the call has completed", async || {
            let response = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
            let status = response.status();
            let response: Value = response.json().await.unwrap();
            match status.as_u16() {
                200 => Some(response),
                202 => {
                    assert_eq!(response["status"], "pending");
                    None
                }
                other => panic!("{other}: {response}"),
            }
        })
        .await
    };
    let echoed = response(location).await;
    assert_eq!((&echoed["id"], &echoed["data"]["a"]), (&json!(7), &json!(1)));
    assert_eq!(response(other).await["code"], "method-not-found");
    // The duplicate must not have become a third call.
    eventually("both calls are acked", async || (queues.lock().unwrap().acks == 2).then_some(()))
        .await;
    gateway.stop().await;
}

#[tokio::test]
async fn result_that_broker_rejects_as_too_large_becomes_error_and_call_is_acked() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |received| {
        let is_result = received.request_line().contains("/quartet.rpc.results/messages");
        if is_result && received.body.len() > 1_000 {
            let problem = r#"{"code":"too-large","type":"","title":"","status":413,"detail":"","trace_id":""}"#;
            return Reply::status("413 Content Too Large", problem);
        }
        shared.lock().unwrap().respond(received)
    })
    .await;
    let gateway = gateway(&[&broker]).await;
    let call = json!({ "id": 7, "method": "echo", "data": "x".repeat(1_000) });
    let request = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let accepted = request.json(&call).send().await.unwrap();
    let url = format!("{}{}", gateway.url, accepted.headers()["location"].to_str().unwrap());
    eventually("the call is acked", async || (queues.lock().unwrap().acks == 1).then_some(()))
        .await;
    let result: Value = http().get(url).send().await.unwrap().json().await.unwrap();
    assert_eq!(result["id"], 7);
    assert_eq!(result["code"], "indeterminate");
    gateway.stop().await;
}

#[tokio::test]
async fn idempotency_key_is_scoped_to_caller_and_method() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |received| shared.lock().unwrap().respond(received)).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let token = |name: &str| {
        let digest = Sha256::digest(name).into_iter().map(|byte| format!("{byte:02x}"));
        let digest = digest.collect::<String>();
        format!("[[token]]\nname = \"{name}\"\nsha256 = \"{digest}\"\nroles = [\"write\"]\n")
    };
    std::fs::write(file.path(), token("ann") + &token("bob")).unwrap();
    let gateway = gateway_with(&[&broker], |config| {
        config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
    })
    .await;
    let call = async |caller: &str, method: &str, data: u8| {
        let request = http().post(format!("{}/v1/rpc", gateway.url)).bearer_auth(caller);
        let request = request.header("prefer", "respond-async").header("idempotency-key", "k");
        request.json(&json!({ "method": method, "data": data })).send().await.unwrap()
    };
    let location = |response: &reqwest::Response| response.headers()["location"].clone();
    let first = call("ann", "echo", 1).await;
    assert_eq!(first.status(), 202);
    assert_eq!(location(&call("ann", "echo", 1).await), location(&first));
    let assert_mismatch = async || {
        let rejected = call("ann", "echo", 2).await;
        assert_eq!(rejected.status(), 422);
        let problem = problem(rejected).await;
        assert_eq!(problem.code, "idempotency-mismatch");
        assert!(problem.detail.contains("different data"), "{}", problem.detail);
    };
    assert_mismatch().await;
    for other in [call("ann", "none", 2).await, call("bob", "echo", 2).await] {
        assert_eq!(other.status(), 202);
        assert_ne!(location(&other), location(&first));
    }
    eventually("all calls are acked", async || (queues.lock().unwrap().acks == 3).then_some(()))
        .await;
    // The mismatch is still detected from the stored result.
    assert_mismatch().await;
    gateway.stop().await;
}

#[tokio::test]
async fn call_that_cannot_be_stored_is_rejected() {
    let none = gateway(&[]).await;
    let url = format!("{}/v1/rpc", none.url);
    let call =
        || http().post(&url).header("prefer", "respond-async").json(&json!({ "method": "echo" }));
    assert_eq!(call().send().await.unwrap().status(), 503);
    let secret = call().header("authorization", "Bearer x").send().await.unwrap();
    assert_eq!(secret.status(), 400);
    assert!(problem(secret).await.detail.contains("credentials"));
    for id in ["x", "0123456789abcdef0123456789abcdeg"] {
        let unknown = http().get(format!("{url}/{id}")).send().await.unwrap();
        assert_eq!(unknown.status(), 404);
        assert_eq!(problem(unknown).await.code, "call-not-found");
    }
    none.stop().await;
}

#[tokio::test]
async fn callback_is_signed_and_retried_until_accepted() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |received| shared.lock().unwrap().respond(received)).await;
    let shop = Backend::start(|received| match received.index {
        0 => Reply::status("500 No", ""),
        _ => Reply::ok("thanks"),
    })
    .await;
    let gateway = gateway_with(&[&broker], |config| config.callbacks.allow_private = true).await;
    let url = format!("{}/v1/rpc", gateway.url);
    let call = |callback: String| {
        let call = json!({ "id": 7, "method": "echo", "data": 1, "callback": callback });
        http().post(&url).json(&call)
    };
    let synchronous = call(shop.url.clone()).send().await.unwrap();
    assert!(problem(synchronous).await.detail.contains("respond-async"));
    let unsupported =
        call("ftp://a".into()).header("prefer", "respond-async").send().await.unwrap();
    assert!(problem(unsupported).await.detail.contains("callback"));
    let stored = call(format!("{}/answers", shop.url)).header("prefer", "respond-async");
    let stored = stored.send().await.unwrap();
    assert_eq!(stored.status(), 202);
    let stored: Value = stored.json().await.unwrap();
    let secret = sign::parse(stored["callback_secret"].as_str().unwrap()).unwrap();
    eventually("the callback is sent twice", async || (shop.received().len() == 2).then_some(()))
        .await;
    for received in shop.received() {
        let at = received.header("webhook-timestamp")[0].parse().unwrap();
        let id = stored["id"].as_str().unwrap();
        let signature =
            sign::signature_header(std::iter::once(&secret[..]), id, at, &received.body);
        assert_eq!(received.header("webhook-signature"), [signature]);
        assert_eq!(received.header("webhook-id"), [id]);
        assert_eq!(received.request_line(), "POST /answers HTTP/1.1");
        let response: Value = serde_json::from_slice(&received.body).unwrap();
        assert_eq!(
            (&response["id"], &response["data"], &response["status"]),
            (&json!(7), &json!(1), &json!("ok"))
        );
    }
    eventually("the callback is acked", async || {
        let queues = queues.lock().unwrap();
        queues.by_name["quartet.rpc.callbacks"].is_empty().then_some(())
    })
    .await;
    gateway.stop().await;
}

#[tokio::test]
async fn generated_secret_is_returned_after_gateway_retries_its_send() {
    let queues = Mutex::new(Queues::default());
    let has_failed = AtomicBool::new(false);
    let broker = Backend::start(move |received| {
        let reply = queues.lock().unwrap().respond(received);
        let line = received.request_line();
        // The first send is stored, but is reported as failed.
        let is_first_send = line.contains("/messages") && !has_failed.swap(true, Relaxed);
        if is_first_send { Reply::status("503 Service Unavailable", "") } else { reply }
    })
    .await;
    let gateway = gateway_with(&[&broker], |config| config.callbacks.allow_private = true).await;
    let shop = Backend::start(|_| Reply::ok("thanks")).await;
    let call = json!({ "method": "echo", "callback": shop.url });
    let request = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let stored: Value = request.json(&call).send().await.unwrap().json().await.unwrap();
    let secret = stored["callback_secret"].as_str().unwrap_or_else(|| panic!("{stored}"));
    let secret = sign::parse(secret).unwrap();

    let callback = eventually("the callback is sent", async || shop.received().pop()).await;
    let at = callback.header("webhook-timestamp")[0].parse().unwrap();
    let id = stored["id"].as_str().unwrap();
    let signature = sign::signature_header(std::iter::once(&secret[..]), id, at, &callback.body);
    assert_eq!(callback.header("webhook-signature"), [signature]);
    gateway.stop().await;
}

/// Another gateway stores its result before this one receives the call, or while it runs the call.
#[tokio::test]
async fn callback_carries_result_that_was_stored_first() {
    for is_redelivery in [true, false] {
        let first = json!({ "id": null, "status": "ok", "data": "first" });
        let body = first.to_string();
        let queues = Mutex::new(Queues::default());
        let broker = Backend::start(move |received| {
            let mut queues = queues.lock().unwrap();
            let reply = queues.respond(received);
            if received.request_line().contains("/quartet.rpc/messages") {
                let call = &mut queues.by_name.get_mut("quartet.rpc").unwrap()[0];
                call.deliveries = u32::from(is_redelivery);
                let result = Stored {
                    id: call.id.clone(),
                    body: body.clone(),
                    attributes: call.attributes.clone(),
                    in_flight: false,
                    deliveries: 0,
                };
                queues.by_name.get_mut("quartet.rpc.results").unwrap().push(result);
            }
            reply
        })
        .await;
        let gateway =
            gateway_with(&[&broker], |config| config.callbacks.allow_private = true).await;
        let shop = Backend::start(|_| Reply::ok("thanks")).await;
        let call = json!({ "method": "echo", "data": "second", "callback": shop.url });
        let request = http().post(format!("{}/v1/rpc", gateway.url)).json(&call);
        assert_eq!(request.header("prefer", "respond-async").send().await.unwrap().status(), 202);

        let callback = eventually("the callback is sent", async || shop.received().pop()).await;
        assert_eq!(serde_json::from_slice::<Value>(&callback.body).unwrap(), first);
        let stores_result =
            |request: &RecordedRequest| request.request_line().contains(".results/messages");
        let has_run_again = broker.received().iter().any(stores_result);
        assert_eq!(has_run_again, !is_redelivery);
        gateway.stop().await;
    }
}

#[tokio::test]
async fn callback_to_reserved_address_is_rejected() {
    let gateway = gateway(&[]).await;
    let call = json!({ "method": "echo", "callback": "http://192.0.2.1/" });
    let request = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let rejected = request.json(&call).send().await.unwrap();
    assert_eq!(rejected.status(), 400);
    assert!(problem(rejected).await.detail.contains("reserved address"));
}

#[tokio::test]
async fn asynchronous_call_continues_its_trace_and_polls_are_untraced() {
    let queues = Mutex::new(Queues::default());
    let broker = Backend::start(move |received| queues.lock().unwrap().respond(received)).await;
    let gateway = gateway(&[&broker]).await;
    let call = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let traced = Traced::send(call.json(&json!({ "method": "echo" })), 1).await;
    let trace_id = traced.spans[0].context.trace_id;
    let spans = eventually("the call is processed", async || {
        let spans = telemetry::testing::record().trace(trace_id);
        spans.iter().any(|span| span.kind == "consumer").then_some(spans)
    })
    .await;
    let span = |name: &str| spans.iter().find(|span| span.name == name).unwrap();
    assert_eq!(span("echo").parent, Some(span("process quartet.rpc").context.span_id));

    let received = broker.received();
    let request =
        |path: &str| received.iter().find(|request| request.request_line().contains(path)).unwrap();
    assert_eq!(request("/receive").header("tracestate"), ["quartet=untraced"]);
    let ack = span("POST /v1/queues/{queue}/ack").context.span_id;
    assert_eq!(request("/ack").header("traceparent"), [format!("00-{trace_id}-{ack}-03")]);
}
