//! One watch stream, read in a form that does not depend on timing or batching.

use std::collections::BTreeMap;
use std::time::Duration;

use api::etcd::{WatchEvents, WatchRequest, WatchResponse, method};
use client::etcd::{GrpcClient, GrpcStream};
use futures_util::stream;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::differential::generator::base64;
use crate::differential::normalize;

/// etcd ignores a progress request while a watch is catching up, so the request is retried.
const PROGRESS_RETRY_INTERVAL: Duration = Duration::from_millis(25);
/// Exceeds the number of retries within [`testkit::TIMEOUT`].
const MAX_QUEUED_REQUESTS: usize = 1 << 16;

pub(super) struct Watches {
    requests: mpsc::Sender<WatchRequest>,
    responses: GrpcStream<WatchEvents>,
    /// The events and compaction notices of each watch since the last [`Self::settle`].
    received: BTreeMap<i64, Vec<Value>>,
    /// The watches that a compaction has canceled. etcd keeps them until the client cancels them.
    compacted: Vec<i64>,
    /// The revision of the last progress response.
    progress: i64,
    /// The watches that have received a fragment.
    pub(super) fragmented: Vec<i64>,
}

impl Watches {
    pub(super) async fn open(client: &GrpcClient) -> Self {
        let (requests, mut queued) = mpsc::channel(MAX_QUEUED_REQUESTS);
        // etcd reports progress only on a stream that has a watch, and sends its headers late.
        let idle = json!({ "create_request": { "key": base64("idle"), "watch_id": 1000 } });
        requests.try_send(serde_json::from_value(idle).unwrap()).unwrap();
        let queued = stream::poll_fn(move |context| queued.poll_recv(context));
        let responses = client.stream(method::WATCH, queued).await.unwrap();
        let (received, compacted, fragmented) = Default::default();
        let mut watches =
            Self { requests, responses, received, compacted, progress: 0, fragmented };
        assert!(watches.read().await.is_some_and(|response| response.created));
        watches
    }

    /// Sends a request and returns its responses, of which there may be none.
    pub(super) async fn exchange(&mut self, request: Value) -> Value {
        let mut pending = 1 + usize::from(request.get("create_request").is_some());
        self.send(request);
        // Requests are answered in order, and this one is always rejected.
        self.send(json!({ "create_request": { "key": base64("b"), "range_end": base64("a") } }));
        let mut responses = Vec::new();
        while pending > 0 {
            if let Some(response) = self.read().await {
                pending -= usize::from(response.created);
                responses.push(response);
            }
        }
        responses.pop();
        let mut responses = json!(responses);
        normalize(&mut responses);
        responses
    }

    /// Returns everything that the watches have received, up to and including `revision`.
    pub(super) async fn settle(&mut self, revision: i64) -> Value {
        let settled = async {
            let mut is_request_due = true;
            while self.progress < revision {
                if let Some(id) = self.compacted.pop() {
                    self.exchange(json!({ "cancel_request": { "watch_id": id } })).await;
                    continue;
                }
                if is_request_due {
                    self.send(json!({ "progress_request": {} }));
                }
                let read = timeout(PROGRESS_RETRY_INTERVAL, self.read()).await;
                is_request_due = read.is_err();
                assert!(!matches!(read, Ok(Some(_))), "a response without a request: {read:?}");
            }
        };
        timeout(testkit::TIMEOUT, settled).await.expect("the stream reports progress");
        self.compacted.clear();
        json!(std::mem::take(&mut self.received))
    }

    fn send(&self, request: Value) {
        self.requests.try_send(serde_json::from_value(request).unwrap()).unwrap();
    }

    /// Reads one message, and returns it if it is the response to a create or cancel request.
    async fn read(&mut self) -> Option<WatchResponse> {
        let message = timeout(testkit::TIMEOUT, self.responses.message()).await;
        let WatchEvents { response, events } = message.expect("a message").unwrap().unwrap();
        let id = response.watch_id.0;
        if response.compact_revision.0 != 0 {
            let WatchResponse { canceled, compact_revision, cancel_reason, .. } = response;
            let notice = json!([canceled, compact_revision, cancel_reason]);
            self.received.entry(id).or_default().push(notice);
            self.compacted.push(id);
        } else if response.created || response.canceled {
            assert!(events.is_empty(), "{response:?} has events");
            return Some(response);
        } else if id == -1 {
            self.progress = response.header.revision.0;
        } else {
            let last = events.last().expect("a message with events").kv.mod_revision;
            assert!(response.header.revision.0 >= last.0, "{response:?} is older than its events");
            self.received.entry(id).or_default().extend(events.iter().map(|event| json!(event)));
            if response.fragment && !self.fragmented.contains(&id) {
                self.fragmented.push(id);
            }
        }
        None
    }
}
