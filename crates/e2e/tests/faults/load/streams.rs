//! Watches over `/v3` that resume after a disconnect.

use api::etcd::{self, EventType, StreamItem, WatchCreateRequest, WatchRequest, WatchResponse};
use reqwest::Method;
use sim::watch::{Event, Watched};
use tokio::sync::watch;
use tokio::time::sleep;

use super::endpoint::Endpoint;
use super::etcd::{int, number, prefix_range, text};
use super::watchers::{RECONNECT_DELAY, STREAM_TIMEOUT, has_reached, next_chunk, open};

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
        sleep(RECONNECT_DELAY).await;
    }
    watched
}

/// Reads one stream until it ends or the goal is reached.
async fn read(endpoint: &Endpoint, watched: &mut Watched, goal: &mut watch::Receiver<Option<u64>>) {
    let create = create_request(&watched.prefix, watched.through + 1);
    let request = endpoint.request(Method::POST, "/v3/watch").timeout(STREAM_TIMEOUT).json(&create);
    let Some(mut stream) = open(request).await else { return };
    let mut buffer = Vec::new();
    while !has_reached(watched, goal) {
        let Some(chunk) = next_chunk(&mut stream, goal).await else { return };
        buffer.extend_from_slice(&chunk);
        while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = buffer.drain(..=end).collect();
            let message: StreamItem<WatchResponse> =
                serde_json::from_slice(&line).expect("a line is a message");
            // The node is stopping or has lost its leader. The watch resumes on another node.
            let Some(response) = message.result else { return };
            assert!(!response.canceled, "{} got {response:?}", watched.name);
            for event in &response.events {
                record_event(watched, &serde_json::from_str(event.get()).expect("an event"));
            }
        }
    }
}

/// Returns the request to watch a prefix from the revision `from` (0: the next one).
pub(super) fn create_request(prefix: &str, from: u64) -> WatchRequest {
    let (key, range_end) = prefix_range(prefix);
    let create =
        WatchCreateRequest { key, range_end, start_revision: int(from), ..Default::default() };
    WatchRequest { create_request: Some(create), ..WatchRequest::default() }
}

pub(super) fn record_event(watched: &mut Watched, event: &etcd::Event) {
    let revision = number(event.kv.mod_revision);
    let value = (event.kind.0 == EventType::Put).then(|| text(&event.kv.value));
    watched.events.push(Event { revision, key: text(&event.kv.key), value });
    watched.through = watched.through.max(revision);
}
