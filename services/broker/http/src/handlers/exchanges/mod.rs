//! `/v1/exchanges`: exchanges, their bindings, and publishing through them.

pub(super) mod bindings;
pub(super) mod forwarding;
mod messages;
pub(super) mod plan;

use std::sync::Arc;

use api::problem::Code;
use axum::Router;
use axum::extract::State;
use broker_core::Broker;
use broker_core::encoding::arguments;
use broker_core::exchanges::ExchangeError;
use broker_core::handlers::params::ExtendedName;
use broker_core::handlers::resource::{self, Command, Resource};
use chassis::Caller;
use chassis::extract::{Json, MergePatch, Path, Query, Replacement};
use chassis::paging::{PageQuery, Paged};
use chassis::problem::Problem;
use chassis::resource::{ETag, Representation, WriteOptions};
use chassis::routing::{MethodRouterExt as _, get, post, put as put_method};
use http::StatusCode;
use messaging::catalog::{Catalog, Changed};
use messaging::ids::Name;
use messaging::routing::{
    Deletion, Exchange, ExchangeSpec, RoutingCommand, RoutingError, RoutingTable, virtual_host,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::openapi::OpenApi;
use utoipa::{OpenApi as _, ToSchema};

use super::lists::PrefixQuery;
use super::settings::invalid;

pub(super) const EXCHANGES: &str = "/v1/exchanges";
pub(super) const EXCHANGE: &str = "/v1/exchanges/{name}";
pub(super) const EXCHANGE_MESSAGES: &str = "/v1/exchanges/{name}/messages";

/// The fields that `GET` adds to the settings.
const READ_ONLY: &[&str] = &["built_in", "bindings", "created_at"];
/// The argument with which AMQP clients set `alternate_exchange`.
const ALTERNATE_ARGUMENT: &str = "alternate-exchange";

pub(super) fn router() -> Router<Arc<Broker>> {
    Router::new()
        .route(EXCHANGES, get(list))
        .route(EXCHANGE, put_method(put).or_patch(patch).or_get(show).or_delete(delete))
        .route(EXCHANGE_MESSAGES, post(messages::publish))
        .merge(bindings::router())
}

/// Adds the routes, and the `forward` field of subscriptions, to the API description.
pub(super) fn describe(document: &mut OpenApi) {
    document.merge(Api::openapi());
    document.merge(bindings::Api::openapi());
    forwarding::describe(document);
}

#[derive(utoipa::IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
struct ExchangeParam {
    /// Exchange name: 1 to 255 bytes of UTF-8, percent-encoded.
    #[param(example = "events")]
    name: String,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DryRunQuery {
    /// Validates the request and reports its effect, but changes nothing.
    #[serde(default)]
    dry_run: bool,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct DeleteQuery {
    /// Fails with 409 if the exchange is the source of a binding.
    #[serde(default)]
    if_unused: bool,
}

/// The settings of an exchange.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ExchangeSettings {
    /// Matching rule: `direct`, `fanout`, `topic`, `headers`, `x-jms-topic` or `x-delayed-message`. It
    /// cannot be changed.
    #[serde(rename = "type")]
    #[schema(example = "topic")]
    kind: String,
    /// The flag that AMQP clients must declare. Every exchange survives a restart.
    durable: bool,
    /// Deletes the exchange when its last binding is removed.
    auto_delete: bool,
    /// Rejects publishes. Messages arrive through other exchanges, dead-lettering or forwarding.
    internal: bool,
    /// The exchange that receives the messages which match no binding.
    alternate_exchange: Option<String>,
    /// Further arguments. An `x-delayed-message` exchange needs `x-delayed-type`, which names its matching
    /// rule and cannot be changed. The others are stored and have no effect.
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
}

impl Default for ExchangeSettings {
    fn default() -> Self {
        Self {
            kind: "direct".to_owned(),
            durable: true,
            auto_delete: false,
            internal: false,
            alternate_exchange: None,
            arguments: Map::new(),
        }
    }
}

impl ExchangeSettings {
    pub(super) fn of(spec: &ExchangeSpec) -> Self {
        Self {
            kind: spec.kind.to_string(),
            durable: spec.durable,
            auto_delete: spec.auto_delete,
            internal: spec.internal,
            alternate_exchange: spec.alternate.as_ref().map(Name::to_string),
            arguments: arguments::to_json(&spec.arguments),
        }
    }

    /// Validates the settings, and checks that the caller may publish to the alternate exchange.
    pub(super) fn into_command(
        self,
        caller: &Caller,
        name: Name,
    ) -> Result<RoutingCommand, Problem> {
        if name.as_str().starts_with("amq.") && Exchange::built_in(name.as_str()).is_none() {
            return Err(invalid(format!("invalid name `{name}`: the prefix `amq.` is reserved")));
        }
        if self.arguments.contains_key(ALTERNATE_ARGUMENT) {
            return Err(invalid(format!(
                "the argument `{ALTERNATE_ARGUMENT}` has no effect; set `alternate_exchange` instead"
            )));
        }
        let mut spec = ExchangeSpec::new(self.kind.parse().map_err(invalid)?);
        spec.durable = self.durable;
        spec.auto_delete = self.auto_delete;
        spec.internal = self.internal;
        spec.arguments = arguments::from_json(&self.arguments);
        if let Some(alternate) = self.alternate_exchange {
            let alternate = parse_name("alternate_exchange", alternate)?;
            caller.may(api::auth::Role::Write, alternate.as_str())?;
            spec.alternate = Some(alternate);
        }
        Ok(RoutingCommand::Put { name, spec })
    }
}

/// An exchange.
#[derive(Debug, Serialize, ToSchema)]
struct ExchangeView {
    /// Exchange name.
    name: String,
    #[serde(flatten)]
    settings: ExchangeSettings,
    /// True for the `amq.*` exchanges, which cannot be changed or deleted.
    built_in: bool,
    /// The number of bindings whose source is this exchange.
    bindings: usize,
    /// Creation time (RFC 3339, UTC). Null for a built-in exchange.
    created_at: Option<String>,
}

/// A list of exchanges.
#[derive(Debug, Serialize, ToSchema)]
struct ExchangeList {
    /// The exchanges, ordered by name.
    exchanges: Vec<ExchangeView>,
}

fn view(broker: &Broker, table: &RoutingTable, name: &Name) -> Result<ExchangeView, Problem> {
    let exchange = table.exchange(name).ok_or_else(|| no_exchange(name))?;
    Ok(ExchangeView {
        name: name.to_string(),
        settings: ExchangeSettings::of(&exchange.spec),
        built_in: exchange.is_built_in(),
        bindings: table.binding_count_from(name),
        created_at: exchange.created_ms.map(|created_ms| broker.node.timestamp(created_ms)),
    })
}

struct ExchangeResource<'a>(&'a Name);

impl Resource for ExchangeResource<'_> {
    fn describe(&self, broker: &Broker, catalog: &Catalog) -> Result<Representation, Problem> {
        view(broker, catalog.routing(), self.0).map(represent)
    }
}

fn represent(view: ExchangeView) -> Representation {
    let tag = ETag::of(&view.settings);
    Representation::new(view, tag)
}

fn no_exchange(name: &Name) -> Problem {
    ExchangeError::from(RoutingError::NoExchange(name.clone())).into()
}

fn parse_name(field: &str, name: String) -> Result<Name, Problem> {
    Name::extended(name).map_err(|error| invalid(format!("invalid field `{field}`: {error}")))
}

/// Makes a `PUT` keep the virtual host that owns the exchange.
fn keep_virtual_host(command: &mut RoutingCommand, table: &RoutingTable) -> Result<(), Problem> {
    let RoutingCommand::Put { name, spec } = command else { return Ok(()) };
    let Some(stored) = table.exchange(name) else { return Ok(()) };
    virtual_host::inherit(&mut spec.arguments, &stored.spec.arguments, name)
        .map_err(|error| Problem::new(Code::Conflict, error))
}

/// Applies a command to a private copy of the catalog.
pub(super) fn try_command(
    broker: &Broker,
    catalog: &mut Catalog,
    command: &RoutingCommand,
) -> Result<Changed, Problem> {
    Command::Routing(command.clone()).try_on(broker, catalog)
}

/// Create or replace an exchange
///
/// An exchange routes each published message to the queues, topics and exchanges whose bindings
/// match. A request without a body only creates the exchange, and leaves an existing one as it is. With a
/// body, omitted fields take their defaults, and existing bindings stay. The response is sent once
/// every live broker has the change. The body may also be an edited response to `GET`.
#[utoipa::path(put, path = EXCHANGE, tag = "exchanges", params(ExchangeParam),
    request_body = ExchangeSettings,
    responses(
        (status = 201, body = ExchangeView, description = "The exchange was created, or would be."),
        (status = 200, body = ExchangeView,
            description = "The exchange existed and now has these settings."),
        (status = 409, description = "`conflict`: the exchange has another type, or a broker runs \
            an older release."),
        (status = 429, description = "`limit-reached`")))]
async fn put(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    caller: Caller,
    options: WriteOptions,
    body: Replacement,
) -> Result<Representation, Problem> {
    let settings: ExchangeSettings = body.settings(&[("name", name.as_str())], READ_ONLY)?;
    let mut command = settings.into_command(&caller, name.clone())?;
    if body.is_absent() {
        let edit = |_: &Catalog| Ok(Command::Routing(command.clone()).into());
        return resource::create(&broker, &options, &ExchangeResource(&name), &edit).await;
    }
    keep_virtual_host(&mut command, &broker.node.directory().routing)?;
    resource::put(&broker, &options, &ExchangeResource(&name), Command::Routing(command)).await
}

/// Update an exchange
///
/// Applies a JSON merge patch (RFC 7396) to the stored settings, atomically. Omitted fields keep their
/// values, and `null` has the effect of omitting the field from a `PUT`.
#[utoipa::path(patch, path = EXCHANGE, tag = "exchanges", params(ExchangeParam),
    request_body(content((ExchangeSettings = "application/merge-patch+json",
        example = json!({"alternate_exchange": "unrouted"})))),
    responses(
        (status = 200, body = ExchangeView, description = "The updated exchange."),
        (status = 404, description = "`not-found`"),
        (status = 409, description = "`conflict`: the patch changes the type, or a broker runs an \
            older release.")))]
async fn patch(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    caller: Caller,
    options: WriteOptions,
    patch: MergePatch,
) -> Result<Representation, Problem> {
    let edit = |catalog: &Catalog| {
        let exchange = catalog.routing().exchange(&name).ok_or_else(|| no_exchange(&name))?;
        let settings = patch.apply(&ExchangeSettings::of(&exchange.spec))?;
        let mut command = settings.into_command(&caller, name.clone())?;
        // JSON does not have the types of AMQP's arguments.
        if let RoutingCommand::Put { spec, .. } = &mut command
            && patch.document().get("arguments").is_none()
        {
            spec.arguments.clone_from(&exchange.spec.arguments);
        }
        Ok(Command::Routing(command).into())
    };
    resource::update(&broker, &options, &ExchangeResource(&name), &edit).await
}

/// Get an exchange
#[utoipa::path(get, path = EXCHANGE, tag = "exchanges", params(ExchangeParam),
    responses(
        (status = 200, body = ExchangeView, description = "The exchange."),
        (status = 404, description = "`not-found`")))]
async fn show(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
) -> Result<Representation, Problem> {
    view(&broker, &broker.node.complete_directory()?.routing, &name).map(represent)
}

/// List exchanges
#[utoipa::path(get, path = EXCHANGES, tag = "exchanges", params(PrefixQuery, PageQuery),
    responses(
        (status = 200, body = Paged<ExchangeList>, description = "The exchanges, ordered by name."),
        (status = 503,
            description = "`unavailable`: this broker has not caught up with the catalog yet.")))]
async fn list(
    State(broker): State<Arc<Broker>>,
    Query(filter): Query<PrefixQuery>,
    Query(query): Query<PageQuery>,
) -> Result<Json<Paged<ExchangeList>>, Problem> {
    let directory = broker.node.complete_directory()?;
    let mut names = directory.routing.exchange_names();
    names.retain(|name| filter.selects(name.as_str()));
    let cursor = query.page(&mut names, |name| name.as_str().to_owned())?;
    let views = names.iter().map(|name| view(&broker, &directory.routing, name));
    Ok(Json(Paged::new(ExchangeList { exchanges: views.collect::<Result<_, _>>()? }, cursor)))
}

/// Delete an exchange
///
/// Also removes the bindings from and to it. Queues and topics keep their messages.
#[utoipa::path(delete, path = EXCHANGE, tag = "exchanges", params(ExchangeParam, DeleteQuery),
    responses(
        (status = 204, description = "The exchange was deleted."),
        (status = 404, description = "`not-found`"),
        (status = 409, description = "`conflict`: `if_unused` is set, and the exchange has \
            bindings.")))]
async fn delete(
    State(broker): State<Arc<Broker>>,
    Path(ExtendedName(name)): Path<ExtendedName>,
    Query(query): Query<DeleteQuery>,
    options: WriteOptions,
) -> Result<StatusCode, Problem> {
    let deletion = if query.if_unused { Deletion::IfUnused } else { Deletion::Always };
    let command = Command::Routing(RoutingCommand::Delete { name: name.clone(), deletion });
    match resource::delete(&broker, &options, &ExchangeResource(&name), command).await? {
        Changed::Deleted => Ok(StatusCode::NO_CONTENT),
        _ => Err(no_exchange(&name)),
    }
}

#[derive(utoipa::OpenApi)]
#[openapi(
    paths(put, patch, show, list, delete, messages::publish),
    components(schemas(ExchangeList, forwarding::ForwardSettings))
)]
struct Api;
