//! The consumer routes of subscriptions and queues: pull, receive, ack, nack and extend.

use std::sync::Arc;

use api::broker::{
    AckOutcome, AckRequest, AckResult, DEFAULT_RECEIVE, Deliveries, Delivery, ExtendRequest,
    MAX_ACK_IDS, MAX_REASON_BYTES, MAX_RECEIVE, NackRequest, PullRequest, QUEUE_EXTEND, QUEUE_NACK,
    SUBSCRIPTION_EXTEND, SUBSCRIPTION_NACK, Settled,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use axum::routing::post;
use chassis::deadline::Deadline;
use chassis::extract::{Json, Path};
use chassis::problem::Problem;
use messaging::ack::AckId;
use messaging::dispatch::Release;
use messaging::ids::Name;

use super::{outgoing, settings};
use crate::broker::Broker;
use crate::delivery::long_poll::{ReceiveOptions, WaitLimit};
use crate::delivery::settle::{SettleAction, SettleOutcome};
use crate::error::MessageError;

/// Longest delay of a nack: 24 hours.
const MAX_NACK_DELAY_MS: u64 = 86_400_000;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(SUBSCRIPTION_NACK, post(nack_messages))
        .route(SUBSCRIPTION_EXTEND, post(extend_messages))
        .route(QUEUE_NACK, post(nack_jobs))
        .route(QUEUE_EXTEND, post(extend_jobs))
}

/// Pull messages from a subscription
///
/// Leases messages to the caller until their ack deadline. A message that is not acknowledged by
/// then is redelivered. Set `wait_seconds` for a long poll.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/pull", tag = "subscriptions",
    params(
        ("topic" = String, Path, description = "Topic name.", example = "orders"),
        ("name" = String, Path, description = "Subscription name.", example = "billing")),
    request_body = PullRequest,
    responses(
        (status = 200, body = Deliveries, description = "The delivered messages, possibly none."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
pub(super) async fn pull(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    deadline: Option<Deadline>,
    request: Option<Json<PullRequest>>,
) -> Result<Json<Deliveries>, Problem> {
    Source::Subscription(topic, name).next(&broker, request, deadline).await
}

/// Receive messages from a queue
///
/// Leases messages to the caller until their ack deadline. A message that is not acknowledged by
/// then is redelivered. Set `wait_seconds` for a long poll.
#[utoipa::path(post, path = "/v1/queues/{queue}/receive", tag = "queues",
    params(("queue" = String, Path, description = "Queue name.", example = "jobs")),
    request_body = PullRequest,
    responses(
        (status = 200, body = Deliveries, description = "The delivered messages, possibly none."),
        (status = 404, description = "`queue-not-found`")))]
pub(super) async fn receive(
    State(broker): State<Arc<Broker>>,
    Path(queue): Path<Name>,
    deadline: Option<Deadline>,
    request: Option<Json<PullRequest>>,
) -> Result<Json<Deliveries>, Problem> {
    Source::Queue(queue).next(&broker, request, deadline).await
}

/// Acknowledge messages of a subscription
///
/// Marks messages as processed. The response is sent after the acks are durable.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/ack", tag = "subscriptions",
    params(
        ("topic" = String, Path, description = "Topic name.", example = "orders"),
        ("name" = String, Path, description = "Subscription name.", example = "billing")),
    request_body = AckRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
pub(super) async fn ack_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<AckRequest>,
) -> Result<Json<Settled>, Problem> {
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(Source::Subscription(topic, name).settle(&broker, ids, SettleAction::Ack).await?))
}

/// Nack messages of a subscription
///
/// Releases messages for redelivery. By default, the delivery counts as failed.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/nack", tag = "subscriptions",
    params(
        ("topic" = String, Path, description = "Topic name.", example = "orders"),
        ("name" = String, Path, description = "Subscription name.", example = "billing")),
    request_body = NackRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn nack_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<NackRequest>,
) -> Result<Json<Settled>, Problem> {
    let act = nack(&request)?;
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(Source::Subscription(topic, name).settle(&broker, ids, act).await?))
}

/// Extend ack deadlines in a subscription
///
/// Gives the consumer more time to process messages in flight.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/extend",
    tag = "subscriptions",
    params(
        ("topic" = String, Path, description = "Topic name.", example = "orders"),
        ("name" = String, Path, description = "Subscription name.", example = "billing")),
    request_body = ExtendRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn extend_messages(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    Json(request): Json<ExtendRequest>,
) -> Result<Json<Settled>, Problem> {
    let ack_timeout_ms = settings::ack_timeout(request.ack_deadline_seconds)?;
    let act = SettleAction::Extend { ack_timeout_ms };
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(Source::Subscription(topic, name).settle(&broker, ids, act).await?))
}

/// Acknowledge messages of a queue
///
/// Marks messages as processed. The response is sent after the acks are durable.
#[utoipa::path(post, path = "/v1/queues/{queue}/ack", tag = "queues",
    params(("queue" = String, Path, description = "Queue name.", example = "jobs")),
    request_body = AckRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
pub(super) async fn ack_jobs(
    State(broker): State<Arc<Broker>>,
    Path(queue): Path<Name>,
    Json(request): Json<AckRequest>,
) -> Result<Json<Settled>, Problem> {
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(Source::Queue(queue).settle(&broker, ids, SettleAction::Ack).await?))
}

/// Nack messages of a queue
///
/// Releases messages for redelivery. By default, the delivery counts as failed.
#[utoipa::path(post, path = "/v1/queues/{queue}/nack", tag = "queues",
    params(("queue" = String, Path, description = "Queue name.", example = "jobs")),
    request_body = NackRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
async fn nack_jobs(
    State(broker): State<Arc<Broker>>,
    Path(queue): Path<Name>,
    Json(request): Json<NackRequest>,
) -> Result<Json<Settled>, Problem> {
    let act = nack(&request)?;
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(Source::Queue(queue).settle(&broker, ids, act).await?))
}

/// Extend ack deadlines in a queue
///
/// Gives the consumer more time to process messages in flight.
#[utoipa::path(post, path = "/v1/queues/{queue}/extend", tag = "queues",
    params(("queue" = String, Path, description = "Queue name.", example = "jobs")),
    request_body = ExtendRequest,
    responses(
        (status = 200, body = Settled, description = "The result for each ack id."),
        (status = 404, description = "`queue-not-found`")))]
async fn extend_jobs(
    State(broker): State<Arc<Broker>>,
    Path(queue): Path<Name>,
    Json(request): Json<ExtendRequest>,
) -> Result<Json<Settled>, Problem> {
    let ack_timeout_ms = settings::ack_timeout(request.ack_deadline_seconds)?;
    let ids = Ids::asked(request.ack_ids)?;
    Ok(Json(
        Source::Queue(queue).settle(&broker, ids, SettleAction::Extend { ack_timeout_ms }).await?,
    ))
}

/// Where messages are taken.
#[derive(Clone)]
enum Source {
    Subscription(Name, Name),
    Queue(Name),
}

impl Source {
    /// Settles what the consumer is done with, and takes what comes next.
    ///
    /// What is there is taken while the acks are on their way to the disk. Where nothing is, it is
    /// asked for once more after them: they free what stands behind.
    async fn next(
        &self,
        broker: &Arc<Broker>,
        request: Option<Json<PullRequest>>,
        deadline: Option<Deadline>,
    ) -> Result<Json<Deliveries>, Problem> {
        let (ask, done) = ask(request, deadline)?;
        if done.is_empty() {
            let messages = self.take(broker, ask).await?;
            return Ok(Json(Deliveries { messages, settled: None }));
        }
        let done = Ids::asked(done)?;
        let at_once = ReceiveOptions { wait_limit: WaitLimit::default(), ..ask };
        let take = async {
            let messages = self.take(broker, at_once).await?;
            Ok::<_, MessageError>(ReleaseGuard { broker, source: self, messages })
        };
        let (settled, taken) = tokio::join!(self.settle(broker, done, SettleAction::Ack), take);
        let settled = settled?;
        // Whoever has settled something is told so, also if nothing could be taken then: the next
        // request meets the error again.
        let mut messages = taken.map(ReleaseGuard::show).unwrap_or_default();
        if messages.is_empty() {
            messages = self.take(broker, ask).await.unwrap_or_default();
        }
        Ok(Json(Deliveries { messages, settled: Some(settled) }))
    }

    async fn take(
        &self,
        broker: &Broker,
        ask: ReceiveOptions,
    ) -> Result<Vec<Delivery>, MessageError> {
        Ok(match self {
            Self::Subscription(topic, name) => {
                let taken = broker.subscriptions.pull(topic, name, ask).await?;
                taken.into_iter().map(|it| outgoing::delivered(it, broker.node.skew())).collect()
            }
            Self::Queue(queue) => {
                let taken = broker.queues.receive(queue, ask).await?;
                taken.into_iter().map(|it| outgoing::job(it, broker.node.skew())).collect()
            }
        })
    }

    async fn settle(
        &self,
        broker: &Broker,
        ids: Ids,
        act: SettleAction,
    ) -> Result<Settled, MessageError> {
        let outcomes = match self {
            Self::Subscription(topic, name) => {
                broker.subscriptions.settle_messages(topic, name, &ids.parsed, act).await?
            }
            Self::Queue(queue) => broker.queues.settle_jobs(queue, &ids.parsed, act).await?,
        };
        Ok(settled(ids.texts, &outcomes))
    }
}

/// What a request wants to settle: as it was written, and what that means.
struct Ids {
    texts: Vec<String>,
    /// A text that is no ack id is unknown here, like any id that was never given out.
    parsed: Vec<Option<AckId>>,
}

impl Ids {
    fn asked(texts: Vec<String>) -> Result<Self, Problem> {
        if !(1..=MAX_ACK_IDS).contains(&texts.len()) {
            let detail =
                format!("ack_ids must contain 1 to {MAX_ACK_IDS} ids, not {}", texts.len());
            return Err(Problem::new(Code::InvalidRequest, detail));
        }
        Ok(Self::from(texts))
    }
}

impl From<Vec<String>> for Ids {
    fn from(texts: Vec<String>) -> Self {
        let parsed = texts.iter().map(|id| id.parse().ok()).collect();
        Self { texts, parsed }
    }
}

/// Messages for a consumer whose acks are still on their way to the disk. Dropped, as when it leaves
/// or they fail, the messages go back; where that cannot be told, their time ends by itself.
struct ReleaseGuard<'a> {
    broker: &'a Arc<Broker>,
    source: &'a Source,
    messages: Vec<Delivery>,
}

impl ReleaseGuard<'_> {
    fn show(mut self) -> Vec<Delivery> {
        std::mem::take(&mut self.messages)
    }
}

impl Drop for ReleaseGuard<'_> {
    fn drop(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let (broker, source) = (self.broker.clone(), self.source.clone());
        let ids: Vec<String> = self.messages.drain(..).map(|message| message.ack_id).collect();
        self.broker.node.tasks.spawn(async move {
            let give_back = SettleAction::Nack(Release::Free { delay_ms: 0 });
            let _ = source.settle(&broker, ids.into(), give_back).await;
        });
    }
}

/// What is asked for, and what is done.
fn ask(
    request: Option<Json<PullRequest>>,
    deadline: Option<Deadline>,
) -> Result<(ReceiveOptions, Vec<String>), Problem> {
    let Json(request) = request.unwrap_or_default();
    let PullRequest { max, wait_seconds, ack_deadline_seconds, ack_ids } = request;
    let wait = settings::wait(wait_seconds)?;
    let ask = ReceiveOptions {
        max: settings::count("max", max, DEFAULT_RECEIVE, MAX_RECEIVE)?,
        ack_timeout_ms: settings::ack_timeout(ack_deadline_seconds)?,
        wait_limit: WaitLimit { wait, deadline },
    };
    Ok((ask, ack_ids))
}

fn nack(request: &NackRequest) -> Result<SettleAction, Problem> {
    if request.delay_ms.is_some_and(|delay| delay > MAX_NACK_DELAY_MS) {
        let detail = format!("delay_ms must be at most {MAX_NACK_DELAY_MS} (24 hours)");
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    let reason = request.reason.clone();
    if reason.as_ref().is_some_and(|reason| reason.len() > MAX_REASON_BYTES) {
        let detail = format!("reason must be at most {MAX_REASON_BYTES} bytes long");
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    if request.failed == Some(false) && reason.is_some() {
        let detail = "`reason` is only recorded for failed deliveries; omit either `reason` or \
            `failed: false`";
        return Err(Problem::new(Code::InvalidRequest, detail));
    }
    Ok(SettleAction::Nack(match request.failed {
        None | Some(true) => Release::Failed { delay_ms: request.delay_ms, reason },
        Some(false) => Release::Free { delay_ms: request.delay_ms.unwrap_or(0) },
    }))
}

fn settled(ids: Vec<String>, outcomes: &[SettleOutcome]) -> Settled {
    let results = ids.into_iter().zip(outcomes).map(|(ack_id, outcome)| {
        let result = match outcome {
            SettleOutcome::Ok => AckOutcome::Ok,
            SettleOutcome::Late => AckOutcome::Late,
            SettleOutcome::Unknown => AckOutcome::Unknown,
        };
        AckResult { ack_id, result }
    });
    let results: Vec<_> = results.collect();
    let ok = results.iter().filter(|result| result.result == AckOutcome::Ok).count() as u64;
    Settled { ok, results }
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
    extend_jobs
))]
pub(super) struct Api;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// Longer than the test may take.
    const ACK_DEADLINE: f64 = 600.0;

    #[tokio::test]
    async fn what_was_taken_for_a_consumer_that_left_before_its_acks_were_stored_goes_back() {
        let (told, learned) = tokio::sync::oneshot::channel();
        let dir = tempfile::tempdir().unwrap();
        let mut config = crate::Config::default();
        config.base.data_dir = dir.path().to_owned();
        let start = async |context| {
            let (broker, service) = crate::start::open(context).await?;
            let _ = told.send(broker);
            Ok(service)
        };
        let running = chassis::testing::start(config, start).await;
        let broker = learned.await.unwrap();
        let url = format!("{}/v1/queues/jobs", running.url);
        let client = reqwest::Client::new();
        let settings = serde_json::json!({ "ack_deadline_seconds": ACK_DEADLINE });
        let made = client.put(&url).json(&settings).send().await.unwrap();
        assert!(made.status().is_success());
        let sent = client.post(format!("{url}/messages")).body("work").send().await.unwrap();
        assert!(sent.status().is_success());

        let queue = Source::Queue("jobs".parse().unwrap());
        let wait_limit = WaitLimit { wait: Duration::from_secs(20), deadline: None };
        let ask = ReceiveOptions { max: 1, ack_timeout_ms: None, wait_limit };
        let messages = queue.take(&broker, ask).await.unwrap();
        assert_eq!(messages.len(), 1);
        drop(ReleaseGuard { broker: &broker, source: &queue, messages });
        let again = queue.take(&broker, ask).await.unwrap();
        assert_eq!(again.len(), 1, "it goes to the next before its time ends");
        // And not when somebody has seen it.
        let seen = ReleaseGuard { broker: &broker, source: &queue, messages: again }.show();
        assert_eq!(seen.len(), 1);
        let at_once = ReceiveOptions { wait_limit: WaitLimit::default(), ..ask };
        assert!(queue.take(&broker, at_once).await.unwrap().is_empty());
        running.stop().await;
    }
}
