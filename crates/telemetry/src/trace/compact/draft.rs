//! The content of a compact span or step until it is exported.

use std::borrow::Cow;
use std::ops::Range;
use std::time::Instant;

use opentelemetry::KeyValue;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceState};

use super::{CompactOutput, STEP_DURATION};
use crate::clock::{now, wall_clock};
use crate::span_encoding::{EventEncoder, SpanEncoder, SpanHeader, ValueRef, unix_nanos};
use crate::trace::{TraceContext, Value};

const ERROR_TYPE: &str = "error.type";

/// Creates a buffer that a typical span of this kind does not outgrow.
pub(in crate::trace) fn new_encoder(kind: &SpanKind) -> SpanEncoder {
    SpanEncoder::with_capacity(if *kind == SpanKind::Server { 2048 } else { 512 })
}

/// The failure of a span or a step.
#[derive(Clone, Debug)]
pub(super) struct SpanError {
    /// `error.type`. A logged error has none.
    pub(super) error_type: Option<Value>,
    pub(super) message: String,
}

/// The position of an exported span in its trace.
#[derive(Debug)]
pub(super) struct Position {
    pub(super) context: SpanContext,
    pub(super) parent: SpanId,
    pub(super) is_parent_remote: bool,
}

/// A step that has ended, and whose event is not written yet.
#[derive(Debug)]
struct EndedStep {
    name: Cow<'static, str>,
    during: Range<Instant>,
    attributes: SpanEncoder,
    error: Option<SpanError>,
}

/// The operations of a host that have ended.
#[derive(Debug)]
enum Operations {
    None,
    /// Its attributes go to the host, unless another operation follows.
    One(EndedStep),
    Several,
}

/// One moment on both clocks. All times of a span derive from it, so a clock step cannot reorder them.
#[derive(Clone, Copy, Debug)]
struct ClockAnchor {
    instant: Instant,
    unix_nanos: u64,
}

impl ClockAnchor {
    fn convert(self, time: Instant) -> u64 {
        match time.checked_duration_since(self.instant) {
            Some(after) => self.unix_nanos.saturating_add(after.as_nanos() as u64),
            None => self.unix_nanos.saturating_sub((self.instant - time).as_nanos() as u64),
        }
    }
}

#[derive(Debug)]
pub(in crate::trace) struct Draft {
    output: &'static CompactOutput,
    pub(super) name: Cow<'static, str>,
    pub(super) kind: SpanKind,
    pub(super) fields: SpanEncoder,
    pub(super) links: Vec<TraceContext>,
    pub(super) error: Option<SpanError>,
    /// The first failure of a step. It applies if the span has no error of its own.
    step_error: Option<SpanError>,
    pub(super) inherits_step_error: bool,
    operations: Operations,
    /// The number of events, including the dropped ones.
    events: u32,
    anchor: ClockAnchor,
    start: Instant,
}

impl Draft {
    /// Starts a span at `start`, or else now.
    pub(in crate::trace) fn new(
        output: &'static CompactOutput,
        name: Cow<'static, str>,
        kind: SpanKind,
        fields: SpanEncoder,
        start: Option<Instant>,
    ) -> Self {
        let anchor = ClockAnchor { instant: now(), unix_nanos: unix_nanos(wall_clock()) };
        Self {
            output,
            name,
            kind,
            fields,
            links: Vec::new(),
            error: None,
            step_error: None,
            inherits_step_error: true,
            operations: Operations::None,
            events: 0,
            anchor,
            start: start.unwrap_or(anchor.instant),
        }
    }

    pub(super) fn add_event(&mut self, name: &str, attributes: &[KeyValue]) {
        self.write_event(name, now(), |event| event.add_all(attributes));
    }

    /// Adds an event at the start of `during`, with its duration.
    pub(super) fn add_step(
        &mut self,
        name: &str,
        during: Range<Instant>,
        describe: impl FnOnce(&mut EventEncoder<'_>),
    ) {
        let micros = during.end.saturating_duration_since(during.start).as_micros() as u64;
        self.write_event(name, during.start, |event| {
            event.add(STEP_DURATION, ValueRef::Double(micros as f64 / 1000.0));
            describe(event);
        });
    }

    fn write_event(
        &mut self,
        name: &str,
        time: Instant,
        describe: impl FnOnce(&mut EventEncoder<'_>),
    ) {
        self.events = self.events.saturating_add(1);
        if self.events <= self.output.max_events {
            self.fields.event(name, self.anchor.convert(time), describe);
        }
    }

    /// Takes the event, the links and the failure of a step that has ended.
    pub(super) fn absorb(&mut self, step: Self, ended: Instant, is_operation: bool) {
        let Self { name, fields, links, error, start, .. } = step;
        self.links.extend(links);
        if self.step_error.is_none() {
            self.step_error.clone_from(&error);
        }
        let step = EndedStep { name, during: start..ended, attributes: fields, error };
        if is_operation {
            match std::mem::replace(&mut self.operations, Operations::Several) {
                Operations::None => {
                    self.operations = Operations::One(step);
                    return;
                }
                Operations::One(first) => self.write_step(first),
                Operations::Several => (),
            }
        }
        self.write_step(step);
    }

    fn write_step(&mut self, step: EndedStep) {
        self.add_step(&step.name, step.during, |event| {
            event.add_from(&step.attributes);
            let Some(SpanError { error_type, message }) = &step.error else { return };
            if let Some(error_type) = error_type {
                event.add(ERROR_TYPE, (&error_type.0).into());
            }
            event.add("error.message", ValueRef::Text(message));
        });
    }

    /// Sends the span to the exporter.
    pub(super) fn export(mut self, position: &Position, ended: Instant) {
        let operations = std::mem::replace(&mut self.operations, Operations::None);
        if let Operations::One(mut operation) = operations {
            self.fields.add_missing(&std::mem::take(&mut operation.attributes));
            self.write_step(operation);
        }
        let status = self.take_status();
        let max_links = self.output.max_links as usize;
        for link in self.links.iter().take(max_links) {
            self.fields.link(&link.to_sdk(TraceFlags::default(), TraceState::NONE, true), &[], 0);
        }
        let encoded = self.fields.finish(&SpanHeader {
            context: &position.context,
            parent: position.parent,
            is_parent_remote: position.is_parent_remote,
            name: &self.name,
            kind: &self.kind,
            unix_nanos: self.anchor.convert(self.start)..self.anchor.convert(ended),
            status: &status,
            dropped_attributes: 0,
            dropped_events: self.events.saturating_sub(self.output.max_events),
            dropped_links: self.links.len().saturating_sub(max_links) as u32,
        });
        self.output.sink.export(&encoded);
    }

    /// Returns the status, and sets `error.type` if the span has failed.
    fn take_status(&mut self) -> Status {
        let inherited = self.step_error.take().filter(|_| self.inherits_step_error);
        let Some(error) = self.error.take().or(inherited) else { return Status::Unset };
        if let Some(error_type) = &error.error_type {
            self.fields.set(ERROR_TYPE, (&error_type.0).into());
        }
        Status::error(error.message)
    }
}
