//! The span builder.
//!
//! `tracing` evaluates a span's fields before a sampler sees it, and needs its name and field names at
//! compile time. [`Span`] samples first, so a request that is not sampled only copies its context.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use opentelemetry::KeyValue;
use opentelemetry::trace::SpanKind;

use super::compact::{self, CompactOutput, CompactSpan, Draft};
use super::current::{InContext, Scope, scope};
use super::idle::Fate;
use super::pipeline::pipeline;
use super::recording::{Backend, Recording};
use super::sdk_span::SdkSpan;
use super::{TraceContext, TraceId, Value, bridge, ids, propagate, sampler};
use crate::span_encoding::{SpanEncoder, ValueRef};

/// Maximum number of links per span. A larger batch is linked in part.
pub const MAX_LINKS: usize = 128;

/// The attribute that holds the problem code of a failed request.
pub const PROBLEM_CODE: &str = "quartet.problem.code";

/// A span that has not started. Its parent is the current span unless another is set.
#[derive(Debug)]
#[must_use = "a span begins with `start`"]
pub struct Span {
    name: Cow<'static, str>,
    kind: SpanKind,
    parent: Scope,
    decision: Decision,
}

// Part of the released API; see the same impls for `Scope`.
impl std::panic::UnwindSafe for Span {}
impl std::panic::RefUnwindSafe for Span {}

#[derive(Debug)]
enum Decision {
    /// The span is not recorded, and its work runs in this context.
    Skip(TraceContext),
    Record(Box<Details>),
}

#[derive(Debug)]
struct Details {
    trace_id: TraceId,
    attributes: Attributes,
    links: Vec<TraceContext>,
    start: Option<Instant>,
    is_operation: bool,
    fate: Fate,
}

/// The attributes of a span, in the form that its level of detail uses.
#[derive(Debug)]
enum Attributes {
    Sdk(Vec<KeyValue>),
    Compact(&'static CompactOutput, SpanEncoder),
}

impl Decision {
    fn record(trace_id: TraceId, kind: &SpanKind, parent: &Scope) -> Self {
        let attributes = match compact::output() {
            Some(output) => Attributes::Compact(output, compact::new_encoder(kind)),
            None => Attributes::Sdk(Vec::with_capacity(12)),
        };
        Self::Record(Box::new(Details {
            trace_id,
            attributes,
            links: Vec::new(),
            start: None,
            is_operation: false,
            fate: Fate::under(parent),
        }))
    }
}

impl Span {
    /// Creates a span for work inside this process.
    pub fn internal(name: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name.into(), SpanKind::Internal, scope())
    }

    /// Creates a span for sending a message without waiting for its consumer.
    pub fn producer(name: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name.into(), SpanKind::Producer, scope())
    }

    /// Creates a span for processing a message.
    pub fn consumer(name: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name.into(), SpanKind::Consumer, scope())
    }

    /// Creates a span for a call to another process.
    pub fn client(name: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name.into(), SpanKind::Client, scope())
    }

    /// Creates a span for a call from another process.
    pub fn server(name: impl Into<Cow<'static, str>>) -> Self {
        Self::new(name.into(), SpanKind::Server, scope())
    }

    pub(crate) fn new(name: Cow<'static, str>, kind: SpanKind, parent: Scope) -> Self {
        let decision = decide(&kind, &parent);
        Self { name, kind, parent, decision }
    }

    /// Creates a root server span for untraced work that has failed. Returns `None` if the sampler
    /// rejects `trace_id`.
    pub(crate) fn of_untraced_failure(name: &'static str, trace_id: TraceId) -> Option<Self> {
        if !sampler::samples(&pipeline()?.sampler, None, trace_id) {
            return None;
        }
        let parent = Scope::default();
        let decision = Decision::record(trace_id, &SpanKind::Server, &parent);
        Some(Self { name: name.into(), kind: SpanKind::Server, parent, decision })
    }

    /// Replaces the parent. Call it before setting attributes or links, which it discards.
    pub fn parent(self, parent: TraceContext) -> Self {
        Self::new(self.name, self.kind, self.parent.moved_to(parent, true))
    }

    /// Like [`Self::parent`], for a context stored as text, such as a message's. It keeps the trace flags
    /// and the `tracestate`. An invalid `traceparent` is ignored.
    pub fn remote_parent(self, traceparent: &str, tracestate: Option<&str>) -> Self {
        match propagate::parse(traceparent) {
            Some(parent) => {
                let parent = propagate::remote_scope(Some(&parent), tracestate, None);
                Self::new(self.name, self.kind, parent)
            }
            None => self,
        }
    }

    /// Returns true if the span is recorded. Check it before you compute an expensive attribute.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        matches!(self.decision, Decision::Record(_))
    }

    /// Appends the span's subject to its name: `publish` becomes `publish orders`. The subject must
    /// come from a small set, such as the topic names.
    pub fn subject(mut self, subject: &str) -> Self {
        if self.is_recorded() {
            self.name = [&self.name, " ", subject].concat().into();
        }
        self
    }

    /// Sets an attribute. A user's key needs [`super::records_keys`], and a payload is never recorded.
    pub fn attr(mut self, key: &'static str, value: impl Into<Value>) -> Self {
        if let Decision::Record(details) = &mut self.decision {
            let value = value.into().0;
            match &mut details.attributes {
                Attributes::Sdk(list) => list.push(KeyValue::new(key, value)),
                Attributes::Compact(_, encoder) => encoder.add(key, (&value).into()),
            }
        }
        self
    }

    /// Like [`Self::attr`], without a temporary copy of `text` at the compact level.
    pub(crate) fn text(mut self, key: &'static str, text: &str) -> Self {
        if let Decision::Record(details) = &mut self.decision {
            match &mut details.attributes {
                Attributes::Sdk(list) => list.push(KeyValue::new(key, text.to_owned())),
                Attributes::Compact(_, encoder) => encoder.add(key, ValueRef::Text(text)),
            }
        }
        self
    }

    /// Backdates the start, for a span that is created only once the outcome of its work is known.
    pub fn started_at(mut self, start: Instant) -> Self {
        if let Decision::Record(details) = &mut self.decision {
            details.start = Some(start);
        }
        self
    }

    /// Marks the span as the operation that its parent's request performs, such as a publish. At the
    /// compact level, the attributes of a request's only operation belong to the request's span.
    pub fn operation(mut self) -> Self {
        if let Decision::Record(details) = &mut self.decision {
            details.is_operation = true;
        }
        self
    }

    /// Applies the fate that the calling service has requested.
    pub(crate) fn fate(mut self, fate: Fate) -> Self {
        if let Decision::Record(details) = &mut self.decision {
            details.fate = fate;
        }
        self
    }

    /// Links a span that caused this one without being its parent.
    pub fn link(mut self, to: TraceContext) -> Self {
        if let Decision::Record(details) = &mut self.decision
            && details.links.len() < MAX_LINKS
        {
            details.links.push(to);
        }
        self
    }

    /// Starts the span. It ends when the result is dropped.
    pub fn start(self) -> ActiveSpan {
        let Self { name, kind, parent, decision } = self;
        match decision {
            Decision::Record(details) => start_recording(name, kind, parent, *details),
            Decision::Skip(context) => ActiveSpan::skipped(context, parent),
        }
    }
}

fn start_recording(
    name: Cow<'static, str>,
    kind: SpanKind,
    parent: Scope,
    details: Details,
) -> ActiveSpan {
    let Details { trace_id, attributes, links, start, is_operation, fate } = details;
    let mut span = match attributes {
        Attributes::Compact(output, encoder) => {
            let draft = Draft::new(output, name, kind.clone(), encoder, start);
            let span = CompactSpan::start(draft, &parent, trace_id, is_operation);
            let context = span.context();
            let recording = Recording::new(Backend::Compact(span), &kind, &parent, fate);
            ActiveSpan::recorded(context, recording, parent)
        }
        Attributes::Sdk(attributes) if bridge::is_enabled() => {
            let span = ActiveSpan { scope: bridge::start(&name, &kind, &parent) };
            if let Some(span) = span.recording().and_then(Recording::sdk) {
                span.otel().set_attributes(attributes);
            }
            span
        }
        Attributes::Sdk(attributes) => {
            let span = SdkSpan::start(&name, &kind, &parent, trace_id, start);
            if !span.otel().span_context().is_valid() {
                // The tracer was shut down.
                return ActiveSpan::skipped(parent.context.unwrap_or_else(ids::new_trace), parent);
            }
            span.otel().set_attributes(attributes);
            let context = TraceContext::of(span.otel().span_context());
            let recording = Recording::new(Backend::Sdk(span), &kind, &parent, fate);
            ActiveSpan::recorded(context, recording, parent)
        }
    };
    for link in links {
        span.link(link);
    }
    span
}

/// Samples a new span. The sampler runs once per request and process; local children follow it.
fn decide(kind: &SpanKind, parent: &Scope) -> Decision {
    let record = |trace_id| Decision::record(trace_id, kind, parent);
    let context = parent.context.unwrap_or_else(ids::new_trace);
    if bridge::is_enabled() && !parent.is_untraced() {
        // The application's sampler sees the span only when it starts.
        return record(context.trace_id);
    }
    let Some(pipeline) = pipeline() else { return Decision::Skip(context) };
    if parent.recording.is_some() {
        return record(context.trace_id);
    }
    let is_local = parent.context.is_some() && !parent.remote;
    if (is_local && !context.sampled) || parent.is_untraced() {
        return Decision::Skip(context);
    }
    if sampler::samples(&pipeline.sampler, parent.context, context.trace_id) {
        return record(context.trace_id);
    }
    if context.sampled {
        // W3C Trace Context allows changing the sampled flag only together with the parent ID.
        let span_id = ids::new_span_id();
        return Decision::Skip(TraceContext { span_id, sampled: false, ..context });
    }
    Decision::Skip(context)
}

/// A started span. Dropping it ends it.
#[derive(Debug)]
pub struct ActiveSpan {
    scope: Scope,
}

impl ActiveSpan {
    fn skipped(context: TraceContext, parent: Scope) -> Self {
        let context = Some(context);
        let extras = parent.extras;
        Self { scope: Scope { context, extras, ..Scope::default() } }
    }

    fn recorded(context: TraceContext, recording: Recording, parent: Scope) -> Self {
        let context = Some(context);
        let recording = Some(Arc::new(recording));
        Self { scope: Scope { context, extras: parent.extras, recording, ..Scope::default() } }
    }

    /// The context that children and links refer to. A span that is not recorded has its parent's.
    #[must_use]
    pub fn context(&self) -> TraceContext {
        self.scope.context.expect("a started span has a context")
    }

    /// The span's `traceparent` value, with all trace flags.
    #[must_use]
    pub fn traceparent(&self) -> String {
        propagate::format(&self.scope).expect("a started span has a context")
    }

    /// Returns true if the span is recorded.
    #[must_use]
    pub fn is_recorded(&self) -> bool {
        self.scope.recording.is_some()
    }

    pub(crate) fn scope(&self) -> &Scope {
        &self.scope
    }

    pub(crate) fn recording(&self) -> Option<&Recording> {
        self.scope.recording.as_deref()
    }

    /// Sets an attribute that was not known at the start.
    pub fn set(&mut self, key: &'static str, value: impl Into<Value>) {
        if let Some(recording) = self.recording() {
            recording.set(key, value.into());
        }
    }

    /// Links a span that was not known at the start, such as the producer of a received message.
    pub fn link(&mut self, to: TraceContext) {
        if let Some(recording) = self.recording() {
            recording.link(to);
        }
    }

    /// Adds an event, such as `fsync` with its duration.
    pub fn event<const N: usize>(
        &mut self,
        name: &'static str,
        attributes: [(&'static str, Value); N],
    ) {
        if let Some(recording) = self.recording() {
            recording.add_event(name, attributes);
        }
    }

    /// Marks the span as failed, with `error_type` as its status message. Prefer [`Self::fail_with`].
    pub fn fail(&mut self, error_type: impl Into<Value>) {
        if self.is_recorded() {
            let error_type = error_type.into();
            let message = error_type.0.to_string();
            self.fail_with(error_type, message);
        }
    }

    /// Marks the span as failed. `error_type` is a code or status from a closed set. `message` explains
    /// the failure and must not contain a user's key or value.
    pub fn fail_with(&mut self, error_type: impl Into<Value>, message: impl fmt::Display) {
        if let Some(recording) = self.recording() {
            recording.fail(error_type.into(), message.to_string());
        }
    }

    /// Records a problem code. If it [is a failure](is_failure), marks the span as failed, with the
    /// code as its `error.type`.
    pub fn fail_with_problem(&mut self, code: &str, message: impl fmt::Display) {
        self.set(PROBLEM_CODE, code);
        if is_failure(code) {
            self.fail_with(code, format_args!("{code}: {message}"));
        }
    }

    /// Sets the end time of a span that stays open after its work, for example to receive links. Only
    /// the first call has an effect.
    pub fn backdate_end(&mut self, end: Instant) {
        if let Some(recording) = self.recording() {
            recording.backdate_end(end);
        }
    }

    /// Ends the span, as dropping it does.
    pub fn end(self) {}
}

/// Returns false for the problem codes that are normal results on a healthy cluster: an absent key, a
/// lost race for a key or a lock, and a client that stops waiting. By OpenTelemetry's conventions for
/// recording errors, an expected result or a cancellation by the caller is not an error.
#[must_use]
pub fn is_failure(code: &str) -> bool {
    !matches!(code, "key-not-found" | "precondition-failed" | "held" | "cancelled")
}

impl Drop for ActiveSpan {
    fn drop(&mut self) {
        if let Some(recording) = &self.scope.recording {
            recording.end();
        }
    }
}

/// Runs a future inside a span.
pub trait InSpan: Future + Sized {
    /// Polls this future with `span` as the parent of its spans and the target of its log events.
    fn in_span(self, span: &ActiveSpan) -> InContext<Self> {
        InContext::new(self, span.scope.clone())
    }
}

impl<F: Future> InSpan for F {}

#[cfg(test)]
mod tests {
    use tracing::Instrument as _;

    use super::*;
    use crate::testing;
    use crate::trace::WithContext as _;

    #[tokio::test]
    async fn tracing_spans_and_events_are_exported_within_recorded_span() {
        let recorder = testing::record();
        let root = Span::internal("root").start();
        let context = root.context();
        async {
            tracing::info!("in root");
            tracing::debug!("below the log level");
            async { tracing::warn!("in child") }.instrument(tracing::info_span!("child")).await;
        }
        .in_span(&root)
        .await;
        root.end();

        let spans = recorder.trace(context.trace_id);
        let [child, root] = spans.as_slice() else { panic!("{spans:?}") };
        assert_eq!((child.name.as_str(), child.parent), ("child", Some(context.span_id)));
        assert_eq!(
            (&child.events[..], &root.events[..]),
            (&["in child".into()][..], &["in root".into()][..])
        );
        assert_eq!((root.context, root.parent), (context, None));
    }

    #[tokio::test]
    async fn span_ends_when_dropped_although_task_keeps_its_context() {
        let recorder = testing::record();
        let span = Span::internal("request").start();
        let trace_id = span.context().trace_id;
        let task = std::future::pending::<()>().in_span(&span);
        span.end();
        assert_eq!(recorder.trace(trace_id).len(), 1);
        drop(task);
        assert_eq!(recorder.trace(trace_id).len(), 1);
    }

    #[tokio::test]
    async fn untraced_work_records_no_spans() {
        let _recorder = testing::record();
        assert!(Span::internal("request").is_recorded());
        assert!(!async { Span::client("keepalive").is_recorded() }.untraced().await);
    }

    #[test]
    fn child_of_stored_context_keeps_random_flag() {
        let recorder = testing::record();
        let parent = TraceContext::random();
        let stored = format!("00-{}-{}-03", parent.trace_id, parent.span_id);
        let mut span = Span::consumer("process").remote_parent(&stored, None).start();
        let expected = format!("00-{}-{}-03", parent.trace_id, span.context().span_id);
        assert_eq!(span.traceparent(), expected);
        span.fail("timeout");
        span.end();
        let span = &recorder.trace(parent.trace_id)[0];
        assert_eq!(span.parent, Some(parent.span_id));
        assert_eq!(span.attributes["otel.status_description"], "timeout");
    }
}
