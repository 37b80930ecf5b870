//! Steps that another task has timed, such as the fsync of a Raft entry.

use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use crate::trace::current::recording;
use crate::trace::recording::Recording;
use crate::trace::{ActiveSpan, Value};

/// The attribute of a step's event that holds its duration in milliseconds.
pub const STEP_DURATION: &str = "duration_ms";

/// A handle that adds steps to a span of the compact level. It has no effect once the span has ended.
#[derive(Clone, Debug)]
pub struct Timeline(Arc<Recording>);

impl Timeline {
    /// Returns the timeline of the current span, if that is recorded at the compact level.
    #[must_use]
    pub fn current() -> Option<Self> {
        recording().filter(|recording| recording.compact().is_some()).map(Self)
    }

    /// Returns the timeline of `span`, if that is recorded at the compact level.
    #[must_use]
    pub fn of(span: &ActiveSpan) -> Option<Self> {
        let recording = span.scope().recording.clone();
        recording.filter(|recording| recording.compact().is_some()).map(Self)
    }

    /// Adds an event at the start of `during`, with the attribute [`STEP_DURATION`].
    pub fn step(&self, name: &str, during: Range<Instant>, attributes: &[(&'static str, Value)]) {
        let Some(span) = self.0.compact() else { return };
        span.host().edit(|draft| {
            draft.add_step(name, during, |event| {
                for (name, value) in attributes {
                    event.add(name, (&value.0).into());
                }
            });
        });
    }

    /// Sets an attribute on the span that is exported.
    pub fn annotate(&self, key: &'static str, value: impl Into<Value>) {
        if let Some(span) = self.0.compact() {
            span.host().set(key, (&value.into().0).into());
        }
    }
}
