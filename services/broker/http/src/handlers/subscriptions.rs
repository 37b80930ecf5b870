//! The routes for subscription administration and seek.

use std::sync::Arc;

use api::broker::latest::{SubscriptionList, SubscriptionView};
use api::broker::{
    ALL_SUBSCRIPTIONS, SEEK, SUBSCRIPTION, SUBSCRIPTIONS, SeekRequest, Sought, SubscriptionPage,
    SubscriptionSpec,
};
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::error::NotFound;
use broker_core::handlers::params::RetryKeyHeader;
use broker_core::handlers::resource::{self, Outcome, Resource};
use broker_core::handlers::retry_key::RetryKey;
use broker_core::idempotency::Target;
use chassis::Caller;
use chassis::extract::{Json, Path, Query, Replacement};
use chassis::paging::{BoundedPageParameters, PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, post, put as put_method};
use http::StatusCode;
use messaging::catalog::{Catalog, CatalogCommand, NewPush, Push, Secret, SubscriptionEntry};
use messaging::config::{Start, SubscriptionConfig};
use messaging::ids::Name;
use mutex::Mutex;
use serde::Serialize;

use super::authz::may_send_to;
use super::exchanges::forwarding::{
    FORWARD, ForwardRequest, ForwardSettings, SubscriptionResponse,
};
use super::lists::{PrefixQuery, unless_deleted};
use super::params::{SubscriptionParam, TopicParam};
use super::subscription_view::{describe, describe_all, without_stats};
use super::{position, put_status, settings, webhooks};

/// The fields that `GET` has beside the settings in `config`.
const BESIDE_CONFIG: &[&str] =
    &["created_at", "push_paused", "push_failing", "paused", "stats", FORWARD];

/// A [`SubscriptionList`] or [`SubscriptionPage`] whose items have the `forward` field.
#[derive(Default, Serialize)]
struct ListResponse {
    subscriptions: Vec<SubscriptionResponse>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    unavailable: Vec<String>,
}

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(ALL_SUBSCRIPTIONS, get(list_all))
        .route(SUBSCRIPTIONS, get(list))
        .route(SUBSCRIPTION, put_method(put).or_get(show).or_delete(delete))
        .route(SEEK, post(seek))
}

/// Create or replace a subscription
///
/// A request without a body only creates the subscription, and leaves an existing one as it is. With a
/// body, omitted fields take their defaults; use `PATCH` to change individual settings. An existing
/// subscription keeps its position and its webhook secret. With `push`, messages are delivered to a
/// webhook; a generated secret appears only in this response. With `forward`, they are published
/// to an exchange. The body may also be an edited
/// response to `GET`.
#[utoipa::path(put, path = "/v1/topics/{topic}/subscriptions/{name}", tag = "subscriptions",
    params(TopicParam,
        ("name" = String, Path, description = "Subscription name: 1 to 64 characters from a-z, \
            0-9, `.`, `_` and `-`.", example = "billing")),
    request_body = SubscriptionSpec,
    responses(
        (status = 201, body = SubscriptionView, description = "The subscription was created."),
        (status = 200, body = SubscriptionView,
            description = "The subscription existed and now has these settings."),
        (status = 404, description = "`topic-not-found`")))]
async fn put(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    caller: Caller,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    settings::check_name(&name)?;
    let spec =
        body.settings(&[("topic", topic.as_str()), ("name", name.as_str())], BESIDE_CONFIG)?;
    let new = NewSettings::validate(&broker, &caller, spec)?;
    let has_push = new.has_push();
    let resource = SubscriptionResource::new(&topic, &name);
    let command = resource.command(new);
    let forward = ForwardRequest::of_put(&body)?;
    let edit = |catalog: &Catalog| {
        let forward = forward.clone().validate(&caller, catalog, &topic, &name, has_push)?;
        Ok(forward.with(command.clone()))
    };
    if body.is_absent() {
        return resource::create(&broker, &options, &resource, &edit).await;
    }
    if !options.is_plain() {
        return resource::update(&broker, &options, &resource, &edit).await;
    }
    let catalog = forward.catalog(&broker).await?;
    let forward_change = forward.clone().validate(&caller, &catalog, &topic, &name, has_push)?;
    let put = async { Ok(broker.catalog.change(command.clone()).await?) };
    let status = put_status(forward_change.around(&broker, put).await?);
    Ok(resource::read_committed(&broker, &resource, &catalog, &edit).await?.with_status(status))
}

/// Get a subscription
///
/// Returns the settings, lag and counters. `paused` reports why delivery is paused, and until when.
#[utoipa::path(get, path = "/v1/topics/{topic}/subscriptions/{name}", tag = "subscriptions",
    params(TopicParam, SubscriptionParam),
    responses(
        (status = 200, body = SubscriptionView, description = "The subscription."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
) -> Result<Representation, Problem> {
    SubscriptionResource::new(&topic, &name).read(&broker).await
}

/// List the subscriptions of a topic
#[utoipa::path(get, path = "/v1/topics/{topic}/subscriptions", tag = "subscriptions",
    params(TopicParam, PageQuery),
    responses(
        (status = 200, body = Paged<SubscriptionList>,
            description = "The subscriptions, ordered by name."),
        (status = 404, description = "`topic-not-found`")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Path(topic): Path<Name>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<ListResponse>>, Problem> {
    let topic = broker.node.complete_directory()?.topic(&topic)?;
    let mut list = ListResponse::default();
    let mut page: Vec<_> = topic.subscriptions.keys().collect();
    let cursor = query.page(&mut page, |name| name.as_str().to_owned())?;
    let selected: Vec<_> = page.into_iter().map(|name| (&*topic, name)).collect();
    for subscription in describe_all(&broker, &selected).await {
        if let Some(subscription) = unless_deleted(subscription)? {
            list.subscriptions.push(SubscriptionResponse::new(&broker, subscription));
        }
    }
    Ok(Json(Paged::new(list, cursor)))
}

/// List the subscriptions of all topics
///
/// `prefix` applies to the names of the topics.
#[utoipa::path(get, path = "/v1/subscriptions", tag = "subscriptions",
    params(PrefixQuery, BoundedPageParameters),
    responses(
        (status = 200, body = SubscriptionPage, description = "One page of subscriptions."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list_all(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<ListResponse>>, Problem> {
    let directory = broker.node.complete_directory()?;
    let mut selected = Vec::new();
    for topic in directory.user_topics() {
        if filter.selects(topic.name.as_str()) {
            selected.extend(topic.subscriptions.keys().map(|name| (&**topic, name)));
        }
    }
    let mut page = ListResponse::default();
    let cursor =
        query.bounded()?.page(&mut selected, |(topic, name)| format!("{}/{name}", topic.name))?;
    for (topic, _) in &selected {
        // The grace periods of all failed partitions start together, and not one after the other.
        broker.topics.detect_outages(topic);
    }
    let results = describe_all(&broker, &selected).await;
    for ((topic, name), result) in selected.iter().zip(results) {
        match unless_deleted(result) {
            Ok(Some(view)) => page.subscriptions.push(SubscriptionResponse::new(&broker, view)),
            Ok(None) => (),
            Err(_) => page.unavailable.push(format!("{}/{name}", topic.name)),
        }
    }
    Ok(Json(Paged::new(page, cursor)))
}

/// Delete a subscription
///
/// Discards the subscription's position. The topic keeps its messages.
#[utoipa::path(delete, path = "/v1/topics/{topic}/subscriptions/{name}", tag = "subscriptions",
    params(TopicParam, SubscriptionParam),
    responses(
        (status = 204, description = "The subscription was deleted."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    let command = CatalogCommand::DeleteSubscription { topic: topic.clone(), name: name.clone() };
    let resource = SubscriptionResource::new(&topic, &name);
    resource::delete(&broker, &options, &resource, command.into()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Seek a subscription
///
/// Moves the subscription to another position. The ack ids of messages in flight become invalid.
/// Unsettled messages before the new position count as `skipped`. Redriven dead letters stay.
#[utoipa::path(post, path = "/v1/topics/{topic}/subscriptions/{name}/seek", tag = "subscriptions",
    params(TopicParam, SubscriptionParam, RetryKeyHeader),
    request_body = SeekRequest,
    responses(
        (status = 200, body = Sought, description = "The new positions."),
        (status = 416, description = "`range-not-satisfiable`: the cursor is beyond the end of a \
            partition."),
        (status = 404, description = "`topic-not-found` or `subscription-not-found`")))]
async fn seek(
    State(broker): State<Arc<Broker>>,
    Path((topic, name)): Path<(Name, Name)>,
    key: RetryKey,
    Json(request): Json<SeekRequest>,
) -> Result<Json<Sought>, Problem> {
    let handle = broker.node.directory().topic(&topic)?;
    let to = position::in_topic(&request.to, &handle)?;
    let target = Target::Subscription { topic: &topic, name: &name };
    let keyed = broker.idempotency.for_target(target, key.with_body(&request)).await?;
    let seek = |id| broker.subscriptions.seek(&topic, &name, &to, id);
    let positions = broker.idempotency.once(keyed, seek).await?;
    Ok(Json(Sought { positions }))
}

/// Validated subscription settings from a request.
pub(super) struct NewSettings {
    config: SubscriptionConfig,
    push: Option<NewPush>,
    start: Start,
}

impl NewSettings {
    /// Validates `spec` and checks that the caller may write to its dead-letter queue.
    pub(super) fn validate(
        broker: &Broker,
        caller: &Caller,
        mut spec: SubscriptionSpec,
    ) -> Result<Self, Problem> {
        let push = spec.push.take().map(|push| webhooks::validate(broker, push)).transpose()?;
        let start = spec.start.as_deref().map_or(Ok(Start::Latest), position::start)?;
        let config = settings::subscription(spec)?;
        may_send_to(caller, config.dead_letter.as_ref())?;
        Ok(Self { config, push, start })
    }

    pub(super) const fn has_push(&self) -> bool {
        self.push.is_some()
    }

    pub(super) fn into_command(self, topic: Name, name: Name) -> CatalogCommand {
        let Self { config, push, start } = self;
        CatalogCommand::PutSubscription { topic, name, config, start, push }
    }
}

pub(super) struct SubscriptionResource<'a> {
    topic: &'a Name,
    name: &'a Name,
    /// The secret that the request has generated. The response reveals it if the catalog stored it.
    generated: Mutex<Option<Secret>>,
}

impl<'a> SubscriptionResource<'a> {
    pub(super) const fn new(topic: &'a Name, name: &'a Name) -> Self {
        Self { topic, name, generated: Mutex::new(None) }
    }

    /// Returns the command that stores `new`. All commands of a request have the same generated secret.
    pub(super) fn command(&self, mut new: NewSettings) -> CatalogCommand {
        if let Some(push) = new.push.as_mut().filter(|push| push.is_drawn) {
            push.secret = self.generated.lock().get_or_insert_with(|| push.secret.clone()).clone();
        }
        new.into_command(self.topic.clone(), self.name.clone())
    }

    fn entry<'c>(&self, catalog: &'c Catalog) -> Result<&'c SubscriptionEntry, Problem> {
        let Self { topic, name, .. } = *self;
        let entry = catalog.topics().get(topic).ok_or_else(|| NotFound::Topic(topic.clone()))?;
        let missing = || NotFound::Subscription { topic: topic.clone(), name: name.clone() };
        Ok(entry.subscriptions.get(name).ok_or_else(missing)?)
    }

    fn secret<'c>(&self, catalog: &'c Catalog) -> Option<&'c Secret> {
        Some(&self.entry(catalog).ok()?.push.as_ref()?.secret)
    }

    fn response_without_stats(
        &self,
        broker: &Broker,
        catalog: &Catalog,
    ) -> Result<SubscriptionResponse, Problem> {
        Ok(SubscriptionResponse {
            view: without_stats(broker, self.topic, self.name, self.entry(catalog)?),
            forward: ForwardSettings::stored(catalog, self.topic, self.name),
        })
    }

    /// Encodes `response`, with the generated secret if the webhook `stored` has it.
    fn revealing(
        &self,
        mut response: SubscriptionResponse,
        stored: Option<&Push>,
    ) -> Representation {
        // The tag does not cover the secret, which no later response has.
        let tag = response.tag();
        if let Some(secret) = &*self.generated.lock() {
            webhooks::reveal_secret(&mut response.view, stored, secret);
        }
        Representation::new(response, tag)
    }
}

impl Resource for SubscriptionResource<'_> {
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        let response = self.response_without_stats(broker, catalog)?;
        let tag = response.tag();
        Ok(Representation::new(response, tag))
    }

    fn describe_committed(
        &self,
        broker: &Broker,
        catalog: &Catalog,
    ) -> Result<Representation, Problem> {
        let response = self.response_without_stats(broker, catalog)?;
        Ok(self.revealing(response, self.entry(catalog)?.push.as_ref()))
    }

    fn differs_beyond_tag(&self, current: &Catalog, planned: &Catalog) -> bool {
        self.secret(current) != self.secret(planned)
    }

    fn read<'a>(&'a self, broker: &'a Broker) -> Outcome<'a> {
        Box::pin(async move {
            let topic = broker.node.directory().topic(self.topic)?;
            let view = describe(broker, &topic, self.name).await?;
            let subscription = topic.subscription(self.name)?;
            let response = SubscriptionResponse::new(broker, view);
            Ok(self.revealing(response, subscription.entry.push.as_ref()))
        })
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(put, show, list, list_all, delete, seek), components(schemas(SubscriptionList)))]
pub(super) struct Api;
