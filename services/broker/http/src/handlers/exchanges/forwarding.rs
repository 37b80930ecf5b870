//! The `forward` field of a subscription.
//!
//! Released clients reject unknown fields in a subscription's `config`, and replace a subscription
//! with an edited `config`. A response therefore has `forward` at its top level, and a `PUT` without
//! the field keeps its value.

use api::auth::Role;
use api::broker::latest::SubscriptionView;
use broker_core::Broker;
use broker_core::error::AdminError;
use broker_core::exchanges::ExchangeError;
use broker_core::features::Feature;
use broker_core::handlers::resource::{Change, Command, is_subscription_gone};
use chassis::Caller;
use chassis::extract::{MergePatch, Replacement, decode_json};
use chassis::problem::Problem;
use chassis::resource::ETag;
use messaging::catalog::{Catalog, CatalogCommand};
use messaging::ids::Name;
use messaging::routing::{self, Forward, RoutingCommand};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;
use utoipa::openapi::{OpenApi, Ref, RefOr, Schema};

use super::super::settings::invalid;
use super::{no_exchange, parse_name, try_command};

pub(crate) const FORWARD: &str = "forward";

/// Publishes each message of a subscription to an exchange. A response has it beside `config`. A
/// `PUT` without it keeps it, and `null` removes it.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ForwardSettings {
    /// The exchange.
    #[schema(example = "events")]
    exchange: String,
    /// Routing key of all messages. Default: the key of each message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    routing_key: Option<String>,
}

impl ForwardSettings {
    pub(crate) fn of(forward: &Forward) -> Self {
        Self { exchange: forward.exchange.to_string(), routing_key: forward.routing_key.clone() }
    }

    /// Returns the stored value of a subscription.
    pub(crate) fn stored(catalog: &Catalog, topic: &Name, name: &Name) -> Option<Self> {
        let entry = catalog.topics().get(topic)?.subscriptions.get(name)?;
        catalog.routing().forward(entry.id).map(Self::of)
    }
}

/// The value of the field in a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ForwardRequest {
    /// `None` if the field is absent, and `Some(None)` if it is null.
    #[serde(default, deserialize_with = "present", skip_serializing_if = "Option::is_none")]
    forward: Option<Option<ForwardSettings>>,
}

fn present<'de, D: Deserializer<'de>>(
    field: D,
) -> Result<Option<Option<ForwardSettings>>, D::Error> {
    Option::deserialize(field).map(Some)
}

impl ForwardRequest {
    pub(crate) fn of_put(body: &Replacement) -> Result<Self, Problem> {
        body.settings(&[], &["config"])
    }

    /// Returns the field, and the other settings in the same form.
    pub(crate) fn split_json(json: &[u8]) -> Result<(Self, Vec<u8>), Problem> {
        let mut settings: Map<String, Value> = decode_json(json)?;
        if settings.remove(FORWARD).is_none() {
            return Ok((Self::default(), json.to_vec()));
        }
        Ok((decode_json(json)?, Value::Object(settings).to_string().into_bytes()))
    }

    /// Returns the patched field, and the patch of the other settings.
    pub(crate) fn split_patch(
        patch: &MergePatch,
        stored: Option<ForwardSettings>,
    ) -> Result<(Self, MergePatch), Problem> {
        let mut others = patch.document().clone();
        let Some(forward) = others.as_object_mut().and_then(|fields| fields.remove(FORWARD)) else {
            return Ok((Self::default(), others.into()));
        };
        let own_patch = MergePatch::new(Value::from_iter([(FORWARD, forward)]));
        let patched = own_patch.apply(&Self { forward: stored.map(Some) })?;
        Ok((Self { forward: Some(patched.forward.flatten()) }, others.into()))
    }

    /// Returns the catalog for [`validate`](Self::validate). Only a request that has the field needs
    /// a read barrier.
    pub(crate) async fn catalog(&self, broker: &Broker) -> Result<Catalog, AdminError> {
        match self.forward {
            Some(_) => broker.node.current_catalog().await,
            None => Ok(broker.node.local_catalog().await?),
        }
    }

    /// Checks the field before the subscription itself is changed. `has_push` is true if the
    /// subscription will have a webhook.
    pub(crate) fn validate(
        self,
        caller: &Caller,
        catalog: &Catalog,
        topic: &Name,
        name: &Name,
        has_push: bool,
    ) -> Result<ForwardChange, Problem> {
        let stored = ForwardSettings::stored(catalog, topic, name);
        let will_forward = self.forward.as_ref().map_or(stored.is_some(), Option::is_some);
        if will_forward && has_push {
            return Err(invalid(
                "a subscription cannot have both `push` and `forward`; set one of them to null",
            ));
        }
        let command = |forward| RoutingCommand::SetForward {
            topic: topic.clone(),
            subscription: name.clone(),
            forward,
        };
        let ForwardSettings { exchange, routing_key } = match self.forward {
            Some(Some(settings)) => settings,
            Some(None) if stored.is_some() => return Ok(ForwardChange::Stop(command(None))),
            _ => return Ok(ForwardChange::Keep),
        };
        let exchange = parse_name("forward.exchange", exchange)?;
        caller.may(Role::Write, exchange.as_str())?;
        if routing_key.as_ref().is_some_and(|key| key.len() > routing::MAX_ROUTING_KEY_BYTES) {
            let max = routing::MAX_ROUTING_KEY_BYTES;
            return Err(invalid(format!("forward.routing_key must be at most {max} bytes")));
        }
        catalog.routing().exchange(&exchange).ok_or_else(|| no_exchange(&exchange))?;
        Feature::Exchanges.check(catalog)?;
        Ok(ForwardChange::Start(command(Some(Forward::new(exchange, routing_key)))))
    }
}

/// A validated change of the field, which is a catalog entry of its own.
pub(crate) enum ForwardChange {
    Keep,
    /// Precedes the change of the subscription, which may add a webhook.
    Stop(RoutingCommand),
    /// Follows the change of the subscription, which may create it.
    Start(RoutingCommand),
}

impl ForwardChange {
    /// Applies the change together with that of the subscription.
    pub(crate) async fn around<T>(
        self,
        broker: &Broker,
        change_subscription: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        if let Self::Stop(command) = &self {
            broker.exchanges.change(command.clone()).await?;
        }
        let changed = change_subscription.await?;
        if let Self::Start(command) = self
            && let Err(problem) = broker.exchanges.change(command).await.map_err(after_change)
            && !is_subscription_gone(&problem)
        {
            return Err(problem);
        }
        Ok(changed)
    }

    /// Combines the change with that of the subscription.
    pub(crate) fn with(self, subscription: CatalogCommand) -> Change {
        Change::Commands(match self {
            Self::Keep => vec![subscription.into()],
            Self::Stop(command) => vec![Command::Routing(command), subscription.into()],
            Self::Start(command) => vec![subscription.into(), Command::Routing(command)],
        })
    }

    /// Applies the change to a private catalog that has the subscription.
    pub(crate) fn try_on(&self, broker: &Broker, catalog: &mut Catalog) -> Result<(), Problem> {
        match self {
            Self::Keep => Ok(()),
            Self::Stop(command) | Self::Start(command) => {
                try_command(broker, catalog, command).map(drop)
            }
        }
    }
}

/// The subscription is already changed, so an outage must not report that nothing was done.
fn after_change(error: ExchangeError) -> Problem {
    match error {
        ExchangeError::Admin(AdminError::Log(error)) => AdminError::Incomplete(error.into()).into(),
        error => error.into(),
    }
}

/// A subscription in a response.
#[derive(Debug, Serialize)]
pub(crate) struct SubscriptionResponse {
    #[serde(flatten)]
    pub(crate) view: SubscriptionView,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) forward: Option<ForwardSettings>,
}

impl SubscriptionResponse {
    pub(crate) fn new(broker: &Broker, view: SubscriptionView) -> Self {
        let directory = broker.node.directory();
        let topic = directory.topics.get(view.topic.as_str());
        let subscription = topic.and_then(|topic| topic.subscriptions.get(view.name.as_str()));
        let forward = subscription.and_then(|found| directory.routing.forward(found.entry.id));
        Self { view, forward: forward.map(ForwardSettings::of) }
    }

    pub(crate) fn tag(&self) -> ETag {
        ETag::of(&(&self.view.config, &self.forward))
    }
}

/// Adds the field to the released schemas of a subscription.
pub(super) fn describe(document: &mut OpenApi) {
    let schemas = &mut document.components.get_or_insert_default().schemas;
    for name in ["SubscriptionSpec", "SubscriptionView"] {
        if let Some(RefOr::T(Schema::Object(schema))) = schemas.get_mut(name) {
            let field = Ref::from_schema_name(ForwardSettings::name());
            schema.properties.insert(FORWARD.to_owned(), field.into());
        }
    }
}
