//! The leader's uncommitted batches that have an entry of a trace, at the compact level of detail.
//!
//! A proposer on this node gets the [steps](crate::proposal_steps) as events of its own span. For a
//! forwarded entry, the leader records them on one `append` span. Followers record nothing.

use std::collections::VecDeque;
use std::sync::Arc;

use api::problem::Code;
use consensus::{GroupId, Index, NodeId, Term};
use telemetry::trace::{ActiveSpan, Timeline};

use crate::proposal_steps::{BatchTimes, EntryOutcome, now};

/// Maximum number of batches, and of forwarded entries per batch. Further ones are not timed.
const MAX_OPEN: usize = 1024;

#[derive(Default)]
pub(super) struct TimedBatches(VecDeque<TimedBatch>);

pub(super) struct TimedBatch {
    pub(super) times: Arc<BatchTimes>,
    /// The last index of the batch.
    pub(super) last: Index,
    forwarded: Vec<ForwardedEntry>,
}

struct ForwardedEntry {
    index: Index,
    span: ActiveSpan,
}

impl TimedBatch {
    /// Adds the `append` span of a forwarded entry, which `start` creates.
    pub(super) fn add_forwarded(&mut self, index: Index, start: impl FnOnce() -> ActiveSpan) {
        if self.forwarded.len() < MAX_OPEN {
            self.forwarded.push(ForwardedEntry { index, span: start() });
        }
    }

    /// Ends the `append` spans. `failure` is the reason why the batch has not committed.
    fn finish(&mut self, failure: Option<&str>) {
        for ForwardedEntry { index, mut span } in self.forwarded.drain(..) {
            let Some(timeline) = Timeline::of(&span) else { continue };
            self.times.write_steps(&timeline, index, EntryOutcome::Unknown, now());
            if let Some(reason) = failure {
                let missing = self.times.unacknowledged();
                let message = format_args!("{reason}; no acknowledgement from {missing}");
                span.fail_with_problem(Code::Indeterminate.as_str(), message);
            }
        }
    }
}

impl TimedBatches {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the batch of `group` and `term` that ends at `last`. `start` creates its times.
    pub(super) fn open(
        &mut self,
        group: GroupId,
        term: Term,
        last: Index,
        start: impl FnOnce() -> BatchTimes,
    ) -> Option<&mut TimedBatch> {
        let is_open = self.0.back().is_some_and(|batch| {
            batch.times.group == group && batch.times.term == term && batch.last == last
        });
        if !is_open {
            if self.0.len() >= MAX_OPEN {
                return None;
            }
            self.0.push_back(TimedBatch { times: Arc::new(start()), last, forwarded: Vec::new() });
        }
        self.0.back_mut()
    }

    /// Notes that `node` has the entries of `group` up to `through`, in any term or only in `term`.
    pub(super) fn note_durable(
        &self,
        node: NodeId,
        group: GroupId,
        term: Option<Term>,
        through: Index,
    ) {
        for batch in &self.0 {
            let is_of_term = term.is_none_or(|term| term == batch.times.term);
            if batch.times.group == group && is_of_term && batch.last <= through {
                batch.times.note_durable(node);
            }
        }
    }

    pub(super) fn note_committed(&mut self, group: GroupId, through: Index) {
        self.0.retain_mut(|batch| {
            let is_committed = batch.times.group == group && batch.last <= through;
            if is_committed {
                batch.times.note_committed();
                batch.finish(None);
            }
            !is_committed
        });
    }

    pub(super) fn fail(&mut self, reason: &str, has_failed: impl Fn(&TimedBatch) -> bool) {
        self.0.retain_mut(|batch| {
            let has_failed = has_failed(batch);
            if has_failed {
                batch.finish(Some(reason));
            }
            !has_failed
        });
    }
}
