//! The consumer that executes asynchronous calls and delivers callbacks, whichever gateway stored
//! them.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::broker::Delivery;
use api::headers::{TRACEPARENT, TRACESTATE};
use api::problem::Code;
use chassis::clock::Clock;
use chassis::problem::Problem;
use runtime::Spawn as _;
use telemetry::trace::{ActiveSpan, InSpan as _, Span, TraceContext, WithContext as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::task::TaskTracker;

use super::{AsyncCalls, CALLBACKS, CALLS};

/// Maximum number of messages per queue that one gateway processes concurrently.
const MAX_RUNNING: usize = 32;
/// Delay before the first receive after startup, unless this gateway stores a message earlier.
const STARTUP_DELAY: Duration = Duration::from_secs(10);
/// Poll interval while the queue does not exist.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Delay after a failed broker request.
pub(super) const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The task that consumes the call and callback queues.
pub(crate) struct Worker {
    /// The broker has denied the latest poll for calls.
    pub(crate) is_token_rejected: Arc<AtomicBool>,
    pub(crate) async_calls: AsyncCalls,
    pub(crate) clock: Clock,
    pub(crate) budget: chassis::budget::Budget,
    pub(crate) tasks: TaskTracker,
}

impl Worker {
    /// Consumes both queues. The polls are untraced; each delivery continues its call's trace.
    pub(crate) async fn run(self) {
        let consumers = async { tokio::join!(self.consume(CALLS), self.consume(CALLBACKS)) };
        consumers.untraced().await;
    }

    /// Receives as many messages from a queue as there are free permits, and processes each in its
    /// own task.
    async fn consume(&self, queue: &'static str) {
        let permits = Arc::new(Semaphore::new(MAX_RUNNING));
        self.sleep(queue, STARTUP_DELAY).await;
        loop {
            let first =
                permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            let max = 1 + permits.available_permits();
            let received = self.async_calls.broker.receive(queue, max).await;
            if queue == CALLS {
                let code = received.as_ref().err().map(Problem::code);
                let is_denied = matches!(code, Some(Code::Unauthenticated | Code::Forbidden));
                self.is_token_rejected.store(is_denied, Ordering::Relaxed);
            }
            match received {
                Ok(Some(deliveries)) => {
                    let mut first = Some(first);
                    for delivery in deliveries {
                        let permit =
                            first.take().or_else(|| permits.clone().try_acquire_owned().ok());
                        self.spawn_delivery(queue, delivery, permit);
                    }
                }
                Ok(None) => self.sleep(queue, POLL_INTERVAL).await,
                Err(problem) => {
                    let detail = &problem.details().detail;
                    tracing::debug!(
                        queue,
                        detail,
                        "cannot receive asynchronous calls from the broker"
                    );
                    self.sleep(queue, RETRY_DELAY).await;
                }
            }
        }
    }

    /// Sleeps for `delay`, or until this gateway stores a message in `queue`.
    async fn sleep(&self, queue: &str, delay: Duration) {
        let stored = if queue == CALLS {
            &self.async_calls.call_stored
        } else {
            &self.async_calls.callback_stored
        };
        let _ = tokio::time::timeout(delay, stored.notified()).await;
    }

    /// The task is not cancelled at shutdown, because the broker would redeliver a call that may have run.
    fn spawn_delivery(
        &self,
        queue: &'static str,
        delivery: Delivery,
        permit: Option<OwnedSemaphorePermit>,
    ) {
        let async_calls = self.async_calls.clone();
        let clock = self.clock.clone();
        let budget = self.budget.clone();
        self.tasks.spawn_for_request("async_call", async move {
            let mut span = start_span(queue, &delivery);
            let done = async {
                match queue {
                    CALLS => Box::pin(async_calls.execute(&delivery, &clock)).await,
                    _ => async_calls.deliver(&delivery, &clock).await,
                }
            };
            let done = budget.scope(done).in_span(&span).await;
            if let Err(problem) = done {
                let detail = problem.details().detail.clone();
                span.fail_with_problem(problem.code().as_str(), &detail);
                tracing::warn!(
                    id = delivery.id,
                    detail,
                    queue,
                    "cannot complete an asynchronous call; the broker will redeliver it"
                );
            }
            drop(permit);
        });
    }
}

/// Starts the span of a delivery, in the trace of the request that stored the message.
fn start_span(queue: &'static str, delivery: &Delivery) -> ActiveSpan {
    let attribute = |name: &str| delivery.attributes.get(name).map(String::as_str);
    let mut span = Span::consumer("process");
    if let Some(traceparent) = attribute(TRACEPARENT) {
        span = span.remote_parent(traceparent, attribute(TRACESTATE));
        if let Ok(creator) = TraceContext::parse(traceparent.as_bytes()) {
            span = span.link(creator);
        }
    }
    span.subject(queue)
        .attr("messaging.system", "quartet")
        .attr("messaging.operation.name", "process")
        .attr("messaging.operation.type", "process")
        .attr("messaging.destination.name", queue)
        .attr("messaging.message.id", &delivery.id)
        .start()
}
