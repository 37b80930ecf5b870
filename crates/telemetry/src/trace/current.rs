//! The trace context of the running task.
//!
//! A thread-local holds the context for the duration of each poll. Every request has one, also when
//! it is not sampled and has no `tracing` span, because responses, logs and outgoing calls carry its
//! trace ID. A spawned task inherits the context only through [`WithContext`].

use std::cell::RefCell;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use opentelemetry::trace::{SpanContext, TraceFlags, TraceState};
use pin_project_lite::pin_project;

use super::bridge::{self, Bridged};
use super::pipeline::pipeline;
use super::recording::Recording;
use super::sdk_span::SdkSpan;
use super::tracestate::VendorState;
use super::{TraceContext, Value};

/// The key of the `tracestate` entry that marks background work, which no sampler records.
const UNTRACED_KEY: &str = "quartet";
const UNTRACED_VALUE: &str = "untraced";

/// The parts of a propagated context that few requests have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct TraceExtras {
    /// Trace flags other than `sampled`.
    pub(crate) flags: TraceFlags,
    pub(crate) state: Option<VendorState>,
    /// The `baggage` header, which the services forward without reading it.
    pub(crate) baggage: Option<http::HeaderValue>,
}

impl TraceExtras {
    /// `None` if there is nothing to carry, so that most requests allocate nothing.
    pub(crate) fn shared(self) -> Option<Arc<Self>> {
        (self != Self::default()).then(|| Arc::new(self))
    }
}

/// A task's position in a trace.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) context: Option<TraceContext>,
    pub(crate) extras: Option<Arc<TraceExtras>>,
    /// The context came from another process, so this process has not made a sampling decision.
    pub(crate) remote: bool,
    /// The span that `context` identifies, if this process records it.
    pub(crate) recording: Option<Arc<Recording>>,
    /// The same position for `tracing` and OpenTelemetry. Only an application has it.
    pub(crate) bridged: Option<Arc<Bridged>>,
}

// `InContext` had these traits when it was released. Only the handle of the `tracing` span lacks
// them, and a panic cannot leave that handle in an inconsistent state.
impl std::panic::UnwindSafe for Scope {}
impl std::panic::RefUnwindSafe for Scope {}

impl Scope {
    /// The scope of background work: a new, unsampled trace that is marked as untraced.
    pub(crate) fn untraced() -> Self {
        static EXTRAS: LazyLock<Arc<TraceExtras>> = LazyLock::new(|| {
            let state = VendorState::parse(&format!("{UNTRACED_KEY}={UNTRACED_VALUE}"));
            Arc::new(TraceExtras { state, ..TraceExtras::default() })
        });
        let context = super::ids::new_trace();
        Self { context: Some(context), extras: Some(Arc::clone(&EXTRAS)), ..Self::default() }
    }

    /// Returns true if the scope has nothing to propagate.
    pub(super) const fn is_empty(&self) -> bool {
        self.context.is_none() && self.extras.is_none()
    }

    /// Returns true if this process or its caller marked the work as untraced.
    pub(crate) fn is_untraced(&self) -> bool {
        self.context.is_some_and(|context| !context.sampled)
            && self
                .state()
                .is_some_and(|state| state.exported.get(UNTRACED_KEY) == Some(UNTRACED_VALUE))
    }

    /// Returns true if a `tracestate` header consists of the marker of untraced work.
    pub(crate) fn is_untraced_marker(tracestate: &http::HeaderValue) -> bool {
        tracestate
            .to_str()
            .is_ok_and(|text| text.split_once('=') == Some((UNTRACED_KEY, UNTRACED_VALUE)))
    }

    /// The `tracestate` of the trace.
    pub(crate) fn state(&self) -> Option<&VendorState> {
        self.extras.as_ref()?.state.as_ref()
    }

    /// The trace flags other than `sampled`.
    pub(crate) fn flags(&self) -> TraceFlags {
        self.extras.as_ref().map(|extras| extras.flags).unwrap_or_default()
    }

    /// This scope with another span as the parent. Flags and `tracestate` belong to a trace, so they
    /// are kept only within it.
    pub(crate) fn moved_to(self, context: TraceContext, remote: bool) -> Self {
        if self.context == Some(context) {
            return self;
        }
        let extras = if self.context.is_some_and(|own| own.trace_id == context.trace_id) {
            self.extras
        } else {
            let baggage = self.extras.and_then(|extras| extras.baggage.clone());
            TraceExtras { baggage, ..TraceExtras::default() }.shared()
        };
        Self { context: Some(context), extras, remote, ..Self::default() }
    }

    /// The context in the SDK's type, with its flags and `tracestate`.
    pub(crate) fn span_context(&self) -> Option<SpanContext> {
        let state = self.state().map_or(TraceState::NONE, |state| state.exported.clone());
        Some(self.context?.to_sdk(self.flags(), state, self.remote))
    }
}

thread_local! {
    static CURRENT: RefCell<Scope> = const {
        RefCell::new(Scope { context: None, extras: None, remote: false, recording: None, bridged: None })
    };
}

/// The trace context of the running task.
#[must_use]
pub fn current() -> Option<TraceContext> {
    if bridge::is_enabled()
        && let Some(scope) = application_scope()
    {
        return scope.context;
    }
    running_context()
}

/// The scope of a span that the application has entered within the running scope.
#[cold]
fn application_scope() -> Option<Scope> {
    let running = CURRENT.try_with(|scope| scope.borrow().bridged.clone()).ok()?;
    bridge::resolve(running.as_deref())
}

/// The context of the running scope, whichever spans the application has entered within it.
pub(super) fn running_context() -> Option<TraceContext> {
    CURRENT.try_with(|scope| scope.borrow().context).ok().flatten()
}

/// Returns true if the current span is recorded. Check it before you compute an expensive
/// attribute.
#[must_use]
pub fn is_recorded() -> bool {
    CURRENT.try_with(|scope| scope.borrow().recording.is_some()).unwrap_or(false)
}

/// Returns true if a span in a sampled trace would be recorded now, even if the current span is not.
/// It is false in a process that exports no spans, and in [untraced](WithContext::untraced) work.
#[must_use]
pub fn may_record() -> bool {
    pipeline().is_some() && !with_scope(Scope::is_untraced)
}

/// Sets an attribute on the current span, if it is recorded.
pub fn annotate(key: &'static str, value: impl Into<Value>) {
    if let Some(recording) = recording() {
        recording.set(key, value.into());
    }
}

/// Sets an attribute on the server span of the current request, if it is recorded.
pub fn annotate_request(key: &'static str, value: impl Into<Value>) {
    if let Some(recording) = recording() {
        recording.request().set(key, value.into());
    }
}

pub(crate) fn recording() -> Option<Arc<Recording>> {
    CURRENT.with_borrow(|scope| scope.recording.clone())
}

pub(crate) fn scope() -> Scope {
    with_scope(Clone::clone)
}

pub(crate) fn with_scope<T>(read: impl FnOnce(&Scope) -> T) -> T {
    if bridge::is_enabled()
        && let Some(scope) = application_scope()
    {
        return read(&scope);
    }
    CURRENT.with_borrow(read)
}

/// Runs a future in a trace context.
pub trait WithContext: Future + Sized {
    /// Polls this future in the context of the running task. Use it for work that is spawned.
    fn with_current_context(self) -> InContext<Self> {
        InContext::new(self, scope())
    }

    /// Polls this future with `context` as the parent of its spans.
    fn with_context(self, context: TraceContext) -> InContext<Self> {
        InContext::new(self, scope().moved_to(context, false))
    }

    /// Polls this future as background work, such as a lease keepalive or a health probe. Neither
    /// this process nor the Quartet services that it calls record spans for it, with any sampler.
    fn untraced(self) -> InContext<Self> {
        InContext::new(self, Scope::untraced())
    }
}

impl<F: Future> WithContext for F {}

pin_project! {
    /// A future with a trace context.
    #[derive(Debug)]
    pub struct InContext<F> {
        #[pin]
        inner: F,
        scope: Scope,
    }
}

impl<F> InContext<F> {
    pub(crate) fn new(inner: F, scope: Scope) -> Self {
        Self { inner, scope }
    }
}

impl<F: Future> Future for InContext<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        run_in(this.scope, || this.inner.poll(cx))
    }
}

/// Calls `work` with `scope` as the current scope.
pub(crate) fn run_in<T>(scope: &mut Scope, work: impl FnOnce() -> T) -> T {
    let recording = scope.recording.as_ref().filter(|recording| recording.sdk().is_some()).cloned();
    // Entering the `tracing` span attaches log events to it.
    let _span = recording.as_deref().and_then(Recording::sdk).map(SdkSpan::enter);
    let _bridged = if bridge::is_enabled() { bridge::enter(scope) } else { None };
    CURRENT.with_borrow_mut(|current| std::mem::swap(current, scope));
    let _guard = ScopeGuard(scope);
    work()
}

/// Restores the outer scope when dropped, also if the poll panics.
struct ScopeGuard<'a>(&'a mut Scope);

impl Drop for ScopeGuard<'_> {
    fn drop(&mut self) {
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, self.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn concurrent_futures_keep_separate_contexts() {
        let a = TraceContext::random();
        let b = TraceContext::random();
        let work = |context: TraceContext| {
            async move {
                for _ in 0..10 {
                    assert_eq!(current(), Some(context));
                    tokio::task::yield_now().await;
                }
            }
            .with_context(context)
        };
        tokio::join!(work(a), work(b));
        assert_eq!(current(), None);
    }

    #[tokio::test]
    #[expect(clippy::disallowed_methods, reason = "the test awaits its tasks")]
    async fn spawned_task_inherits_context_only_explicitly() {
        let context = TraceContext::random();
        let (with, without) = async {
            let mut tasks = tokio::task::JoinSet::new();
            tasks.spawn(async { current() }.with_current_context());
            let with = tasks.join_next().await.unwrap().unwrap();
            tasks.spawn(async { current() });
            (with, tasks.join_next().await.unwrap().unwrap())
        }
        .with_context(context)
        .await;
        assert_eq!((with, without), (Some(context), None));
    }
}
