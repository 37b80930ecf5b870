//! The `replicate` spans of a traced write: one for each follower, until it confirms the write.
//!
//! The primary derives them from the progress in its published view. The replication stream carries no
//! trace context, and a write that is not recorded costs nothing. At the compact level of detail, the
//! spans are timed events, and the primary's own disk write is another, `fsync`.

use std::convert::Infallible;
use std::sync::OnceLock;
use std::time::Instant;

use api::problem::Code;
use replication::ack::count;
use replication::{AckLevel, Index, MemberId, Position};
use telemetry::trace::{self, ActiveSpan, Span, Timeline};

use super::ReplicaHandle;
use crate::view::RoleState;
use crate::write::{AcceptedWrite, WriteError, WriteReceipt};

/// The spans of one write. If it is dropped before [`Self::finish`], the write was cancelled.
pub(crate) struct FollowerSpans<'a> {
    replica: &'a ReplicaHandle,
    level: AckLevel,
    /// Set by the driver once the write has a log position.
    accepted: &'a OnceLock<AcceptedWrite>,
    /// `None` until the spans have started.
    position: Option<Position>,
    submitted: Instant,
    /// Set at the compact level, until the write is durable on the primary.
    unsynced: Option<Timeline>,
    acknowledged: Vec<String>,
    pending: Vec<Follower>,
}

struct Follower {
    id: MemberId,
    name: String,
    span: ActiveSpan,
}

impl<'a> FollowerSpans<'a> {
    pub(crate) fn new(
        replica: &'a ReplicaHandle,
        level: AckLevel,
        accepted: &'a OnceLock<AcceptedWrite>,
    ) -> Self {
        Self {
            replica,
            level,
            accepted,
            position: None,
            submitted: replica.shared.clock.now(),
            unsynced: Timeline::current(),
            acknowledged: Vec::new(),
            pending: Vec::new(),
        }
    }

    /// Ends each follower's span when its confirmation arrives. It never returns.
    pub(crate) async fn watch(&mut self) -> Infallible {
        let mut views = self.replica.shared.view.clone();
        loop {
            self.update();
            if views.changed().await.is_err() {
                std::future::pending::<()>().await;
            }
        }
    }

    fn update(&mut self) {
        let Some(position) = self.position.or_else(|| self.start()) else { return };
        let view = self.replica.view();
        let RoleState::Primary { replicas, .. } = &view.role_state else { return };
        // After a change of primary, the index may belong to another write.
        if view.epochs.at(position.index).is_some_and(|epoch| epoch != position.epoch) {
            return;
        }
        if let Some(timeline) = self.unsynced.take_if(|_| view.visible.index >= position.index) {
            let synced = self.replica.shared.clock.now();
            let index = [("quartet.index", position.index.0.into())];
            timeline.step("fsync", self.submitted..synced, &index);
        }
        self.pending.retain_mut(|follower| {
            let progress = replicas.iter().find(|(id, _)| *id == follower.id);
            let confirmed = progress.and_then(|(_, progress)| progress.confirmed);
            let has_confirmed = confirmed.is_some_and(|confirmed| {
                count(self.level, position.index, Index::ZERO, &[confirmed]) > 0
            });
            if has_confirmed {
                follower.span.set("quartet.replication.confirmed", true);
                self.acknowledged.push(follower.name.clone());
            }
            !has_confirmed
        });
    }

    /// Starts the spans if the write has a position. A rejected write has none.
    fn start(&mut self) -> Option<Position> {
        let position = self.accepted.get()?.position;
        for member in self.replica.roster().other_voters() {
            let mut span = Span::internal("replicate")
                .attr("quartet.follower", &member.name)
                .attr("quartet.index", position.index.0);
            if trace::is_compact() {
                span = span.started_at(self.submitted);
            }
            let span = span.start();
            self.pending.push(Follower { id: member.id, name: member.name.clone(), span });
        }
        self.position = Some(position);
        self.position
    }

    /// Ends the remaining spans and lists the members on the current span. A follower fails only if
    /// the write timed out; being slower than the ack level requires is not an error.
    pub(crate) fn finish(mut self, result: &Result<WriteReceipt, WriteError>) {
        self.update();
        let Some(position) = self.position else { return };
        if self.replica.view().visible.index >= position.index {
            self.acknowledged.push(self.replica.shared.node.clone());
        }
        self.acknowledged.sort_unstable();
        trace::annotate("quartet.replication.acknowledged", self.acknowledged.join(","));
        if self.pending.is_empty() {
            return;
        }
        let names: Vec<_> = self.pending.iter().map(|follower| follower.name.as_str()).collect();
        if matches!(result, Err(WriteError::Indeterminate { .. })) {
            trace::annotate("quartet.replication.missing", names.join(","));
            self.fail_pending(Code::Indeterminate, "in time");
        } else {
            trace::annotate("quartet.replication.pending", names.join(","));
            for mut follower in self.pending.drain(..) {
                follower.span.set("quartet.replication.confirmed", false);
            }
        }
    }

    fn fail_pending(&mut self, code: Code, when: &str) {
        for Follower { name, mut span, .. } in self.pending.drain(..) {
            span.set("quartet.replication.confirmed", false);
            let message = format_args!("{name} did not confirm the write {when}");
            span.fail_with_problem(code.as_str(), message);
        }
    }
}

impl Drop for FollowerSpans<'_> {
    fn drop(&mut self) {
        self.fail_pending(Code::Cancelled, "before the request was cancelled");
    }
}
