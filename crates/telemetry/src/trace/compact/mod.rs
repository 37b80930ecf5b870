//! The compact level of detail: one span per request and process.
//!
//! Callers create the same spans at both levels. At this level, a span below another span of the same
//! process is a *step*: a timed event of the nearest real span, its *host*. A step has no ID, so its
//! children, callees and messages refer to the host.
//!
//! | Span | Becomes |
//! | --- | --- |
//! | Without a local parent; a server or consumer span; a retry or a hedged attempt | A span |
//! | The host's only [operation](super::Span::operation) | A step whose attributes belong to the host |
//! | A first attempt that fails | A span beside that of its callee |
//! | Any other | A step with its own attributes. If it fails, so does the host. |
//! | A step that outlasts its host | A span |
//!
//! These spans bypass `tracing`'s registry and the SDK, and are encoded as they are recorded.

mod draft;
mod span;
#[cfg(test)]
mod tests;
mod timeline;

use std::sync::{Arc, OnceLock};

use crate::span_encoding::SpanSink;

pub(super) use draft::{Draft, new_encoder};
pub(super) use span::CompactSpan;
pub use timeline::{STEP_DURATION, Timeline};

/// The destination and the limits of compact spans.
#[derive(Debug)]
pub(crate) struct CompactOutput {
    pub(crate) sink: Arc<dyn SpanSink>,
    pub(crate) max_events: u32,
    pub(crate) max_links: u32,
}

static OUTPUT: OnceLock<CompactOutput> = OnceLock::new();

impl CompactOutput {
    /// Switches the process to the compact level.
    pub(crate) fn install(self) {
        OUTPUT.get_or_init(|| self);
    }
}

/// Returns `None` at the full level.
pub(super) fn output() -> Option<&'static CompactOutput> {
    #[cfg(test)]
    if let Some(output) = tests::OUTPUT.get() {
        return Some(output);
    }
    OUTPUT.get()
}

/// Returns true if this process records spans, and does so at the compact level of detail.
#[must_use]
pub fn is_compact() -> bool {
    output().is_some()
}
