//! Spans whose parent or links must be read from a disk or a peer.
//!
//! The read runs while the operation runs. If it takes longer, a background task completes the span,
//! which keeps the start and end times of the operation.
//!
//! **Invariant:** no operation waits for a read that only its span needs.

use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use chassis::operation_span::OperationSpan;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, MaybeDone, maybe_done};
use runtime::Spawn as _;
use telemetry::trace::{self, MAX_LINKS, WithContext as _};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::Hop;

/// Maximum duration of a lookup. After that the span has no parent and no links.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of lookups that outlast their operations. Each limits the bytes that it reads.
const MAX_LATE_LOOKUPS: usize = 64;

/// Reads the previous hops of the messages that a span handles.
pub type HopLookup = BoxFuture<'static, Vec<Hop>>;
/// Starts a span, backdated to the start of its operation, below the previous hop if there is one.
pub type StartSpan = Box<dyn FnOnce(Option<Hop>) -> OperationSpan + Send>;
type EndSpan = Box<dyn FnOnce(OperationSpan) + Send>;

/// Runs the lookups that outlast their operations.
pub struct LateLookups {
    tasks: TaskTracker,
    permits: Arc<Semaphore>,
}

impl LateLookups {
    pub fn new(tasks: TaskTracker) -> Self {
        Self { tasks, permits: Arc::new(Semaphore::new(MAX_LATE_LOOKUPS)) }
    }
}

/// The span of a running operation, and the lookup of its parent or its links.
pub struct PendingSpan {
    state: State,
    lookup: Option<MaybeDone<HopLookup>>,
}

enum State {
    Started(OperationSpan),
    /// The span cannot start yet, because the parent determines its trace.
    AwaitingParent(StartSpan),
}

impl PendingSpan {
    /// Wraps a span that links to the messages that `links` finds.
    pub fn new(span: OperationSpan, links: Option<HopLookup>) -> Self {
        Self { state: State::Started(span), lookup: links.map(limited) }
    }

    /// Creates the span of one message, whose previous hop `parent` finds.
    pub fn below(parent: HopLookup, start: StartSpan) -> Self {
        let mut lookup = limited(parent);
        if (&mut lookup).now_or_never().is_some() {
            let hop = take_hops(&mut lookup).pop();
            return Self::new(start(hop), None);
        }
        // The message's trace replaces that of the request if the lookup completes in time.
        trace::mark_idle();
        Self { state: State::AwaitingParent(start), lookup: Some(lookup) }
    }

    /// Returns false if the span is certainly not recorded.
    pub fn may_be_recorded(&mut self) -> bool {
        match &mut self.state {
            State::Started(span) => span.recorded().is_some(),
            State::AwaitingParent(_) => true,
        }
    }

    /// Runs `operation` and the lookup. Resolves as soon as `operation` does.
    pub fn run<F: Future + Unpin>(&mut self, operation: F) -> impl Future<Output = F::Output> {
        let mut operation = match &self.state {
            State::Started(span) => span.instrument(operation),
            State::AwaitingParent(_) if trace::is_recorded() && !trace::is_idle() => {
                operation.with_current_context()
            }
            // The spans of other brokers would refer to a parent that is never exported.
            State::AwaitingParent(_) => operation.untraced(),
        };
        let lookup = &mut self.lookup;
        poll_fn(move |cx| {
            // The lookup is polled first, because a queue forgets a message once it is acknowledged.
            if let Some(lookup) = lookup {
                // `MaybeDone` keeps the output.
                let _ = lookup.poll_unpin(cx);
            }
            operation.poll_unpin(cx)
        })
    }

    /// Passes the span to `end`, either now or when the lookup completes.
    pub fn finish(self, late: &LateLookups, end: impl FnOnce(OperationSpan) + Send + 'static) {
        match (self.state, self.lookup) {
            (State::Started(span), None) => end(span),
            (state, lookup) => {
                let lookup = lookup.unwrap_or(MaybeDone::Done(Vec::new()));
                finish_after(lookup, state, late, Box::new(end));
            }
        }
    }
}

fn limited(lookup: HopLookup) -> MaybeDone<HopLookup> {
    let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, lookup).map(Result::unwrap_or_default);
    maybe_done(lookup.untraced().boxed())
}

/// Returns no hops if the lookup has not completed.
fn take_hops(lookup: &mut MaybeDone<HopLookup>) -> Vec<Hop> {
    std::pin::Pin::new(lookup).take_output().unwrap_or_default()
}

fn finish_after(mut lookup: MaybeDone<HopLookup>, state: State, late: &LateLookups, end: EndSpan) {
    let ended = Instant::now();
    let has_hops = matches!(&lookup, MaybeDone::Done(hops) if !hops.is_empty());
    if !has_hops && matches!(state, State::AwaitingParent(_)) {
        // The response cannot name the message's trace, so it names that of the request.
        trace::mark_active();
    }
    if matches!(lookup, MaybeDone::Future(_))
        && let Ok(permit) = late.permits.clone().try_acquire_owned()
    {
        let task = async move {
            (&mut lookup).await;
            end(state.complete(take_hops(&mut lookup), ended));
            drop(permit);
        };
        late.tasks.spawn_for_request("span_lookup", task.with_current_context());
    } else {
        end(state.complete(take_hops(&mut lookup), ended));
    }
}

impl State {
    /// Returns the span with its parent or its links, and with its end time.
    fn complete(self, mut hops: Vec<Hop>, ended: Instant) -> OperationSpan {
        let mut span = match self {
            Self::Started(span) => span,
            Self::AwaitingParent(start) => start(hops.pop()),
        };
        if let Some(span) = span.recorded() {
            // The messages of a batch share one context.
            hops.dedup_by_key(|hop| hop.link());
            for hop in hops.iter().take(MAX_LINKS) {
                span.link(hop.link());
            }
            span.backdate_end(ended.into_std());
        }
        span
    }
}
