//! Asynchronous calls that are running while the broker fails over.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use testkit::eventually;
use tokio::sync::Notify;

use crate::async_calls::Queues;
use crate::support::backend::response;
use crate::support::{Backend, Reply, gateway_with, http};

/// Starts a broker that delivers one call. `fault` gets each request line, and may replace the reply.
pub(crate) async fn start_broker(
    fault: impl Fn(&str) -> Option<Reply> + Send + Sync + 'static,
) -> Backend {
    let queues = Mutex::new(Queues::default());
    let receives = AtomicUsize::new(0);
    Backend::start(move |received| {
        let line = received.request_line();
        let delivers = line.contains("/quartet.rpc/receive") && receives.fetch_add(1, Relaxed) == 0;
        if line.contains("/receive") && !delivers {
            return Reply::Hang(Arc::default());
        }
        fault(line).unwrap_or_else(|| queues.lock().unwrap().respond(received))
    })
    .await
}

pub(crate) fn count(backend: &Backend, path: &str) -> usize {
    backend.received().iter().filter(|request| request.request_line().contains(path)).count()
}

async fn assert_call_runs_once(broker: &Backend, replica: &Backend) {
    let gateway = gateway_with(&[broker], |config| {
        let mut upstream = config.upstreams["broker"].clone();
        upstream.endpoints = vec![replica.url.clone()];
        config.upstreams.insert("replica".to_owned(), upstream);
    })
    .await;
    let call = json!({ "method": "kv.get", "data": { "key": "wanted" } });
    let submit = http().post(format!("{}/v1/rpc", gateway.url)).header("prefer", "respond-async");
    let accepted = submit.json(&call).send().await.unwrap();
    assert_eq!(accepted.status(), 202);
    eventually("the call is acked", async || count(broker, "/quartet.rpc/ack") > 0).await;
    let url = format!("{}{}", gateway.url, accepted.headers()["location"].to_str().unwrap());
    let result: Value = http().get(url).send().await.unwrap().json().await.unwrap();
    assert_eq!(result["data"]["value"], "done", "{result}");
    assert_eq!(count(replica, "/wanted"), 1);
}

#[tokio::test]
async fn result_is_stored_after_broker_outage_without_second_execution() {
    /// The attempts of one request to a service, including its retries.
    const ATTEMPTS: usize = 3;
    let sends = AtomicUsize::new(0);
    let broker = start_broker(move |line| {
        let fails = line.contains(".results/messages") && sends.fetch_add(1, Relaxed) < ATTEMPTS;
        fails.then(|| Reply::status("503 Service Unavailable", ""))
    })
    .await;
    assert_call_runs_once(&broker, &Backend::always("done").await).await;
}

#[tokio::test]
async fn call_completes_while_extension_of_ack_deadline_hangs() {
    let extended = Arc::new(Notify::new());
    let awaited = Arc::clone(&extended);
    let replica = Backend::start(move |received| {
        if !received.request_line().contains("/wanted") {
            return Reply::ok("");
        }
        Reply::Chunks(vec![(response("200 OK", "done"), Arc::clone(&awaited))])
    })
    .await;
    let broker = start_broker(move |line| {
        if !line.contains("/extend") {
            return None;
        }
        extended.notify_one();
        Some(Reply::Hang(Arc::default()))
    })
    .await;
    assert_call_runs_once(&broker, &replica).await;
}
