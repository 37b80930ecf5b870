//! A span at the compact level, which is either exported or a step of another span.

use std::sync::Arc;
use std::time::Instant;

use mutex::Mutex;
use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanId, SpanKind, TraceState};

use super::draft::{Draft, Position, SpanError};
use crate::span_encoding::ValueRef;
use crate::trace::current::Scope;
use crate::trace::recording::Recording;
use crate::trace::{TraceContext, TraceId, Value, ids};

/// By the HTTP conventions, only a retry or a hedged attempt has this attribute.
const RESEND_COUNT: &str = "http.request.resend_count";

#[derive(Debug)]
enum Role {
    Span(Position),
    Step { host: Arc<Recording>, is_operation: bool },
}

#[derive(Debug)]
pub(in crate::trace) struct CompactSpan {
    /// The context to which children refer. A step has that of its host.
    context: TraceContext,
    role: Role,
    /// `None` once the span has been exported or discarded.
    draft: Mutex<Option<Draft>>,
}

impl CompactSpan {
    /// Starts a child of `parent`, or the root span of `trace_id` if `parent` has no context.
    pub(in crate::trace) fn start(
        draft: Draft,
        parent: &Scope,
        trace_id: TraceId,
        is_operation: bool,
    ) -> Self {
        if let Some(recording) = &parent.recording
            && let Some(local_parent) = recording.compact()
            && is_step(&draft)
        {
            let role = match &local_parent.role {
                Role::Span(_) => Role::Step { host: Arc::clone(recording), is_operation },
                Role::Step { host, .. } => {
                    Role::Step { host: Arc::clone(host), is_operation: false }
                }
            };
            return Self { context: local_parent.context, role, draft: Mutex::new(Some(draft)) };
        }
        let context = TraceContext { trace_id, span_id: ids::new_span_id(), sampled: true };
        let state = parent.state().map_or(TraceState::NONE, |state| state.exported.clone());
        let position = Position {
            context: context.to_sdk(parent.flags(), state, false),
            parent: parent.context.map_or(SpanId::INVALID, |parent| parent.span_id.to_sdk()),
            is_parent_remote: parent.remote && parent.context.is_some(),
        };
        Self { context, role: Role::Span(position), draft: Mutex::new(Some(draft)) }
    }

    pub(in crate::trace) const fn context(&self) -> TraceContext {
        self.context
    }

    /// The span that is exported: this one, or the host of this step.
    pub(super) fn host(&self) -> &Self {
        match &self.role {
            Role::Step { host, .. } => host.compact().unwrap_or(self),
            Role::Span(_) => self,
        }
    }

    /// Changes the span, unless it has been exported.
    pub(super) fn edit(&self, change: impl FnOnce(&mut Draft)) {
        if let Some(draft) = &mut *self.draft.lock() {
            change(draft);
        }
    }

    pub(in crate::trace) fn set(&self, name: &str, value: ValueRef<'_>) {
        self.edit(|draft| draft.fields.set(name, value));
    }

    pub(in crate::trace) fn rename(&self, name: String) {
        self.edit(|draft| draft.name = name.into());
    }

    pub(in crate::trace) fn link(&self, to: TraceContext) {
        self.edit(|draft| draft.links.push(to));
    }

    pub(in crate::trace) fn add_event(&self, name: &str, attributes: &[KeyValue]) {
        self.host().edit(|draft| draft.add_event(name, attributes));
    }

    pub(in crate::trace) fn fail(&self, error_type: Value, message: String) {
        self.edit(|draft| draft.error = Some(SpanError { error_type: Some(error_type), message }));
    }

    /// Fails the span because of a logged error, unless it has failed already.
    pub(in crate::trace) fn fail_by_log(&self, message: String) {
        self.edit(|draft| {
            draft.error.get_or_insert(SpanError { error_type: None, message });
        });
    }

    /// Keeps a failed step from failing this span.
    pub(in crate::trace) fn ignore_step_errors(&self) {
        self.edit(|draft| draft.inherits_step_error = false);
    }

    pub(in crate::trace) fn discard(&self) {
        self.draft.lock().take();
    }

    /// Exports the span, or adds the step to its host.
    pub(in crate::trace) fn finish(&self, ended: Instant) {
        let Some(draft) = self.draft.lock().take() else { return };
        let is_operation = match &self.role {
            Role::Span(position) => return draft.export(position, ended),
            Role::Step { is_operation, .. } => *is_operation,
        };
        let host = self.host();
        let is_failed_attempt = draft.kind == SpanKind::Client && draft.error.is_some();
        if !is_failed_attempt && let Some(host_draft) = &mut *host.draft.lock() {
            return host_draft.absorb(draft, ended, is_operation);
        }
        if let Role::Span(Position { context, .. }) = &host.role {
            let own = TraceContext { span_id: ids::new_span_id(), ..self.context };
            let position = Position {
                context: own.to_sdk(context.trace_flags(), context.trace_state().clone(), false),
                parent: context.span_id(),
                is_parent_remote: false,
            };
            draft.export(&position, ended);
        }
    }
}

/// Returns true if a span with a local parent starts as a step.
fn is_step(draft: &Draft) -> bool {
    match draft.kind {
        SpanKind::Internal | SpanKind::Producer => true,
        SpanKind::Client => !draft.fields.has(RESEND_COUNT),
        SpanKind::Server | SpanKind::Consumer => false,
    }
}
