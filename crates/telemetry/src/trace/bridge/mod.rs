//! Joins Quartet's spans with the `tracing` spans of an application.
//!
//! A service creates all of its spans with [`super::Span`], so its [`Scope`] alone identifies the
//! current span. An application also creates spans with `tracing`, under any subscriber. The bridge
//! keeps the two views equal:
//!
//! - [`start`] creates each Quartet span as a `tracing` span of the application's subscriber.
//! - [`enter`] makes a scope the current `tracing` span and OpenTelemetry context, so the
//!   application's spans become its children.
//! - [`resolve`] finds a span that the application has entered since, which then becomes the parent
//!   of Quartet's spans.
//!
//! **Invariant:** a filter or a sampler can remove a span from a trace, but never breaks the trace.

mod convert;
mod entered;
mod start;
mod tracer;

use std::cell::Cell;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use opentelemetry::baggage::BaggageExt as _;
use opentelemetry::trace::TraceContextExt as _;
use opentelemetry::{Context, ContextGuard};
use tracing::span::{EnteredSpan, Id};
use tracing::subscriber::NoSubscriber;

use super::TraceContext;
use super::current::Scope;

pub(crate) use start::{TARGET, omit_trace_id_field};
pub(crate) use tracer::ApplicationTracer;

pub(super) use start::start;

static IS_SERVICE: AtomicBool = AtomicBool::new(false);

thread_local! {
    /// The `tracing` span that was current when the running scope was entered.
    static BOUNDARY: Cell<Option<Id>> = const { Cell::new(None) };
}

/// Marks the process as a service, whose requests then skip the bridge.
pub(crate) fn disable() {
    IS_SERVICE.store(true, Ordering::Relaxed);
}

/// Returns true in an application that has a `tracing` subscriber.
#[inline]
pub(super) fn is_enabled() -> bool {
    !IS_SERVICE.load(Ordering::Relaxed) && has_subscriber()
}

#[cold]
pub(crate) fn has_subscriber() -> bool {
    tracing::dispatcher::get_default(|subscriber| !subscriber.is::<NoSubscriber>())
}

/// A scope as the application's libraries see it.
#[derive(Debug)]
pub(crate) struct Bridged {
    span: tracing::Span,
    context: Context,
}

/// Restores the outer span and context when dropped.
pub(super) struct Entered {
    outer_boundary: Option<Id>,
    _context: ContextGuard,
    _span: EnteredSpan,
}

impl Drop for Entered {
    fn drop(&mut self) {
        BOUNDARY.set(self.outer_boundary.take());
    }
}

/// Makes `scope` current for `tracing` and OpenTelemetry. An empty scope hides no outer span.
#[cold]
pub(super) fn enter(scope: &mut Scope) -> Option<Box<Entered>> {
    if scope.bridged.is_none() && scope.context.is_some() {
        let context = convert::to_context(scope);
        scope.bridged = Some(Arc::new(Bridged { span: tracing::Span::none(), context }));
    }
    let bridged = scope.bridged.as_deref()?;
    let span = bridged.span.clone().entered();
    let context = bridged.context.clone().attach();
    let outer_boundary = BOUNDARY.replace(tracing::Span::current().id());
    Some(Box::new(Entered { outer_boundary, _context: context, _span: span }))
}

/// Returns the scope of the span or baggage that the application has entered within `running`, or
/// `None` if `running` is still the innermost scope.
#[cold]
pub(super) fn resolve(running: Option<&Bridged>) -> Option<Scope> {
    let outside = Context::new();
    let attached = running.map_or(&outside, |bridged| &bridged.context);
    let mut context = Context::current();
    if has_same_span(&context, attached) {
        let boundary = BOUNDARY.take();
        BOUNDARY.set(boundary.clone());
        if let Some(inner) = entered::innermost_context(boundary.as_ref(), &context)
            && !has_same_span(&inner, &context)
        {
            context = inner;
        }
    }
    if has_same_span(&context, attached) && std::ptr::eq(context.baggage(), attached.baggage()) {
        return None;
    }
    Some(convert::to_scope(tracing::Span::current(), context))
}

fn has_same_span(first: &Context, second: &Context) -> bool {
    first.span().span_context() == second.span().span_context()
}

/// The context for a log line. It reads no span of the subscriber, because the event can come from
/// code that holds the lock of that span.
pub(crate) fn logged_context() -> Option<TraceContext> {
    let running = super::current::running_context();
    if IS_SERVICE.load(Ordering::Relaxed) {
        return running;
    }
    Context::map_current(convert::trace_context).or(running)
}
