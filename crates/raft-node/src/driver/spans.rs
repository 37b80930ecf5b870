//! Spans of traced log entries.
//!
//! The leader records `append` from the moment it appends an entry until the entry commits, and names
//! the members that acknowledged it. It also marks the entry in the frame that carries it, and each
//! follower records `persist` until its disk has the entry. Marks may be lost, and nothing depends on
//! them. A group with one member records neither span, because they would repeat the proposer's.
//!
//! At the compact level of detail, [`TimedBatches`] takes the place of both spans.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};

use api::problem::Code;
use consensus::{AppendOutcome, GroupId, Index, Message, NodeId, Term};
use telemetry::trace::{self, ActiveSpan, Span, TraceContext};
use tokio::time::{Duration, Instant};

use super::Driver;
use super::timed_batches::{TimedBatch, TimedBatches};
use crate::proposal_steps::{self, BatchTimes, Dispatch, DispatchSlot};
use crate::transport::Mark;

/// Maximum number of open spans of each kind. Further entries are not traced.
const MAX_OPEN: usize = 1024;
/// Maximum time that a span waits for its entry.
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct EntrySpans {
    appends: VecDeque<AppendSpan>,
    persists: VecDeque<PersistSpan>,
    batches: TimedBatches,
    names: MemberNames,
}

/// An entry that this leader has appended.
#[derive(Clone, Copy)]
pub(super) struct AppendedEntry {
    pub(super) group: GroupId,
    pub(super) term: Term,
    pub(super) index: Index,
    /// The last index of the entry's batch.
    pub(super) last: Index,
}

#[derive(Default)]
struct MemberNames(BTreeMap<NodeId, String>);

/// An uncommitted entry on the leader.
struct AppendSpan {
    group: GroupId,
    index: Index,
    term: Term,
    started: Instant,
    acknowledged: Vec<NodeId>,
    pending: Vec<NodeId>,
    span: ActiveSpan,
}

/// A traced entry, or the last entry of a timed batch.
struct UncommittedEntry {
    group: GroupId,
    term: Term,
    index: Index,
    started: Instant,
}

/// An entry that is not yet durable on this follower.
struct PersistSpan {
    group: GroupId,
    index: Index,
    started: Instant,
    span: ActiveSpan,
}

impl MemberNames {
    /// A node without a name has its ID.
    fn name(&self, node: NodeId) -> String {
        self.0.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }

    /// The names in alphabetical order, separated by commas.
    fn list(&self, nodes: &[NodeId]) -> String {
        let mut names: Vec<_> = nodes.iter().map(|node| self.name(*node)).collect();
        names.sort_unstable();
        names.join(",")
    }
}

impl AppendSpan {
    fn acknowledge(&mut self, node: NodeId, names: &MemberNames) {
        if let Some(at) = self.pending.iter().position(|pending| *pending == node) {
            self.acknowledged.push(self.pending.swap_remove(at));
            self.span.event("acknowledged", [("quartet.member", names.list(&[node]).into())]);
        }
    }

    fn commit(&mut self, names: &MemberNames) {
        self.span.set("quartet.replication.acknowledged", names.list(&self.acknowledged));
        if !self.pending.is_empty() {
            self.span.set("quartet.replication.pending", names.list(&self.pending));
        }
    }

    fn fail(&mut self, reason: &str, names: &MemberNames) {
        let missing = names.list(&self.pending);
        self.span.set("quartet.replication.acknowledged", names.list(&self.acknowledged));
        self.span.set("quartet.replication.missing", &missing);
        let message = format_args!("{reason}; no acknowledgement from {missing}");
        self.span.fail_with_problem(Code::Indeterminate.as_str(), message);
    }
}

impl EntrySpans {
    /// Replaces the member names, which come from the group whose membership has addresses.
    pub(super) fn set_names(&mut self, names: BTreeMap<NodeId, String>) {
        self.names = MemberNames(names);
    }

    /// Starts the follower's span of a marked entry.
    pub(super) fn start_persist(&mut self, mark: &Mark) {
        if trace::is_compact() {
            return;
        }
        let span = Span::internal("persist").parent(mark.trace);
        if self.persists.len() < MAX_OPEN && span.is_recorded() {
            let Mark { group, index, .. } = *mark;
            let span = with_position(span, group, index).start();
            self.persists.push_back(PersistSpan { group, index, started: Instant::now(), span });
        }
    }

    /// Tells a proposer that its command has been forwarded to `leader`.
    pub(super) fn time_forward(&self, leader: NodeId, dispatch: &DispatchSlot) {
        dispatch.get_or_init(|| Dispatch::Forwarded {
            sent: proposal_steps::now(),
            leader: self.names.name(leader),
            reply: OnceLock::new(),
        });
    }

    /// Records a follower's acknowledgement.
    pub(super) fn note_received(&mut self, from: NodeId, group: GroupId, message: &Message) {
        let Message::AppendReply(reply) = message else { return };
        let AppendOutcome::Matched(matched) = reply.outcome else { return };
        self.batches.note_durable(from, group, Some(reply.term), matched);
        for append in &mut self.appends {
            if append.group == group && append.term == reply.term && append.index <= matched {
                append.acknowledge(from, &self.names);
            }
        }
    }

    /// Ends the spans of committed entries. A member that is slower than the quorum is not an error.
    /// `term_at` returns the term of an entry in the log.
    pub(super) fn note_committed(
        &mut self,
        group: GroupId,
        through: Index,
        term_at: impl Fn(Index) -> Option<Term>,
    ) {
        self.fail_entries("a new leader replaced the entry", |entry| {
            entry.group == group
                && entry.index <= through
                && term_at(entry.index).is_some_and(|term| term != entry.term)
        });
        self.batches.note_committed(group, through);
        self.appends.retain_mut(|append| {
            let is_committed = append.group == group && append.index <= through;
            if is_committed {
                append.commit(&self.names);
            }
            !is_committed
        });
    }

    /// Fails the spans of a leader that steps down within its `term`, or whose replica stops. After a
    /// leadership transfer, which starts a new term, the next leader commits the entries.
    pub(super) fn note_step_down(&mut self, group: GroupId, term: Option<Term>) {
        self.fail_entries("the leader stepped down before the entry was committed", |entry| {
            entry.group == group && term.is_none_or(|term| term == entry.term)
        });
    }

    /// Ends the spans that have waited for [`TIMEOUT`].
    pub(super) fn expire(&mut self, now: Instant) {
        self.fail_entries("the entry was not committed in time", |entry| {
            now > entry.started + TIMEOUT
        });
        // The write may well have succeeded without this follower, so its span does not fail.
        while let Some(mut persist) =
            self.persists.pop_front_if(|persist| now > persist.started + TIMEOUT)
        {
            persist.span.set("quartet.replication.confirmed", false);
        }
    }

    fn fail_entries(&mut self, reason: &str, has_failed: impl Fn(UncommittedEntry) -> bool) {
        self.batches.fail(reason, |batch| {
            let BatchTimes { group, term, appended, .. } = *batch.times;
            has_failed(UncommittedEntry {
                group,
                term,
                index: batch.last,
                started: appended.into(),
            })
        });
        self.appends.retain_mut(|append| {
            let AppendSpan { group, term, index, started, .. } = *append;
            let has_failed = has_failed(UncommittedEntry { group, term, index, started });
            if has_failed {
                append.fail(reason, &self.names);
            }
            !has_failed
        });
    }
}

impl Driver {
    /// Starts the span of an entry that this leader has appended, and marks it for the followers.
    pub(super) fn trace_entry(&mut self, entry: AppendedEntry, parent: TraceContext) {
        let AppendedEntry { group, term, index, .. } = entry;
        if trace::is_compact() {
            if let Some(batch) = self.timed_batch(entry) {
                let appended = batch.times.appended;
                let span = Span::internal("append").parent(parent).started_at(appended);
                batch.add_forwarded(index, || with_position(span, group, index).start());
            }
            return;
        }
        let Some(raft) = self.multi.group(group) else { return };
        let members = raft.membership().members();
        if members.len() < 2 || self.spans.appends.len() >= MAX_OPEN {
            return;
        }
        let span = Span::internal("append").parent(parent);
        let span = with_position(span, group, index).attr("quartet.term", term.0).start();
        let me = self.multi.node();
        let mark = Mark { group, index, trace: span.context() };
        let pending: Vec<_> = members.iter().copied().collect();
        for follower in pending.iter().filter(|node| **node != me) {
            self.frame_for(*follower).marks.push(mark);
        }
        if span.is_recorded() {
            let started = Instant::now();
            let acknowledged = Vec::new();
            let append = AppendSpan { group, index, term, started, acknowledged, pending, span };
            self.spans.appends.push_back(append);
        }
    }

    /// Gives a proposer on this node the times of its entry's batch.
    pub(super) fn time_own_entry(&mut self, entry: AppendedEntry, dispatch: &DispatchSlot) {
        if let Some(batch) = self.timed_batch(entry) {
            let batch = Arc::clone(&batch.times);
            dispatch.get_or_init(|| Dispatch::Appended { batch, index: entry.index });
        }
    }

    fn timed_batch(&mut self, entry: AppendedEntry) -> Option<&mut TimedBatch> {
        let AppendedEntry { group, term, last, .. } = entry;
        let raft = self.multi.group(group)?;
        let leader = self.multi.node();
        let EntrySpans { batches, names, .. } = &mut self.spans;
        batches.open(group, term, last, || {
            let members = raft.membership().members();
            let named = members.iter().map(|node| (*node, names.name(*node)));
            BatchTimes::new(group, term, leader, named)
        })
    }

    /// Updates the spans of the entries that have become durable on this node.
    pub(super) fn trace_durable(&mut self, group: GroupId) {
        let EntrySpans { appends, persists, batches, names } = &mut self.spans;
        if appends.is_empty() && persists.is_empty() && batches.is_empty() {
            return;
        }
        let Some(last) = self.disk.wal().group(group).map(|state| state.last) else { return };
        batches.note_durable(self.multi.node(), group, None, last);
        persists.retain(|persist| persist.group != group || persist.index > last);
        for append in
            appends.iter_mut().filter(|append| append.group == group && append.index <= last)
        {
            append.acknowledge(self.multi.node(), names);
        }
    }
}

fn with_position(span: Span, group: GroupId, index: Index) -> Span {
    span.attr("quartet.group", group.0).attr("quartet.index", index.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn append_span_survives_leadership_transfer_unless_entry_is_replaced() {
        let recorder = telemetry::testing::record();
        let group = GroupId(1);
        for (committed_term, fails) in [(Term(1), false), (Term(2), true)] {
            let span = Span::internal("append").start();
            let trace = span.context().trace_id;
            let mut spans = EntrySpans::default();
            let index = Index(5);
            let term = Term(1);
            let started = Instant::now();
            let acknowledged = Vec::new();
            let pending = Vec::new();
            let append = AppendSpan { group, index, term, started, acknowledged, pending, span };
            spans.appends.push_back(append);
            spans.note_step_down(group, Some(Term(2)));
            spans.note_committed(group, index, |_| Some(committed_term));
            assert_eq!(recorder.trace(trace)[0].failed, fails);
        }
    }
}
