//! The console exporter: one line per span on standard error.

use std::fmt::Write as _;
use std::time::Duration;

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::trace::v1::Span;
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;

pub(super) fn print(span: &Span) {
    let took = span.end_time_unix_nano.saturating_sub(span.start_time_unix_nano);
    let mut line = format!(
        "span {} {} parent={:0>16} {:?} `{}` {:?}",
        const_hex::encode(&span.trace_id),
        const_hex::encode(&span.span_id),
        const_hex::encode(&span.parent_span_id),
        span.kind(),
        span.name,
        Duration::from_nanos(took),
    );
    for attribute in &span.attributes {
        let _ = write!(line, " {}={}", attribute.key, value_text(attribute));
    }
    if let Some(status) = span.status.as_ref().filter(|status| status.code() == StatusCode::Error) {
        let _ = write!(line, " error={:?}", status.message);
    }
    crate::note!("{line}");
}

fn value_text(attribute: &KeyValue) -> String {
    match attribute.value.as_ref().and_then(|value| value.value.as_ref()) {
        Some(Value::StringValue(text)) => text.clone(),
        Some(Value::IntValue(number)) => number.to_string(),
        Some(Value::DoubleValue(number)) => number.to_string(),
        Some(Value::BoolValue(flag)) => flag.to_string(),
        Some(other) => format!("{other:?}"),
        None => String::new(),
    }
}
