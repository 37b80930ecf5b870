//! The loop of one handler slot: pull, run the handler while extending the deadline, and settle.

use std::sync::Arc;
use std::time::Duration;

use api::broker::{
    AckOutcome, Delivery, ExtendRequest, MAX_REASON_BYTES, NackRequest, PullRequest, Settled,
};
use futures_util::future::BoxFuture;
use resilience::retry::Backoff;
use telemetry::trace::{ActiveSpan, InSpan as _, Span, TraceId};
use tokio::sync::Semaphore;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::message::Message;
use super::origin::Origin;
use crate::http::{Detail, InBackground as _, SpanPolicy};
use crate::outage::{RETRY_LIMIT, is_outage, retry_if};
use crate::request::Request;
use crate::{BoxError, Error};

/// Duration of a long poll. A shutdown waits for it, because the response of a cancelled pull can
/// already carry messages, which would stay leased and count as a failed delivery.
const WAIT_SECONDS: f64 = 2.0;
/// Keeps a message that always fails from being redelivered in a tight loop.
const NACK_BACKOFF: Backoff =
    Backoff { base: Duration::from_millis(100), cap: Duration::from_secs(10) };

pub(super) type Handler =
    Box<dyn FnMut(Vec<Message>) -> BoxFuture<'static, Result<(), BoxError>> + Send>;

/// The state that the workers of a consumer share.
pub(super) struct Workers {
    pub(super) origin: Arc<Origin>,
    pub(super) ack_deadline: Duration,
    pub(super) handler_timeout: Option<Duration>,
    pub(super) batch_size: u32,
    /// The source is known to redeliver a nacked message immediately.
    pub(super) has_no_backoff: bool,
    pub(super) pulls: Semaphore,
    pub(super) stop: CancellationToken,
}

impl Workers {
    /// Runs one worker. If it fails, the others stop too.
    pub(super) async fn run(&self, mut handler: Handler) -> Result<(), Error> {
        let _stop_others = self.stop.clone().drop_guard();
        while !self.stop.is_cancelled() {
            let deliveries = self.pull().in_background().await?;
            if deliveries.is_empty() {
                continue;
            }
            let ack_ids = deliveries.iter().map(|delivery| delivery.ack_id.clone()).collect();
            if self.stop.is_cancelled() {
                let body = NackRequest { ack_ids, failed: Some(false), ..NackRequest::default() };
                let release = self.origin.requests.nack(self.origin.source(), &body);
                return settle(release).in_background().await;
            }
            self.process(deliveries, ack_ids, &mut handler).await?;
        }
        Ok(())
    }

    async fn pull(&self) -> Result<Vec<Delivery>, Error> {
        let _permit = self.pulls.acquire().await;
        if self.stop.is_cancelled() {
            return Ok(Vec::new());
        }
        let body = PullRequest {
            max: Some(self.batch_size),
            wait_seconds: Some(WAIT_SECONDS),
            ack_deadline_seconds: Some(self.ack_deadline.as_secs_f64()),
            ack_ids: Vec::new(),
        };
        let pull = self.origin.requests.pull(self.origin.source(), &body);
        // The messages of a lost response are redelivered after their deadline.
        let is_retryable = |error: &Error| is_outage(error) && !self.stop.is_cancelled();
        match retry_if(Duration::MAX, is_retryable, || pull.clone().fetch()).await {
            Ok(pulled) => Ok(pulled.messages),
            Err(error) if is_outage(&error) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "only applications run a consumer")]
    async fn process(
        &self,
        deliveries: Vec<Delivery>,
        ack_ids: Vec<String>,
        handler: &mut Handler,
    ) -> Result<(), Error> {
        let requests = &self.origin.requests;
        let source = self.origin.source();
        let attempt = deliveries.iter().map(|delivery| delivery.delivery).max().unwrap_or(1);
        let message = |delivery| Message { delivery, origin: Arc::clone(&self.origin) };
        let messages: Vec<Message> = deliveries.into_iter().map(message).collect();
        let mut span = self.span(&messages);
        let work = limit_time(handler(messages), self.handler_timeout);
        let mut task = AbortOnDropHandle::new(tokio::spawn(work.in_span(&span)));
        let result = tokio::select! {
            result = &mut task => result,
            () = self.extend(ack_ids.clone()).in_background().in_span(&span) => task.await,
        };
        let error = match result {
            Ok(Ok(())) => {
                return self.settle_in(&mut span, "ack", requests.ack(source, ack_ids)).await;
            }
            Ok(Err(error)) => error,
            Err(error) => panic_message(error).into(),
        };
        // The reason can quote the payload, so it stays out of the span.
        span.fail_with("handler_failed", "the handler failed");
        let trace_id = span.context().trace_id;
        async { self.log_failure(&error, attempt, trace_id) }.in_span(&span).await;
        let mut reason = error.to_string();
        reason.truncate(reason.floor_char_boundary(MAX_REASON_BYTES));
        let delay = NACK_BACKOFF.ceiling(attempt.saturating_sub(1));
        let delay_ms =
            if self.has_no_backoff { u64::try_from(delay.as_millis()).ok() } else { None };
        let body = NackRequest { ack_ids, delay_ms, failed: None, reason: Some(reason) };
        self.settle_in(&mut span, "nack", requests.nack(source, &body)).await
    }

    /// Logs the error of a handler with its causes. The event has no parent, which keeps it out of the
    /// exported span, so it names the trace itself.
    fn log_failure(&self, error: &BoxError, attempt: u32, trace_id: TraceId) {
        let mut reason = error.to_string();
        let mut source = error.source();
        while let Some(cause) = source {
            let text = cause.to_string();
            // Many errors already quote their source.
            if !reason.contains(&text) {
                reason = format!("{reason}: {text}");
            }
            source = cause.source();
        }
        let destination = &self.origin.destination;
        tracing::warn!(
            parent: None, %destination, attempt, %reason, %trace_id,
            "handler failed; nacking the message"
        );
    }

    /// Settles the messages of `span`. At the compact level, only an event records the operation.
    async fn settle_in(
        &self,
        span: &mut ActiveSpan,
        operation: &'static str,
        request: Request<Settled>,
    ) -> Result<(), Error> {
        let policy = match self.origin.requests.detail() {
            Detail::Full => SpanPolicy::EveryAttempt,
            Detail::Compact => {
                span.event(operation, []);
                SpanPolicy::Background
            }
        };
        policy.apply(settle(request)).in_span(span).await
    }

    /// Extends deliveries 3 times per deadline. Returns when none is left to extend.
    async fn extend(&self, mut ack_ids: Vec<String>) {
        let interval = self.ack_deadline / 3;
        while !ack_ids.is_empty() {
            sleep(interval).await;
            let ack_deadline_seconds = Some(self.ack_deadline.as_secs_f64());
            let body = ExtendRequest { ack_ids, ack_deadline_seconds };
            let extend = self.origin.requests.extend(self.origin.source(), &body);
            let extend = extend.timeout(interval.max(Duration::from_secs(1)));
            let response = extend.send_with_retry(Duration::MAX).await;
            let results = match response.and_then(|response| response.parse()) {
                Ok(settled) => settled.results,
                Err(error) => return tracing::warn!(%error, "cannot extend the ack deadline"),
            };
            if results.iter().any(|delivery| delivery.result == AckOutcome::Late) {
                tracing::warn!(
                    "a delivery expired while its handler was running; it is redelivered"
                );
            }
            ack_ids = results
                .into_iter()
                .filter(|delivery| delivery.result == AckOutcome::Ok)
                .map(|delivery| delivery.ack_id)
                .collect();
        }
    }

    /// Starts the `process` span of the OpenTelemetry messaging conventions.
    fn span(&self, messages: &[Message]) -> ActiveSpan {
        let attribute = |name: &str| messages.first()?.attributes.get(name).map(String::as_str);
        let mut span = Span::message_consumer("process", attribute)
            .subject(&self.origin.destination)
            .attr("messaging.system", "quartet")
            .attr("messaging.operation.name", "process")
            .attr("messaging.operation.type", "process")
            .attr("messaging.destination.name", self.origin.destination.as_str());
        if let Some(name) = &self.origin.subscription {
            span = span.attr("messaging.destination.subscription.name", name.as_str());
        }
        span = match messages {
            [message] => span.attr("messaging.message.id", message.id.as_str()),
            _ => span.attr("messaging.batch.message_count", messages.len()),
        };
        for context in messages.iter().skip(1).filter_map(Message::trace_context) {
            span = span.link(context);
        }
        span.start()
    }
}

/// Runs a handler, and cancels it after `limit`.
async fn limit_time(
    handler: BoxFuture<'static, Result<(), BoxError>>,
    limit: Option<Duration>,
) -> Result<(), BoxError> {
    let Some(limit) = limit else { return handler.await };
    match timeout(limit, handler).await {
        Ok(result) => result,
        Err(_elapsed) => Err(format!("the handler timed out after {limit:?}").into()),
    }
}

/// Sends an ack or a nack. If an outage outlasts the retries, the deadline redelivers the messages.
async fn settle(request: Request<Settled>) -> Result<(), Error> {
    match request.send_with_retry(RETRY_LIMIT).await {
        Ok(response) => {
            if response.parse()?.results.iter().any(|delivery| delivery.result == AckOutcome::Late)
            {
                tracing::warn!("a delivery expired before it was settled; it is redelivered");
            }
        }
        Err(error) if is_outage(&error) => {
            tracing::warn!(%error, "cannot settle a delivery; it may be redelivered");
        }
        Err(error) => return Err(error),
    }
    Ok(())
}

fn panic_message(error: JoinError) -> String {
    let panic = error.try_into_panic().ok();
    let text = panic.as_deref().and_then(|panic| {
        panic.downcast_ref::<String>().map(String::as_str).or(panic.downcast_ref::<&str>().copied())
    });
    format!("the handler panicked: {}", text.unwrap_or("no message"))
}
