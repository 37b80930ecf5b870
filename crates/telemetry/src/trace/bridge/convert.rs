//! Conversions between a [`Scope`] and an OpenTelemetry [`Context`].

use std::collections::HashMap;
use std::sync::Arc;

use http::HeaderValue;
use opentelemetry::Context;
use opentelemetry::baggage::BaggageExt as _;
use opentelemetry::propagation::TextMapPropagator as _;
use opentelemetry::trace::{TraceContextExt as _, TraceState};
use opentelemetry_sdk::propagation::BaggagePropagator;

use super::Bridged;
use crate::trace::TraceContext;
use crate::trace::current::{Scope, TraceExtras};
use crate::trace::tracestate::VendorState;

const BAGGAGE: &str = "baggage";

/// The headers from which a context was built. The SDK reorders baggage and rejects some valid
/// `tracestate` keys, so a header is forwarded as received until the application changes its content.
struct ReceivedHeaders {
    extras: Arc<TraceExtras>,
    /// Holds the parsed baggage, whose address shows whether the application has replaced it.
    parsed: Context,
}

/// The IDs of the span in `context`, if it has one.
pub(super) fn trace_context(context: &Context) -> Option<TraceContext> {
    let span = context.span();
    let span_context = span.span_context();
    span_context.is_valid().then(|| TraceContext::of(span_context))
}

pub(super) fn to_context(scope: &Scope) -> Context {
    if let Some(bridged) = &scope.bridged {
        return bridged.context.clone();
    }
    let mut context = Context::new();
    if let Some(extras) = &scope.extras {
        if let Some(baggage) = extras.baggage.as_ref().and_then(|header| header.to_str().ok()) {
            let headers = HashMap::from([(BAGGAGE.to_owned(), baggage.to_owned())]);
            context = BaggagePropagator::new().extract_with_context(&context, &headers);
        }
        let received = ReceivedHeaders { extras: Arc::clone(extras), parsed: context.clone() };
        context = context.with_value(received);
    }
    match scope.span_context() {
        Some(span_context) => context.with_remote_span_context(span_context),
        None => context,
    }
}

pub(super) fn to_scope(span: tracing::Span, context: Context) -> Scope {
    let span_context = context.span().span_context().clone();
    let received = context.get::<ReceivedHeaders>();
    let extras = TraceExtras {
        flags: span_context.trace_flags().with_sampled(false),
        state: vendor_state(span_context.trace_state(), received),
        baggage: baggage_header(&context, received),
    };
    Scope {
        context: trace_context(&context),
        extras: extras.shared(),
        bridged: Some(Arc::new(Bridged { span, context })),
        ..Scope::default()
    }
}

fn vendor_state(state: &TraceState, received: Option<&ReceivedHeaders>) -> Option<VendorState> {
    match received.and_then(|received| received.extras.state.as_ref()) {
        Some(original) if original.exported == *state => Some(original.clone()),
        _ => VendorState::parse(&state.header()),
    }
}

fn baggage_header(context: &Context, received: Option<&ReceivedHeaders>) -> Option<HeaderValue> {
    if let Some(received) = received
        && std::ptr::eq(context.baggage(), received.parsed.baggage())
    {
        return received.extras.baggage.clone();
    }
    let mut headers = HashMap::<String, String>::new();
    BaggagePropagator::new().inject_context(context, &mut headers);
    headers.remove(BAGGAGE)?.try_into().ok()
}
