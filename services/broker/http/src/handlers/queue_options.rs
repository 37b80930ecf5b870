//! The JSON form of a queue's options, its declaration and its owner.

use broker_core::encoding::arguments;
use chassis::problem::Problem;
use messaging::ids::Name;
use messaging::queue::{
    DeadLetterExchange, Declaration, LengthLimit, LengthOverflow, QueueOptions,
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::settings::{MAX_SECONDS, invalid, milliseconds, seconds};

/// The lifetime of a queue, its length limit, its dead-letter exchange and the rules for its consumers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = QueueOptions, example = json!({"length_limit": {"messages": 1000}}))]
pub(super) struct OptionsSpec {
    /// If true, the queue is deleted with its messages when its last consumer leaves. A `receive`
    /// request does not count as a consumer. Default: false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    auto_delete: bool,
    /// The queue is deleted with its messages after this time without a consumer, a `receive` request or
    /// an AMQP declaration, in seconds. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_after_seconds: Option<f64>,
    /// If true, one consumer receives all messages, and the next takes over when it leaves. Default:
    /// false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    single_active_consumer: bool,
    /// Time that an AMQP consumer has to settle a message, in seconds, up to 10 years. Default:
    /// `amqp.consumer_timeout_seconds`.
    #[serde(skip_serializing_if = "Option::is_none")]
    consumer_timeout_seconds: Option<f64>,
    /// Limit on the messages that wait for a consumer. Default: none.
    #[serde(skip_serializing_if = "Option::is_none")]
    length_limit: Option<LengthLimitSpec>,
    /// The exchange that receives dead letters, instead of a dead-letter queue.
    #[serde(skip_serializing_if = "Option::is_none")]
    dead_letter_exchange: Option<DeadLetterExchangeSpec>,
    /// The name prefix of the dead-letter exchange and of the queues that the default exchange routes
    /// to, such as `v.` for the AMQP virtual host `v`. Default: none.
    #[serde(skip_serializing_if = "String::is_empty")]
    namespace: String,
    /// The highest priority that messages from exchanges use, up to 255. Priorities above 16 are scaled
    /// down to `max_priority`. Default: they are capped at `max_priority`.
    #[serde(skip_serializing_if = "Option::is_none")]
    priority_range: Option<u8>,
}

/// A limit on the ready messages of a queue. Unlike `capacity`, it does not count those in flight.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = LengthLimit)]
struct LengthLimitSpec {
    /// Maximum number of ready messages.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    /// Maximum total size of their bodies, in bytes.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<u64>,
    /// `drop-head` dead-letters or drops the messages that would be delivered next. `reject-publish`
    /// fails the send with 429 `queue-full`. `reject-publish-dlx` also dead-letters the message, unless
    /// it is part of a batch. Default: `drop-head`.
    overflow: Option<String>,
}

/// The exchange that receives the dead letters of a queue. A message that it routes nowhere is discarded.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = DeadLetterExchange)]
struct DeadLetterExchangeSpec {
    /// Name of the exchange, which need not exist yet. The empty name routes to the queue that the
    /// routing key names.
    exchange: String,
    /// Replaces the routing key of the message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    routing_key: Option<String>,
}

/// An AMQP declaration, from which the broker derives the settings of a queue.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = QueueDeclare)]
pub(super) struct DeclareSpec {
    /// The `durable` flag that AMQP clients must repeat. Every queue is stored. Default: true.
    durable: bool,
    /// The `auto_delete` flag. Default: false.
    auto_delete: bool,
    /// The arguments that AMQP clients must repeat, such as `x-message-ttl`.
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
    /// Arguments that replace or add to `arguments`, but that clients need not repeat, like those of a
    /// RabbitMQ policy.
    #[schema(value_type = Object)]
    overrides: Map<String, Value>,
    /// See `options.namespace`.
    pub(super) namespace: String,
}

/// The AMQP declaration that created a queue. Later declarations must be equivalent to it.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = QueueDeclaration)]
pub(super) struct DeclarationView {
    /// The `durable` flag.
    durable: bool,
    /// The `auto_delete` flag.
    auto_delete: bool,
    /// The arguments that have a meaning for the broker. It adds those that start with `x-quartet-`,
    /// which clients need not repeat.
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
}

/// The connection that has exclusive use of a queue.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = QueueOwner)]
pub(super) struct OwnerView {
    /// Name of the broker that holds the connection.
    pub(super) broker: String,
    /// Id of the connection.
    pub(super) session: String,
}

impl OptionsSpec {
    /// Returns `None` if every option has its default.
    pub(super) fn of(options: &QueueOptions) -> Option<Self> {
        let spec = Self {
            auto_delete: options.auto_delete,
            expires_after_seconds: options.expires_after_ms.map(seconds),
            single_active_consumer: options.single_active_consumer,
            consumer_timeout_seconds: options.consumer_timeout_ms.map(seconds),
            length_limit: options.length_limit.map(|limit| LengthLimitSpec {
                messages: limit.messages,
                bytes: limit.bytes,
                overflow: Some(limit.overflow.as_str().to_owned()),
            }),
            dead_letter_exchange: options.dead_letter_exchange.clone().map(|target| {
                DeadLetterExchangeSpec {
                    exchange: target.exchange,
                    routing_key: target.routing_key,
                }
            }),
            namespace: options.namespace.clone(),
            priority_range: options.priority_range,
        };
        (spec != Self::default()).then_some(spec)
    }

    /// Removes a length limit from which a `PATCH` has removed both maximums.
    pub(super) fn drop_empty_length_limit(&mut self) {
        self.length_limit.take_if(|limit| limit.messages.is_none() && limit.bytes.is_none());
    }

    /// Validates the options, and stores them in `options`, which keeps its declaration and owner.
    pub(super) fn write_to(self, options: &mut QueueOptions) -> Result<(), Problem> {
        let expiry = self.expires_after_seconds;
        let timeout = self.consumer_timeout_seconds;
        options.auto_delete = self.auto_delete;
        options.expires_after_ms =
            milliseconds("options.expires_after_seconds", expiry, 0.001..=MAX_SECONDS)?;
        options.single_active_consumer = self.single_active_consumer;
        options.consumer_timeout_ms =
            milliseconds("options.consumer_timeout_seconds", timeout, 0.001..=MAX_SECONDS)?;
        options.length_limit = self.length_limit.map(LengthLimitSpec::validate).transpose()?;
        options.dead_letter_exchange =
            self.dead_letter_exchange.map(DeadLetterExchangeSpec::validate).transpose()?;
        check_length("options.namespace", &self.namespace)?;
        options.namespace = self.namespace;
        options.priority_range = self.priority_range;
        Ok(())
    }
}

impl LengthLimitSpec {
    fn validate(self) -> Result<LengthLimit, Problem> {
        if self.messages.is_none() && self.bytes.is_none() {
            return Err(invalid("options.length_limit must have `messages` or `bytes`"));
        }
        let mut limit = LengthLimit::default();
        limit.messages = self.messages;
        limit.bytes = self.bytes;
        if let Some(overflow) = &self.overflow {
            limit.overflow = LengthOverflow::from_name(overflow).ok_or_else(|| {
                invalid(
                    "options.length_limit.overflow must be `drop-head`, `reject-publish` or \
                     `reject-publish-dlx`",
                )
            })?;
        }
        Ok(limit)
    }
}

impl DeadLetterExchangeSpec {
    fn validate(self) -> Result<DeadLetterExchange, Problem> {
        check_length("options.dead_letter_exchange.exchange", &self.exchange)?;
        let routing_key = self.routing_key.as_deref().unwrap_or_default();
        check_length("options.dead_letter_exchange.routing_key", routing_key)?;
        Ok(DeadLetterExchange::new(self.exchange, self.routing_key))
    }
}

impl Default for DeclareSpec {
    fn default() -> Self {
        Self {
            durable: true,
            auto_delete: false,
            arguments: Map::new(),
            overrides: Map::new(),
            namespace: String::new(),
        }
    }
}

impl DeclareSpec {
    /// The declaration that clients must repeat. It also stores the dead-letter strategy and the queue
    /// type, which are never compared.
    pub(super) fn declared(&self) -> Result<Declaration, Problem> {
        let mut arguments = self.arguments.clone();
        for name in ["x-dead-letter-strategy", "x-queue-type"] {
            if let Some(value) = self.overrides.get(name) {
                arguments.insert(name.to_owned(), value.clone());
            }
        }
        self.with_arguments(&arguments)
    }

    /// The declaration from which the settings follow.
    pub(super) fn effective(&self) -> Result<Declaration, Problem> {
        let mut merged = self.arguments.clone();
        merged.extend(self.overrides.clone());
        self.with_arguments(&merged)
    }

    pub(super) fn has_overrides(&self) -> bool {
        !self.overrides.is_empty()
    }

    fn with_arguments(&self, given: &Map<String, Value>) -> Result<Declaration, Problem> {
        check_length("declare.namespace", &self.namespace)?;
        Declaration::new(self.durable, self.auto_delete, &arguments::from_json(given))
            .map_err(|error| invalid(format!("declare: {error}")))
    }
}

impl From<&Declaration> for DeclarationView {
    fn from(declaration: &Declaration) -> Self {
        Self {
            durable: declaration.is_durable(),
            auto_delete: declaration.is_auto_delete(),
            arguments: arguments::to_json(declaration.arguments()),
        }
    }
}

fn check_length(field: &str, text: &str) -> Result<(), Problem> {
    if text.len() > Name::MAX_EXTENDED_BYTES {
        return Err(invalid(format!(
            "{field} must have at most {} bytes",
            Name::MAX_EXTENDED_BYTES
        )));
    }
    Ok(())
}
