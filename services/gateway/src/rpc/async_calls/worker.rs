//! Carries out calls that wait, of whichever gateway stored them.

use std::sync::Arc;
use std::time::Duration;

use api::broker::Delivery;
use api::headers::{IDEMPOTENCY_KEY, TRACEPARENT, TRACESTATE};
use api::problem::Code;
use chassis::clock::Clock;
use chassis::problem::Problem;
use http::header::AUTHORIZATION;
use http::{HeaderMap, HeaderName, HeaderValue};
use telemetry::trace::{ActiveSpan, InSpan as _, Span, TraceContext, WithContext as _};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::broker::Attributes;
use super::credentials::Unverified;
use super::{CALLBACKS, CALLS, Later, OWNER, RESULTS, Stored, TOLD};
use crate::rpc::{Caller, Reply};

/// Calls that one gateway carries out at a time.
const MAX_RUNNING: usize = 32;
/// Before the first look after a start: what a gateway left behind waits that long.
const FIRST_LOOK: Duration = Duration::from_secs(10);
/// Between two looks while there is no queue of calls, or no broker.
const LOOK: Duration = Duration::from_secs(60);
/// Before the broker is asked again that could not answer.
const PAUSE: Duration = Duration::from_secs(2);
/// How often a call that runs is kept from others: well within its deadline.
const KEEP: Duration = Duration::from_secs(10);
/// Deliveries before a call that cannot be verified fails. During an upgrade or a rotation of the
/// service token, another gateway may be able to run it.
const UNVERIFIED_DELIVERIES: u32 = 30;
/// Delay between those deliveries.
const UNVERIFIED_DELAY_MS: u64 = 500;
const UNVERIFIED: &str = "the gateway cannot verify the caller of this call, because an older \
    gateway or one with another service token stored it; check whether it took effect, then submit \
    it with a new Idempotency-Key";

/// What it takes to carry out calls.
pub(crate) struct Worker {
    pub(crate) later: Later,
    pub(crate) clock: Clock,
    pub(crate) budget: chassis::budget::Budget,
    pub(crate) tasks: TaskTracker,
    pub(crate) draining: CancellationToken,
}

impl Worker {
    /// Runs until the gateway drains. The polls are untraced; each delivery continues its call's trace.
    pub(crate) async fn run(self) {
        let work = async { tokio::join!(self.work(CALLS), self.work(CALLBACKS)) };
        self.draining.run_until_cancelled(work.untraced()).await;
    }

    /// Takes from a queue as much as it can carry out.
    async fn work(&self, queue: &'static str) {
        let places = Arc::new(Semaphore::new(MAX_RUNNING));
        self.pause(queue, FIRST_LOOK).await;
        loop {
            let first =
                places.clone().acquire_owned().await.expect("the semaphore is never closed");
            let max = 1 + places.available_permits();
            match self.later.broker.receive(queue, max).await {
                Ok(Some(deliveries)) => {
                    let mut first = Some(first);
                    for delivery in deliveries {
                        let place =
                            first.take().or_else(|| places.clone().try_acquire_owned().ok());
                        self.begin(queue, delivery, place);
                    }
                }
                Ok(None) => self.pause(queue, LOOK).await,
                Err(problem) => {
                    let detail = &problem.details().detail;
                    tracing::debug!(
                        queue,
                        detail,
                        "cannot receive asynchronous calls from the broker"
                    );
                    self.pause(queue, PAUSE).await;
                }
            }
        }
    }

    /// Shorter, if something is stored here.
    async fn pause(&self, queue: &str, pause: Duration) {
        let stored = if queue == CALLS { &self.later.stored } else { &self.later.answered };
        let _ = tokio::time::timeout(pause, stored.notified()).await;
    }

    fn begin(&self, queue: &'static str, delivery: Delivery, place: Option<OwnedSemaphorePermit>) {
        let (later, clock) = (self.later.clone(), self.clock.clone());
        let budget = self.budget.clone();
        self.tasks.spawn(async move {
            let mut span = process(queue, &delivery);
            let done = async {
                match queue {
                    CALLS => later.carry_out(&delivery, &clock).await,
                    _ => later.deliver(&delivery, &clock).await,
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
            drop(place);
        });
    }
}

impl Later {
    async fn carry_out(&self, delivery: &Delivery, clock: &Clock) -> Result<(), Problem> {
        let data = delivery.data.as_ref().map_or("", |data| data.get());
        let Ok(mut stored) = serde_json::from_str::<Stored>(data) else {
            tracing::warn!(
                id = delivery.id,
                queue = CALLS,
                "dropped a message that is not a valid asynchronous call"
            );
            return self.broker.settle(CALLS, "ack", &delivery.ack_id).await;
        };
        let attribute = |name: &str| delivery.attributes.get(name).map(String::as_str);
        let attributes = Attributes { told: attribute(TOLD), owner: attribute(OWNER) };
        let opened = self.vault.open(&mut stored, attributes.owner);
        let Stored { id, key, secret, mut call, .. } = stored;
        let callback = call.callback.take();
        let reply = match opened {
            Ok(authorization) => {
                let caller = Caller { headers: headers(&key, authorization), deadline: None };
                self.kept(delivery, self.rpc.call(call, caller, clock)).await
            }
            Err(Unverified) if delivery.delivery < UNVERIFIED_DELIVERIES => {
                return self.broker.release(&delivery.ack_id, UNVERIFIED_DELAY_MS).await;
            }
            Err(Unverified) => {
                tracing::warn!(id = delivery.id, "rejected an asynchronous call: unknown origin");
                Reply::rejected(call.id, &Problem::new(Code::Unauthenticated, UNVERIFIED), clock)
            }
        };
        let body =
            serde_json::to_vec(&reply.envelope).map_err(|error| Problem::internal(&error))?;
        self.broker.send(RESULTS, &id, attributes, body).await?;
        if let Some(url) = callback {
            self.keep_callback(&id, (url, secret), &reply.envelope).await?;
        }
        self.broker.settle(CALLS, "ack", &delivery.ack_id).await
    }

    /// Keeps a call from others while it runs.
    async fn kept<T>(&self, delivery: &Delivery, run: impl Future<Output = T>) -> T {
        let mut run = std::pin::pin!(run);
        loop {
            tokio::select! {
                done = &mut run => return done,
                () = tokio::time::sleep(KEEP) => {
                    if let Err(problem) = self.broker.settle(CALLS, "extend", &delivery.ack_id).await {
                        let detail = problem.details().detail.clone();
                        tracing::debug!(detail, "cannot extend the ack deadline of an asynchronous call");
                    }
                }
            }
        }
    }
}

/// The headers with which a call is executed.
fn headers(key: &str, authorization: Option<HeaderValue>) -> HeaderMap {
    let key = HeaderValue::try_from(key).ok();
    let key = key.map(|key| (HeaderName::from_static(IDEMPOTENCY_KEY), key));
    key.into_iter().chain(authorization.map(|value| (AUTHORIZATION, value))).collect()
}

/// Starts the span of a delivery, in the trace of the request that stored the message.
fn process(queue: &'static str, delivery: &Delivery) -> ActiveSpan {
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
