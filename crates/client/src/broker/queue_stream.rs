//! The streaming receive, and the list of the consumers that are connected to a queue.

use api::broker::Delivery;
use serde::Deserialize;

use super::{Broker, BrokerRequests};
use crate::Error;
use crate::http::{Event, Events};
use crate::request::Request;

const QUEUE_STREAM: &str = "/v1/queues/{queue}/stream";
const QUEUE_CONSUMERS: &str = "/v1/queues/{queue}/consumers";

/// The options of a streaming receive.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct StreamOptions {
    /// The consumer's name in the list of the queue's consumers.
    pub name: Option<String>,
    /// The maximum number of unsettled messages. Default: 10.
    pub prefetch: Option<u32>,
    /// Makes this the only consumer of the queue.
    pub exclusive: bool,
    /// A consumer receives messages only while those with higher priorities are at their prefetch
    /// limits. Default: 0.
    pub priority: Option<i32>,
    /// The time to settle each message. Default: the queue's setting.
    pub ack_deadline_seconds: Option<f64>,
}

/// A consumer that is connected to a queue, over AMQP or with a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct QueueConsumer {
    pub id: String,
    /// The consumer tag, or [`StreamOptions::name`].
    pub name: String,
    /// `amqp` or `http`.
    pub protocol: String,
    /// The address of the client.
    pub client: String,
    /// The broker to which the client is connected.
    pub broker: String,
    /// The maximum number of unsettled messages. `None` is unlimited.
    pub prefetch: Option<u32>,
    pub priority: i32,
    pub exclusive: bool,
    /// False while the consumer waits to become the single active consumer.
    pub active: bool,
    /// True if a delivery counts as its acknowledgement.
    pub auto_ack: bool,
    /// The number of unsettled messages.
    pub in_flight: u64,
    /// The time at which the consumer subscribed (RFC 3339, UTC).
    pub created_at: String,
}

/// The consumers of a queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct QueueConsumerList {
    pub consumers: Vec<QueueConsumer>,
}

/// Connected consumers.
impl BrokerRequests {
    /// Receives the messages of a queue as server-sent events; see [`DeliveryStream`].
    pub fn stream_queue(&self, queue: &str, options: &StreamOptions) -> Request<Events> {
        self.0
            .get(QUEUE_STREAM, &[queue])
            .parameter("name", options.name.as_deref())
            .parameter("prefetch", options.prefetch)
            .flag("exclusive", options.exclusive)
            .parameter("priority", options.priority)
            .parameter("ack_deadline_seconds", options.ack_deadline_seconds)
    }

    /// Lists the consumers that are connected to a queue.
    pub fn queue_consumers(&self, queue: &str) -> Request<QueueConsumerList> {
        self.0.get(QUEUE_CONSUMERS, &[queue])
    }
}

impl Broker {
    /// Becomes a consumer of a queue. Settle each delivery, as with [`Broker::ack`], because the
    /// broker stops delivering at the prefetch limit.
    ///
    /// # Errors
    ///
    /// Returns `conflict` if the queue, another consumer or this consumer is exclusive.
    pub async fn stream_queue(
        &self,
        queue: &str,
        options: &StreamOptions,
    ) -> Result<DeliveryStream, Error> {
        self.requests().stream_queue(queue, options).open().await.map(DeliveryStream::new)
    }

    /// Lists the consumers that are connected to a queue.
    pub async fn queue_consumers(&self, queue: &str) -> Result<QueueConsumerList, Error> {
        self.requests().queue_consumers(queue).fetch().await
    }
}

/// The deliveries of a streaming receive. Dropping the stream releases its unsettled messages.
#[derive(Debug)]
pub struct DeliveryStream {
    events: Events,
    end_reason: Option<String>,
}

#[derive(Deserialize)]
struct EndEvent {
    reason: String,
}

impl DeliveryStream {
    /// Reads the events of [`BrokerRequests::stream_queue`].
    #[must_use]
    pub const fn new(events: Events) -> Self {
        Self { events, end_reason: None }
    }

    /// Waits for the next delivery, and reconnects if necessary. Returns `None` once the broker
    /// has [cancelled](Self::end_reason) the consumer.
    ///
    /// # Errors
    ///
    /// Fails if the stream cannot be reopened or an event is not valid.
    pub async fn next(&mut self) -> Result<Option<Delivery>, Error> {
        let invalid = |error| {
            Error::invalid_response("the queue's stream sent an invalid event").because(error)
        };
        while self.end_reason.is_none() {
            let Event { event, data, .. } = self.events.next().await?;
            match event.as_str() {
                "message" => return serde_json::from_str(&data).map(Some).map_err(invalid),
                "end" => {
                    let EndEvent { reason } = serde_json::from_str(&data).map_err(invalid)?;
                    self.end_reason = Some(reason);
                }
                _ => (),
            }
        }
        Ok(None)
    }

    /// Returns the reason for which the broker has cancelled the consumer, such as `queue-deleted`.
    #[must_use]
    pub fn end_reason(&self) -> Option<&str> {
        self.end_reason.as_deref()
    }
}
