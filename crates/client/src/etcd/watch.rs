//! One watch, for as long as its connection lasts.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::Deserialize;
use serde_json::{Value, json};
use telemetry::trace::WithContext as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::json_stream::Documents;
use super::kv::{KeyValue, RangeRequest, prefix_end};
use super::watchdog::{Progress, Watchdog};
use super::wire::{Header, Status, signed};
use crate::Error;
use crate::http::Streaming;

/// An idle watch may be silent for ten minutes and a tenth; etcd then sends a progress message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 60);

/// What to watch, and from when.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    key: Vec<u8>,
    range_end: Vec<u8>,
    start_revision: i64,
}

impl WatchRequest {
    /// All keys that begin with `prefix`, from `start_revision` on (0: from now on).
    #[must_use]
    pub fn prefix(prefix: &[u8], start_revision: i64) -> Self {
        let key = if prefix.is_empty() { vec![0] } else { prefix.to_vec() };
        Self { key, range_end: prefix_end(prefix), start_revision }
    }

    /// One key.
    #[must_use]
    pub fn key(key: &[u8], start_revision: i64) -> Self {
        Self { key: key.to_vec(), range_end: Vec::new(), start_revision }
    }

    /// The revision before the first event; zero if the watch starts at the current revision.
    pub(super) fn previous_revision(&self) -> i64 {
        self.start_revision.max(1) - 1
    }

    /// A read of the watched range.
    pub(super) fn range(&self) -> RangeRequest {
        RangeRequest::between(self.key.clone(), self.range_end.clone())
    }

    /// A read of one key, which needs no permission that the watch does not need.
    pub(super) fn first_key(&self) -> RangeRequest {
        RangeRequest::key(self.key.clone())
    }

    pub(super) fn document(&self) -> Value {
        json!({"create_request": {
            "key": STANDARD.encode(&self.key),
            "range_end": STANDARD.encode(&self.range_end),
            "start_revision": self.start_revision.to_string(),
            "progress_notify": true,
        }})
    }
}

/// What happened to a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum EventKind {
    #[default]
    Put,
    Delete,
}

/// One change. A deleted key has only its name and `mod_revision`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct WatchEvent {
    #[serde(rename = "type")]
    pub kind: EventKind,
    pub kv: KeyValue,
}

/// One message of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct WatchMessage {
    pub header: Header,
    /// The watch began. No events in this one.
    pub created: bool,
    /// The watch ended.
    pub canceled: bool,
    pub cancel_reason: String,
    /// Not zero: what was asked for is compacted away, older than this.
    #[serde(deserialize_with = "signed")]
    pub compact_revision: i64,
    /// More events of the same revision follow in the next message.
    pub fragment: bool,
    pub events: Vec<WatchEvent>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Document {
    result: Option<WatchMessage>,
    error: Option<Status>,
}

/// The messages of one watch.
pub struct WatchStream {
    body: Streaming,
    documents: Documents,
    progress: Arc<Progress>,
    /// `None` once it has failed the stream. The mutex is never locked: it keeps the stream `Sync`.
    watchdog: Mutex<Option<BoxFuture<'static, Error>>>,
}

impl fmt::Debug for WatchStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WatchStream").field("progress", &self.progress).finish_non_exhaustive()
    }
}

impl WatchStream {
    pub(super) fn new(body: Streaming, watchdog: Watchdog) -> Self {
        Self {
            body: body.idle_timeout(IDLE_TIMEOUT),
            documents: Documents::default(),
            progress: Arc::clone(&watchdog.progress),
            // The reader polls the watchdog, but its probes are not part of the reader's trace.
            watchdog: Mutex::new(Some(Box::pin(watchdog.run().untraced()))),
        }
    }

    /// The next message; `None` when the stream ended. Safe to drop while it waits.
    ///
    /// # Errors
    ///
    /// When the stream broke, the server ended it with an error, or its endpoint is partitioned or
    /// unresponsive. Open a new watch from the revision after the last event.
    pub async fn next(&mut self) -> Result<Option<WatchMessage>, Error> {
        loop {
            if let Some(document) = self.documents.take()? {
                let message = read(&document)?;
                if let Some(event) = message.events.last() {
                    self.progress.revision.fetch_max(event.kv.mod_revision, Relaxed);
                }
                return Ok(Some(message));
            }
            let slot = self.watchdog.get_mut().unwrap_or_else(PoisonError::into_inner);
            let Some(watchdog) = slot.as_mut() else { return Ok(None) };
            let chunk = tokio::select! {
                biased;
                chunk = self.body.chunk() => chunk?,
                error = watchdog => {
                    *slot = None;
                    return Err(error);
                }
            };
            let Some(chunk) = chunk else { return Ok(None) };
            self.progress.chunks.fetch_add(1, Relaxed);
            self.documents.push(&chunk);
        }
    }
}

fn read(document: &[u8]) -> Result<WatchMessage, Error> {
    let document: Document = serde_json::from_slice(document).map_err(|error| {
        Error::bad_answer("cannot parse a watch response from the coordinator").because(error)
    })?;
    match document {
        Document { error: Some(error), .. } => Err(error.into_error()),
        Document { result, .. } => Ok(result.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_of_every_kind_are_read() {
        let events = br#"{"result":{"header":{"revision":"6"},"events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"6"}},{"kv":{"key":"bGs=","lease":"777"}}]}}"#;
        let message = read(events).unwrap();
        assert_eq!(message.events[0].kind, EventKind::Delete);
        assert_eq!(message.events[1].kind, EventKind::Put);
        assert_eq!(message.events[1].kv.key, "lk");
        let compacted = br#"{"result":{"canceled":true,"compact_revision":"3"}}"#;
        assert_eq!(read(compacted).unwrap().compact_revision, 3);
        let error = read(br#"{"error":{"code":14,"message":"server stopped"}}"#).unwrap_err();
        assert_eq!(error.etcd_code(), Some(14));
        assert_eq!(read(b"{}").unwrap(), WatchMessage::default());
    }
}
