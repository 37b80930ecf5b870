//! Corrections to an ended span that neither the SDK nor `tracing-opentelemetry` makes.

use opentelemetry::Value;
use opentelemetry::trace::{Event, Status};
use opentelemetry_proto::tonic::common::v1::{AnyValue, KeyValue, any_value};
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_sdk::trace::{SpanData, SpanLimits};

use crate::settings::Plan;

/// The configured limits on attributes. The SDK does not limit the length of a value, and a span of
/// the compact level does not pass through the SDK.
#[derive(Debug)]
pub(super) struct AttributeLimits {
    per_span: usize,
    per_event: usize,
    max_chars: Option<usize>,
}

impl AttributeLimits {
    /// Returns `None` if no limit is below its default.
    pub(super) fn of(plan: &Plan) -> Option<Self> {
        let defaults = SpanLimits::default();
        let per_span = plan.span_limits.max_attributes_per_span;
        let per_event = plan.span_limits.max_attributes_per_event;
        let max_chars = plan.max_value_chars;
        let is_lower = per_span < defaults.max_attributes_per_span
            || per_event < defaults.max_attributes_per_event
            || max_chars.is_some();
        is_lower.then_some(Self {
            per_span: per_span as usize,
            per_event: per_event as usize,
            max_chars,
        })
    }

    pub(super) fn apply(&self, span: &mut Span) {
        span.dropped_attributes_count += self.limit(&mut span.attributes, self.per_span);
        for event in &mut span.events {
            event.dropped_attributes_count += self.limit(&mut event.attributes, self.per_event);
        }
    }

    /// Returns the number of attributes that it has dropped.
    fn limit(&self, attributes: &mut Vec<KeyValue>, max_count: usize) -> u32 {
        let dropped = attributes.len().saturating_sub(max_count);
        attributes.truncate(max_count);
        if let Some(max_chars) = self.max_chars {
            for value in attributes.iter_mut().filter_map(|attribute| attribute.value.as_mut()) {
                truncate(value, max_chars);
            }
        }
        dropped as u32
    }
}

fn truncate(value: &mut AnyValue, max_chars: usize) {
    match &mut value.value {
        Some(any_value::Value::StringValue(text)) => {
            if let Some((end, _)) = text.char_indices().nth(max_chars) {
                text.truncate(end);
            }
        }
        Some(any_value::Value::ArrayValue(array)) => {
            for element in &mut array.values {
                truncate(element, max_chars);
            }
        }
        _ => (),
    }
}

/// Fills an empty error status from the span's first `ERROR` log event.
///
/// `tracing-opentelemetry` marks a span as failed for such an event, but gives no status message.
pub(crate) fn describe_error(span: &mut SpanData) {
    if !matches!(&span.status, Status::Error { description } if description.is_empty()) {
        return;
    }
    let is_error =
        |event: &&Event| field(event, "level").is_some_and(|level| level.as_str() == "ERROR");
    span.status = Status::error(match span.events.iter().find(is_error) {
        Some(event) => match field(event, "error") {
            Some(cause) => format!("{}: {cause}", event.name),
            None => event.name.to_string(),
        },
        // The event count limit dropped the event.
        None => "an error was logged; search the log for the trace ID".to_owned(),
    });
}

fn field<'a>(event: &'a Event, key: &str) -> Option<&'a Value> {
    event
        .attributes
        .iter()
        .find(|attribute| attribute.key.as_str() == key)
        .map(|attribute| &attribute.value)
}

#[cfg(test)]
mod tests {
    use crate::testing;
    use crate::trace::{InSpan as _, Span};

    #[tokio::test]
    async fn error_log_event_becomes_status_message_unless_span_has_one() {
        let recorder = testing::record();
        for (own, expected) in [(None, "write failed: disk full"), (Some("timeout"), "timeout")] {
            let mut span = Span::internal("write").start();
            let trace_id = span.context().trace_id;
            async {
                tracing::warn!("retrying");
                tracing::error!(error = "disk full", "write failed");
            }
            .in_span(&span)
            .await;
            if let Some(message) = own {
                span.fail(message);
            }
            span.end();
            assert_eq!(recorder.trace(trace_id)[0].attributes["otel.status_description"], expected);
        }
    }
}
