//! Corrections to an ended span that neither the SDK nor `tracing-opentelemetry` makes.

use opentelemetry::trace::{Event, Status};
use opentelemetry::{Array, StringValue, Value};
use opentelemetry_sdk::trace::SpanData;

/// Shortens the text attributes of a span and of its events to `max_chars` characters.
pub(super) fn truncate_values(span: &mut SpanData, max_chars: usize) {
    let truncate = |text: &mut StringValue| {
        if let Some((end, _)) = text.as_str().char_indices().nth(max_chars) {
            *text = text.as_str()[..end].to_owned().into();
        }
    };
    let of_events = span.events.events.iter_mut().flat_map(|event| &mut event.attributes);
    for attribute in span.attributes.iter_mut().chain(of_events) {
        match &mut attribute.value {
            Value::String(text) => truncate(text),
            Value::Array(Array::String(texts)) => texts.iter_mut().for_each(truncate),
            _ => (),
        }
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
