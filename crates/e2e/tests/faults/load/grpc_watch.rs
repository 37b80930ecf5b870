//! Watches over gRPC as kube-apiserver makes them: with `hasleader` and progress requests.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use api::etcd::{WatchEvents, WatchProgressRequest, WatchRequest, method};
use client::etcd::GrpcCode;
use sim::watch::Watched;
use testkit::{TIMEOUT, eventually};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Shared;
use super::coverage::GrpcCall;
use super::endpoint::Endpoint;
use super::etcd::{NO_LEADER, number};
use super::grpc_stream::BidiStream;
use super::streams::{create_request, record_event};
use super::watchers::{IDLE_TIMEOUT, RECONNECT_DELAY, has_reached};

/// Delay between a progress response and the next request.
const PROGRESS_DELAY: Duration = Duration::from_millis(100);
/// The watch moves to the next member after this many progress responses, even without a fault.
const PROGRESS_PER_STREAM: usize = 8;

/// A watch that requires its member to have a leader.
pub(crate) struct LeaderWatch(BidiStream<WatchRequest, WatchEvents>);

impl LeaderWatch {
    async fn open(endpoint: &Endpoint, prefix: &str, from: u64) -> Option<Self> {
        let client = endpoint.grpc.with_metadata("hasleader", "true").expect("valid metadata");
        let open = BidiStream::open(&client, method::WATCH, create_request(prefix, from));
        // The caller retries with another member, whatever the cause.
        let Ok(Ok(stream)) = timeout(IDLE_TIMEOUT, open).await else { return None };
        Some(Self(stream))
    }

    /// Waits until a watch of an unused prefix exists on the member.
    pub(crate) async fn idle(endpoint: &Endpoint) -> Self {
        eventually("the watch is created", || async {
            let mut watch = Self::open(endpoint, "unused/", 0).await?;
            watch.0.next().await.ok()?.response.created.then_some(watch)
        })
        .await
    }

    /// Waits until the member ends the stream with the status on which clients change members.
    pub(crate) async fn assert_ends_without_leader(mut self) {
        let ended = timeout(TIMEOUT, self.0.next()).await.expect("the stream ends");
        let status = ended.expect_err("the prefix has no events");
        assert_eq!((status.code(), status.message()), (GrpcCode::Unavailable, NO_LEADER));
    }

    fn request_progress(&self) {
        let progress_request = Some(WatchProgressRequest {});
        self.0.send(WatchRequest { progress_request, ..WatchRequest::default() });
    }
}

/// Like [`super::watchers::follow`]. A progress response also advances the revision from which the
/// watch resumes, so one that overtakes an event loses it.
pub(super) async fn follow(
    name: String,
    shared: Arc<Shared>,
    prefix: &str,
    goal: watch::Receiver<Option<u64>>,
) -> Watched {
    let mut watched =
        Watched { name, prefix: prefix.to_owned(), from: 1, through: 0, events: Vec::new() };
    for endpoint in shared.endpoints.iter().cycle() {
        if let Some(stream) = LeaderWatch::open(endpoint, prefix, watched.through + 1).await {
            read(stream, &shared, &mut watched, &goal).await;
        }
        if has_reached(&watched, &goal) {
            break;
        }
        sleep(RECONNECT_DELAY).await;
    }
    watched
}

/// Reads one stream until it ends, is due to move or reaches the goal.
async fn read(
    mut stream: LeaderWatch,
    shared: &Shared,
    watched: &mut Watched,
    goal: &watch::Receiver<Option<u64>>,
) {
    // The first request arrives while the watch is still catching up.
    for _ in 0..PROGRESS_PER_STREAM {
        stream.request_progress();
        loop {
            let Ok(Ok(message)) = timeout(IDLE_TIMEOUT, stream.0.next()).await else { return };
            if record(&message, shared, watched) {
                break;
            }
        }
        if has_reached(watched, goal) {
            return;
        }
        let mut delay = pin!(shared.think(PROGRESS_DELAY));
        loop {
            tokio::select! {
                biased;
                () = &mut delay => break,
                message = stream.0.next() => {
                    let Ok(message) = message else { return };
                    record(&message, shared, watched);
                }
            }
        }
    }
}

/// Records a message. Returns `true` if it is a progress response.
fn record(message: &WatchEvents, shared: &Shared, watched: &mut Watched) -> bool {
    let WatchEvents { response, events } = message;
    assert!(!response.canceled, "{} got {response:?}", watched.name);
    let through = watched.through;
    if let Some(late) = events.iter().find(|event| number(event.kv.mod_revision) <= through) {
        let anomaly = format!("{}: {late:?} came after revision {through}", watched.name);
        shared.recorder.record().contradictions.push(anomaly);
    }
    for event in events {
        record_event(watched, event);
        shared.coverage.succeeded(GrpcCall::WatchEvent);
    }
    let is_progress = events.is_empty() && !response.created;
    if is_progress {
        watched.through = through.max(number(response.header.revision));
        shared.coverage.succeeded(GrpcCall::WatchProgress);
    }
    is_progress
}
