//! List-then-watch: the state of a key prefix and its changes, without gaps.

use api::coordinator::{KeyValue, WatchEvent};
use api::problem::Code;
use telemetry::trace;

use super::{Coordinator, ListOptions, Watch, WatchItem};
use crate::Error;
use crate::http::SpanPolicy;
use crate::outage::{back_off, is_outage};

/// One item of a [`PrefixWatch`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// All keys as of `revision`. They replace whatever the reader has seen before.
    Snapshot {
        revision: u64,
        keys: Vec<KeyValue>,
        cause: SnapshotCause,
    },
    Put(WatchEvent),
    Delete(WatchEvent),
}

/// The reason for a [`Change::Snapshot`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SnapshotCause {
    /// The watch has started.
    Initial,
    /// The watch could not resume: a compaction discarded changes that it had not delivered, or a
    /// restore undid changes that it had.
    HistoryLost,
}

/// A watch that starts with a snapshot, resumes after any outage, and delivers another snapshot
/// if it cannot resume.
#[derive(Debug)]
pub struct PrefixWatch {
    coordinator: Coordinator,
    prefix: Vec<u8>,
    state: State,
}

#[derive(Debug)]
enum State {
    Listing(SnapshotCause),
    /// The snapshot of this revision has been delivered.
    Opening(u64),
    Watching(Box<Watch>),
}

impl Coordinator {
    /// Follows the keys that start with `prefix`. The first [`PrefixWatch::next`] connects.
    #[must_use]
    pub fn follow(&self, prefix: &[u8]) -> PrefixWatch {
        let state = State::Listing(SnapshotCause::Initial);
        PrefixWatch { coordinator: self.clone(), prefix: prefix.to_vec(), state }
    }
}

impl PrefixWatch {
    /// Waits for the next change. Cancelling the call loses none.
    ///
    /// # Errors
    ///
    /// Returns a permanent error, such as `forbidden`. The next call tries again.
    pub async fn next(&mut self) -> Result<Change, Error> {
        let mut failures = 0;
        loop {
            match self.span_policy().apply(self.step()).await {
                Ok(Some(change)) => return Ok(change),
                Ok(None) => (),
                Err(error) if error.known_code() == Some(Code::Compacted) => {
                    if !matches!(self.state, State::Listing(_)) {
                        self.state = State::Listing(SnapshotCause::HistoryLost);
                    }
                }
                Err(error) if is_outage(&error) => {
                    tracing::warn!(%error, "watch interrupted; retrying");
                    back_off(failures).await;
                    failures += 1;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Only the first snapshot belongs to the caller's trace, and no step starts a trace.
    fn span_policy(&self) -> SpanPolicy {
        let is_first = matches!(self.state, State::Listing(SnapshotCause::Initial));
        if is_first && trace::current().is_some() {
            SpanPolicy::EveryAttempt
        } else {
            SpanPolicy::Background
        }
    }

    async fn step(&mut self) -> Result<Option<Change>, Error> {
        match &mut self.state {
            &mut State::Listing(cause) => {
                let mut keys = Vec::new();
                let mut revision = 0;
                let mut next = Some(ListOptions::default());
                while let Some(options) = next {
                    let (page, following) =
                        self.coordinator.list_page(&self.prefix, options).await?;
                    keys.extend(page.kvs);
                    revision = page.revision;
                    next = following;
                }
                self.state = State::Opening(revision);
                Ok(Some(Change::Snapshot { revision, keys, cause }))
            }
            &mut State::Opening(revision) => {
                let watch = self.coordinator.watch_prefix_after(&self.prefix, revision).await?;
                self.state = State::Watching(Box::new(watch));
                Ok(None)
            }
            State::Watching(watch) => Ok(match watch.next().await? {
                WatchItem::Put(event) => Some(Change::Put(event)),
                WatchItem::Delete(event) => Some(Change::Delete(event)),
                WatchItem::Bookmark { .. } => None,
            }),
        }
    }
}
