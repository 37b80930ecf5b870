//! Collects spans, from OTLP/JSON exports or as the processor of an application's tracer provider.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::routing::post;
use axum::{Json, Router};
use opentelemetry::trace::Status;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanProcessor};
use serde_json::{Value, json};

#[derive(Clone, Debug)]
pub(super) struct ExportedSpan {
    pub(super) name: String,
    pub(super) trace_id: String,
    pub(super) has_failed: bool,
    /// All fields of the span as text.
    pub(super) content: String,
    id: String,
    parent_id: String,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Collector(Arc<Mutex<Vec<ExportedSpan>>>);

impl Collector {
    pub(super) fn router(&self) -> Router {
        let collector = self.clone();
        let export = move |Json(request): Json<Value>| async move {
            collector.add_request(&request);
            Json(json!({}))
        };
        Router::new().route("/v1/traces", post(export))
    }

    fn add_request(&self, request: &Value) {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        for resource in list(&request["resourceSpans"]) {
            for span in list(&resource["scopeSpans"]).iter().flat_map(|scope| list(&scope["spans"]))
            {
                self.0.lock().unwrap().push(ExportedSpan {
                    name: text(&span["name"]),
                    trace_id: text(&span["traceId"]),
                    has_failed: span["status"]["code"] == 2,
                    content: span.to_string(),
                    id: text(&span["spanId"]),
                    parent_id: text(&span["parentSpanId"]),
                });
            }
        }
    }

    pub(super) fn spans(&self) -> Vec<ExportedSpan> {
        self.0.lock().unwrap().clone()
    }

    /// For each span of a trace, the names from its topmost exported ancestor down to it, sorted.
    pub(super) fn paths(&self, trace_id: &str) -> Vec<String> {
        let mut spans = self.spans();
        spans.retain(|span| span.trace_id == trace_id);
        let mut paths = Vec::new();
        for mut span in &spans {
            let mut path = span.name.clone();
            while let Some(parent) = spans.iter().find(|other| other.id == span.parent_id) {
                path = format!("{} > {path}", parent.name);
                span = parent;
            }
            paths.push(path);
        }
        paths.sort();
        paths
    }
}

impl SpanProcessor for Collector {
    fn on_start(&self, _span: &mut Span, _context: &opentelemetry::Context) {}

    fn on_end(&self, span: SpanData) {
        self.0.lock().unwrap().push(ExportedSpan {
            name: span.name.to_string(),
            trace_id: span.span_context.trace_id().to_string(),
            has_failed: matches!(span.status, Status::Error { .. }),
            content: format!("{span:?}"),
            id: span.span_context.span_id().to_string(),
            parent_id: span.parent_span_id.to_string(),
        });
    }

    fn force_flush(&self) -> OTelSdkResult {
        Ok(())
    }

    fn shutdown_with_timeout(&self, _timeout: Duration) -> OTelSdkResult {
        Ok(())
    }
}
