//! `/v1/plan`: executes `PUT` requests on a private copy of the catalog.

use std::sync::Arc;

use api::auth::Role;
use api::broker::StorageLimitSpec;
use api::plan::{
    HIDDEN, PLAN, PlanRequest, PlanResponse, PlanResult, PlannedResource, ResourceKind,
};
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::catalog::try_definition;
use broker_core::error::AdminError;
use broker_core::handlers::params::RetryHeader;
use broker_core::handlers::resource::Command;
use chassis::Caller;
use chassis::extract::{Json, decode_json};
use chassis::problem::Problem;
use chassis::routing::post;
use messaging::catalog::{Catalog, Secret, SubscriptionEntry};
use messaging::ids::Name;
use serde_json::{Value, json};

use super::exchanges::forwarding::{FORWARD, ForwardRequest, ForwardSettings};
use super::exchanges::plan::{add_binding, put_exchange};
use super::queue_request::{QueueRequest, planned_settings};
use super::settings::{self, invalid};
use super::subscriptions::NewSettings;
use super::topic_request::{TopicRequest, current_spec};
use super::{captures, storage_limits};

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new().route(PLAN, post(plan))
}

/// Plan changes to queues, topics, subscriptions, exchanges, bindings, captures and storage limits
///
/// Reports the effect or the error of a `PUT` of each resource, and changes nothing. A resource may
/// refer to one that precedes it. Each requires the same permissions as its `PUT`.
#[utoipa::path(post, path = "/v1/plan", tag = "cluster", params(RetryHeader),
    request_body(content = PlanRequest, example = json!({"resources": [
        {"kind": "queue", "name": "jobs", "settings": {"max_deliveries": 5}}]})),
    responses((status = 200, body = PlanResponse, description = "One result per resource.")))]
async fn plan(
    State(broker): State<Arc<Broker>>,
    caller: Caller,
    Json(request): Json<PlanRequest>,
) -> Result<Json<PlanResponse>, Problem> {
    let mut catalog = broker.node.current_catalog().await?;
    let mut response = PlanResponse::default();
    for resource in &request.resources {
        let result = put(&broker, &caller, &mut catalog, resource);
        let result = result.unwrap_or_else(|problem| PlanResult::rejected(problem.details()));
        response.push(result).map_err(|detail| Problem::new(Code::TooLarge, detail))?;
        tokio::task::yield_now().await;
    }
    Ok(Json(response))
}

fn put(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    let execute = match resource.kind {
        ResourceKind::StorageLimit => put_storage_limit,
        ResourceKind::Exchange => put_exchange,
        ResourceKind::Binding => add_binding,
        ResourceKind::TopicCapture | ResourceKind::QueueCapture => captures::plan_put,
        _ => put_target,
    };
    execute(broker, caller, catalog, resource)
}

fn put_target(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    let target = Target::parse(resource)?;
    let (Target::Queue(scope) | Target::Topic(scope) | Target::Subscription { topic: scope, .. }) =
        &target;
    caller.may(Role::Admin, scope.as_str())?;
    let json = resource.settings.get().as_bytes();
    let before = target.settings(catalog);
    let old_secret = target.secret(catalog);
    // Stored settings need no write, even if a `PUT` would reject them, as it does an SQS
    // visibility timeout of 0.
    if let Some(before) = before.as_ref().filter(|before| is_restated(before, json)) {
        return Ok(PlanResult::accepted(Some(before), before));
    }
    target.apply(broker, caller, catalog, json)?;
    let mut after = target.settings(catalog).unwrap_or_default();
    if target.secret(catalog).is_some_and(|secret| Some(secret) != old_secret) {
        after["push"]["secret"] = HIDDEN.into();
    }
    Ok(PlanResult::accepted(before.as_ref(), &after))
}

fn put_storage_limit(
    broker: &Broker,
    caller: &Caller,
    catalog: &mut Catalog,
    resource: &PlannedResource,
) -> Result<PlanResult, Problem> {
    // Only a token without prefixes covers the empty name.
    caller.may(Role::Admin, "")?;
    let prefix = storage_limits::parse_prefix(&resource.name)?;
    let spec: StorageLimitSpec = decode_json(resource.settings.get().as_bytes())?;
    let command = storage_limits::command(prefix, &spec)?;
    let current = catalog.storage_limits().get(prefix);
    let before = current.map(|bytes| json!(StorageLimitSpec::new(bytes)));
    Command::StorageLimit(command).try_on(broker, catalog)?;
    Ok(PlanResult::accepted(before.as_ref(), &json!(spec)))
}

/// Returns true if `json` has exactly the `current` settings. An omitted `replicas` is unchanged.
fn is_restated(current: &Value, json: &[u8]) -> bool {
    let Ok(Value::Object(mut requested)) = serde_json::from_slice(json) else { return false };
    if let Some(replicas) = current.get("replicas") {
        requested.entry("replicas").or_insert_with(|| replicas.clone());
    }
    current.as_object() == Some(&requested)
}

/// The resource that a `PUT` addresses.
enum Target {
    Queue(Name),
    Topic(Name),
    Subscription { topic: Name, name: Name },
}

impl Target {
    fn parse(resource: &PlannedResource) -> Result<Self, Problem> {
        let parse = |name: &str| name.parse::<Name>().map_err(invalid);
        match (resource.kind, resource.name.split_once('/')) {
            (ResourceKind::Queue, _) => {
                Name::extended(&resource.name).map(Self::Queue).map_err(invalid)
            }
            (ResourceKind::Topic, _) => parse(&resource.name).map(Self::Topic),
            (ResourceKind::Subscription, Some((topic, name))) => {
                Ok(Self::Subscription { topic: parse(topic)?, name: parse(name)? })
            }
            (ResourceKind::Subscription, None) => Err(invalid("name a subscription as TOPIC/NAME")),
            _ => Err(invalid("the broker holds no routes or methods")),
        }
    }

    /// Applies the `PUT` to the private catalog.
    fn apply(
        &self,
        broker: &Broker,
        caller: &Caller,
        catalog: &mut Catalog,
        json: &[u8],
    ) -> Result<(), Problem> {
        match self {
            Self::Queue(name) => {
                let definition =
                    QueueRequest::of_plan(json)?.definition(broker, caller, catalog, name)?;
                let payload = definition.payload(catalog, broker.node.now_ms())?;
                catalog.apply(&payload).map_err(AdminError::Catalog)?;
                Ok(())
            }
            Self::Topic(name) => {
                let spec = decode_json(json)?;
                let request = TopicRequest::of_put(broker, name, spec, &decode_json(json)?);
                let definition = request.definition(catalog)?;
                try_definition(catalog, &definition)?;
                Ok(())
            }
            Self::Subscription { topic, name } => {
                settings::check_name(name)?;
                let (forward, json) = ForwardRequest::split_json(json)?;
                let new = NewSettings::validate(broker, caller, decode_json(&json)?)?;
                let forward = forward.validate(caller, catalog, topic, name, new.has_push())?;
                Command::from(new.into_command(topic.clone(), name.clone()))
                    .try_on(broker, catalog)?;
                forward.try_on(broker, catalog)
            }
        }
    }

    fn settings(&self, catalog: &Catalog) -> Option<Value> {
        Some(match self {
            Self::Queue(name) => planned_settings(catalog, name)?,
            Self::Topic(name) => json!(current_spec(catalog, name)?),
            Self::Subscription { topic, name } => {
                let mut spec = json!(settings::subscription_spec(self.subscription(catalog)?));
                if let Some(forward) = ForwardSettings::stored(catalog, topic, name) {
                    spec[FORWARD] = json!(forward);
                }
                spec
            }
        })
    }

    fn subscription<'a>(&self, catalog: &'a Catalog) -> Option<&'a SubscriptionEntry> {
        let Self::Subscription { topic, name } = self else { return None };
        catalog.topics().get(topic)?.subscriptions.get(name)
    }

    fn secret(&self, catalog: &Catalog) -> Option<Secret> {
        Some(self.subscription(catalog)?.push.as_ref()?.secret.clone())
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(paths(plan))]
pub(super) struct Api;
