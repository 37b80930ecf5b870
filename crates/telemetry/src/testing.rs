//! An in-memory span recorder, for the tests of any crate.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mutex::Mutex;
use opentelemetry::trace::{Status, TracerProvider as _};
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{
    Sampler as SdkSampler, SdkTracerProvider, Span, SpanData, SpanProcessor,
};
use tracing::Dispatch;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;

use crate::trace::{self, Ids, Sampler, SpanId, TraceContext, TraceId};

/// A span that has ended, in plain types.
#[derive(Clone, Debug)]
pub struct RecordedSpan {
    /// Its name, such as `publish orders`.
    pub name: String,
    /// `server`, `client`, `producer`, `consumer` or `internal`.
    pub kind: &'static str,
    /// The span's own context.
    pub context: TraceContext,
    /// The parent span, if any.
    pub parent: Option<SpanId>,
    /// All attributes as text, and the status message of a failed span as `otel.status_description`.
    pub attributes: BTreeMap<String, String>,
    /// The linked spans.
    pub links: Vec<TraceContext>,
    /// Names of its events.
    pub events: Vec<String>,
    /// The span has an error status.
    pub failed: bool,
}

/// The spans of this test process. All tests share it, so filter by trace ID.
#[derive(Clone, Debug, Default)]
pub struct Recorder {
    spans: Arc<Mutex<Vec<RecordedSpan>>>,
}

/// Starts recording all traces in memory, as a service records them. Every test may call it.
#[must_use]
pub fn record() -> Recorder {
    static RECORDER: OnceLock<Recorder> = OnceLock::new();
    RECORDER
        .get_or_init(|| {
            trace::bridge::disable();
            let recorder = Recorder::default();
            let provider = SdkTracerProvider::builder()
                .with_id_generator(Ids)
                .with_sampler(SdkSampler::AlwaysOn)
                .with_span_processor(recorder.clone())
                .build();
            let sampler = Sampler { parent_based: true, ratio: 1.0 };
            let events = Targets::new().with_default(LevelFilter::INFO);
            let layer = trace::export_layer(provider.tracer("quartet"), events);
            let subscriber = Dispatch::new(tracing_subscriber::registry().with(layer));
            assert!(trace::install(subscriber, sampler), "one tracer per process");
            recorder
        })
        .clone()
}

impl Recorder {
    /// The ended spans of one trace, in the order in which they ended.
    #[must_use]
    pub fn trace(&self, trace_id: TraceId) -> Vec<RecordedSpan> {
        let of_trace = |span: &&RecordedSpan| span.context.trace_id == trace_id;
        self.spans.lock().iter().filter(of_trace).cloned().collect()
    }
}

impl SpanProcessor for Recorder {
    fn on_start(&self, _span: &mut Span, _cx: &opentelemetry::Context) {}

    fn on_end(&self, span: SpanData) {
        let Some(mut span) = trace::corrected(span) else { return };
        crate::export::describe_error(&mut span);
        self.spans.lock().push(recorded(&span));
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _timeout: Duration) -> OTelSdkResult {
        Ok(())
    }
}

fn recorded(span: &SpanData) -> RecordedSpan {
    let attributes = span.attributes.iter();
    let mut attributes: BTreeMap<_, _> =
        attributes.map(|kv| (kv.key.to_string(), kv.value.to_string())).collect();
    if let Status::Error { description } = &span.status {
        attributes.insert("otel.status_description".to_owned(), description.to_string());
    }
    RecordedSpan {
        name: span.name.to_string(),
        kind: trace::kind_name(&span.span_kind),
        context: TraceContext::of(&span.span_context),
        parent: Some(SpanId(span.parent_span_id.to_bytes())).filter(|id| id.0 != [0; 8]),
        attributes,
        links: span.links.iter().map(|link| TraceContext::of(&link.span_context)).collect(),
        events: span.events.iter().map(|event| event.name.to_string()).collect(),
        failed: matches!(span.status, Status::Error { .. }),
    }
}
