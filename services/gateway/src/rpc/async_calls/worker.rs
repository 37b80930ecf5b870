//! The consumer that executes asynchronous calls and delivers callbacks, whichever gateway stored
//! them.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use api::broker::Delivery;
use api::gateway::RpcRequest;
use api::headers::{IDEMPOTENCY_KEY, TRACEPARENT, TRACESTATE};
use api::problem::Code;
use chassis::clock::Clock;
use chassis::problem::Problem;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use runtime::Spawn as _;
use serde_json::value::{RawValue, to_raw_value};
use telemetry::trace::{ActiveSpan, InSpan as _, Span, TraceContext, WithContext as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use super::broker::{Attributes, Message};
use super::credentials::Unverified;
use super::{AsyncCalls, CALLBACKS, CALLS, FINGERPRINT, OWNER, RESULTS, StoredCall};
use crate::rpc::{Caller, Reply};
use crate::upstream::exposure::Audience;

/// Maximum number of messages per queue that one gateway processes concurrently.
const MAX_RUNNING: usize = 32;
/// Delay before the first receive after startup, unless this gateway stores a message earlier.
const STARTUP_DELAY: Duration = Duration::from_secs(10);
/// Poll interval while the queue does not exist.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Time for which a result or an extension is retried. It ends before the ack deadline.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(15);
/// Delay after a failed broker request.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// Interval between extensions of a running call's ack deadline. It is well below the deadline.
const EXTEND_INTERVAL: Duration = Duration::from_secs(10);
/// Deliveries before a call that cannot be verified fails. During an upgrade or a rotation of the
/// service token, another gateway may be able to run it.
const UNVERIFIED_DELIVERIES: u32 = 30;
/// Delay between those deliveries.
const UNVERIFIED_DELAY_MS: u64 = 500;
/// Deliveries before a call fails that was sealed with another service token. They last 10 minutes, in
/// which a new token reaches every gateway.
const OTHER_KEY_DELIVERIES: u32 = 1_200;
const UNVERIFIED: &str = "the gateway cannot verify the caller of this call, because an older \
    gateway or one with another service token stored it; check whether it took effect, then submit \
    it with a new Idempotency-Key";
const RESULT_TOO_LARGE: &str = "the call has run, but its result was discarded because it exceeds \
    the broker's max_message_bytes; call the method synchronously";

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
                    CALLS => async_calls.execute(&delivery, &clock).await,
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

impl AsyncCalls {
    async fn execute(&self, delivery: &Delivery, clock: &Clock) -> Result<(), Problem> {
        let data = delivery.data.as_ref().map_or("", |data| data.get());
        let Ok(mut stored) = serde_json::from_str::<StoredCall>(data) else {
            tracing::warn!(
                id = delivery.id,
                queue = CALLS,
                "dropped a message that is not a valid asynchronous call"
            );
            return self.broker.settle(CALLS, "ack", &delivery.ack_id).await;
        };
        let attribute = |name: &str| delivery.attributes.get(name).map(String::as_str);
        let attributes =
            Attributes { fingerprint: attribute(FINGERPRINT), owner: attribute(OWNER) };
        let max_deliveries = if self.vault.lacks_key(&stored) {
            OTHER_KEY_DELIVERIES
        } else {
            UNVERIFIED_DELIVERIES
        };
        let opened = self.vault.open(&mut stored, attributes.owner);
        let audience = if stored.is_public { Audience::Public } else { Audience::Trusted };
        let runner = self.for_audience(audience);
        let StoredCall { id, key, secret, mut call, .. } = stored;
        let callback = call.callback.take();
        let result = match (self.earlier_result(delivery, &id).await?, opened) {
            (Some(result), _) => result,
            (None, Ok(authorization)) => {
                let request_id = call.id.clone();
                let run = runner.run(call, headers(&key, authorization), clock);
                let reply = self.with_deadline_extension(delivery, run).await;
                match self.store_result(&id, attributes, &reply).await {
                    // Without a result, the call would run again at every redelivery.
                    Err(problem) if problem.code() == Code::TooLarge => {
                        let problem = Problem::new(Code::Indeterminate, RESULT_TOO_LARGE);
                        let reply = Reply::rejected(request_id, &problem, clock);
                        self.store_result(&id, attributes, &reply).await?
                    }
                    outcome => outcome?,
                }
            }
            (None, Err(Unverified)) if delivery.delivery < max_deliveries => {
                return self.broker.release(&delivery.ack_id, UNVERIFIED_DELAY_MS).await;
            }
            (None, Err(Unverified)) => {
                tracing::warn!(id = delivery.id, "rejected an asynchronous call: unknown origin");
                let problem = Problem::new(Code::Unauthenticated, UNVERIFIED);
                let reply = Reply::rejected(call.id, &problem, clock);
                self.store_result(&id, attributes, &reply).await?
            }
        };
        if let Some(url) = callback {
            self.store_callback(&id, url, secret, result).await?;
        }
        self.broker.settle(CALLS, "ack", &delivery.ack_id).await
    }

    /// Returns the result of an earlier delivery whose ack was lost.
    async fn earlier_result(
        &self,
        delivery: &Delivery,
        id: &str,
    ) -> Result<Option<Box<RawValue>>, Problem> {
        if delivery.delivery <= 1 {
            return Ok(None);
        }
        Ok(self.broker.peek(RESULTS, id).await?.and_then(|result| result.data))
    }

    /// Stores the result of a call, and returns the one that clients read. That is the result of
    /// another execution if it was stored first.
    async fn store_result(
        &self,
        id: &str,
        attributes: Attributes<'_>,
        reply: &Reply,
    ) -> Result<Box<RawValue>, Problem> {
        let own = to_raw_value(&reply.envelope).map_err(|error| Problem::internal(&error))?;
        let message = Message { id, attributes, body: own.get().to_owned().into() };
        let existing = retry_while_unavailable(|| self.send_once(RESULTS, &message)).await?;
        Ok(existing.and_then(|found| found.message.data).unwrap_or(own))
    }

    /// Calls the method. An operation of a Quartet service that cannot deduplicate, such as a purge,
    /// rejects the idempotency key without running. It is then called without the key.
    async fn run(&self, call: RpcRequest, mut headers: HeaderMap, clock: &Clock) -> Reply {
        let id = call.id.clone();
        let method = call.method.clone();
        let data = call.data.clone();
        let caller = Caller { headers: headers.clone(), deadline: None };
        let reply = self.rpc.call(call, caller, clock).await;
        if !rejects_key(&reply) {
            return reply;
        }
        headers.remove(IDEMPOTENCY_KEY);
        let call = RpcRequest { id, method, data, callback: None, callback_secret: None };
        self.rpc.call(call, Caller { headers, deadline: None }, clock).await
    }

    /// Runs `run`, and extends the ack deadline of the delivery until it completes.
    async fn with_deadline_extension<T>(
        &self,
        delivery: &Delivery,
        run: impl Future<Output = T>,
    ) -> T {
        // Concurrent, so that an extension that waits for the broker does not suspend the call.
        tokio::select! {
            done = run => done,
            never = self.extend_deadline(delivery) => match never {},
        }
    }

    async fn extend_deadline(&self, delivery: &Delivery) -> Infallible {
        loop {
            tokio::time::sleep(EXTEND_INTERVAL).await;
            let extend = || self.broker.settle(CALLS, "extend", &delivery.ack_id);
            if let Err(problem) = retry_while_unavailable(extend).await {
                let detail = problem.details().detail.clone();
                tracing::debug!(detail, "cannot extend the ack deadline of an asynchronous call");
            }
        }
    }
}

/// Retries an idempotent broker request whose failure would make the broker redeliver a call that has run.
async fn retry_while_unavailable<T, F: Future<Output = Result<T, Problem>>>(
    request: impl Fn() -> F,
) -> Result<T, Problem> {
    let deadline = Instant::now() + FAILOVER_TIMEOUT;
    loop {
        match request().await {
            Err(problem) if problem.details().status >= 500 && Instant::now() < deadline => (),
            result => return result,
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Returns the headers with which a call is executed.
fn headers(key: &str, authorization: Option<HeaderValue>) -> HeaderMap {
    let key = HeaderValue::from_bytes(key.as_bytes()).ok();
    let key = key.map(|key| (HeaderName::from_static(IDEMPOTENCY_KEY), key));
    key.into_iter().chain(authorization.map(|value| (AUTHORIZATION, value))).collect()
}

fn rejects_key(reply: &Reply) -> bool {
    if reply.status != StatusCode::BAD_REQUEST {
        return false;
    }
    let Some(body) = &reply.envelope.data else { return false };
    serde_json::from_str::<serde_json::Value>(body.get())
        .is_ok_and(|problem| problem["options"] == serde_json::json!([IDEMPOTENCY_KEY]))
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
