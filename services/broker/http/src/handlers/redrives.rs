//! The routes that start, list and cancel redrive tasks.

use std::sync::Arc;

use api::broker::{
    BeginRedrive, MAX_REDRIVE_RATE, REDRIVE_TASK, REDRIVES, RedriveList, RedriveState, RedriveView,
};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::encoding::name;
use broker_core::error::MessageError;
use broker_core::handlers::params::{ExtendedName, RetryKeyHeader};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::Target;
use broker_core::moves::redrive::RedriveTo;
use chassis::Caller;
use chassis::extract::{Json, Path, Query};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, get};
use http::header::LOCATION;
use http::{HeaderName, StatusCode};
use messaging::ids::Name;
use messaging::queue::{MoveOrder, MoveState, MoveTask};

use super::authz::may_redrive;
use super::params::QueueParam;
use super::settings::invalid;

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(REDRIVES, get(list).or_post(begin))
        .route(REDRIVE_TASK, get(show).or_delete(cancel))
}

/// Start a redrive task
///
/// If the queue has a dead-letter queue, moves its own dead letters back from there. Otherwise,
/// treats the queue as a dead-letter queue and returns each message to its source queue or
/// subscription. The task runs in the background and survives restarts and leader changes.
#[utoipa::path(post, path = "/v1/queues/{queue}/redrives", tag = "queues",
    params(QueueParam, RetryKeyHeader),
    request_body = BeginRedrive,
    responses(
        (status = 202, body = RedriveView,
            description = "The task was started. `Location` is its URL."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: another task is running.")))]
async fn begin(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    caller: Caller,
    key: RetryKey,
    request: Option<Json<BeginRedrive>>,
) -> Result<(StatusCode, [(HeaderName, String); 1], Json<RedriveView>), Problem> {
    let Json(request) = request.unwrap_or_default();
    let keyed = key.with_body(&request);
    let BeginRedrive { to, rate_per_second, max } = request;
    if rate_per_second.is_some_and(|rate| !(1..=MAX_REDRIVE_RATE).contains(&rate)) {
        return Err(invalid(format!("rate_per_second must be 1 to {MAX_REDRIVE_RATE}")));
    }
    if max == Some(0) {
        return Err(invalid("max must be at least 1; omit it to move all messages"));
    }
    let to = destination(to.as_deref())?;
    may_redrive(&caller, &broker, &queue, to.as_ref()).await?;
    let (from, order) = broker.queues.redrive_plan(&queue, to.as_ref())?;
    // The routes that list and cancel tasks look in the queue's dead-letter queue, if it has one,
    // so they would not find a task that runs on the queue itself.
    if broker.queues.redrive_plan(&queue, None)?.0 != from {
        return Err(invalid(format!(
            "queue `{queue}` has a dead-letter queue, so it cannot run a task that redrives to a \
             subscription; use POST /v1/queues/{queue}/redrive"
        )));
    }
    let order = MoveOrder { rate: rate_per_second, max, ..order };
    let broker = &*broker;
    let keyed = broker.idempotency.for_target(Target::Queue(&from), keyed).await?;
    let start = |id| async move {
        let task = broker.queues.start_redrive_task(&from, order, id).await?;
        Ok::<_, MessageError>(view(broker, &from, task))
    };
    let task = broker.idempotency.once(keyed, start).await?;
    let location = format!("{}/{}", REDRIVES.replace("{queue}", &name::escape(&queue)), task.id);
    Ok((StatusCode::ACCEPTED, [(LOCATION, location)], Json(task)))
}

/// List redrive tasks
#[utoipa::path(get, path = "/v1/queues/{queue}/redrives",
    tag = "queues", operation_id = "redrives", params(QueueParam, PageQuery),
    responses(
        (status = 200, body = Paged<RedriveList>, description = "The recent tasks, oldest first."),
        (status = 404, description = "`queue-not-found`")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<RedriveList>>, Problem> {
    let (from, mut tasks) = tasks(&broker, &queue).await?;
    let cursor = query.page(&mut tasks, |task| task.id.to_be_bytes())?;
    let redrives = tasks.into_iter().map(|task| view(&broker, &from, task)).collect();
    Ok(Json(Paged::new(RedriveList { redrives }, cursor)))
}

/// Get a redrive task
#[utoipa::path(get, path = "/v1/queues/{queue}/redrives/{id}",
    tag = "queues", operation_id = "redrive_state",
    params(QueueParam,
        ("id" = u64, Path, description = "Id of the redrive task.")),
    responses(
        (status = 200, body = RedriveView, description = "The task and its progress."),
        (status = 404, description = "`queue-not-found`, or `not-found` for the task.")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path((ExtendedName(queue), id)): Path<(ExtendedName, u64)>,
) -> Result<Json<RedriveView>, Problem> {
    let (from, task) = task(&broker, &queue, id).await?;
    Ok(Json(view(&broker, &from, task)))
}

/// Cancel a redrive task
///
/// Messages that were already moved stay in their destination. A finished task is not changed.
#[utoipa::path(delete, path = "/v1/queues/{queue}/redrives/{id}", tag = "queues",
    params(QueueParam,
        ("id" = u64, Path, description = "Id of the redrive task.")),
    responses(
        (status = 200, body = RedriveView, description = "The task in its final state."),
        (status = 404, description = "`queue-not-found`, or `not-found` for the task.")))]
async fn cancel(
    State(broker): State<Arc<Broker>>,
    Path((ExtendedName(queue), id)): Path<(ExtendedName, u64)>,
) -> Result<Json<RedriveView>, Problem> {
    let (from, _) = task(&broker, &queue, id).await?;
    let task = broker.queues.cancel_redrive_task(&from, id).await?;
    Ok(Json(view(&broker, &from, task)))
}

/// Parses the `to` of a request.
pub(super) fn destination(to: Option<&str>) -> Result<Option<RedriveTo>, Problem> {
    to.map(str::parse::<RedriveTo>).transpose().map_err(|error| {
        invalid(format!("to must be a queue or topic/TOPIC/subscription/NAME: {error}"))
    })
}

/// Returns the source queue and the redrive tasks of `queue`. Of the tasks in its dead-letter
/// queue, only its own are returned.
async fn tasks(broker: &Broker, queue: &Name) -> Result<(Name, Vec<MoveTask>), MessageError> {
    let (from, order) = broker.queues.redrive_plan(queue, None)?;
    let mut tasks = broker.queues.redrive_tasks(&from).await?;
    tasks.retain(|task| order.only.is_none() || task.order.only == order.only);
    Ok((from, tasks))
}

async fn task(broker: &Broker, queue: &Name, id: u64) -> Result<(Name, MoveTask), MessageError> {
    let (from, tasks) = tasks(broker, queue).await?;
    match tasks.into_iter().find(|task| task.id == id) {
        Some(task) => Ok((from, task)),
        None => Err(MessageError::NoRedriveTask { queue: from, id }),
    }
}

fn view(broker: &Broker, from: &Name, task: MoveTask) -> RedriveView {
    let state = match task.state {
        MoveState::Running => RedriveState::Running,
        MoveState::Done => RedriveState::Done,
        MoveState::Cancelled => RedriveState::Cancelled,
        MoveState::Failed => RedriveState::Failed,
    };
    RedriveView {
        id: task.id,
        from: from.to_string(),
        to: task.order.to.as_ref().map(Name::to_string),
        rate_per_second: task.order.rate,
        max: task.order.max,
        state,
        moved: task.moved,
        left: task.left,
        remaining: if state == RedriveState::Running { task.ahead() } else { 0 },
        reason: task.reason,
        began_at: broker.node.timestamp(task.begun_ms),
        ended_at: (task.ended_ms != 0).then(|| broker.node.timestamp(task.ended_ms)),
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(begin, list, show, cancel), components(schemas(RedriveList)))]
pub(super) struct Api;
