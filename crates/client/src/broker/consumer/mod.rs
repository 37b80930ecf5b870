//! A consumer of a queue or a subscription, which runs a handler for each message.
//!
//! Each worker pulls only what its handler takes in one call. Nothing is prefetched, so the broker
//! alone enforces the order of a group or key, and no message waits behind a busy handler while
//! another consumer is idle.

mod message;
mod origin;
mod worker;

use std::sync::Arc;
use std::time::Duration;

use api::broker::{MAX_RECEIVE, Retry};
use api::problem::Code;
use erased::join_all;
use futures_util::FutureExt as _;
use serde::Deserialize;
use telemetry::trace::WithContext as _;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use super::{Broker, Source};
use crate::request::Request;
use crate::{BoxError, Error};
pub use message::Message;
use origin::Origin;
use worker::{Handler, Workers};

/// The default of the broker.
const DEFAULT_ACK_DEADLINE: Duration = Duration::from_secs(30);
/// A shorter deadline leaves no time to extend it.
const MIN_ACK_DEADLINE: Duration = Duration::from_secs(1);
/// The default limit of a client's requests in flight.
const MAX_CONCURRENCY: usize = 1024;
/// Limits the long polls of an idle consumer.
const MAX_PULLS: usize = 8;

impl Broker {
    /// Returns a consumer of a queue or a subscription.
    pub fn consumer(&self, source: Source<'_>) -> Consumer {
        let origin = Arc::new(Origin::new(self.requests(), source));
        Consumer { origin, concurrency: 1, ack_deadline: None, handler_timeout: None }
    }
}

/// Receives messages, extends their deadlines while a handler runs, and settles them.
///
/// Delivery is at least once, so handlers must be idempotent. A message is redelivered, possibly
/// while its handler still runs, if an outage outlasts its deadline or a leader fails right after
/// delivering it. See [`crate::app`] for an example.
#[derive(Clone, Debug)]
#[must_use = "a consumer does nothing until `run` is called"]
pub struct Consumer {
    origin: Arc<Origin>,
    concurrency: usize,
    ack_deadline: Option<Duration>,
    handler_timeout: Option<Duration>,
}

/// The settings that queues and subscriptions share.
#[derive(Deserialize)]
struct SourceSettings {
    ack_deadline_seconds: Option<f64>,
    retry: Option<Retry>,
}

#[derive(Deserialize)]
struct SourceView {
    config: SourceSettings,
}

impl Consumer {
    /// Sets the maximum number of handlers that run at a time, 1 to 1,024. Default: 1.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Self { concurrency, ..self }
    }

    /// Sets the time after which the messages of a crashed consumer are redelivered. Default: the
    /// setting of the source but at least 1 second, or 30 seconds without the `read` permission.
    pub fn ack_deadline(self, deadline: Duration) -> Self {
        Self { ack_deadline: Some(deadline), ..self }
    }

    /// Limits the time of a handler. A slower one is cancelled, and its message is nacked. Default: no
    /// limit.
    pub fn handler_timeout(self, timeout: Duration) -> Self {
        Self { handler_timeout: Some(timeout), ..self }
    }

    /// Runs a clone of `handler` for each message, in its own task and in the message's trace.
    /// `Ok` acknowledges the message. An error or a panic nacks it, with the retry backoff of the
    /// source, or with 0.1 to 10 seconds if the source has none.
    ///
    /// When `stop` is cancelled, running handlers finish and the messages of pulls in flight are
    /// released. That takes up to 2 seconds on an idle consumer. Dropping the future instead aborts
    /// the handlers, and their messages are redelivered after the deadline.
    ///
    /// # Errors
    ///
    /// Outages are retried indefinitely. A permanent error, such as `forbidden` or
    /// `queue-not-found`, stops the consumer in the same way and is returned.
    pub async fn run<H, F>(self, stop: &CancellationToken, handler: H) -> Result<(), Error>
    where
        H: FnOnce(Message) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        let handler = |messages: Vec<Message>| async move {
            for message in messages {
                handler.clone()(message).await?;
            }
            Ok(())
        };
        self.run_batches(stop, 1, handler).await
    }

    /// Like [`Consumer::run`], for a handler that takes up to `max` messages (1 to 1,000), in order.
    /// They are settled together. The span continues the trace of the first and links the others.
    pub async fn run_batches<H, F>(
        self,
        stop: &CancellationToken,
        max: u32,
        handler: H,
    ) -> Result<(), Error>
    where
        H: FnOnce(Vec<Message>) -> F + Clone + Send + 'static,
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        if !(1..=MAX_CONCURRENCY).contains(&self.concurrency) || !(1..=MAX_RECEIVE).contains(&max) {
            return Err(Error::invalid(format!(
                "a consumer's concurrency must be 1 to {MAX_CONCURRENCY}, and its batch size 1 to \
                 {MAX_RECEIVE}"
            )));
        }
        let handlers = std::iter::repeat_n(handler, self.concurrency).map(|handler| -> Handler {
            Box::new(move |messages| {
                let handler = handler.clone();
                // Called inside the future, so that the task catches a panic of the closure too.
                async move { handler(messages).await }.boxed()
            })
        });
        let handlers = handlers.collect();
        self.run_workers(stop, max, handlers).boxed().await
    }

    async fn run_workers(
        self,
        stop: &CancellationToken,
        batch_size: u32,
        handlers: Vec<Handler>,
    ) -> Result<(), Error> {
        let Some(settings) = stop.run_until_cancelled(self.settings().untraced()).await else {
            return Ok(());
        };
        let settings = settings?;
        let has_no_backoff = settings.as_ref().is_some_and(|settings| {
            settings
                .retry
                .as_ref()
                .is_none_or(|retry| retry.initial_ms == 0 && retry.delays_ms.is_empty())
        });
        let configured = settings
            .and_then(|settings| Duration::try_from_secs_f64(settings.ack_deadline_seconds?).ok())
            .map_or(DEFAULT_ACK_DEADLINE, |deadline| deadline.max(MIN_ACK_DEADLINE));
        let workers = Workers {
            ack_deadline: self.ack_deadline.unwrap_or(configured),
            handler_timeout: self.handler_timeout,
            origin: self.origin,
            batch_size,
            has_no_backoff,
            pulls: Semaphore::new(MAX_PULLS),
            stop: stop.child_token(),
        };
        let mut running = Vec::new();
        for handler in handlers {
            running.push(workers.run(handler));
        }
        join_all(running).await.into_iter().collect()
    }

    /// Reads the settings of the source. The `consume` permission does not include that.
    async fn settings(&self) -> Result<Option<SourceSettings>, Error> {
        let requests = &self.origin.requests;
        let get: Request<SourceView> = match self.origin.source() {
            Source::Queue(queue) => requests.queue(queue).get().parse_as(),
            Source::Subscription { topic, name } => {
                requests.subscription(topic, name).get().parse_as()
            }
        };
        match get.send_with_retry(Duration::MAX).await {
            Err(error) if error.known_code() == Some(Code::Forbidden) => Ok(None),
            response => Ok(Some(response?.parse()?.config)),
        }
    }
}
