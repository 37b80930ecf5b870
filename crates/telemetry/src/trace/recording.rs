//! A span that is being recorded, at either level of detail.

use std::borrow::Cow;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use opentelemetry::trace::{SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{Context, KeyValue};

use super::compact::CompactSpan;
use super::current::Scope;
use super::idle::{Fate, Retention};
use super::sdk_span::SdkSpan;
use super::{TraceContext, TraceId, Value};
use crate::clock::now;
use crate::span_encoding::ValueRef;

#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "a box would be another allocation per request")]
pub(super) enum Backend {
    Sdk(SdkSpan),
    Compact(CompactSpan),
}

/// A span that is being recorded. Tasks that run within the span share it.
#[derive(Debug)]
pub(crate) struct Recording {
    backend: Backend,
    /// The server span above this span in this process. `None` for the topmost span.
    request: Option<Arc<Self>>,
    /// Only that of the topmost span is used.
    retention: Retention,
    has_failed: AtomicBool,
    /// The end of the span's work, if the span stays open for longer.
    backdated_end: OnceLock<Instant>,
}

impl Recording {
    /// `fate` applies if the span is the topmost one of its request.
    pub(super) fn new(backend: Backend, kind: &SpanKind, parent: &Scope, fate: Fate) -> Self {
        let local_parent = if *kind == SpanKind::Server { None } else { parent.recording.as_ref() };
        let request =
            local_parent.map(|parent| Arc::clone(parent.request.as_ref().unwrap_or(parent)));
        Self {
            backend,
            request,
            retention: Retention::new(fate),
            has_failed: false.into(),
            backdated_end: OnceLock::new(),
        }
    }

    /// Wraps a span that an application's tracer has started in `context`.
    pub(super) fn adopt(context: Context, kind: &SpanKind, parent: &Scope) -> Self {
        Self::new(Backend::Sdk(SdkSpan::adopt(context)), kind, parent, Fate::Kept)
    }

    pub(super) const fn sdk(&self) -> Option<&SdkSpan> {
        match &self.backend {
            Backend::Sdk(span) => Some(span),
            Backend::Compact(_) => None,
        }
    }

    pub(super) const fn compact(&self) -> Option<&CompactSpan> {
        match &self.backend {
            Backend::Sdk(_) => None,
            Backend::Compact(span) => Some(span),
        }
    }

    /// The topmost span of this request in this process.
    pub(crate) fn request(&self) -> &Self {
        self.request.as_deref().unwrap_or(self)
    }

    pub(super) fn retention(&self) -> &Retention {
        &self.request().retention
    }

    /// Returns true if the trace is discarded unless the request delivers something or fails.
    pub(crate) fn is_idle(&self) -> bool {
        matches!(self.retention().fate(), Fate::Idle | Fate::Discarded)
    }

    /// The trace that records the work of an idle request in its place.
    pub(crate) fn substitute(&self) -> Option<TraceId> {
        self.retention().substitute()
    }

    pub(super) fn set(&self, key: &'static str, value: Value) {
        match &self.backend {
            Backend::Sdk(span) => span.otel().set_attribute(KeyValue::new(key, value.0)),
            Backend::Compact(span) => span.set(key, (&value.0).into()),
        }
    }

    pub(crate) fn rename(&self, name: String) {
        match &self.backend {
            Backend::Sdk(span) => span.otel().update_name(name),
            Backend::Compact(span) => span.rename(name),
        }
    }

    pub(crate) fn set_route(&self, route: Cow<'_, str>) {
        match &self.backend {
            Backend::Sdk(span) => span.set_route(route.into_owned()),
            Backend::Compact(span) => span.set("http.route", ValueRef::Text(&route)),
        }
    }

    pub(super) fn link(&self, to: TraceContext) {
        match &self.backend {
            Backend::Sdk(span) => {
                let to = to.to_sdk(TraceFlags::default(), TraceState::NONE, true);
                span.otel().add_link(to, Vec::new());
            }
            Backend::Compact(span) => span.link(to),
        }
    }

    pub(super) fn add_event<const N: usize>(
        &self,
        name: &'static str,
        attributes: [(&'static str, Value); N],
    ) {
        let attributes = attributes.map(|(key, value)| KeyValue::new(key, value.0));
        match &self.backend {
            Backend::Sdk(span) => span.otel().add_event(name, attributes.into()),
            Backend::Compact(span) => span.add_event(name, &attributes),
        }
    }

    /// Marks the span as failed, which also keeps the trace of an idle request.
    pub(super) fn fail(&self, error_type: Value, message: String) {
        self.has_failed.store(true, Ordering::Relaxed);
        self.retention().keep();
        match &self.backend {
            Backend::Sdk(span) => {
                span.otel().set_attribute(KeyValue::new("error.type", error_type.0));
                span.otel().set_status(Status::error(message));
            }
            Backend::Compact(span) => span.fail(error_type, message),
        }
    }

    pub(super) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    /// Records that the client's request was wrong, which is not a failure of a server span. The trace
    /// of an idle request is kept, unless `code` is a normal result.
    pub(crate) fn note_client_error(&self, code: Option<&str>) {
        if code.is_some_and(super::is_failure) {
            self.retention().keep();
        }
        if let Some(span) = self.compact() {
            span.ignore_step_errors();
        }
    }

    pub(super) fn backdate_end(&self, end: Instant) {
        self.backdated_end.get_or_init(|| end);
    }

    /// Ends the span. Its request decides whether it is exported.
    pub(super) fn end(self: &Arc<Self>) {
        match &self.request {
            Some(request) => request.retention.end_child(self),
            None => self.retention.end_request(self),
        }
    }

    /// Exports a span that has ended at `ended`, or else now.
    pub(super) fn export(&self, ended: Option<Instant>) {
        let ended = self.backdated_end.get().copied().or(ended);
        match &self.backend {
            Backend::Sdk(span) => span.finish(ended),
            Backend::Compact(span) => span.finish(ended.unwrap_or_else(now)),
        }
    }

    pub(super) fn discard(&self) {
        match &self.backend {
            Backend::Sdk(span) => span.discard(),
            Backend::Compact(span) => span.discard(),
        }
    }
}
