//! Watches over `/v1` that resume after a disconnect.

use std::time::Duration;

use client::http::{Event as SseEvent, EventParser};
use reqwest::{Method, RequestBuilder, Response};
use serde_json::Value;
use sim::watch::{Event, Watched};
use simulator::http::execute;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::endpoint::Endpoint;

/// A stream that is idle for this long is abandoned for another member's.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between the end of a stream and the next attempt.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// Longer than any run.
pub(super) const STREAM_TIMEOUT: Duration = Duration::from_secs(3600);

/// Watches a prefix from the first revision, across reconnects, until it reaches the revision that
/// `goal` eventually holds.
pub(crate) async fn follow(
    name: String,
    endpoints: Vec<Endpoint>,
    prefix: &str,
    goal: watch::Receiver<Option<u64>>,
) -> Watched {
    follow_and_report(name, endpoints, prefix, goal, &mut |_revision| ()).await
}

/// Like [`follow`], but calls `report` with each revision up to which the events are complete.
pub(crate) async fn follow_and_report(
    name: String,
    endpoints: Vec<Endpoint>,
    prefix: &str,
    mut goal: watch::Receiver<Option<u64>>,
    report: &mut impl FnMut(u64),
) -> Watched {
    let mut watched =
        Watched { name, prefix: prefix.to_owned(), from: 1, through: 0, events: Vec::new() };
    for endpoint in endpoints.iter().cycle() {
        // The events of an incomplete revision are sent again.
        watched.events.retain(|event| event.revision <= watched.through);
        read(endpoint, &mut watched, &mut goal, report).await;
        if has_reached(&watched, &goal) {
            break;
        }
        sleep(RECONNECT_DELAY).await;
    }
    watched
}

pub(super) fn has_reached(watched: &Watched, goal: &watch::Receiver<Option<u64>>) -> bool {
    goal.borrow().is_some_and(|goal| goal <= watched.through)
}

/// Reads one stream until it ends or the goal is reached.
async fn read(
    endpoint: &Endpoint,
    watched: &mut Watched,
    goal: &mut watch::Receiver<Option<u64>>,
    report: &mut impl FnMut(u64),
) {
    let path = format!("/v1/watch?prefix={}&from_revision={}", watched.prefix, watched.from);
    let mut request = endpoint.request(Method::GET, &path).timeout(STREAM_TIMEOUT);
    if watched.through > 0 {
        request = request.header("last-event-id", watched.through);
    }
    let Some(mut stream) = open(request).await else { return };
    let mut parser = EventParser::default();
    while !has_reached(watched, goal) {
        let Some(chunk) = next_chunk(&mut stream, goal).await else { return };
        parser.push(&chunk);
        while let Some(message) = parser.take().expect("the stream is valid SSE") {
            record_event(watched, &message);
            if !message.id.is_empty() {
                report(watched.through);
            }
        }
    }
}

/// Opens a stream. Returns `None` on an error or a timeout.
pub(super) async fn open(request: RequestBuilder) -> Option<Response> {
    let Ok(Ok(stream)) = timeout(IDLE_TIMEOUT, execute(request)).await else { return None };
    stream.status().is_success().then_some(stream)
}

/// Returns the next chunk, an empty one if the goal has changed, or `None` at the end of the
/// stream.
pub(super) async fn next_chunk(
    stream: &mut Response,
    goal: &mut watch::Receiver<Option<u64>>,
) -> Option<Vec<u8>> {
    tokio::select! {
        chunk = timeout(IDLE_TIMEOUT, next(stream)) => chunk.ok().flatten(),
        Ok(()) = goal.changed() => Some(Vec::new()),
    }
}

pub(super) async fn next(stream: &mut Response) -> Option<Vec<u8>> {
    stream.chunk().await.ok().flatten().map(|chunk| chunk.to_vec())
}

fn record_event(watched: &mut Watched, message: &SseEvent) {
    let data: Value = serde_json::from_str(&message.data).unwrap_or_default();
    match message.event.as_str() {
        "put" | "delete" => {
            let text = |name: &str| data[name].as_str().map(str::to_owned);
            watched.events.push(Event {
                revision: data["revision"].as_u64().expect("a revision"),
                key: text("key").expect("a key"),
                value: text("value"),
            });
        }
        "bookmark" => {}
        // The node has lost the quorum and closes the stream. The watch resumes on another node.
        "error" if data["code"] == "no-leader" => {}
        other => panic!("{} got {other}: {data}", watched.name),
    }
    if !message.id.is_empty() {
        watched.through = message.id.parse().expect("an id is a revision");
    }
}
