//! W3C Trace Context and Baggage propagation.
//!
//! The SDK's propagator parses and formats `traceparent`. This module adds what the specification
//! requires and the propagator lacks: exact field lengths, repeated headers, and the Level 2
//! `random-trace-id` flag. [`VendorState`] validates `tracestate`.

use std::sync::atomic::{AtomicBool, Ordering};

use http::{HeaderMap, HeaderName, HeaderValue};
use opentelemetry::Context;
use opentelemetry::propagation::{Extractor, Injector, TextMapPropagator as _};
use opentelemetry::trace::{SpanContext, TraceContextExt as _, TraceFlags, TraceState};
use opentelemetry_sdk::propagation::TraceContextPropagator;

use super::TraceContext;
use super::context::TRACEPARENT_LEN;
use super::current::{Scope, TraceExtras, with_scope};
use super::tracestate::VendorState;

const TRACEPARENT: HeaderName = HeaderName::from_static("traceparent");
const TRACESTATE: HeaderName = HeaderName::from_static("tracestate");
const BAGGAGE: HeaderName = HeaderName::from_static("baggage");

/// The size up to which W3C Baggage requires propagation. Entries beyond it are dropped.
const MAX_BAGGAGE_BYTES: usize = 8192;

/// The `random-trace-id` flag of W3C Trace Context Level 2.
const RANDOM: TraceFlags = TraceFlags::new(0x02);

// The process-wide `OTEL_PROPAGATORS` setting.
static PROPAGATES_TRACE_CONTEXT: AtomicBool = AtomicBool::new(true);
static PROPAGATES_BAGGAGE: AtomicBool = AtomicBool::new(true);

/// The propagation formats that are read and written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Propagators {
    /// `traceparent` and `tracestate`.
    pub trace_context: bool,
    /// `baggage`.
    pub baggage: bool,
}

impl Propagators {
    /// Applies the setting to the process.
    pub(crate) fn install(self) {
        PROPAGATES_TRACE_CONTEXT.store(self.trace_context, Ordering::Relaxed);
        PROPAGATES_BAGGAGE.store(self.baggage, Ordering::Relaxed);
    }

    fn installed() -> Self {
        Self {
            trace_context: PROPAGATES_TRACE_CONTEXT.load(Ordering::Relaxed),
            baggage: PROPAGATES_BAGGAGE.load(Ordering::Relaxed),
        }
    }
}

/// The fields that the SDK's propagator reads and writes.
#[derive(Debug, Default)]
struct Fields<T> {
    traceparent: T,
}

impl Extractor for Fields<&str> {
    fn get(&self, key: &str) -> Option<&str> {
        (key == TRACEPARENT).then_some(self.traceparent)
    }

    fn keys(&self) -> Vec<&str> {
        vec!["traceparent"]
    }
}

impl Injector for Fields<String> {
    fn set(&mut self, key: &str, value: String) {
        if key == TRACEPARENT {
            self.traceparent = value;
        }
    }
}

/// Parses a `traceparent`. Unknown flags are dropped.
pub(super) fn parse(traceparent: &str) -> Option<SpanContext> {
    let (fixed, extension) = traceparent.split_at_checked(TRACEPARENT_LEN)?;
    let has_shape = fixed.bytes().enumerate().all(|(at, byte)| match at {
        2 | 35 | 52 => byte == b'-',
        _ => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
    });
    let may_extend = extension.starts_with('-') && !fixed.starts_with("00");
    if !has_shape || !(extension.is_empty() || may_extend) {
        return None;
    }
    let fields = Fields { traceparent: fixed };
    let context = TraceContextPropagator::new().extract_with_context(&Context::new(), &fields);
    let span = context.span();
    let parsed = Some(span.span_context()).filter(|parsed| parsed.is_valid())?;
    let flags = TraceFlags::new(u8::from_str_radix(&fixed[53..], 16).ok()?) & RANDOM;
    Some(TraceContext::of(parsed).to_sdk(flags, TraceState::NONE, true))
}

/// Formats the `traceparent` of a scope.
pub(super) fn format(scope: &Scope) -> Option<String> {
    if scope.flags() == TraceFlags::default() {
        // Most requests have no other flags, and this costs less than the SDK's propagator.
        return scope.context.map(|context| context.text());
    }
    let context = scope.context?.to_sdk(scope.flags(), TraceState::NONE, scope.remote);
    let flags = context.trace_flags();
    let mut fields = Fields::<String>::default();
    let context = Context::new().with_remote_span_context(context);
    TraceContextPropagator::new().inject_context(&context, &mut fields);
    if flags & RANDOM == RANDOM {
        fields.traceparent.replace_range(53.., &format!("{flags:02x}"));
    }
    Some(fields.traceparent)
}

/// The scope of a request with these headers. A `tracestate` without a caller is dropped.
pub(super) fn remote_scope(
    caller: Option<&SpanContext>,
    tracestate: Option<&str>,
    baggage: Option<HeaderValue>,
) -> Scope {
    let mut extras = TraceExtras { baggage, ..TraceExtras::default() };
    if let Some(caller) = caller {
        extras.flags = caller.trace_flags().with_sampled(false);
        extras.state = tracestate.and_then(VendorState::parse);
    }
    let context = caller.map(TraceContext::of);
    Scope { context, extras: extras.shared(), remote: true, ..Scope::default() }
}

/// Reads the caller's scope from request headers.
pub(crate) fn extract(headers: &HeaderMap) -> Scope {
    extract_with(Propagators::installed(), headers)
}

fn extract_with(propagators: Propagators, headers: &HeaderMap) -> Scope {
    if !propagators.trace_context && headers.get(TRACESTATE).is_some_and(Scope::is_untraced_marker)
    {
        return Scope::untraced();
    }
    // Most requests have neither header, and one scan is cheaper than two hash lookups.
    if !headers.keys().any(|name| matches!(name.as_str(), "traceparent" | "baggage")) {
        return Scope::default();
    }
    let mut traceparents = headers.get_all(TRACEPARENT).iter();
    let caller = match (traceparents.next(), traceparents.next()) {
        (Some(only), None) if propagators.trace_context => {
            only.to_str().ok().and_then(|text| parse(text.trim_matches([' ', '\t'])))
        }
        _ => None,
    };
    let baggage = if propagators.baggage { joined(headers, BAGGAGE) } else { None };
    let tracestate = joined(headers, TRACESTATE);
    remote_scope(caller.as_ref(), tracestate.as_deref(), baggage.and_then(limited_baggage))
}

/// All values of a list header as one list.
fn joined(headers: &HeaderMap, name: HeaderName) -> Option<String> {
    let values = headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let values: Vec<_> = values.filter(|value| !value.is_empty()).collect();
    (!values.is_empty()).then(|| values.join(","))
}

/// The leading entries that fit into [`MAX_BAGGAGE_BYTES`].
fn limited_baggage(mut list: String) -> Option<HeaderValue> {
    if list.len() > MAX_BAGGAGE_BYTES {
        list.truncate(list.get(..=MAX_BAGGAGE_BYTES)?.rfind(',')?);
    }
    list.try_into().ok()
}

/// The `traceparent` value of the current span, with all trace flags.
#[must_use]
pub fn traceparent() -> Option<String> {
    with_scope(format)
}

/// The `tracestate` value of the current trace, unless it is empty.
#[must_use]
pub fn tracestate() -> Option<String> {
    with_scope(|scope| scope.state()?.header.to_str().ok().map(str::to_owned))
}

/// Writes the current context into the headers of an outgoing request.
pub fn inject(headers: &mut HeaderMap) {
    with_scope(|scope| write(scope, headers));
}

/// Writes only the `traceparent` of the current span, with all trace flags. A proxy uses it, because
/// the request already has its `tracestate` and `baggage`.
pub fn inject_traceparent(headers: &mut HeaderMap) {
    if Propagators::installed().trace_context
        && let Some(traceparent) = traceparent()
    {
        headers.insert(TRACEPARENT, traceparent.try_into().expect("hex and dashes are valid"));
    }
}

/// Marks an outgoing request as background work; see [`super::WithContext::untraced`].
pub fn inject_untraced(headers: &mut HeaderMap) {
    write(&Scope::untraced(), headers);
}

fn write(scope: &Scope, headers: &mut HeaderMap) {
    write_with(Propagators::installed(), scope, headers);
}

fn write_with(propagators: Propagators, scope: &Scope, headers: &mut HeaderMap) {
    if propagators.trace_context
        && let Some(traceparent) = format(scope)
    {
        headers.insert(TRACEPARENT, traceparent.try_into().expect("hex and dashes are valid"));
        // A proxied request may still have the `tracestate` of a context that was discarded.
        match scope.state() {
            Some(state) => headers.insert(TRACESTATE, state.header.clone()),
            None => headers.remove(TRACESTATE),
        };
    } else if let Some(marker) = scope.state()
        && scope.is_untraced()
    {
        // Background work stays untraced without propagation. Other systems ignore a `tracestate`
        // that has no `traceparent`.
        headers.insert(TRACESTATE, marker.header.clone());
    }
    if propagators.baggage
        && let Some(baggage) = scope.extras.as_ref().and_then(|extras| extras.baggage.clone())
    {
        headers.insert(BAGGAGE, baggage);
    }
    if scope.recording.as_ref().is_some_and(|recording| recording.is_idle()) {
        super::insert_idle(headers);
    }
}

/// Writes only `context`, for a call that is not part of the current request.
pub fn insert_traceparent(headers: &mut HeaderMap, context: TraceContext) {
    let value = HeaderValue::try_from(context.text()).expect("hex and dashes are valid");
    headers.insert(TRACEPARENT, value);
}

#[cfg(test)]
mod tests {
    use super::*;

    const IDS: &str = "4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7";

    fn headers(fields: &[(HeaderName, &str)]) -> HeaderMap {
        fields.iter().map(|(name, value)| (name.clone(), value.parse().unwrap())).collect()
    }

    fn forwarded(fields: &[(HeaderName, &str)]) -> HeaderMap {
        let mut outgoing = HeaderMap::new();
        write(&extract(&headers(fields)), &mut outgoing);
        outgoing
    }

    #[test]
    fn valid_headers_are_forwarded_unchanged() {
        let traceparent = format!("00-{IDS}-01");
        let fields = [(TRACEPARENT, &*traceparent), (TRACESTATE, "v=1"), (BAGGAGE, "tenant=a%20b")];
        assert_eq!(forwarded(&fields), headers(&fields));
    }

    #[test]
    fn random_flag_is_kept_and_unknown_flags_and_versions_are_reset() {
        for (version, flags, expected) in [
            ("00", "02", "02"),
            ("00", "03", "03"),
            ("00", "ff", "03"),
            ("00", "04", "00"),
            ("cc", "01-future", "01"),
        ] {
            let outgoing = forwarded(&[(TRACEPARENT, &format!("{version}-{IDS}-{flags}"))]);
            assert_eq!(outgoing[TRACEPARENT], format!("00-{IDS}-{expected}"));
        }
    }

    #[test]
    fn invalid_or_repeated_traceparent_discards_context_and_tracestate() {
        let valid = format!("00-{IDS}-01");
        let invalid = ["00-zz", "00-abc-def-01", &format!("00-{IDS}-1"), &format!("{valid}-")];
        for text in invalid {
            let scope = extract(&headers(&[(TRACEPARENT, text), (TRACESTATE, "v=1")]));
            assert_eq!((scope.context, scope.extras), (None, None), "{text}");
        }
        assert!(forwarded(&[(TRACEPARENT, &valid), (TRACEPARENT, &valid)]).is_empty());
    }

    #[test]
    fn repeated_list_headers_are_joined() {
        let outgoing = forwarded(&[
            (TRACEPARENT, &format!("00-{IDS}-01")),
            (TRACESTATE, "a=1 , b=2"),
            (TRACESTATE, ""),
            (TRACESTATE, "c=3"),
            (BAGGAGE, "x=1"),
            (BAGGAGE, "y=2"),
        ]);
        assert_eq!(outgoing[TRACESTATE], "a=1,b=2,c=3");
        assert_eq!(outgoing[BAGGAGE], "x=1,y=2");
    }

    #[test]
    fn invalid_tracestate_is_removed_from_proxied_request() {
        let mut proxied = headers(&[(TRACEPARENT, &format!("00-{IDS}-01")), (TRACESTATE, "A B")]);
        write(&extract(&proxied), &mut proxied);
        assert_eq!(proxied, headers(&[(TRACEPARENT, &format!("00-{IDS}-01"))]));
    }

    #[test]
    fn oversized_baggage_loses_whole_entries() {
        let list = format!("a=1,b={}", "x".repeat(MAX_BAGGAGE_BYTES));
        assert_eq!(forwarded(&[(BAGGAGE, &list)])[BAGGAGE], "a=1");
    }

    #[test]
    fn untraced_marker_reaches_callee_without_propagators() {
        let none = Propagators { trace_context: false, baggage: false };
        let mut sent = HeaderMap::new();
        write_with(none, &Scope::untraced(), &mut sent);
        assert_eq!(sent, headers(&[(TRACESTATE, "quartet=untraced")]));
        assert!(extract_with(none, &sent).is_untraced());
    }

    #[test]
    fn untraced_marker_reaches_callee() {
        let mut headers = HeaderMap::new();
        inject_untraced(&mut headers);
        assert!(extract(&headers).is_untraced());
    }
}
