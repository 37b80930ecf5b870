//! Calls that are answered later, over a broker that a test is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use client::webhook::sign;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use testkit::eventually;

use crate::span_details::Traced;
use crate::support::backend::Seen;
use crate::support::{Backend, Reply, gateway, gateway_with, http, problem};

/// As much of a broker as calls need: queues that hand out each message once.
#[derive(Default)]
pub(crate) struct Queues {
    by_name: BTreeMap<String, Vec<Stored>>,
    echoes: usize,
}

struct Stored {
    id: String,
    body: String,
    attributes: Value,
    taken: bool,
    deliveries: u32,
}

impl Queues {
    pub(crate) fn answer(&mut self, seen: &Seen) -> Reply {
        let line = seen.request_line();
        let target = line.split(' ').nth(1).unwrap();
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut parts = path.trim_start_matches("/v1/queues/").split('/');
        let (name, what) = (parts.next().unwrap().to_owned(), parts.next());
        let body = String::from_utf8(seen.body.clone()).unwrap();
        if what.is_none() {
            self.by_name.entry(name).or_default();
            return Reply::ok("{}");
        }
        let Some(queue) = self.by_name.get_mut(&name) else {
            let missing = r#"{"code":"queue-not-found","type":"","title":"","status":404,"detail":"none","trace_id":""}"#;
            return Reply::status("404 Not Found", missing);
        };
        match what.unwrap() {
            "messages" => {
                let id = seen.header("x-dedup-id")[0].to_owned();
                assert_eq!(seen.header("x-correlation-id"), [&id]);
                assert_eq!(seen.header("content-type"), ["application/json"]);
                let is_known = queue.iter().any(|stored| stored.id == id);
                if !is_known {
                    let attributes = attributes(seen);
                    queue.push(Stored { id, body, attributes, taken: false, deliveries: 0 });
                }
                let known = u8::from(is_known);
                Reply::ok(&json!({ "count": 1, "ids": ["1"], "deduplicated": known }).to_string())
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
                let next = queue.iter_mut().find(|stored| !stored.taken);
                let messages: Vec<_> = next
                    .map(|stored| {
                        stored.taken = true;
                        stored.deliveries += 1;
                        let data: Value = serde_json::from_str(&stored.body).unwrap();
                        json!({ "id": "1", "ack_id": stored.id, "delivery": stored.deliveries,
                                "data": data, "content_type": "application/json",
                                "attributes": stored.attributes,
                                "published_at": "", "ack_deadline": "" })
                    })
                    .into_iter()
                    .collect();
                Reply::ok(&json!({ "messages": messages }).to_string())
            }
            "nack" => {
                let refused = queue.iter_mut().filter(|stored| body.contains(&stored.id));
                refused.for_each(|stored| stored.taken = false);
                Reply::ok("{}")
            }
            "ack" => {
                queue.retain(|stored| !body.contains(&stored.id));
                self.echoes += 1;
                Reply::ok("{}")
            }
            other => panic!("{other}"),
        }
    }
}

fn attributes(seen: &Seen) -> Value {
    let fields =
        seen.head.lines().filter_map(|line| line.strip_prefix("x-attr-")?.split_once(": "));
    let context = seen.header("traceparent").into_iter().map(|value| ("traceparent", value));
    fields.chain(context).map(|(name, value)| (name.to_owned(), Value::from(value))).collect()
}

#[tokio::test]
async fn a_call_is_answered_later_and_once_under_its_key() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |seen| shared.lock().unwrap().answer(seen)).await;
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

    let answer = async |path: String| {
        eventually("it is answered", async || {
            let answer = http().get(format!("{}{path}", gateway.url)).send().await.unwrap();
            let status = answer.status();
            let answer: Value = answer.json().await.unwrap();
            match status.as_u16() {
                200 => Some(answer),
                202 => {
                    assert_eq!(answer["status"], "pending");
                    None
                }
                other => panic!("{other}: {answer}"),
            }
        })
        .await
    };
    let echoed = answer(location).await;
    assert_eq!((&echoed["id"], &echoed["data"]["a"]), (&json!(7), &json!(1)));
    assert_eq!(answer(other).await["code"], "method-not-found");
    // Those two and no third.
    eventually("both are settled", async || (queues.lock().unwrap().echoes == 2).then_some(()))
        .await;
    gateway.stop().await;
}

#[tokio::test]
async fn a_key_is_for_one_call_of_one_caller() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |seen| shared.lock().unwrap().answer(seen)).await;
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
    let call = async |who: &str, method: &str, data: u8| {
        let request = http().post(format!("{}/v1/rpc", gateway.url)).bearer_auth(who);
        let request = request.header("prefer", "respond-async").header("idempotency-key", "k");
        request.json(&json!({ "method": method, "data": data })).send().await.unwrap()
    };
    let location = |answer: &reqwest::Response| answer.headers()["location"].clone();
    let first = call("ann", "echo", 1).await;
    assert_eq!(first.status(), 202);
    assert_eq!(location(&call("ann", "echo", 1).await), location(&first));
    let refuse = async || {
        let refused = call("ann", "echo", 2).await;
        assert_eq!(refused.status(), 422);
        let problem = problem(refused).await;
        assert_eq!(problem.code, "idempotency-mismatch");
        assert!(problem.detail.contains("different data"), "{}", problem.detail);
    };
    refuse().await;
    for other in [call("ann", "none", 2).await, call("bob", "echo", 2).await] {
        assert_eq!(other.status(), 202);
        assert_ne!(location(&other), location(&first));
    }
    eventually("all are settled", async || (queues.lock().unwrap().echoes == 3).then_some(()))
        .await;
    // The answer still knows.
    refuse().await;
    gateway.stop().await;
}

#[tokio::test]
async fn a_call_that_cannot_be_stored_is_refused() {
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
async fn an_answer_is_sent_until_it_is_taken() {
    let queues = Arc::new(Mutex::new(Queues::default()));
    let shared = queues.clone();
    let broker = Backend::start(move |seen| shared.lock().unwrap().answer(seen)).await;
    let shop = Backend::start(|seen| match seen.index {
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
    let nowhere = call("ftp://a".into()).header("prefer", "respond-async").send().await.unwrap();
    assert!(problem(nowhere).await.detail.contains("callback"));
    let stored = call(format!("{}/answers", shop.url)).header("prefer", "respond-async");
    let stored = stored.send().await.unwrap();
    assert_eq!(stored.status(), 202);
    let stored: Value = stored.json().await.unwrap();
    let secret = sign::parse(stored["callback_secret"].as_str().unwrap()).unwrap();
    eventually("it is sent twice", async || (shop.seen().len() == 2).then_some(())).await;
    for seen in shop.seen() {
        let at = seen.header("webhook-timestamp")[0].parse().unwrap();
        let signed = (stored["id"].as_str().unwrap(), at);
        let signature = sign::signature(std::iter::once(&secret[..]), signed, &seen.body);
        assert_eq!(seen.header("webhook-signature"), [signature]);
        assert_eq!(seen.header("webhook-id"), [signed.0]);
        assert_eq!(seen.request_line(), "POST /answers HTTP/1.1");
        let answer: Value = serde_json::from_slice(&seen.body).unwrap();
        assert_eq!(
            (&answer["id"], &answer["data"], &answer["status"]),
            (&json!(7), &json!(1), &json!("ok"))
        );
    }
    eventually("all is settled", async || {
        let queues = queues.lock().unwrap();
        queues.by_name["quartet.rpc.callbacks"].is_empty().then_some(())
    })
    .await;
    gateway.stop().await;
}

#[tokio::test]
async fn answers_are_not_sent_into_the_site() {
    let gateway = gateway(&[]).await;
    let call = json!({ "method": "echo", "callback": "http://169.254.169.254/latest" });
    let request = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let refused = request.json(&call).send().await.unwrap();
    assert_eq!(refused.status(), 400);
    assert!(problem(refused).await.detail.contains("reserved address"));
}

#[tokio::test]
async fn asynchronous_call_continues_its_trace_and_polls_are_untraced() {
    let queues = Mutex::new(Queues::default());
    let broker = Backend::start(move |seen| queues.lock().unwrap().answer(seen)).await;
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

    let seen = broker.seen();
    let request = |path: &str| seen.iter().find(|it| it.request_line().contains(path)).unwrap();
    assert_eq!(request("/receive").header("tracestate"), ["quartet=untraced"]);
    let ack = span("POST /v1/queues/{queue}/ack").context.span_id;
    assert_eq!(request("/ack").header("traceparent"), [format!("00-{trace_id}-{ack}-03")]);
}
