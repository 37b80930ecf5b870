//! Discards the traces of requests that turn out to be idle, such as an empty long poll.
//!
//! A poll is recorded like any other request, because its outcome is not known at its start. While it
//! is idle, its ended spans are held back. They are exported if it delivers something or fails.
//!
//! Only a *provisional* trace is discarded: one that a Quartet service started. An application that
//! records a trace gets all of its spans. The services agree through the header `x-quartet-trace`:
//!
//! | Value | In | Meaning |
//! | --- | --- | --- |
//! | `provisional` | A request from the gateway | The gateway discards its spans if the service does. |
//! | `idle` | A request that an idle request causes | The callee starts as idle. |
//! | `idle` | A response | The service has discarded its spans. |
//!
//! A release without the header ignores it and keeps its own spans.
//!
//! A request whose work is recorded in another trace, such as that of the message that it delivers, is
//! discarded in the same way. Its response names that trace in `x-trace-id`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use http::{HeaderMap, HeaderName, HeaderValue};
use mutex::Mutex;

use super::TraceId;
use super::current::{Scope, recording};
use super::recording::Recording;
use crate::clock::now;

const HEADER: HeaderName = HeaderName::from_static("x-quartet-trace");
/// The response header with the request's trace ID.
pub(crate) const X_TRACE_ID: HeaderName = HeaderName::from_static("x-trace-id");
const PROVISIONAL: HeaderValue = HeaderValue::from_static("provisional");
const IDLE: HeaderValue = HeaderValue::from_static("idle");

/// Maximum number of held spans per request. The oldest are discarded, which are the empty rounds of a
/// poll.
const MAX_HELD_SPANS: usize = 128;

/// The fate of the spans of one request in this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The request may still become idle, because none of its spans has ended.
    Undecided,
    Idle,
    Kept,
    Discarded,
}

impl Fate {
    /// The initial fate of a request's topmost span.
    pub(super) fn under(parent: &Scope) -> Self {
        let is_recorded_by_caller = parent.context.is_some_and(|parent| parent.sampled);
        if is_recorded_by_caller { Self::Kept } else { Self::Undecided }
    }

    /// The initial fate that a calling service has requested.
    pub(crate) fn requested(headers: &HeaderMap) -> Option<Self> {
        match headers.get(HEADER)? {
            value if value == PROVISIONAL => Some(Self::Undecided),
            value if value == IDLE => Some(Self::Idle),
            _ => None,
        }
    }
}

/// The fate of a request and its held spans. The topmost span of the request owns it.
#[derive(Debug)]
pub(super) struct Retention(Mutex<State>);

#[derive(Debug)]
struct State {
    fate: Fate,
    held: VecDeque<HeldSpan>,
    /// The trace that records the work of the request in its place.
    substitute: Option<TraceId>,
}

#[derive(Debug)]
struct HeldSpan {
    recording: Arc<Recording>,
    ended: Instant,
}

impl Retention {
    pub(super) const fn new(fate: Fate) -> Self {
        Self(Mutex::new(State { fate, held: VecDeque::new(), substitute: None }))
    }

    pub(super) fn fate(&self) -> Fate {
        self.0.lock().fate
    }

    pub(super) fn mark_idle(&self) {
        let mut state = self.0.lock();
        if state.fate == Fate::Undecided {
            state.fate = Fate::Idle;
        }
    }

    pub(super) fn substitute(&self) -> Option<TraceId> {
        self.0.lock().substitute
    }

    fn mark_recorded_in(&self, trace_id: TraceId) {
        self.mark_idle();
        self.0.lock().substitute = Some(trace_id);
    }

    /// Exports the held spans and all later ones, unless the request has ended as idle.
    pub(super) fn keep(&self) {
        let mut state = self.0.lock();
        if matches!(state.fate, Fate::Kept | Fate::Discarded) {
            return;
        }
        state.fate = Fate::Kept;
        let held = std::mem::take(&mut state.held);
        drop(state);
        for HeldSpan { recording, ended } in held {
            recording.export(Some(ended));
        }
    }

    /// Exports, holds or discards a span below the topmost one.
    pub(super) fn end_child(&self, child: &Arc<Recording>) {
        let mut state = self.0.lock();
        match state.fate {
            Fate::Idle => {
                state.held.push_back(HeldSpan { recording: Arc::clone(child), ended: now() });
                if state.held.len() > MAX_HELD_SPANS
                    && let Some(oldest) = state.held.pop_front()
                {
                    drop(state);
                    oldest.recording.discard();
                }
            }
            // An event stream can fail long after its request has ended.
            Fate::Discarded if !child.has_failed() => {
                drop(state);
                child.discard();
            }
            fate => {
                if fate == Fate::Undecided {
                    state.fate = Fate::Kept;
                }
                drop(state);
                child.export(None);
            }
        }
    }

    /// Exports the topmost span, or discards it and the held spans.
    pub(super) fn end_request(&self, request: &Recording) {
        let mut state = self.0.lock();
        if state.fate != Fate::Idle {
            state.fate = Fate::Kept;
            drop(state);
            return request.export(None);
        }
        state.fate = Fate::Discarded;
        let held = std::mem::take(&mut state.held);
        drop(state);
        for span in held {
            span.recording.discard();
        }
        request.discard();
    }
}

/// Declares that the current request has done nothing so far. Its trace is then discarded, unless the
/// request fails, calls [`mark_active`], or belongs to a trace that an application records.
///
/// Call it before the work starts. It has no effect once a span of the request has ended.
pub fn mark_idle() {
    if let Some(recording) = recording() {
        recording.retention().mark_idle();
    }
}

/// Declares that another trace records the work of the current request. As with [`mark_idle`], the
/// request's own trace is then discarded, and `x-trace-id` in the response names `trace_id` instead.
pub fn mark_recorded_in(trace_id: TraceId) {
    if let Some(recording) = recording() {
        recording.retention().mark_recorded_in(trace_id);
    }
}

/// Declares that the current request has delivered or changed something, so its trace is kept.
pub fn mark_active() {
    if let Some(recording) = recording() {
        recording.retention().keep();
    }
}

/// Returns true if the trace of the current request is discarded unless something happens.
#[must_use]
pub fn is_idle() -> bool {
    recording().is_some_and(|recording| recording.is_idle())
}

/// Lets the Quartet service that receives a proxied request discard its spans if the request is idle.
/// Pass the service's response to [`follow_upstream`].
pub fn delegate_idleness(request: &mut HeaderMap) {
    let Some(recording) = recording() else { return };
    match recording.retention().fate() {
        Fate::Undecided | Fate::Idle => request.insert(HEADER, PROVISIONAL),
        Fate::Kept | Fate::Discarded => request.remove(HEADER),
    };
}

/// Keeps or discards the trace of a proxied request, as the service that sent `response` did.
pub fn follow_upstream(response: &HeaderMap) {
    let Some(recording) = recording() else { return };
    if response.get(HEADER) != Some(&IDLE) {
        return recording.retention().keep();
    }
    let named = response.get(X_TRACE_ID).and_then(|id| const_hex::decode_to_array(id).ok());
    match named {
        Some(trace_id) => recording.retention().mark_recorded_in(TraceId(trace_id)),
        None => recording.retention().mark_idle(),
    }
}

/// Marks a response, or a request that an idle request causes, as idle.
pub(crate) fn insert_idle(headers: &mut HeaderMap) {
    headers.insert(HEADER, IDLE);
}
