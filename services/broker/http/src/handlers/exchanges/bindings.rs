//! The routes of bindings.

use std::sync::Arc;

use api::auth::Role;
use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::encoding::arguments;
use broker_core::handlers::params::{ExtendedName, RetryHeader};
use chassis::Caller;
use chassis::extract::{Json, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::routing::{MethodRouterExt as _, get};
use http::StatusCode;
use messaging::catalog::Changed;
use messaging::ids::Name;
use messaging::routing::{Binding, Destination, RoutingCommand, RoutingTable};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::super::lists::PrefixQuery;
use super::super::params::QueueParam;
use super::super::put_status;
use super::super::settings::invalid;
use super::{DryRunQuery, ExchangeParam, no_exchange, parse_name, try_command};

pub(crate) const ALL_BINDINGS: &str = "/v1/bindings";
pub(crate) const EXCHANGE_BINDINGS: &str = "/v1/exchanges/{name}/bindings";
pub(crate) const BINDING: &str = "/v1/exchanges/{name}/bindings/{id}";
pub(crate) const QUEUE_BINDINGS: &str = "/v1/queues/{queue}/bindings";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(ALL_BINDINGS, get(list_all))
        .route(EXCHANGE_BINDINGS, get(list).or_post(create))
        .route(BINDING, get(show).or_delete(delete))
        .route(QUEUE_BINDINGS, get(list_of_queue))
}

#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
struct BindingParam {
    /// Binding id, as a list of bindings returns it.
    #[param(example = "5f0c3b1e9a7d4c2b8e6f1a0d3c5b7e9f")]
    id: String,
}

/// The destination and the condition of a binding.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct BindingSettings {
    /// Kind of the destination: `queue`, `exchange` or `topic`.
    #[serde(default = "default_destination_type")]
    #[schema(example = "queue")]
    destination_type: String,
    /// Name of the destination.
    #[schema(example = "jobs")]
    destination: String,
    /// The key of a direct exchange, or the pattern of a topic exchange, in which `*` is one word and
    /// `#` is any number of words. Up to 255 bytes.
    #[serde(default)]
    #[schema(example = "orders.#")]
    routing_key: String,
    /// The attributes that a headers exchange requires. `x-match` is `all` (the default), `any`,
    /// `all-with-x` or `any-with-x`, and a null value matches any value. An `x-jms-topic` exchange
    /// needs `rjms_erlang_selector`, a selector as RabbitMQ's JMS client compiles it.
    #[serde(default)]
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
}

fn default_destination_type() -> String {
    "queue".to_owned()
}

impl BindingSettings {
    pub(crate) fn of(binding: &Binding) -> Self {
        Self {
            destination_type: binding.destination.kind().to_owned(),
            destination: binding.destination.name().to_string(),
            routing_key: binding.key.clone(),
            arguments: arguments::to_json(&binding.arguments),
        }
    }

    /// Validates the settings, and checks that the caller may create the binding.
    pub(crate) fn into_binding(self, caller: &Caller, source: Name) -> Result<Binding, Problem> {
        let name = parse_name("destination", self.destination)?;
        let destination = match self.destination_type.as_str() {
            "queue" => Destination::Queue(name),
            "exchange" => Destination::Exchange(name),
            "topic" => Destination::Topic(name),
            _ => return Err(invalid("destination_type must be queue, exchange or topic")),
        };
        let arguments = arguments::from_json(&self.arguments);
        let binding = Binding::new(source, destination, self.routing_key, arguments);
        may_change(caller, &binding)?;
        Ok(binding)
    }
}

/// Fails unless the caller consumes from both ends of a binding to a queue, or administers the source
/// and may write to the destination.
fn may_change(caller: &Caller, binding: &Binding) -> Result<(), Problem> {
    let source = binding.source.as_str();
    let destination = binding.destination.name().as_str();
    let is_consumer = matches!(binding.destination, Destination::Queue(_))
        && caller.may(Role::Consume, source).is_ok()
        && caller.may(Role::Consume, destination).is_ok();
    if is_consumer {
        return Ok(());
    }
    caller.may(Role::Admin, source)?;
    caller.may(Role::Write, destination)
}

/// A binding.
#[derive(Debug, Serialize, ToSchema)]
struct BindingView {
    /// Binding id, which is derived from all other fields.
    id: String,
    /// The exchange whose messages the binding routes.
    source: String,
    #[serde(flatten)]
    settings: BindingSettings,
}

impl BindingView {
    fn of(binding: &Binding) -> Self {
        let source = binding.source.to_string();
        Self { id: binding.id(), source, settings: BindingSettings::of(binding) }
    }
}

/// A list of bindings.
#[derive(Debug, Serialize, ToSchema)]
struct BindingList {
    /// The bindings, ordered by source, destination and routing key.
    bindings: Vec<BindingView>,
}

fn page<'a>(
    bindings: impl Iterator<Item = &'a Arc<Binding>>,
    query: &PageQuery,
) -> Result<Json<Paged<BindingList>>, Problem> {
    let mut page: Vec<&Binding> = bindings.map(Arc::as_ref).collect();
    let cursor = query.page(&mut page, |binding| {
        let Binding { source, destination, key, .. } = binding;
        format!("{source}\0{destination}\0{key}\0{}", binding.id())
    })?;
    let bindings = page.into_iter().map(BindingView::of).collect();
    Ok(Json(Paged::new(BindingList { bindings }, cursor)))
}

fn find(table: &RoutingTable, exchange: &Name, id: &str) -> Result<Binding, Problem> {
    let binding = table.bindings_from(exchange).find(|binding| binding.id() == id);
    binding.map(|binding| Binding::clone(binding)).ok_or_else(|| no_binding(exchange))
}

fn no_binding(exchange: &Name) -> Problem {
    let detail = format!("exchange `{exchange}` has no binding with this id; list its bindings");
    Problem::new(Code::NotFound, detail)
}

/// Create a binding
///
/// The response is sent once every live broker routes by the binding. It requires the role `consume`
/// for the exchange and a destination queue, or `admin` for the exchange and `write` for the
/// destination. The body may also be a binding as `GET` returns it.
#[utoipa::path(post, path = EXCHANGE_BINDINGS, tag = "exchanges", operation_id = "bind",
    params(ExchangeParam, DryRunQuery, RetryHeader),
    request_body = BindingSettings,
    responses(
        (status = 201, body = BindingView, description = "The binding was created, or would be."),
        (status = 200, body = BindingView, description = "The binding existed."),
        (status = 404, description = "`not-found`, `queue-not-found` or `topic-not-found`"),
        (status = 409, description = "`conflict`: a broker runs an older release."),
        (status = 429, description = "`limit-reached`")))]
async fn create(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    Query(query): Query<DryRunQuery>,
    caller: Caller,
    body: Replacement,
) -> Result<(StatusCode, Json<BindingView>), Problem> {
    let settings: BindingSettings = body.settings(&[("source", name.as_str())], &["id"])?;
    let binding = settings.into_binding(&caller, name)?;
    let view = BindingView::of(&binding);
    let command = RoutingCommand::Bind(binding);
    let changed = if query.dry_run {
        try_command(&broker, &mut broker.node.current_catalog().await?, &command)?
    } else {
        broker.exchanges.change(command).await?
    };
    Ok((put_status(changed), Json(view)))
}

/// Get a binding
#[utoipa::path(get, path = BINDING, tag = "exchanges", operation_id = "show_binding",
    params(ExchangeParam, BindingParam),
    responses(
        (status = 200, body = BindingView, description = "The binding."),
        (status = 404, description = "`not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path((ExtendedName(name), id)): Path<(ExtendedName, String)>,
) -> Result<Json<BindingView>, Problem> {
    let binding = find(&broker.node.complete_directory()?.routing, &name, &id)?;
    Ok(Json(BindingView::of(&binding)))
}

/// Delete a binding
///
/// An exchange with `auto_delete` is deleted with its last binding.
#[utoipa::path(delete, path = BINDING, tag = "exchanges", operation_id = "unbind",
    params(ExchangeParam, BindingParam),
    responses(
        (status = 204, description = "The binding was deleted."),
        (status = 404, description = "`not-found`")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path((ExtendedName(name), id)): Path<(ExtendedName, String)>,
    caller: Caller,
) -> Result<StatusCode, Problem> {
    let binding = find(broker.node.current_catalog().await?.routing(), &name, &id)?;
    may_change(&caller, &binding)?;
    match broker.exchanges.unbind(binding).await? {
        Changed::Deleted => Ok(StatusCode::NO_CONTENT),
        _ => Err(no_binding(&name)),
    }
}

/// List the bindings of an exchange
///
/// Lists the bindings whose source is the exchange.
#[utoipa::path(get, path = EXCHANGE_BINDINGS, tag = "exchanges", operation_id = "list_bindings",
    params(ExchangeParam, PageQuery),
    responses(
        (status = 200, body = Paged<BindingList>, description = "The bindings."),
        (status = 404, description = "`not-found`")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<BindingList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    directory.routing.exchange(&name).ok_or_else(|| no_exchange(&name))?;
    page(directory.routing.bindings_from(&name), &query)
}

/// List the bindings of a queue
#[utoipa::path(get, path = QUEUE_BINDINGS, tag = "exchanges",
    operation_id = "list_queue_bindings", params(QueueParam, PageQuery),
    responses(
        (status = 200, body = Paged<BindingList>, description = "The bindings."),
        (status = 404, description = "`queue-not-found`")))]
async fn list_of_queue(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(queue)): Path<ExtendedName>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<BindingList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    directory.queue(&queue)?;
    page(directory.routing.bindings_to(&Destination::Queue(queue)), &query)
}

/// List the bindings of all exchanges
///
/// `prefix` applies to the names of the source exchanges.
#[utoipa::path(get, path = ALL_BINDINGS, tag = "exchanges", operation_id = "list_all_bindings",
    params(PrefixQuery, PageQuery),
    responses(
        (status = 200, body = Paged<BindingList>, description = "The bindings."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list_all(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<BindingList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    let bindings = directory.routing.bindings();
    page(bindings.filter(|binding| filter.selects(binding.source.as_str())), &query)
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(create, show, delete, list, list_of_queue, list_all),
    components(schemas(BindingList))
)]
pub(super) struct Api;
