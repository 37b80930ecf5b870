//! The options of a queue: its lifetime, its length limit and its dead-letter exchange.

use api::broker::latest::QueueView;
use api::broker::{QUEUE, QueueSpec};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Broker, BrokerRequests};
use crate::Error;
use crate::request::Request;

/// The settings of a queue that [`QueueSpec`] does not have.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueOptions {
    /// Deletes the queue when its last consumer disconnects.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub auto_delete: bool,
    /// Deletes the queue when it has been unused for this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_after_seconds: Option<f64>,
    /// Delivers to one connected consumer at a time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub single_active_consumer: bool,
    /// The time that an AMQP consumer has to settle a message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub consumer_timeout_seconds: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub length_limit: Option<LengthLimit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dead_letter_exchange: Option<DeadLetterExchange>,
    /// The name prefix of the queue's virtual host, such as `shop.`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    /// The highest priority that AMQP publishers use.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority_range: Option<u8>,
}

/// A limit on the messages that are ready for delivery.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct LengthLimit {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub messages: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// `drop-head` (the default), `reject-publish` or `reject-publish-dlx`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub overflow: Option<String>,
}

/// The exchange to which a queue publishes its dead letters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeadLetterExchange {
    /// The name within the queue's namespace. The empty name is the default exchange.
    pub exchange: String,
    /// Replaces the routing key of each dead letter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub routing_key: Option<String>,
}

/// The flags and arguments with which an AMQP client has declared a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueDeclaration {
    pub durable: bool,
    pub auto_delete: bool,
    pub arguments: Map<String, Value>,
}

/// The connection that owns an exclusive queue.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct QueueOwner {
    /// The broker to which the client is connected.
    pub broker: String,
    pub session: String,
}

/// A queue with all of its settings and statistics.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[non_exhaustive]
pub struct QueueDetails {
    #[serde(flatten)]
    pub queue: QueueView,
    /// See [`api::broker::QueueResponse::pinned_bytes`].
    pub pinned_bytes: Option<u64>,
    #[serde(default)]
    pub options: QueueOptions,
    pub declaration: Option<QueueDeclaration>,
    pub owner: Option<QueueOwner>,
    /// The number of AMQP consumers and open streams.
    #[serde(default)]
    pub consumers: u64,
}

#[derive(Serialize)]
struct QueuePutRequest<'a> {
    #[serde(flatten)]
    spec: &'a QueueSpec,
    options: &'a QueueOptions,
}

/// Queues with options.
impl BrokerRequests {
    /// Reads a queue with its options.
    pub fn queue_details(&self, queue: &str) -> Request<QueueDetails> {
        self.0.get(QUEUE, &[queue])
    }

    /// Creates a queue, or replaces its settings and its options.
    pub fn put_queue_with_options(
        &self,
        queue: &str,
        spec: &QueueSpec,
        options: &QueueOptions,
    ) -> Request<QueueDetails> {
        self.0.put(QUEUE, &[queue]).json(&QueuePutRequest { spec, options })
    }
}

impl Broker {
    /// Like [`Broker::queue`], with the options and the number of consumers.
    pub async fn queue_details(&self, queue: &str) -> Result<QueueDetails, Error> {
        self.requests().queue_details(queue).fetch().await
    }

    /// Creates a queue, or replaces its settings and its options. Unlike with
    /// [`Broker::put_queue`], the name may be any text of up to 255 bytes.
    pub async fn put_queue_with_options(
        &self,
        queue: &str,
        spec: &QueueSpec,
        options: &QueueOptions,
    ) -> Result<QueueDetails, Error> {
        self.requests().put_queue_with_options(queue, spec, options).fetch().await
    }
}
