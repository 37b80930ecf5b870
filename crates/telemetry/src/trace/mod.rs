//! Trace contexts, spans and their propagation.
//!
//! Every request has a [`TraceContext`], whether or not traces are exported. It appears in the
//! response (`x-trace-id`), in each log line about the request, and in each call that the request makes.

pub(crate) mod bridge;
mod compact;
mod context;
mod current;
mod enclosing;
#[cfg(test)]
mod fuzz;
mod idle;
mod ids;
mod log_events;
mod message;
mod pipeline;
mod propagate;
mod recording;
mod sampler;
mod sdk_span;
mod span;
mod tracestate;
mod user_data;
mod value;

pub use compact::{STEP_DURATION, Timeline, is_compact};
pub use context::{InvalidTraceparent, SpanId, TraceContext, TraceId};
pub use current::{
    InContext, WithContext, annotate, annotate_request, current, is_recorded, may_record,
};
pub use enclosing::{add_event, fail_request, rename_request};
pub use idle::{
    delegate_idleness, follow_upstream, is_idle, mark_active, mark_idle, mark_recorded_in,
};
pub use message::{BAGGAGE, SpanHandle, baggage};
pub use propagate::{
    Propagators, inject, inject_traceparent, inject_untraced, insert_traceparent, traceparent,
    tracestate,
};
pub use sampler::Sampler;
pub use span::{ActiveSpan, InSpan, MAX_LINKS, PROBLEM_CODE, Span, is_failure};
pub use user_data::{record_keys, records_keys, redact_path};
pub use value::Value;

pub(crate) use compact::CompactOutput;
pub(crate) use current::{Scope, recording, run_in};
pub(crate) use idle::{Fate, X_TRACE_ID, insert_idle};
pub(crate) use ids::Ids;
pub(crate) use pipeline::{export_layer, install};
pub(crate) use propagate::extract;
pub(crate) use sdk_span::{corrected, kind_name};
