//! Converts between AMQP messages and the broker's messages.
//!
//! The exchange, the routing key and the simple properties become attributes with the prefix `amqp.`,
//! and text headers become attributes of the same name, so consumers of every API can read them. The
//! attribute [`EXACT_PROPERTIES`] holds what those cannot reproduce, such as typed headers.
//!
//! **Invariant:** an AMQP consumer gets exactly the properties that an AMQP publisher sent, apart
//! from the header `BCC`, and from the sign of `x-delay` after a delay.
//! **Invariant:** clients of other APIs can set any attribute, so a malformed one is ignored.

mod attributes;
mod death;
mod delay;
mod group;
mod headers;
#[cfg(test)]
mod tests;
mod values;

use amqp::{FieldTable, Properties, Value};
use bytes::Bytes;
use messaging::frame::Envelope;
use messaging::routing::Arguments;

pub use self::attributes::EXACT_PROPERTIES;
use self::attributes::{EXCHANGE, ROUTING_KEY};
pub use self::death::{Death, dead_letter, is_cycle};
pub(crate) use self::delay::{mark_delayed, requested_delay};
pub(crate) use self::group::group_of;
pub use self::values::arguments;
use super::message::{NewJob, NewMessage};

/// The header with further routing keys.
const CC: &str = "CC";
/// The attribute of a message that keeps its header [`CC`], but is no longer routed by it.
const CC_REPLACED: &str = "amqp.cc-replaced";
/// The header with further routing keys that consumers do not see. It is stored in
/// [`EXACT_PROPERTIES`].
const BCC: &str = "BCC";
/// The longest `expiration`: 10 years, as in RabbitMQ.
const MAX_EXPIRATION_MS: u64 = 315_360_000_000;

/// A property that makes a publish invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidProperty {
    #[error("invalid expiration '{0}': it must be from 0 to {MAX_EXPIRATION_MS} milliseconds")]
    Expiration(String),
    #[error("invalid message: the {0} header must be an array of routing keys")]
    RoutingKeys(&'static str),
}

/// Returns the keys of the headers `CC` and `BCC`, and removes `BCC`.
pub fn take_extra_routing_keys(
    properties: &mut Properties,
) -> Result<Vec<String>, InvalidProperty> {
    let Some(headers) = &mut properties.headers else { return Ok(Vec::new()) };
    let mut keys = keys_in(headers, CC)?;
    keys.extend(keys_in(headers, BCC)?);
    headers.remove(BCC);
    Ok(keys)
}

/// Returns the routing keys in a header. As in RabbitMQ, elements other than strings are ignored.
fn keys_in(headers: &FieldTable, name: &'static str) -> Result<Vec<String>, InvalidProperty> {
    match headers.get(name) {
        None => Ok(Vec::new()),
        Some(Value::Array(keys)) => {
            Ok(keys.iter().filter_map(|key| key.as_str().map(str::to_owned)).collect())
        }
        Some(_) => Err(InvalidProperty::RoutingKeys(name)),
    }
}

/// Converts a published message. The priority is not clamped to that of any queue.
pub fn new_job(
    exchange: &str,
    routing_key: &str,
    properties: &Properties,
    body: Bytes,
) -> Result<NewJob, InvalidProperty> {
    let ttl_ms = properties.expiration.as_ref().map(|expiration| {
        let ttl_ms = expiration.as_str().and_then(|text| text.parse().ok());
        ttl_ms
            .filter(|ttl_ms| *ttl_ms <= MAX_EXPIRATION_MS)
            .ok_or_else(|| InvalidProperty::Expiration(expiration.to_string()))
    });
    let ttl_ms = ttl_ms.transpose()?;
    let (content_type, mut attributes) = attributes::encode(properties);
    attributes.push((EXCHANGE.to_owned(), exchange.to_owned()));
    attributes.push((ROUTING_KEY.to_owned(), routing_key.to_owned()));
    let mut message = NewMessage { key: None, content_type, attributes, body };
    group::set_group(&mut message, properties);
    // A REST client can fetch a reply by its correlation id. A request needs no entry in that index.
    let correlation_id = match properties.reply_to {
        Some(_) => None,
        None => attributes::find(&message.attributes, api::broker::CORRELATION_ID),
    };
    Ok(NewJob {
        correlation_id: correlation_id.filter(|id| !id.is_empty()).map(str::to_owned),
        priority: properties.priority.unwrap_or(0),
        ttl_ms,
        message,
        ..NewJob::default()
    })
}

/// The fields of a delivery besides its body.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metadata {
    pub exchange: String,
    pub routing_key: String,
    pub properties: Properties,
}

impl Metadata {
    /// Returns what an AMQP consumer gets for a message in `queue`, which has `priority` there.
    ///
    /// A message that was sent to the queue through another API appears as a persistent message from
    /// the default exchange.
    pub fn new(envelope: &Envelope, queue: &str, priority: u8) -> Self {
        let mut properties = attributes::decode(envelope);
        if !attributes::is_from_amqp(&envelope.attributes) {
            let priority = Some(envelope.priority(priority)).filter(|priority| *priority > 0);
            properties.priority = properties.priority.or(priority);
        }
        Self {
            exchange: envelope.attribute(EXCHANGE).unwrap_or_default().to_owned(),
            routing_key: envelope.attribute(ROUTING_KEY).unwrap_or(queue).to_owned(),
            properties,
        }
    }

    /// Sets the header `x-delivery-count` to the number of earlier deliveries, if there were any.
    pub fn set_delivery_count(&mut self, count: u32) {
        if count > 0 {
            let headers = self.properties.headers.get_or_insert_default();
            headers.insert("x-delivery-count", i64::from(count));
        }
    }
}

/// Records the exchange and the routing key with which a message of any API is published.
pub fn set_route(attributes: &mut Vec<(String, String)>, exchange: &str, routing_key: &str) {
    attributes::set(attributes, EXCHANGE, exchange.to_owned());
    attributes::set(attributes, ROUTING_KEY, routing_key.to_owned());
}

/// Returns the routing key of a stored message and its `CC` and `BCC` keys, or nothing if it has
/// never passed an exchange.
pub fn routing_keys(envelope: &Envelope) -> Vec<String> {
    let Some(key) = envelope.attribute(ROUTING_KEY) else { return Vec::new() };
    let headers = attributes::exact_properties(&envelope.attributes).headers.unwrap_or_default();
    let mut keys = with_copy_keys(key, envelope, &headers);
    keys.extend(keys_in(&headers, BCC).unwrap_or_default());
    keys
}

/// Returns `key` and the keys of the header `CC`, unless a dead-letter routing key has replaced them.
fn with_copy_keys(key: &str, envelope: &Envelope, headers: &FieldTable) -> Vec<String> {
    let mut keys = vec![key.to_owned()];
    if envelope.attribute(CC_REPLACED).is_none() {
        keys.extend(keys_in(headers, CC).unwrap_or_default());
    }
    keys
}

/// Returns the typed headers of a message of any API, for a headers exchange.
pub fn headers(envelope: &Envelope) -> Arguments {
    attribute_headers(&envelope.attributes)
}

/// Like [`headers`], for a message that is not stored yet.
pub fn attribute_headers(attributes: &[(String, String)]) -> Arguments {
    let exact = attributes::visible_properties(attributes).headers;
    arguments(&exact.or_else(|| headers::from_attributes(attributes)).unwrap_or_default())
}
