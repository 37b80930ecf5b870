//! Tests of the compact level, and of idle requests at both levels.

use std::cell::Cell;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use http::HeaderMap;
use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value as OtlpValue;
use opentelemetry_proto::tonic::trace::v1::Span as OtlpSpan;
use prost::Message as _;

use super::{CompactOutput, STEP_DURATION, Timeline};
use crate::clock::now;
use crate::span_encoding::SpanSink;
use crate::testing;
use crate::trace::{self, ActiveSpan, Span, TraceContext};

thread_local! {
    /// Selects the compact level for one test's thread.
    pub(super) static OUTPUT: Cell<Option<&'static CompactOutput>> = const { Cell::new(None) };
}

const MAX_EVENTS: u32 = 8;

#[derive(Debug, Default)]
struct Sink(Mutex<Vec<OtlpSpan>>);

impl SpanSink for Sink {
    fn export(&self, span: &[u8]) {
        self.0.lock().unwrap().push(OtlpSpan::decode(span).unwrap());
    }
}

impl Sink {
    fn install() -> Arc<Self> {
        let _recorder = testing::record();
        let sink = Arc::<Self>::default();
        let output = CompactOutput { sink: sink.clone(), max_events: MAX_EVENTS, max_links: 2 };
        OUTPUT.set(Some(Box::leak(Box::new(output))));
        sink
    }

    fn take<const N: usize>(&self) -> [OtlpSpan; N] {
        std::mem::take(&mut *self.0.lock().unwrap()).try_into().unwrap()
    }
}

fn within<T>(span: &ActiveSpan, work: impl FnOnce() -> T) -> T {
    trace::run_in(&mut span.scope().clone(), work)
}

/// Formats attributes as `key=value`, without a step's duration.
fn texts(attributes: &[KeyValue]) -> Vec<String> {
    let text = |attribute: &KeyValue| match attribute.value.clone()?.value? {
        OtlpValue::StringValue(text) => Some(format!("{}={text}", attribute.key)),
        OtlpValue::IntValue(number) => Some(format!("{}={number}", attribute.key)),
        _ => None,
    };
    attributes.iter().filter_map(text).collect()
}

fn event_names(span: &OtlpSpan) -> Vec<&str> {
    span.events.iter().map(|event| event.name.as_str()).collect()
}

fn status_message(span: &OtlpSpan) -> &str {
    &span.status.as_ref().unwrap().message
}

#[test]
fn backdated_span_ends_at_given_time() {
    let sink = Sink::install();
    let end = now();
    let mut span = Span::internal("ack").started_at(end - Duration::from_millis(5)).start();
    span.backdate_end(end);
    span.end();
    let [span] = sink.take();
    assert_eq!(span.end_time_unix_nano - span.start_time_unix_nano, 5_000_000);
}

#[test]
fn only_operation_gives_its_attributes_and_links_to_request_span() {
    let sink = Sink::install();
    let message = TraceContext::random();
    let request = Span::server("Produce").attr("system", "kafka").start();
    within(&request, || {
        let publish = Span::producer("publish").attr("system", "quartet").link(message);
        let mut publish = publish.operation().start();
        assert_eq!(publish.context(), request.context());
        within(&publish, || Span::internal("inner").attr("index", 7).operation().start().end());
        publish.set("offset", 3);
    });
    let context = request.context();
    request.end();

    let [span] = sink.take();
    assert_eq!(span.span_id, context.span_id.0);
    assert_eq!(texts(&span.attributes), ["system=kafka", "offset=3"]);
    assert_eq!(span.links[0].span_id, message.span_id.0);
    assert_eq!(event_names(&span), ["inner", "publish"]);
    assert_eq!(texts(&span.events[0].attributes), ["index=7"]);
    for event in &span.events {
        assert_eq!(event.attributes[0].key, STEP_DURATION);
        let lifetime = span.start_time_unix_nano..=span.end_time_unix_nano;
        assert!(lifetime.contains(&event.time_unix_nano));
    }
}

#[test]
fn several_operations_keep_their_attributes_and_first_failure_fails_request_span() {
    let sink = Sink::install();
    let request = Span::server("batch").start();
    for (topic, failure) in [("a", None), ("b", Some("disk-full")), ("c", Some("timeout"))] {
        let start = || Span::internal("publish").attr("topic", topic).operation().start();
        let mut publish = within(&request, start);
        if let Some(failure) = failure {
            publish.fail(failure);
        }
    }
    request.end();

    let [span] = sink.take();
    assert_eq!(status_message(&span), "disk-full");
    assert_eq!(texts(&span.attributes), ["error.type=disk-full"]);
    assert_eq!(texts(&span.events[0].attributes), ["topic=a"]);
    let expected = ["topic=b", "error.type=disk-full", "error.message=disk-full"];
    assert_eq!(texts(&span.events[1].attributes), expected);
}

#[test]
fn failed_step_does_not_fail_span_of_client_error() {
    let sink = Sink::install();
    let request = Span::server("publish").start();
    within(&request, || Span::internal("publish").operation().start().fail("topic-not-found"));
    request.recording().unwrap().note_client_error(Some("topic-not-found"));
    request.end();
    let [span] = sink.take();
    assert_eq!(status_message(&span), "");
    assert!(span.attributes.is_empty());
}

#[test]
fn first_attempt_is_step_unless_it_fails_and_retry_is_span() {
    let sink = Sink::install();
    let request = Span::server("proxy").start();
    within(&request, || Span::client("first").start().end());
    request.end();
    let [span] = sink.take();
    assert_eq!(event_names(&span), ["first"]);

    let request = Span::server("proxy").start();
    let retry_context = within(&request, || {
        Span::client("first").start().fail("refused");
        Span::client("retry").attr("http.request.resend_count", 1).start().context()
    });
    request.end();
    let [first, retry, span] = sink.take();
    assert_eq!([status_message(&first), status_message(&span)], ["refused", ""]);
    assert_eq!(retry.span_id, retry_context.span_id.0);
    assert_ne!(first.span_id, span.span_id);
    assert_eq!([&first.parent_span_id, &retry.parent_span_id], [&span.span_id; 2]);
}

#[test]
fn step_that_outlasts_its_host_or_joins_other_trace_is_span() {
    let sink = Sink::install();
    let producer = TraceContext { sampled: true, ..TraceContext::random() };
    let request = Span::server("request").start();
    let mirror = within(&request, || {
        Span::internal("receive").parent(producer).start().end();
        Span::internal("mirror").start()
    });
    request.end();
    mirror.end();
    let [receive, request, mirror] = sink.take();
    assert_eq!(receive.parent_span_id, producer.span_id.0);
    assert_eq!(mirror.parent_span_id, request.span_id);
}

#[test]
fn timeline_step_has_given_start_and_duration_and_limits_apply() {
    let sink = Sink::install();
    let start = now() - Duration::from_secs(1);
    let mut request = Span::server("put").started_at(start).start();
    let timeline = Timeline::of(&request).unwrap();
    let synced = start + Duration::from_micros(3500);
    for _ in 0..MAX_EVENTS + 1 {
        timeline.step("fsync", start + Duration::from_millis(2)..synced, &[]);
        request.link(TraceContext::random());
    }
    request.end();
    let [span] = sink.take();
    let fsync = &span.events[0];
    assert_eq!(fsync.time_unix_nano - span.start_time_unix_nano, 2_000_000);
    assert_eq!(fsync.attributes[0].value.clone().unwrap().value, Some(OtlpValue::DoubleValue(1.5)));
    assert_eq!((span.events.len(), span.dropped_events_count), (8, 1));
    assert_eq!((span.links.len(), span.dropped_links_count), (2, 7));
}

#[test]
fn log_lines_are_events_and_logged_error_fails_span() {
    let sink = Sink::install();
    let request = Span::server("put").start();
    within(&request, || {
        let _library = tracing::info_span!("library").entered();
        tracing::debug!("below the log level");
        tracing::error!(error = "disk full", "write failed");
    });
    request.end();
    let [span] = sink.take();
    assert_eq!(event_names(&span), ["write failed"]);
    assert_eq!(texts(&span.events[0].attributes), ["level=ERROR", "error=disk full"]);
    assert_eq!(status_message(&span), "write failed: disk full");
}

/// Runs a poll whose first round is empty, and returns the number of spans at the two levels.
fn poll(caller: Option<TraceContext>, second_round: fn(&mut ActiveSpan)) -> [usize; 2] {
    let run = || {
        let request = Span::server("poll");
        let request = if let Some(caller) = caller { request.parent(caller) } else { request };
        let request = request.start();
        within(&request, || {
            trace::mark_idle();
            Span::internal("first round").start().end();
            second_round(&mut Span::internal("second round").start());
        });
        request.context().trace_id
    };
    OUTPUT.set(None);
    let recorder = testing::record();
    let full = recorder.trace(run()).len();
    let sink = Sink::install();
    run();
    let compact = sink.0.lock().unwrap().len();
    [full, compact]
}

#[test]
fn idle_request_is_discarded_unless_it_delivers_fails_or_has_recording_caller() {
    assert_eq!(poll(None, |_| ()), [0, 0]);
    assert_eq!(poll(None, |round| round.fail_with_problem("cancelled", "disconnected")), [0, 0]);
    assert_eq!(poll(None, |_| trace::mark_active()), [3, 1]);
    assert_eq!(poll(None, |round| round.fail("no-leader")), [3, 1]);
    assert_eq!(poll(None, |_| tracing::error!("unreadable")), [3, 1]);
    let caller = TraceContext { sampled: true, ..TraceContext::random() };
    assert_eq!(poll(Some(caller), |_| ()), [3, 1]);
}

#[test]
fn request_that_has_done_work_cannot_become_idle() {
    let sink = Sink::install();
    let request = Span::server("request-reply").start();
    let mut headers = HeaderMap::new();
    within(&request, || {
        Span::producer("publish").start().end();
        trace::mark_idle();
        trace::inject(&mut headers);
    });
    request.end();
    let [_span] = sink.take();
    assert!(!headers.contains_key("x-quartet-trace"));
}
