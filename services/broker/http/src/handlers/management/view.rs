//! A queue with the field names of RabbitMQ.

use std::sync::Arc;

use broker_core::directory::QueueHandle;
use broker_core::encoding::arguments;
use broker_core::queues::QueueStats;
use messaging::queue::Declaration;
use serde::Serialize;
use serde_json::{Map, Value};
use utoipa::ToSchema;

use super::rates::MessageStats;

/// The prefix of the arguments that the broker adds to a declaration.
const OWN_ARGUMENT_PREFIX: &str = "x-quartet-";

/// A queue under its name in a virtual host.
#[derive(Clone, Copy)]
pub(super) struct ScopedQueue<'a> {
    pub(super) handle: &'a Arc<QueueHandle>,
    pub(super) virtual_host: &'a str,
    pub(super) name: &'a str,
}

/// A queue in RabbitMQ's management API. `columns` and `disable_stats` remove fields.
#[derive(Debug, Default, Serialize, ToSchema)]
#[serde(default)]
#[schema(as = RabbitMqQueue)]
pub(super) struct ManagementQueue {
    /// The name without the prefix of the virtual host.
    name: String,
    /// The virtual host.
    vhost: String,
    /// The `durable` flag of the declaration. It is true for a queue without one.
    durable: bool,
    /// The queue is deleted when its last consumer leaves.
    auto_delete: bool,
    /// The queue belongs to one connection.
    exclusive: bool,
    /// The arguments of the declaration that have a meaning for the broker.
    #[schema(value_type = Object)]
    arguments: Map<String, Value>,
    /// The declared `x-queue-type`, or `classic`.
    #[serde(rename = "type")]
    kind: String,
    /// Always `running`, because a request for an unavailable queue fails.
    #[schema(value_type = String)]
    state: &'static str,
    /// The sum of the ready and the unacknowledged messages. Delayed messages do not count.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    /// The messages that wait for a consumer.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages_ready: Option<u64>,
    /// The messages that consumers hold.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages_unacknowledged: Option<u64>,
    /// The size of all stored messages, with their properties.
    #[serde(skip_serializing_if = "Option::is_none")]
    message_bytes: Option<u64>,
    /// The number of AMQP consumers and streaming receives.
    #[serde(skip_serializing_if = "Option::is_none")]
    consumers: Option<u64>,
    /// Totals and rates.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message_stats: Option<MessageStats>,
}

impl ManagementQueue {
    /// Describes a queue without its statistics.
    pub(super) fn new(queue: &ScopedQueue<'_>) -> Self {
        let options = &queue.handle.options;
        let declaration = options.declaration.as_ref();
        let arguments = declaration.map(|declaration| arguments::to_json(declaration.arguments()));
        let mut arguments = arguments.unwrap_or_default();
        arguments.retain(|name, _| !name.starts_with(OWN_ARGUMENT_PREFIX));
        let kind = arguments.get("x-queue-type").and_then(Value::as_str).unwrap_or("classic");
        let kind = kind.to_owned();
        Self {
            name: queue.name.to_owned(),
            vhost: queue.virtual_host.to_owned(),
            durable: declaration.is_none_or(Declaration::is_durable),
            auto_delete: options.auto_delete,
            exclusive: options.owner.is_some(),
            arguments,
            kind,
            state: "running",
            ..Self::default()
        }
    }

    pub(super) fn set_lengths(&mut self, stats: &QueueStats) {
        let ready: u64 = stats.depths.iter().map(|depth| depth.ready).sum();
        let in_flight: u64 = stats.depths.iter().map(|depth| depth.in_flight).sum();
        self.messages = Some(ready + in_flight);
        self.messages_ready = Some(ready);
        self.messages_unacknowledged = Some(in_flight);
        self.message_bytes = Some(stats.bytes);
        self.consumers = Some(stats.consumers.unwrap_or(0));
    }
}
