//! Exchanges, which route messages to queues, topics and other exchanges, and their bindings.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Broker, BrokerRequests, Payload, SendOptions};
use crate::Error;
use crate::request::{NoContent, Request};

const EXCHANGES: &str = "/v1/exchanges";
const EXCHANGE: &str = "/v1/exchanges/{exchange}";
const EXCHANGE_MESSAGES: &str = "/v1/exchanges/{exchange}/messages";
const EXCHANGE_BINDINGS: &str = "/v1/exchanges/{exchange}/bindings";
const BINDING: &str = "/v1/exchanges/{exchange}/bindings/{id}";
const QUEUE_BINDINGS: &str = "/v1/queues/{queue}/bindings";
const BINDINGS: &str = "/v1/bindings";

/// The rule by which an exchange matches a message with its bindings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ExchangeType {
    /// The routing key equals the binding's key.
    #[default]
    Direct,
    /// Every binding matches.
    Fanout,
    /// The routing key matches the binding's pattern, in which `*` is one word and `#` is any
    /// number of words.
    Topic,
    /// The message's attributes match the binding's arguments.
    Headers,
    /// The JMS selector in the binding's argument `rjms_erlang_selector` is true.
    #[serde(rename = "x-jms-topic")]
    JmsTopic,
    /// Matches like the type in the exchange's argument `x-delayed-type`, and delays a message by the
    /// milliseconds in its attribute `x-delay`.
    #[serde(rename = "x-delayed-message")]
    DelayedMessage,
}

impl fmt::Display for ExchangeType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The settings of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct ExchangeSpec {
    /// The matching rule. It cannot be changed.
    #[serde(rename = "type")]
    pub kind: ExchangeType,
    /// The flag that AMQP clients must repeat when they declare the exchange. Every exchange
    /// survives a restart.
    pub durable: bool,
    /// Deletes the exchange when its last binding is removed.
    pub auto_delete: bool,
    /// Accepts messages only from other exchanges.
    pub internal: bool,
    /// The exchange that receives the messages that match no binding.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub alternate_exchange: Option<String>,
    /// Further arguments of an AMQP declaration, such as `x-delayed-type`.
    #[serde(skip_serializing_if = "Map::is_empty")]
    pub arguments: Map<String, Value>,
}

impl ExchangeSpec {
    /// Creates the default settings for an exchange of this type.
    #[must_use]
    pub fn new(kind: ExchangeType) -> Self {
        Self {
            kind,
            durable: true,
            auto_delete: false,
            internal: false,
            alternate_exchange: None,
            arguments: Map::new(),
        }
    }
}

impl Default for ExchangeSpec {
    fn default() -> Self {
        Self::new(ExchangeType::default())
    }
}

/// An exchange with its settings.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Exchange {
    pub name: String,
    #[serde(flatten)]
    pub spec: ExchangeSpec,
    /// True for the `amq.*` exchanges, which always exist and cannot be changed.
    #[serde(default)]
    pub built_in: bool,
    /// The number of bindings whose source is this exchange.
    #[serde(default)]
    pub bindings: u64,
    /// Creation time (RFC 3339, UTC). A built-in exchange has none.
    pub created_at: Option<String>,
}

/// Exchanges, ordered by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct ExchangeList {
    pub exchanges: Vec<Exchange>,
}

/// The kind of resource to which a binding leads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DestinationType {
    Queue,
    Exchange,
    Topic,
}

impl fmt::Display for DestinationType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// The destination of a binding, and the messages that it selects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BindingSpec {
    pub destination_type: DestinationType,
    /// The name of the queue, exchange or topic.
    pub destination: String,
    /// The key for a direct exchange, or the pattern for a topic exchange.
    #[serde(default)]
    pub routing_key: String,
    /// For a headers exchange, the values to match and `x-match`. For an `x-jms-topic` exchange,
    /// the selector.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub arguments: Map<String, Value>,
}

impl BindingSpec {
    /// Creates a binding without arguments.
    #[must_use]
    pub fn new(destination_type: DestinationType, destination: &str, routing_key: &str) -> Self {
        Self {
            destination_type,
            destination: destination.to_owned(),
            routing_key: routing_key.to_owned(),
            arguments: Map::new(),
        }
    }
}

/// A binding of an exchange.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct Binding {
    /// The ID with which the binding is deleted.
    pub id: String,
    /// The name of the exchange.
    pub source: String,
    #[serde(flatten)]
    pub spec: BindingSpec,
}

/// A list of bindings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct BindingList {
    pub bindings: Vec<Binding>,
}

/// The result of a publish to an exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct RoutingResponse {
    /// The number of messages in the request.
    pub count: u64,
    /// The number of messages that matched no binding and were dropped.
    pub unroutable: u64,
    /// The queues that received at least one message.
    pub queues: Vec<String>,
    /// The topics that received at least one message.
    pub topics: Vec<String>,
}

/// Exchanges and bindings.
impl BrokerRequests {
    /// Lists the exchanges, or those whose names start with `prefix`.
    pub fn exchanges(&self, prefix: Option<&str>) -> Request<ExchangeList> {
        self.0.get(EXCHANGES, &[]).parameter("prefix", prefix)
    }

    /// Reads an exchange.
    pub fn exchange(&self, exchange: &str) -> Request<Exchange> {
        self.0.get(EXCHANGE, &[exchange])
    }

    /// Creates an exchange or replaces its settings.
    pub fn put_exchange(&self, exchange: &str, spec: &ExchangeSpec) -> Request<Exchange> {
        self.0.put(EXCHANGE, &[exchange]).json(spec)
    }

    /// Deletes an exchange and its bindings.
    pub fn delete_exchange(&self, exchange: &str) -> Request<NoContent> {
        self.0.delete(EXCHANGE, &[exchange])
    }

    /// Deletes an exchange unless it is the source of a binding.
    pub fn delete_unused_exchange(&self, exchange: &str) -> Request<NoContent> {
        self.delete_exchange(exchange).flag("if_unused", true)
    }

    /// Lists the bindings of all exchanges, or of those whose names start with `prefix`.
    pub fn bindings(&self, prefix: Option<&str>) -> Request<BindingList> {
        self.0.get(BINDINGS, &[]).parameter("prefix", prefix)
    }

    /// Lists the bindings whose source is an exchange.
    pub fn exchange_bindings(&self, exchange: &str) -> Request<BindingList> {
        self.0.get(EXCHANGE_BINDINGS, &[exchange])
    }

    /// Lists the bindings that lead to a queue.
    pub fn queue_bindings(&self, queue: &str) -> Request<BindingList> {
        self.0.get(QUEUE_BINDINGS, &[queue])
    }

    /// Adds a binding to an exchange. It changes nothing if the binding exists.
    pub fn bind(&self, exchange: &str, spec: &BindingSpec) -> Request<Binding> {
        self.0.post(EXCHANGE_BINDINGS, &[exchange]).json(spec)
    }

    /// Deletes the binding with this [ID](Binding::id).
    pub fn unbind(&self, exchange: &str, id: &str) -> Request<NoContent> {
        self.0.delete(BINDING, &[exchange, id])
    }

    /// Publishes one message to an exchange, or a batch if the payload is NDJSON.
    pub fn publish_to_exchange(
        &self,
        exchange: &str,
        routing_key: &str,
        payload: Payload,
        options: &SendOptions,
    ) -> Request<RoutingResponse> {
        let request = self.0.post(EXCHANGE_MESSAGES, &[exchange]);
        payload.add_to(options.add_to(request.parameter("routing_key", Some(routing_key))))
    }
}

impl Request<RoutingResponse> {
    /// Makes the publish fail, and store nothing, if a message matches no binding.
    pub fn mandatory(self, is_set: bool) -> Self {
        self.flag("mandatory", is_set)
    }

    /// Makes the broker report the destinations without storing the messages.
    pub fn dry_run(self, is_set: bool) -> Self {
        self.flag("dry_run", is_set)
    }
}

impl Broker {
    /// Lists the exchanges.
    pub async fn exchanges(&self) -> Result<ExchangeList, Error> {
        self.requests().exchanges(None).fetch().await
    }

    /// Returns the settings of an exchange.
    ///
    /// # Errors
    ///
    /// Returns `not-found` if the exchange does not exist.
    pub async fn exchange(&self, exchange: &str) -> Result<Exchange, Error> {
        self.requests().exchange(exchange).fetch().await
    }

    /// Creates an exchange or replaces its settings.
    ///
    /// # Errors
    ///
    /// Returns `conflict` if the exchange exists with another type.
    pub async fn put_exchange(
        &self,
        exchange: &str,
        spec: &ExchangeSpec,
    ) -> Result<Exchange, Error> {
        self.requests().put_exchange(exchange, spec).fetch().await
    }

    /// Deletes an exchange and its bindings.
    ///
    /// # Errors
    ///
    /// Returns `not-found` if the exchange does not exist.
    pub async fn delete_exchange(&self, exchange: &str) -> Result<(), Error> {
        self.requests().delete_exchange(exchange).send().await.map(drop)
    }

    /// Lists the bindings whose source is an exchange.
    pub async fn bindings(&self, exchange: &str) -> Result<BindingList, Error> {
        self.requests().exchange_bindings(exchange).fetch().await
    }

    /// Adds a binding to an exchange. When the call returns, the binding applies on every broker.
    pub async fn bind(&self, exchange: &str, spec: &BindingSpec) -> Result<Binding, Error> {
        self.requests().bind(exchange, spec).fetch().await
    }

    /// Deletes a binding.
    ///
    /// # Errors
    ///
    /// Returns `not-found` if the binding does not exist.
    pub async fn unbind(&self, binding: &Binding) -> Result<(), Error> {
        self.requests().unbind(&binding.source, &binding.id).send().await.map(drop)
    }

    /// Publishes one message to an exchange. The broker drops a message that matches no binding,
    /// and reports it in [`RoutingResponse::unroutable`].
    ///
    /// # Errors
    ///
    /// After an error, some destinations may have stored the message. A retry with the same
    /// [idempotency key](Payload::idempotency_key) stores no duplicate.
    pub async fn publish_to_exchange(
        &self,
        exchange: &str,
        routing_key: &str,
        payload: Payload,
        options: &SendOptions,
    ) -> Result<RoutingResponse, Error> {
        self.requests().publish_to_exchange(exchange, routing_key, payload, options).fetch().await
    }
}
