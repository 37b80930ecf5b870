//! Watches: streams of key changes, optionally starting at a past revision.

use api::coordinator::{BookmarkEvent, CompactedEvent, WATCH, WatchEvent};
use api::headers;
use api::problem::Code;
use http::Method;
use serde::de::DeserializeOwned;

use super::Coordinator;
use crate::http::{Call, Event, Events, Query};
use crate::{Error, Outcome};

/// One item of a watch stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchItem {
    Put(WatchEvent),
    Delete(WatchEvent),
    /// All changes up to this revision have been delivered.
    Bookmark {
        revision: u64,
    },
}

/// A watch that resumes after its last revision when the connection breaks.
#[derive(Debug)]
pub struct Watch {
    events: Events,
    progress: Option<RevisionProgress>,
}

/// The delivered part of the latest revision. After a disconnect within a revision, the coordinator
/// sends all of it again.
#[derive(Debug)]
struct RevisionProgress {
    /// Marks the start of a replay, because a key changes at most once per revision.
    first: WatchEvent,
    delivered: u64,
    /// Events received since the revision last started.
    received: u64,
}

impl Watch {
    async fn open(call: Call) -> Result<Self, Error> {
        Ok(Self { events: Events::open(call).await?.failing_over(), progress: None })
    }

    /// Waits for the next item, and reconnects if necessary.
    ///
    /// # Errors
    ///
    /// Returns `compacted` if the watch has fallen behind compaction or a restore has undone its
    /// position; [`Coordinator::follow`] handles that. Returns `no-leader` or a connection error if the node
    /// has lost the quorum and no endpoint can resume the watch; the next call tries again.
    pub async fn next(&mut self) -> Result<WatchItem, Error> {
        loop {
            let event = self.events.next().await?;
            match &*event.event {
                name @ ("put" | "delete") => {
                    let change = parse_event(&event)?;
                    if self.is_new(&change) {
                        let item = if name == "put" { WatchItem::Put } else { WatchItem::Delete };
                        return Ok(item(change));
                    }
                }
                "bookmark" => {
                    let BookmarkEvent { revision } = parse_event(&event)?;
                    return Ok(WatchItem::Bookmark { revision });
                }
                "compacted" => return Err(compacted_error(&parse_event(&event)?)),
                // Ignore the event types of newer coordinators.
                _ => (),
            }
        }
    }

    /// Returns the underlying SSE stream, for example to read its last event ID.
    pub const fn events(&mut self) -> &mut Events {
        &mut self.events
    }

    /// Records a change, and returns false if it has already been delivered.
    fn is_new(&mut self, change: &WatchEvent) -> bool {
        match &mut self.progress {
            Some(progress) if progress.first.revision == change.revision => {
                progress.received =
                    if progress.first == *change { 1 } else { progress.received + 1 };
                let is_new = progress.received > progress.delivered;
                progress.delivered += u64::from(is_new);
                is_new
            }
            progress => {
                *progress =
                    Some(RevisionProgress { first: change.clone(), delivered: 1, received: 1 });
                true
            }
        }
    }
}

fn parse_event<T: DeserializeOwned>(event: &Event) -> Result<T, Error> {
    serde_json::from_str(&event.data)
        .map_err(|error| Error::invalid_response("cannot parse a watch event").because(error))
}

/// Builds the same error that the server returns for a watch that starts at a compacted revision.
fn compacted_error(event: &CompactedEvent) -> Error {
    let oldest = event.oldest_revision;
    let detail = format!(
        "the requested revision has been compacted (the oldest available is {oldest}); read the \
         keys again and watch from the revision of that read"
    );
    let mut error = Error::local(Code::Compacted, Outcome::NotDone, detail);
    let extensions = [("oldest_revision".to_owned(), oldest.into())];
    error.extensions = Some(Box::new(extensions.into()));
    error
}

impl Coordinator {
    /// Watches one key.
    ///
    /// # Errors
    ///
    /// Returns `compacted` if `from_revision` has been compacted.
    pub async fn watch(&self, key: &[u8], from_revision: Option<u64>) -> Result<Watch, Error> {
        self.open_watch(Query::new().bytes("key", key), from_revision).await
    }

    /// Watches all keys that start with `prefix`.
    ///
    /// # Errors
    ///
    /// See [`Coordinator::watch`].
    pub async fn watch_prefix(
        &self,
        prefix: &[u8],
        from_revision: Option<u64>,
    ) -> Result<Watch, Error> {
        self.open_watch(Query::new().bytes("prefix", prefix), from_revision).await
    }

    /// Watches the changes after a revision that the caller has seen. Unlike `from_revision`, which
    /// may be in the future, this fails with `compacted` if a restore has undone the revision.
    pub(super) async fn watch_prefix_after(
        &self,
        prefix: &[u8],
        seen: u64,
    ) -> Result<Watch, Error> {
        let call = self.http.call(Method::GET, WATCH).query(Query::new().bytes("prefix", prefix));
        Watch::open(call.header(headers::LAST_EVENT_ID, &seen.to_string())).await
    }

    async fn open_watch(&self, query: Query, from_revision: Option<u64>) -> Result<Watch, Error> {
        let query = query.maybe("from_revision", from_revision);
        Watch::open(self.http.call(Method::GET, WATCH).query(query)).await
    }
}
