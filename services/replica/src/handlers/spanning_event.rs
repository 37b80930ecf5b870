//! Encodes a write that spans log entries for one change feed.
//!
//! It has its own task, because a feed whose client has stopped reading could not release the write.

use bytes::Bytes;
use chassis::clock_file::Skew;
use replication::{Index, Position};
use tokio::sync::mpsc;

use super::change_event::EventFormat;
use super::changes::MAX_EVENT_ELEMENT_BYTES;
use super::collection_event::{CollectionEvent, lacks_value};
use crate::blocking;
use crate::feeds::FeedDispatcher;
use crate::replica::feed_values::FeedValues;

pub(super) enum SpanningStep {
    /// An event with `more`.
    Part(Bytes),
    /// `last` is `None` if the write is abandoned or has no key under the prefix.
    End { last: Option<Bytes>, position: Position, values: Box<FeedValues> },
}

pub(super) struct SpanningEvent {
    pub(super) dispatcher: FeedDispatcher,
    /// The index of any entry of the write.
    pub(super) index: Index,
    pub(super) commit: Index,
    /// Without the key space.
    pub(super) prefix: Bytes,
    pub(super) skew: Skew,
    pub(super) sends_values: bool,
    pub(super) values: FeedValues,
}

impl SpanningEvent {
    /// The channel closes early if the write is unreadable, or if the client holds up other feeds.
    pub(super) fn start(self) -> mpsc::Receiver<SpanningStep> {
        let (steps, receiver) = mpsc::channel(1);
        runtime::spawn("encode_spanning_event", async move {
            if let Some(end) = self.send_parts(&steps).await {
                let _ = steps.send(end).await;
            }
        });
        receiver
    }

    /// Returns the last step, which needs no permit.
    async fn send_parts(self, steps: &mpsc::Sender<SpanningStep>) -> Option<SpanningStep> {
        let Self { dispatcher, index, commit, prefix, skew, sends_values, mut values } = self;
        let _permit = tokio::select! {
            permit = dispatcher.join_limit().acquire() => permit,
            () = steps.closed() => return None,
        };
        let entry = dispatcher.read_write(index, commit).await?;
        let position = entry.position;
        let convert = move || {
            let format =
                EventFormat { prefix: &prefix, skew, max_element_bytes: MAX_EVENT_ELEMENT_BYTES };
            let event = format.event(&entry).map(|event| {
                if sends_values && event.changes.iter().any(lacks_value) {
                    return CollectionEvent::new(event, Some(values.advance(&entry)));
                }
                values.skip(&entry);
                CollectionEvent::new(event, None)
            });
            (event, Box::new(values))
        };
        let (event, mut values) = blocking::run("convert_spanning_event", convert).await;
        let Some(mut event) = event else {
            return Some(SpanningStep::End { last: None, position, values });
        };
        loop {
            let part = match Box::pin(event.next_part(&mut values)).await {
                Ok(part) => dispatcher.events().deduplicate(position, part),
                Err(error) => {
                    tracing::warn!(%error, "change feed ended because it cannot read a collection");
                    return None;
                }
            };
            if event.is_sent() {
                return Some(SpanningStep::End { last: Some(part), position, values });
            }
            tokio::select! {
                sent = steps.send(SpanningStep::Part(part)) => sent.ok()?,
                () = dispatcher.join_limit().preempted() => {
                    tracing::warn!(%position, "change feed ended because its client delays other feeds");
                    return None;
                }
            }
        }
    }
}
