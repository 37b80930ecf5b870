//! Adds log events to spans of the compact level, which `tracing-opentelemetry` does not see.

use std::fmt;

use opentelemetry::KeyValue;
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use super::Value;
use super::current::recording;

/// The layer for log events. At both levels, a logged error also keeps the trace of an idle request.
#[derive(Debug)]
pub(super) struct LogEvents;

impl<S: Subscriber> Layer<S> for LogEvents {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let Some(recording) = recording() else { return };
        let level = *event.metadata().level();
        if level == Level::ERROR {
            recording.retention().keep();
        }
        let Some(span) = recording.compact() else { return };
        let attributes = vec![KeyValue::new("level", level.as_str())];
        let mut line = LogLine { message: String::new(), attributes };
        event.record(&mut line);
        span.add_event(&line.message, &line.attributes);
        if level == Level::ERROR {
            span.fail_by_log(line.status_message());
        }
    }
}

struct LogLine {
    message: String,
    attributes: Vec<KeyValue>,
}

impl LogLine {
    fn add(&mut self, field: &Field, value: impl Into<Value>) {
        let value = value.into().0;
        match field.name() {
            "message" => self.message = value.to_string(),
            // These describe the origin of a record of the `log` crate.
            name if name.starts_with("log.") => (),
            name => self.attributes.push(KeyValue::new(name, value)),
        }
    }

    fn status_message(self) -> String {
        match self.attributes.iter().find(|attribute| attribute.key.as_str() == "error") {
            Some(cause) => format!("{}: {}", self.message, cause.value),
            None => self.message,
        }
    }
}

impl Visit for LogLine {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, format!("{value:?}"));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, value);
    }
}
