//! `PATCH` of topics, subscriptions and queues: JSON merge patches (RFC 7396).
//!
//! Each handler converts the stored settings to the body that `PUT` takes, applies the patch and
//! validates the result as `PUT` does. The read and the write are atomic: see
//! [`resource::update`].

use std::sync::Arc;

use api::broker::latest::SubscriptionView;
use api::broker::{
    QUEUE, Retry, SUBSCRIPTION, SubscriptionSpec, TOPIC, TopicPutRequest, TopicResponse,
};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::error::NotFound;
use broker_core::handlers::params::ExtendedName;
use broker_core::handlers::resource::{self, Change};
use chassis::Caller;
use chassis::extract::{MergePatch, Path};
use chassis::problem::Problem;
use chassis::resource::{Representation, WriteOptions};
use chassis::routing::patch;
use messaging::catalog::Catalog;
use messaging::ids::Name;

use super::exchanges::forwarding::{ForwardRequest, ForwardSettings};
use super::params::{QueueParam, SubscriptionParam, TopicParam};
use super::queue_request::QueueRequest;
use super::queues::{QueueDetails, QueueResource};
use super::subscriptions::{NewSettings, SubscriptionResource};
use super::topic_request::{TopicRequest, current_spec};
use super::topics::TopicResource;
use super::{position, settings};

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(TOPIC, patch(patch_topic))
        .route(SUBSCRIPTION, patch(patch_subscription))
        .route(QUEUE, patch(patch_queue))
}

/// Update a topic
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. Omitted fields keep
/// their values, and `null` has the effect of omitting the field from a `PUT`. A `null` for
/// `retention`, or for one of its limits, always means unlimited, and one for `settings` resets them.
#[utoipa::path(patch, path = "/v1/topics/{topic}", tag = "topics",
    operation_id = "patch", params(TopicParam),
    request_body(content((TopicPutRequest = "application/merge-patch+json",
        example = json!({"retention": {"seconds": 86400}})))),
    responses((status = 200, body = TopicResponse, description = "The updated topic."),
        (status = 404, description = "`topic-not-found`"),
        (status = 409, description = "`conflict`: the setting cannot be changed, or a broker runs \
            an older release.")))]
async fn patch_topic(
    State(broker): State<Arc<Broker>>,
    Path(name): Path<Name>,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let edit = |catalog: &Catalog| {
        let current = current_spec(catalog, &name).ok_or_else(|| NotFound::Topic(name.clone()))?;
        TopicRequest::of_patch(&broker, &name, current, &patch)?
            .definition(catalog)
            .map(Change::Topic)
    };
    resource::update(&broker, &options, &TopicResource(&name), &edit).await
}

/// Update a subscription
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. Omitted fields keep
/// their values, including the webhook secret, and `null` has the effect of omitting the field from
/// a `PUT`. Setting one form of `retry` replaces the other. Removing `dead_letter` keeps
/// `max_deliveries`, so remove both unless failed messages should be discarded.
#[utoipa::path(patch, path = "/v1/topics/{topic}/subscriptions/{name}", tag = "subscriptions",
    operation_id = "patch", params(TopicParam, SubscriptionParam),
    request_body(content((SubscriptionSpec = "application/merge-patch+json",
        example = json!({"ack_deadline_seconds": 120})))),
    responses((status = 200, body = SubscriptionView, description = "The updated subscription."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release.")))]
async fn patch_subscription(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    caller: Caller,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let resource = SubscriptionResource::new(&topic, &name);
    let edit = |catalog: &Catalog| {
        let stored_forward = ForwardSettings::stored(catalog, &topic, &name);
        let (forward, patch) = ForwardRequest::split_patch(&patch, stored_forward)?;
        let spec = patched_subscription(catalog, &topic, &name, &patch)?;
        let new = NewSettings::validate(&broker, &caller, spec)?;
        let forward = forward.validate(&caller, catalog, &topic, &name, new.has_push())?;
        Ok(forward.with(resource.command(new)))
    };
    if !options.is_plain() {
        return resource::update(&broker, &options, &resource, &edit).await;
    }
    // This way also works while a broker runs an earlier release.
    let catalog = broker.node.current_catalog().await?;
    let stored_forward = ForwardSettings::stored(&catalog, &topic, &name);
    let (forward, patch) = ForwardRequest::split_patch(&patch, stored_forward)?;
    let patched = |catalog: &Catalog| {
        let spec = patched_subscription(catalog, &topic, &name, &patch)?;
        NewSettings::validate(&broker, &caller, spec)
    };
    let has_push = patched(&catalog)?.has_push();
    let forward = forward.validate(&caller, &catalog, &topic, &name, has_push)?;
    let command = |catalog: &Catalog| patched(catalog).map(|new| resource.command(new));
    forward.around(&broker, broker.catalog.update(command)).await?;
    resource::read_committed(&broker, &resource, &catalog, &edit).await
}

/// The settings of a subscription after the patch.
fn patched_subscription(
    catalog: &Catalog,
    topic: &Name,
    name: &Name,
    patch: &MergePatch,
) -> Result<SubscriptionSpec, Problem> {
    let entry = catalog.topics().get(topic).ok_or_else(|| NotFound::Topic(topic.clone()))?;
    let missing = || NotFound::Subscription { topic: topic.clone(), name: name.clone() };
    let entry = entry.subscriptions.get(name).ok_or_else(missing)?;
    // The secret is absent here, which keeps the stored one.
    let stored = settings::subscription_spec(entry);
    let mut spec = patch.apply(&stored)?;
    // A client may repeat the settings with which it created the subscription.
    if let Some(start) = &spec.start
        && position::start(start)? != entry.start
    {
        return Err(settings::invalid(format!(
            "`start` applies only to a new subscription; move this one with POST \
             /v1/topics/{topic}/subscriptions/{name}/seek"
        )));
    }
    drop_replaced_retry(stored.retry.as_ref(), spec.retry.as_mut());
    Ok(spec)
}

/// Update a queue
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. Omitted fields keep
/// their values, as do attributes and tags that were set through the SQS API, and `null` has the
/// effect of omitting the field from a `PUT`. Setting one form of `retry` replaces the other.
/// Removing `dead_letter` keeps `max_deliveries`, so remove both unless failed messages should be
/// discarded.
#[utoipa::path(patch, path = "/v1/queues/{queue}", tag = "queues",
    operation_id = "patch", params(QueueParam),
    request_body(content((api::broker::QueueSpec = "application/merge-patch+json",
        example = json!({"capacity": {"messages": 20000}})))),
    responses((status = 200, body = QueueDetails, description = "The updated queue."),
        (status = 404, description = "`queue-not-found`"),
        (status = 409, description = "`conflict`: the patch would change the type of an SQS queue, \
            or shorten the deduplication window of an SQS FIFO queue below 5 minutes.")))]
async fn patch_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    caller: Caller,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let edit = |catalog: &Catalog| {
        let queue = catalog.queues().get(&name).ok_or_else(|| NotFound::Queue(name.clone()))?;
        let queue_options = catalog.queue_options().get(&name).cloned().unwrap_or_default();
        let request = QueueRequest::of_patch(queue, &queue_options, &patch)?;
        Ok(Change::Queue(Box::new(request.definition(&broker, &caller, catalog, &name)?)))
    };
    resource::update(&broker, &options, &QueueResource(&name), &edit).await
}

/// The two forms of `retry` exclude each other. If the merge produced both, removes the stored one.
pub(super) fn drop_replaced_retry(stored: Option<&Retry>, merged: Option<&mut Retry>) {
    let Some(stored) = stored else { return };
    let Some(merged) = merged else { return };
    let is_exponential = merged.initial_ms > 0 || merged.max_ms > 0;
    if !is_exponential || merged.delays_ms.is_empty() {
        return;
    }
    if merged.delays_ms == stored.delays_ms {
        merged.delays_ms.clear();
    } else if merged.initial_ms == stored.initial_ms && merged.max_ms == stored.max_ms {
        merged.initial_ms = 0;
        merged.max_ms = 0;
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(patch_topic, patch_subscription, patch_queue))]
pub(super) struct Api;
