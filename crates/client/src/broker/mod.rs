//! Client of the broker: topics, subscriptions, queues, exchanges and live subjects.
//!
//! A publish or send with an idempotency key is retried, and the broker deduplicates it. Without a
//! key, it is never retried once it may have arrived. Acks are always retried: an ack ID names one
//! delivery, so a second ack changes nothing and returns `unknown`.

mod captures;
mod consumer;
mod exchanges;
mod live;
mod producer;
mod queue_options;
mod queue_stream;
mod queues;
mod requests;
mod settle;
mod topics;

use std::collections::BTreeMap;

use api::headers;
use bytes::Bytes;
use serde::Serialize;

use crate::Error;
use crate::http::{Call, Client};
use crate::request::{Request, RequestFactory};

pub use captures::{Capture, CaptureList, CaptureSpec, CaptureTarget};
pub use consumer::{Consumer, Message};
pub use exchanges::{
    Binding, BindingList, BindingSpec, DestinationType, Exchange, ExchangeList, ExchangeSpec,
    ExchangeType, RoutingResponse,
};
pub use live::{
    LiveMessage, LivePayload, LivePublishResponse, LiveStream, LiveSubscription,
    LiveSubscriptionList,
};
pub use producer::{MessagePosition, Producer};
pub use queue_options::{
    DeadLetterExchange, LengthLimit, QueueDeclaration, QueueDetails, QueueOptions, QueueOwner,
};
pub use queue_stream::{DeliveryStream, QueueConsumer, QueueConsumerList, StreamOptions};
pub use queues::SendOptions;
pub use requests::BrokerRequests;
pub use settle::Source;
pub use topics::{MessageStream, Read};

/// Client of a broker, directly or through the gateway (`http://host:8080/broker`). Clones share
/// connections.
#[derive(Clone, Debug)]
pub struct Broker {
    http: Client,
}

impl Broker {
    #[must_use]
    pub const fn new(http: Client) -> Self {
        Self { http }
    }

    /// Builds prepared requests, which cover more operations and options than the methods of this
    /// type and give access to the unparsed response.
    #[must_use]
    pub fn requests(&self) -> BrokerRequests {
        BrokerRequests(RequestFactory(self.http.clone()))
    }
}

/// A message to publish or send: its body, and the metadata that is sent in headers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Payload {
    pub data: Bytes,
    /// Media type. Default: `application/octet-stream`.
    pub content_type: Option<String>,
    pub attributes: BTreeMap<String, String>,
    /// Makes the request safe to retry: see [`crate::idempotency_key`].
    pub idempotency_key: Option<String>,
}

impl Payload {
    /// Creates a payload without a content type.
    #[must_use]
    pub fn bytes(data: impl Into<Bytes>) -> Self {
        Self { data: data.into(), ..Self::default() }
    }

    /// Creates a JSON payload.
    ///
    /// # Errors
    ///
    /// Fails if the value cannot be serialized.
    pub fn json(value: &impl Serialize) -> Result<Self, Error> {
        let data = serde_json::to_vec(value).map_err(|error| {
            Error::invalid("cannot serialize the message as JSON").because(error)
        })?;
        Ok(Self::bytes(data).content_type("application/json"))
    }

    /// Sets the media type.
    #[must_use]
    pub fn content_type(mut self, content_type: impl Into<String>) -> Self {
        self.content_type = Some(content_type.into());
        self
    }

    /// Adds an attribute.
    #[must_use]
    pub fn attribute(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.attributes.insert(name.into(), value.into());
        self
    }

    /// Sets the idempotency key.
    #[must_use]
    pub fn idempotency_key(mut self, key: impl Into<String>) -> Self {
        self.idempotency_key = Some(key.into());
        self
    }

    fn add_to<T>(self, request: Request<T>) -> Request<T> {
        let content_type = self.content_type.as_deref().unwrap_or("application/octet-stream");
        let request = request.body(content_type, self.data).map(Call::storing_messages);
        let request = request.idempotency_key(self.idempotency_key.as_deref());
        self.attributes
            .iter()
            .fold(request, |request, (name, value)| attribute(request, name, value))
    }
}

fn attribute<T>(request: Request<T>, name: &str, value: &str) -> Request<T> {
    request.header(&format!("{}{name}", headers::ATTRIBUTE_PREFIX), Some(value))
}
