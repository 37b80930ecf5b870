//! Watches: streams of key changes, optionally starting at a past revision.

use api::coordinator::{BookmarkEvent, CompactedEvent, WATCH, WatchEvent};
use api::problem::Code;
use http::Method;
use serde::de::DeserializeOwned;

use super::Coordinator;
use crate::http::{Event, Events, Query};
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
pub struct Watch(Events);

impl Watch {
    /// Waits for the next item, and reconnects if necessary.
    ///
    /// # Errors
    ///
    /// Returns `compacted` if the watch has fallen behind compaction: read the keys again, then
    /// watch from the revision of that read. Returns `no-leader` or a connection error if the node
    /// has lost the quorum and no endpoint can resume the watch; the next call tries again.
    pub async fn next(&mut self) -> Result<WatchItem, Error> {
        loop {
            let event = self.0.next().await?;
            match &*event.event {
                "put" => return Ok(WatchItem::Put(parse_event(&event)?)),
                "delete" => return Ok(WatchItem::Delete(parse_event(&event)?)),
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
        &mut self.0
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

    async fn open_watch(&self, query: Query, from_revision: Option<u64>) -> Result<Watch, Error> {
        let query = query.maybe("from_revision", from_revision);
        let events = Events::open(self.http.call(Method::GET, WATCH).query(query)).await?;
        Ok(Watch(events.failing_over()))
    }
}
