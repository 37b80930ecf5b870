//! The captures of topics and queues.
//!
//! A capture is a sub-resource. Released clients reject unknown fields in the settings of a topic or
//! queue, and their `PUT` would remove a setting that they do not know.

use std::sync::Arc;

use api::auth::Role;
use api::plan::{PlanResult, PlannedResource, ResourceKind};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::error::{MessageError, NotFound};
use broker_core::handlers::params::ExtendedName;
use broker_core::handlers::resource::{self, Command, Resource};
use chassis::Caller;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement, decode_json};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get};
use http::StatusCode;
use messaging::capture::{Capture, CaptureCommand, CaptureTarget};
use messaging::catalog::{Catalog, Changed};
use messaging::ids::Name;
use messaging::live::literal_prefix;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::lists::PrefixQuery;
use super::params::{QueueParam, TopicParam};
use super::settings::invalid;

pub(super) const TOPIC_CAPTURE: &str = "/v1/topics/{topic}/capture";
pub(super) const QUEUE_CAPTURE: &str = "/v1/queues/{queue}/capture";
pub(super) const CAPTURES: &str = "/v1/live/captures";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(
            TOPIC_CAPTURE,
            get(show_of_topic)
                .or_put(put_of_topic)
                .or_patch(patch_of_topic)
                .or_delete(delete_of_topic),
        )
        .route(
            QUEUE_CAPTURE,
            get(show_of_queue)
                .or_put(put_of_queue)
                .or_patch(patch_of_queue)
                .or_delete(delete_of_queue),
        )
        .route(CAPTURES, get(list))
}

/// The live subjects whose messages a topic or queue stores.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(example = json!({"subjects": ["orders.>"]}))]
pub(super) struct CaptureSettings {
    /// 1 to 64 patterns of live subjects. `*` matches one token, and a final `>` one or more.
    subjects: Vec<String>,
    /// Responds to a request with `{"stream": NAME, "seq": N}` once its message is stored. Turn it
    /// off to record requests that a service answers.
    #[serde(default = "acknowledges_by_default")]
    #[schema(default = true)]
    acknowledge: bool,
}

const fn acknowledges_by_default() -> bool {
    true
}

impl CaptureSettings {
    pub(super) fn of(capture: &Capture) -> Self {
        Self { subjects: capture.patterns.clone(), acknowledge: capture.acknowledge }
    }

    /// The readers of the destination see every captured message, so the caller needs the same
    /// permission as for a subscription.
    fn validate(self, caller: &Caller) -> Result<Capture, Problem> {
        let capture = Capture::new(self.subjects, self.acknowledge).map_err(invalid)?;
        for pattern in &capture.patterns {
            caller.may(Role::Read, literal_prefix(pattern))?;
        }
        Ok(capture)
    }
}

/// The capture of a topic or queue.
#[derive(Debug, Serialize, ToSchema)]
struct CaptureResponse {
    /// `topic` or `queue`.
    #[schema(example = "topic")]
    destination_type: &'static str,
    /// Name of the topic or queue.
    #[schema(example = "orders")]
    destination: String,
    /// The patterns of the live subjects.
    #[schema(example = json!(["orders.>"]))]
    subjects: Vec<String>,
    /// True if the broker responds to a request once its message is stored.
    acknowledge: bool,
}

impl CaptureResponse {
    fn new(target: &CaptureTarget, capture: &Capture) -> Self {
        Self {
            destination_type: target.kind(),
            destination: target.name().to_string(),
            subjects: capture.patterns.clone(),
            acknowledge: capture.acknowledge,
        }
    }
}

/// A list of captures.
#[derive(Debug, Serialize, ToSchema)]
struct CaptureList {
    /// The captures, ordered by the name of the topic or queue.
    captures: Vec<CaptureResponse>,
}

struct CaptureResource<'a>(&'a CaptureTarget);

impl Resource for CaptureResource<'_> {
    fn describe(&self, _broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        Ok(represent(self.0, stored(catalog, self.0)?))
    }
}

fn stored<'a>(catalog: &'a Catalog, target: &CaptureTarget) -> Result<&'a Capture, Problem> {
    match target {
        CaptureTarget::Topic(name) if !catalog.topics().contains_key(name) => {
            Err(NotFound::Topic(name.clone()).into())
        }
        CaptureTarget::Queue(name) if !catalog.queues().contains_key(name) => {
            Err(NotFound::Queue(name.clone()).into())
        }
        _ => Ok(catalog.captures().get(target).ok_or_else(|| no_capture(target))?),
    }
}

fn represent(target: &CaptureTarget, capture: &Capture) -> Representation {
    Representation::new(
        CaptureResponse::new(target, capture),
        ETag::of(&CaptureSettings::of(capture)),
    )
}

/// Set the capture of a topic
///
/// The topic stores each live message that matches a pattern, with the subject as its key and as the
/// attribute `subject`. The response is sent once the capture applies on every broker. It requires the
/// role `read` for the patterns.
#[utoipa::path(put, path = TOPIC_CAPTURE, tag = "topics", operation_id = "put_topic_capture",
    params(TopicParam), request_body = CaptureSettings,
    responses(
        (status = 201, body = CaptureResponse, description = "The capture was created."),
        (status = 200, body = CaptureResponse, description = "The capture was replaced."),
        (status = 404, description = "`topic-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 429, description = "`limit-reached`: all captures have 10,000 patterns.")))]
async fn put_of_topic(
    State(broker): State<Arc<Broker>>,
    caller: Caller,
    Path(topic): Path<Name>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    put(&broker, &caller, CaptureTarget::Topic(topic), &options, &body).await
}

/// Set the capture of a queue
///
/// The queue stores each live message that matches a pattern, with the subject as the attribute
/// `subject`. The response is sent once the capture applies on every broker. It requires the role `read`
/// for the patterns.
#[utoipa::path(put, path = QUEUE_CAPTURE, tag = "queues", operation_id = "put_queue_capture",
    params(QueueParam), request_body = CaptureSettings,
    responses(
        (status = 201, body = CaptureResponse, description = "The capture was created."),
        (status = 200, body = CaptureResponse, description = "The capture was replaced."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 429, description = "`limit-reached`: all captures have 10,000 patterns.")))]
async fn put_of_queue(
    State(broker): State<Arc<Broker>>,
    caller: Caller,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    put(&broker, &caller, CaptureTarget::Queue(queue), &options, &body).await
}

async fn put(
    broker: &Broker,
    caller: &Caller,
    target: CaptureTarget,
    options: &WriteOptions,
    body: &Replacement,
) -> Result<Representation, Problem> {
    let identity = [("destination_type", target.kind()), ("destination", target.name().as_str())];
    let capture = body.settings::<CaptureSettings>(&identity, &[])?.validate(caller)?;
    let command = Command::Capture(CaptureCommand::Put { target: target.clone(), capture });
    resource::put(broker, options, &CaptureResource(&target), command).await
}

/// Update the capture of a topic
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. `subjects` is replaced as a whole.
#[utoipa::path(patch, path = TOPIC_CAPTURE, tag = "topics", operation_id = "patch_topic_capture",
    params(TopicParam),
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `CaptureSettings` to change.",
        example = json!({"acknowledge": false})),
    responses(
        (status = 200, body = CaptureResponse, description = "The updated capture."),
        (status = 404, description = "`topic-not-found`, or `not-found` if it has no capture."),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
async fn patch_of_topic(
    State(broker): State<Arc<Broker>>,
    caller: Caller,
    Path(topic): Path<Name>,
    options: WriteOptions,
    body: MergePatch,
) -> Result<Representation, Problem> {
    patch(&broker, &caller, CaptureTarget::Topic(topic), &options, &body).await
}

/// Update the capture of a queue
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. `subjects` is replaced as a whole.
#[utoipa::path(patch, path = QUEUE_CAPTURE, tag = "queues", operation_id = "patch_queue_capture",
    params(QueueParam),
    request_body(content = Object, content_type = "application/merge-patch+json",
        description = "The fields of `CaptureSettings` to change.",
        example = json!({"acknowledge": false})),
    responses(
        (status = 200, body = CaptureResponse, description = "The updated capture."),
        (status = 404, description = "`queue-not-found`, or `not-found` if it has no capture."),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
async fn patch_of_queue(
    State(broker): State<Arc<Broker>>,
    caller: Caller,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    options: WriteOptions,
    body: MergePatch,
) -> Result<Representation, Problem> {
    patch(&broker, &caller, CaptureTarget::Queue(queue), &options, &body).await
}

async fn patch(
    broker: &Broker,
    caller: &Caller,
    target: CaptureTarget,
    options: &WriteOptions,
    patch: &MergePatch,
) -> Result<Representation, Problem> {
    let edit = |catalog: &Catalog| {
        let current = CaptureSettings::of(stored(catalog, &target)?);
        let capture = patch.apply(&current)?.validate(caller)?;
        Ok(Command::Capture(CaptureCommand::Put { target: target.clone(), capture }).into())
    };
    resource::update(broker, options, &CaptureResource(&target), &edit).await
}

/// Get the capture of a topic
#[utoipa::path(get, path = TOPIC_CAPTURE, tag = "topics", operation_id = "get_topic_capture",
    params(TopicParam),
    responses(
        (status = 200, body = CaptureResponse, description = "The capture."),
        (status = 404, description = "`topic-not-found`, or `not-found` if it has no capture.")))]
async fn show_of_topic(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
) -> Result<Representation, Problem> {
    show(&broker, &CaptureTarget::Topic(topic)).await
}

/// Get the capture of a queue
#[utoipa::path(get, path = QUEUE_CAPTURE, tag = "queues", operation_id = "get_queue_capture",
    params(QueueParam),
    responses(
        (status = 200, body = CaptureResponse, description = "The capture."),
        (status = 404, description = "`queue-not-found`, or `not-found` if it has no capture.")))]
async fn show_of_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
) -> Result<Representation, Problem> {
    show(&broker, &CaptureTarget::Queue(queue)).await
}

async fn show(broker: &Broker, target: &CaptureTarget) -> Result<Representation, Problem> {
    let directory = broker.node.current_directory().await.map_err(MessageError::from)?;
    match target {
        CaptureTarget::Topic(name) => drop(directory.topic(name)?),
        _ => drop(directory.queue(target.name())?),
    }
    let capture = directory.captures.table().get(target).ok_or_else(|| no_capture(target))?;
    Ok(represent(target, capture))
}

/// Delete the capture of a topic
///
/// The topic keeps the messages that it has stored.
#[utoipa::path(delete, path = TOPIC_CAPTURE, tag = "topics", operation_id = "delete_topic_capture",
    params(TopicParam),
    responses(
        (status = 204, description = "The capture was deleted."),
        (status = 404, description = "`topic-not-found`, or `not-found` if it has no capture.")))]
async fn delete_of_topic(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    delete(&broker, CaptureTarget::Topic(topic), &options).await
}

/// Delete the capture of a queue
///
/// The queue keeps the messages that it has stored.
#[utoipa::path(delete, path = QUEUE_CAPTURE, tag = "queues", operation_id = "delete_queue_capture",
    params(QueueParam),
    responses(
        (status = 204, description = "The capture was deleted."),
        (status = 404, description = "`queue-not-found`, or `not-found` if it has no capture.")))]
async fn delete_of_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    delete(&broker, CaptureTarget::Queue(queue), &options).await
}

async fn delete(
    broker: &Broker,
    target: CaptureTarget,
    options: &WriteOptions,
) -> Result<StatusCode, Problem> {
    let command = Command::Capture(CaptureCommand::Delete { target: target.clone() });
    match resource::delete(broker, options, &CaptureResource(&target), command).await? {
        Changed::Deleted => Ok(StatusCode::NO_CONTENT),
        _ => Err(no_capture(&target)),
    }
}

fn no_capture(target: &CaptureTarget) -> Problem {
    let detail = format!("{target} has no capture; list the captures with GET {CAPTURES}");
    Problem::new(Code::NotFound, detail)
}

/// List the captures of all topics and queues
///
/// `prefix` applies to the names of the topics and queues.
#[utoipa::path(get, path = "/v1/live/captures", tag = "live", operation_id = "list_captures",
    params(PrefixQuery, PageQuery),
    responses(
        (status = 200, body = Paged<CaptureList>, description = "The captures."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<CaptureList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    let all = directory.captures.table().iter();
    let mut page: Vec<_> =
        all.filter(|(target, _)| filter.selects(target.name().as_str())).collect();
    let cursor =
        query.page(&mut page, |(target, _)| format!("{}\0{}", target.name(), target.kind()))?;
    let captures = page.into_iter().map(|(target, capture)| CaptureResponse::new(target, capture));
    Ok(Json(Paged::new(CaptureList { captures: captures.collect() }, cursor)))
}

/// Applies the `PUT` of a capture to the private catalog of a plan.
pub(super) fn plan_put(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    let target = match resource.kind {
        ResourceKind::TopicCapture => CaptureTarget::Topic(resource.name.parse().map_err(invalid)?),
        _ => CaptureTarget::Queue(Name::extended(&resource.name).map_err(invalid)?),
    };
    caller.may(Role::Admin, target.name().as_str())?;
    let settings: CaptureSettings = decode_json(resource.settings.get().as_bytes())?;
    let capture = settings.validate(caller)?;
    let before = catalog.captures().get(&target).map(|stored| json!(CaptureSettings::of(stored)));
    let after = json!(CaptureSettings::of(&capture));
    Command::Capture(CaptureCommand::Put { target, capture }).try_on(broker, catalog)?;
    Ok(PlanResult::accepted(before.as_ref(), &after))
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(
        put_of_topic,
        patch_of_topic,
        show_of_topic,
        delete_of_topic,
        put_of_queue,
        patch_of_queue,
        show_of_queue,
        delete_of_queue,
        list
    ),
    components(schemas(CaptureList))
)]
pub(super) struct Api;
