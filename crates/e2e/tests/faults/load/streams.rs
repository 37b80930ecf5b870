//! Watches over `/v3` that resume after a disconnect.

use reqwest::Method;
use serde_json::{Value, json};
use sim::watch::{Event, Watched};
use tokio::sync::watch;
use tokio::time::sleep;

use super::etcd::{decode, number, prefix};
use super::watchers::{STREAM_TIMEOUT, has_reached, next_chunk, open};
use crate::cluster::Endpoint;
use crate::member::POLL_INTERVAL;

/// Like [`super::watchers::follow`]. All events of a revision arrive in one message, so a complete
/// message completes its revision.
pub(super) async fn follow(
    name: String,
    endpoints: Vec<Endpoint>,
    below: &str,
    mut goal: watch::Receiver<Option<u64>>,
) -> Watched {
    let mut watched =
        Watched { name, prefix: below.to_owned(), from: 1, through: 0, events: Vec::new() };
    for endpoint in endpoints.iter().cycle() {
        read(endpoint, &mut watched, &mut goal).await;
        if has_reached(&watched, &goal) {
            break;
        }
        sleep(POLL_INTERVAL).await;
    }
    watched
}

/// Reads one stream until it ends or the goal is reached.
async fn read(endpoint: &Endpoint, watched: &mut Watched, goal: &mut watch::Receiver<Option<u64>>) {
    let (key, range_end) = prefix(&watched.prefix);
    let create = json!({ "create_request": {
        "key": key, "range_end": range_end, "start_revision": (watched.through + 1).to_string(),
    } });
    let request = endpoint.request(Method::POST, "/v3/watch").timeout(STREAM_TIMEOUT).json(&create);
    let Some(mut stream) = open(request).await else { return };
    let mut buffer = Vec::new();
    while !has_reached(watched, goal) {
        let Some(chunk) = next_chunk(&mut stream, goal).await else { return };
        buffer.extend_from_slice(&chunk);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            let message: Value = serde_json::from_slice(&line).expect("a line is a message");
            // The node is stopping or has lost its leader. The watch resumes on another node.
            let Some(result) = message.get("result") else { return };
            assert!(result["canceled"].is_null(), "{} got {message}", watched.name);
            record_events(watched, result);
        }
    }
}

fn record_events(watched: &mut Watched, result: &Value) {
    for event in result["events"].as_array().map(Vec::as_slice).unwrap_or_default() {
        let kv = &event["kv"];
        let is_put = event["type"].is_null();
        let revision = number(&kv["mod_revision"]);
        let value = is_put.then(|| decode(&kv["value"]));
        watched.events.push(Event { revision, key: decode(&kv["key"]), value });
        watched.through = watched.through.max(revision);
    }
}
