//! A single watch stream, which ends with its connection.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::etcd::{self as wire, Blob, Enum, EventType, Int, StreamItem};
use futures_util::future::BoxFuture;
use mutex::Mutex;
use serde::Deserialize;
use telemetry::trace::WithContext as _;

use super::Header;
use super::json_stream::JsonStream;
use super::kv::{KeyValue, RangeRequest, prefix_end, prefix_start};
use super::watchdog::{Progress, Watchdog};
use crate::Error;
use crate::http::Streaming;

/// On an idle watch, etcd sends a progress notification every 10 minutes, plus up to 10% jitter.
const IDLE_TIMEOUT: Duration = Duration::from_secs(12 * 60);

/// The keys to watch and the first revision to report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchRequest {
    key: Vec<u8>,
    range_end: Vec<u8>,
    start_revision: i64,
}

impl WatchRequest {
    /// Watches all keys that start with `prefix`. A `start_revision` of 0 reports only new changes.
    #[must_use]
    pub fn prefix(prefix: &[u8], start_revision: i64) -> Self {
        let key = prefix_start(prefix);
        Self { key, range_end: prefix_end(prefix), start_revision }
    }

    /// Watches one key. A `start_revision` of 0 reports only new changes.
    #[must_use]
    pub fn key(key: &[u8], start_revision: i64) -> Self {
        Self { key: key.to_vec(), range_end: Vec::new(), start_revision }
    }

    /// Returns the revision before the first event, or 0 if the watch starts at the current
    /// revision.
    pub(super) fn previous_revision(&self) -> i64 {
        self.start_revision.max(1) - 1
    }

    /// Returns a read of the watched range.
    pub(super) fn range(&self) -> RangeRequest {
        RangeRequest::between(self.key.clone(), self.range_end.clone())
    }

    /// Returns a read of one key, which needs no more permissions than the watch.
    pub(super) fn first_key(&self) -> RangeRequest {
        RangeRequest::key(self.key.clone())
    }

    pub(super) fn to_wire(&self) -> wire::WatchRequest {
        let create = wire::WatchCreateRequest {
            key: Blob(self.key.clone().into()),
            range_end: Blob(self.range_end.clone().into()),
            start_revision: Int(self.start_revision),
            progress_notify: true,
            ..Default::default()
        };
        wire::WatchRequest { create_request: Some(create), ..Default::default() }
    }
}

/// The type of a change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "Enum<EventType>")]
pub enum EventKind {
    #[default]
    Put,
    Delete,
}

impl From<Enum<EventType>> for EventKind {
    fn from(kind: Enum<EventType>) -> Self {
        match kind.0 {
            EventType::Put => Self::Put,
            EventType::Delete => Self::Delete,
        }
    }
}

/// One change. For a delete, only `key` and `mod_revision` are set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(from = "wire::Event")]
pub struct WatchEvent {
    pub kind: EventKind,
    pub kv: KeyValue,
}

impl From<wire::Event> for WatchEvent {
    fn from(event: wire::Event) -> Self {
        Self { kind: event.kind.into(), kv: event.kv.into() }
    }
}

/// One message of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "wire::WatchResponse")]
pub struct WatchMessage {
    pub header: Header,
    /// True in the first message, which confirms the watch and has no events.
    pub created: bool,
    /// True if the server has ended the watch.
    pub canceled: bool,
    pub cancel_reason: String,
    /// If not 0, the start revision has been compacted, and this is the oldest available one.
    pub compact_revision: i64,
    /// True if the events of this revision continue in the next message.
    pub fragment: bool,
    pub events: Vec<WatchEvent>,
}

impl TryFrom<wire::WatchResponse> for WatchMessage {
    type Error = serde_json::Error;

    fn try_from(response: wire::WatchResponse) -> Result<Self, Self::Error> {
        let events = response.events.iter().map(|event| serde_json::from_str(event.get()));
        Ok(Self {
            header: response.header.into(),
            created: response.created,
            canceled: response.canceled,
            cancel_reason: response.cancel_reason,
            compact_revision: response.compact_revision.0,
            fragment: response.fragment,
            events: events.collect::<Result<_, _>>()?,
        })
    }
}

/// The message stream of one watch.
pub struct WatchStream {
    body: Streaming,
    json: JsonStream,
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
            json: JsonStream::default(),
            progress: Arc::clone(&watchdog.progress),
            // The reader polls the watchdog, but its probes are not part of the reader's trace.
            watchdog: Mutex::new(Some(Box::pin(watchdog.run().untraced()))),
        }
    }

    /// Returns the next message, or `None` at the end of the stream. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the connection breaks, the server ends the stream with an error, or the endpoint is
    /// partitioned or unresponsive. Open a new watch from the revision after the last event.
    pub async fn next(&mut self) -> Result<Option<WatchMessage>, Error> {
        loop {
            if let Some(object) = self.json.take()? {
                let message = parse_message(&object)?;
                if let Some(event) = message.events.last() {
                    self.progress.revision.fetch_max(event.kv.mod_revision, Relaxed);
                }
                return Ok(Some(message));
            }
            let slot = self.watchdog.get_mut();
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
            self.json.push(&chunk);
        }
    }
}

fn parse_message(json: &[u8]) -> Result<WatchMessage, Error> {
    let item: StreamItem<WatchMessage> = serde_json::from_slice(json).map_err(|error| {
        Error::invalid_response("cannot parse a watch response from the coordinator").because(error)
    })?;
    match item.error {
        Some(status) => Err(Error::from_etcd_status(&status)),
        None => Ok(item.result.unwrap_or_default()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_cancellations_and_errors_are_parsed() {
        let events = br#"{"result":{"header":{"revision":"6"},"events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"6"}},{"kv":{"key":"bGs=","lease":"777"}}]}}"#;
        let message = parse_message(events).unwrap();
        assert_eq!(message.events[0].kind, EventKind::Delete);
        assert_eq!(message.events[1].kind, EventKind::Put);
        assert_eq!(message.events[1].kv.key, "lk");
        let compacted = br#"{"result":{"canceled":true,"compact_revision":"3"}}"#;
        assert_eq!(parse_message(compacted).unwrap().compact_revision, 3);
        let error =
            parse_message(br#"{"error":{"code":14,"message":"server stopped"}}"#).unwrap_err();
        assert_eq!(error.etcd_code(), Some(14));
        assert_eq!(parse_message(b"{}").unwrap(), WatchMessage::default());
    }
}
