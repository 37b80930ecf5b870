//! The consumer routes of subscriptions and queues: pull, receive, ack, nack and extend.

use std::sync::Arc;

use api::broker::{
    AckOutcome, AckRequest, AckResult, DEFAULT_RECEIVE, Deliveries, ExtendRequest, MAX_ACK_IDS,
    MAX_REASON_BYTES, MAX_RECEIVE, NackRequest, PULL, PullRequest, QUEUE_EXTEND, QUEUE_NACK,
    QUEUE_PULL, RECEIVE, SUBSCRIPTION_EXTEND, SUBSCRIPTION_NACK, SUBSCRIPTION_RECEIVE, Settled,
};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::delivery::long_poll::{ReceiveOptions, WaitLimit};
use broker_core::delivery::settle::SettleAction;
use broker_core::error::MessageError;
use broker_core::features::Feature;
use broker_core::handlers::params::{ExtendedName, RetryHeader};
use broker_core::queues::access::check_not_exclusive;
use chassis::connections::{HttpConsumer, Resource};
use chassis::deadline::Deadline;
use chassis::extract::{Json, Path};
use chassis::payload::SharedJson;
use chassis::problem::Problem;
use chassis::routing::post;
use messaging::ack::AckId;
use messaging::dispatch::Release;
use messaging::ids::Name;
use runtime::Spawn as _;

use super::outgoing::LeasedMessage;
use super::params::{QueueParam, SubscriptionParam, TopicParam};
use super::{outgoing, settings};

/// The route that rejects messages of a queue.
pub(super) const QUEUE_REJECT: &str = "/v1/queues/{queue}/reject";

/// Maximum delay of a nack: 24 hours.
const MAX_NACK_DELAY_MS: u64 = 86_400_000;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(SUBSCRIPTION_NACK, post(nack_messages))
        .route(SUBSCRIPTION_EXTEND, post(extend_messages))
        .route(QUEUE_NACK, post(nack_jobs))
        .route(QUEUE_REJECT, post(reject_jobs))
        .route(QUEUE_EXTEND, post(extend_jobs))
}

/// Pull messages from a subscription
///
/// Leases messages to the caller until their ack deadline. A message that is not acknowledged by
/// then is redelivered. Set `wait_seconds` for a long poll.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/pull", tag = "subscriptions",
    params(TopicParam, SubscriptionParam, RetryHeader),
    request_body = PullRequest,
    responses(
        (status = 200, body = Deliveries, description = "The delivered messages, possibly none."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
pub(super) async fn pull(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    deadline: Option<Deadline>,
    consumer: HttpConsumer,
    request: Option<Json<PullRequest>>,
) -> Result<SharedJson<Deliveries>, Problem> {
    let _consumption = consumer.poll("http", Resource::subscription(topic.as_str(), name.as_str()));
    Source::Subscription(topic, name).ack_and_receive(&broker, request, deadline).await
}

/// Receive messages from a queue
///
/// Leases messages to the caller until their ack deadline. A message that is not acknowledged by
/// then is redelivered. Set `wait_seconds` for a long poll.
#[utoipa::path(post, path = "/v1/queues/{queue}/receive", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = PullRequest,
    responses(
        (status = 200, body = Deliveries, description = "The delivered messages, possibly none."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: the queue is exclusive to an AMQP connection.")))]
pub(super) async fn receive(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    deadline: Option<Deadline>,
    consumer: HttpConsumer,
    request: Option<Json<PullRequest>>,
) -> Result<SharedJson<Deliveries>, Problem> {
    check_not_exclusive(&broker.node.directory(), &queue)?;
    let _consumption = consumer.poll("http", Resource::new("queue", queue.as_str().as_bytes()));
    Source::Queue(queue).ack_and_receive(&broker, request, deadline).await
}

/// Acknowledge messages of a subscription
///
/// Marks messages as processed. The response is sent after the acks are durable.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/ack", tag = "subscriptions",
    params(TopicParam, SubscriptionParam, RetryHeader),
    request_body = AckRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
pub(super) async fn ack_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<AckRequest>,
) -> Result<Json<Settled>, Problem> {
    Source::Subscription(topic, name).serve(&broker, request.ack_ids, SettleAction::Ack).await
}

/// Nack messages of a subscription
///
/// Releases messages for redelivery. By default, the delivery counts as failed.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/nack", tag = "subscriptions",
    params(TopicParam, SubscriptionParam, RetryHeader),
    request_body = NackRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn nack_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<NackRequest>,
) -> Result<Json<Settled>, Problem> {
    let action = nack(&request)?;
    Source::Subscription(topic, name).serve(&broker, request.ack_ids, action).await
}

/// Extend ack deadlines in a subscription
///
/// Gives the consumer more time to process messages in flight.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/extend",
    tag = "subscriptions", params(TopicParam, SubscriptionParam, RetryHeader),
    request_body = ExtendRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn extend_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<ExtendRequest>,
) -> Result<Json<Settled>, Problem> {
    let action = extend(&request)?;
    Source::Subscription(topic, name).serve(&broker, request.ack_ids, action).await
}

/// Acknowledge messages of a queue
///
/// Marks messages as processed. The response is sent after the acks are durable.
#[utoipa::path(post, path = "/v1/queues/{queue}/ack", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = AckRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
pub(super) async fn ack_jobs(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Json(request): Json<AckRequest>,
) -> Result<Json<Settled>, Problem> {
    Source::Queue(queue).serve(&broker, request.ack_ids, SettleAction::Ack).await
}

/// Nack messages of a queue
///
/// Releases messages for redelivery. By default, the delivery counts as failed.
#[utoipa::path(post, path = "/v1/queues/{queue}/nack", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = NackRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
async fn nack_jobs(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Json(request): Json<NackRequest>,
) -> Result<Json<Settled>, Problem> {
    let action = nack(&request)?;
    Source::Queue(queue).serve(&broker, request.ack_ids, action).await
}

/// Reject messages of a queue
///
/// Dead-letters messages with the reason `rejected`, however many deliveries they have left. A queue
/// without a dead-letter queue or exchange discards them. If the queue's leader fails before the move,
/// they are redelivered.
#[utoipa::path(post, path = "/v1/queues/{queue}/reject", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = AckRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
async fn reject_jobs(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Json(request): Json<AckRequest>,
) -> Result<Json<Settled>, Problem> {
    broker.node.require(Feature::QueueOptions).await?;
    Source::Queue(queue).serve(&broker, request.ack_ids, SettleAction::Reject).await
}

/// Extend ack deadlines in a queue
///
/// Gives the consumer more time to process messages in flight.
#[utoipa::path(post, path = "/v1/queues/{queue}/extend", tag = "queues",
    params(QueueParam, RetryHeader),
    request_body = ExtendRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
async fn extend_jobs(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Json(request): Json<ExtendRequest>,
) -> Result<Json<Settled>, Problem> {
    let action = extend(&request)?;
    Source::Queue(queue).serve(&broker, request.ack_ids, action).await
}

/// The subscription or queue that a request consumes from.
#[derive(Clone)]
enum Source {
    Subscription(Name, Name),
    Queue(Name),
}

impl Source {
    /// Acknowledges the request's `ack_ids`, if any, and receives the next messages.
    ///
    /// Available messages are leased while the acks are written. If there are none, the receive is
    /// retried afterwards, because the acks may unblock ordered messages.
    async fn ack_and_receive(
        &self,
        broker: &Arc<Broker>,
        request: Option<Json<PullRequest>>,
        deadline: Option<Deadline>,
    ) -> Result<SharedJson<Deliveries>, Problem> {
        let Json(request) = request.unwrap_or_default();
        let PullRequest { max, wait_seconds, ack_deadline_seconds, ack_ids } = request;
        let options = ReceiveOptions {
            wait_limit: WaitLimit { wait: settings::wait(wait_seconds)?, deadline },
            max: settings::count("max", max, DEFAULT_RECEIVE, MAX_RECEIVE)?,
            ack_timeout_ms: settings::ack_timeout(ack_deadline_seconds)?,
        };
        if ack_ids.is_empty() {
            let messages = self.receive(broker, options).await?;
            return Ok(response(broker, messages, None));
        }
        check_count(&ack_ids)?;
        let no_wait = ReceiveOptions { wait_limit: WaitLimit::default(), ..options };
        let receive = async {
            let messages = self.receive(broker, no_wait).await?;
            Ok::<_, MessageError>(ReleaseGuard { broker, source: self, messages })
        };
        let (settled, received) =
            tokio::join!(self.settle(broker, ack_ids, SettleAction::Ack), receive);
        let settled = settled?;
        // The result of the acks is returned even if the receive failed. The next request gets that
        // error.
        let mut messages = received.map(ReleaseGuard::deliver).unwrap_or_default();
        if messages.is_empty() {
            messages = self.receive(broker, options).await.unwrap_or_default();
        }
        Ok(response(broker, messages, Some(settled)))
    }

    async fn receive(
        &self,
        broker: &Broker,
        options: ReceiveOptions,
    ) -> Result<Vec<LeasedMessage>, MessageError> {
        match self {
            Self::Subscription(topic, name) => {
                let messages = broker.subscriptions.pull(topic, name, options).await?;
                Ok(messages.into_iter().map(LeasedMessage::Pulled).collect())
            }
            Self::Queue(queue) => {
                let jobs = broker.queues.receive(queue, options).await?;
                Ok(jobs.into_iter().map(LeasedMessage::Queued).collect())
            }
        }
    }

    /// Serves an ack, nack or extend request.
    async fn serve(
        &self,
        broker: &Broker,
        ack_ids: Vec<String>,
        action: SettleAction,
    ) -> Result<Json<Settled>, Problem> {
        check_count(&ack_ids)?;
        Ok(Json(self.settle(broker, ack_ids, action).await?))
    }

    /// Applies `action` to each delivery. A malformed ack id is reported as unknown.
    async fn settle(
        &self,
        broker: &Broker,
        ack_ids: Vec<String>,
        action: SettleAction,
    ) -> Result<Settled, MessageError> {
        let ids: Vec<Option<AckId>> = ack_ids.iter().map(|id| id.parse().ok()).collect();
        let outcomes = match self {
            Self::Subscription(topic, name) => {
                broker.subscriptions.settle_messages(topic, name, &ids, action).await?
            }
            Self::Queue(queue) => broker.queues.settle_jobs(queue, &ids, action).await?,
        };
        let result =
            |(ack_id, outcome)| AckResult { ack_id, result: outgoing::ack_outcome(outcome) };
        let results: Vec<_> = ack_ids.into_iter().zip(outcomes).map(result).collect();
        let ok = results.iter().filter(|result| result.result == AckOutcome::Ok).count() as u64;
        Ok(Settled { ok, results })
    }
}

fn response(
    broker: &Broker,
    messages: Vec<LeasedMessage>,
    settled: Option<Settled>,
) -> SharedJson<Deliveries> {
    let skew = broker.node.skew();
    let messages = messages.into_iter().map(|message| message.into_delivery(skew)).collect();
    SharedJson::new(Deliveries { messages, settled })
}

/// Messages that were leased while the request's acks are written. Dropping the guard, because the
/// client disconnected or the acks failed, releases them. If the release fails, the leases expire.
struct ReleaseGuard<'a> {
    broker: &'a Arc<Broker>,
    source: &'a Source,
    messages: Vec<LeasedMessage>,
}

impl ReleaseGuard<'_> {
    fn deliver(mut self) -> Vec<LeasedMessage> {
        std::mem::take(&mut self.messages)
    }
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let broker = self.broker.clone();
        let source = self.source.clone();
        let ids: Vec<String> =
            self.messages.drain(..).map(|message| message.ack_id().text()).collect();
        self.broker.node.tasks.spawn_for_request("release_undelivered", async move {
            let release = SettleAction::Nack(Release::Free { delay_ms: 0 });
            let _ = source.settle(&broker, ids, release).await;
        });
    }
}

fn check_count(ack_ids: &[String]) -> Result<(), Problem> {
    if !(1..=MAX_ACK_IDS).contains(&ack_ids.len()) {
        let detail = format!("ack_ids must contain 1 to {MAX_ACK_IDS} ids, not {}", ack_ids.len());
        return Err(settings::invalid(detail));
    }
    Ok(())
}

fn nack(request: &NackRequest) -> Result<SettleAction, Problem> {
    if request.delay_ms.is_some_and(|delay| delay > MAX_NACK_DELAY_MS) {
        let detail = format!("delay_ms must be at most {MAX_NACK_DELAY_MS} (24 hours)");
        return Err(settings::invalid(detail));
    }
    let reason = request.reason.clone();
    if reason.as_ref().is_some_and(|reason| reason.len() > MAX_REASON_BYTES) {
        let detail = format!("reason must be at most {MAX_REASON_BYTES} bytes long");
        return Err(settings::invalid(detail));
    }
    if request.failed == Some(false) && reason.is_some() {
        let detail = "`reason` is only recorded for failed deliveries; omit either `reason` or \
            `failed: false`";
        return Err(settings::invalid(detail));
    }
    Ok(SettleAction::Nack(match request.failed {
        None | Some(true) => Release::Failed { delay_ms: request.delay_ms, reason },
        Some(false) => Release::Free { delay_ms: request.delay_ms.unwrap_or(0) },
    }))
}

fn extend(request: &ExtendRequest) -> Result<SettleAction, Problem> {
    let ack_timeout_ms = settings::ack_timeout(request.ack_deadline_seconds)?;
    Ok(SettleAction::Extend { ack_timeout_ms })
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(
    pull,
    receive,
    ack_messages,
    nack_messages,
    extend_messages,
    ack_jobs,
    nack_jobs,
    reject_jobs,
    extend_jobs
))]
struct Api;

/// Describes these routes. `pull` and `receive` are synonyms, so each is documented under both names.
pub(super) fn openapi() -> utoipa::openapi::OpenApi {
    let mut document = <Api as utoipa::OpenApi>::openapi();
    let paths = &mut document.paths.paths;
    for (path, synonym, id) in
        [(PULL, SUBSCRIPTION_RECEIVE, "receive"), (RECEIVE, QUEUE_PULL, "pull")]
    {
        let mut item = paths[path].clone();
        if let Some(operation) = &mut item.post {
            operation.operation_id = Some(id.to_owned());
            operation.description = Some(format!("A synonym of `POST {path}`."));
        }
        paths.insert(synonym.to_owned(), item);
    }
    document
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::handlers::incoming;
    use broker_core::config::Settings;
    use broker_core::queues::send::Batch;

    /// Exceeds the duration of the test.
    const ACK_DEADLINE: f64 = 600.0;

    /// The configuration of a process that runs only the core.
    #[derive(Clone, serde::Serialize, serde::Deserialize)]
    struct CoreConfig {
        base: chassis::Base,
    }

    impl Default for CoreConfig {
        fn default() -> Self {
            Self { base: chassis::Base::new("broker", 0, 0) }
        }
    }

    impl chassis::ServiceConfig for CoreConfig {
        const SERVICE: &'static str = "broker";

        fn base(&self) -> &chassis::Base {
            &self.base
        }
    }

    #[tokio::test]
    async fn messages_are_released_if_consumer_disconnects_before_acks_are_stored() {
        let (sender, receiver) = tokio::sync::oneshot::channel();
        let dir = tempfile::tempdir().unwrap();
        let mut config = CoreConfig::default();
        config.base.data_dir = dir.path().to_owned();
        let start = async |context: chassis::Context<CoreConfig>| {
            let mut settings = Settings::default();
            settings.base.data_dir = dir.path().to_owned();
            let context = context.with_config(Arc::new(settings));
            let started = broker_core::start(&context).await?;
            let _ = sender.send(started.broker);
            Ok(chassis::testing::without_routes())
        };
        let running = chassis::testing::start(config, start).await;
        let broker = receiver.await.unwrap();
        let name: Name = "jobs".parse().unwrap();
        let spec = serde_json::json!({ "ack_deadline_seconds": ACK_DEADLINE });
        let settings = settings::queue(serde_json::from_value(spec).unwrap()).unwrap();
        let replicas = settings::replicas(None).unwrap();
        broker.catalog.put_queue(name.clone(), settings, replicas).await.unwrap();
        let jobs = incoming::jobs(&http::HeaderMap::new(), "work".into(), &broker.limits).unwrap();
        broker.queues.send(&name, Batch { jobs, idempotency_key: None }).await.unwrap();

        let queue = Source::Queue(name);
        let wait_limit = WaitLimit { wait: Duration::from_secs(20), deadline: None };
        let options = ReceiveOptions { max: 1, ack_timeout_ms: None, wait_limit };
        let messages = queue.receive(&broker, options).await.unwrap();
        assert_eq!(messages.len(), 1);
        drop(ReleaseGuard { broker: &broker, source: &queue, messages });
        let redelivered = queue.receive(&broker, options).await.unwrap();
        assert_eq!(redelivered.len(), 1, "the message is redelivered before its lease expires");
        // Delivered messages are not released.
        let delivered =
            ReleaseGuard { broker: &broker, source: &queue, messages: redelivered }.deliver();
        assert_eq!(delivered.len(), 1);
        let no_wait = ReceiveOptions { wait_limit: WaitLimit::default(), ..options };
        assert!(queue.receive(&broker, no_wait).await.unwrap().is_empty());
        running.stop().await;
    }
}
