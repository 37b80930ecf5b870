//! Stores the properties of an AMQP message as attributes.

use amqp::{Properties, ShortString};
use api::broker::{CORRELATION_ID, REPLY_TO};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use messaging::frame::Envelope;

use super::{BCC, headers};
use crate::encoding::kafka::text;

/// The properties that the other attributes cannot reproduce, in their wire format and base64. It can
/// be larger than HTTP servers allow for a header.
pub const EXACT_PROPERTIES: &str = "quartet.amqp";

pub(super) const EXCHANGE: &str = "amqp.exchange";
pub(super) const ROUTING_KEY: &str = "amqp.routing-key";
pub(super) const EXPIRATION: &str = "amqp.expiration";
/// Every message of an AMQP publisher has this attribute. It is empty if the property is absent.
pub(super) const DELIVERY_MODE: &str = "amqp.delivery-mode";
/// Present only if the publisher has explicitly set the [`DEFAULT_CONTENT_TYPE`].
const CONTENT_TYPE: &str = "amqp.content-type";
const PRIORITY: &str = "amqp.priority";
const TIMESTAMP: &str = "amqp.timestamp";

const DEFAULT_CONTENT_TYPE: &str = "application/octet-stream";
const PERSISTENT: u8 = 2;

/// A property that is a short string, and its attribute.
struct TextProperty {
    attribute: &'static str,
    get: fn(&Properties) -> &Option<ShortString>,
    get_mut: fn(&mut Properties) -> &mut Option<ShortString>,
}

macro_rules! text_property {
    ($field:ident, $attribute:expr) => {
        TextProperty {
            attribute: $attribute,
            get: |properties| &properties.$field,
            get_mut: |properties| &mut properties.$field,
        }
    };
}

/// The first two have the names that request-reply over REST uses.
const TEXT_PROPERTIES: [TextProperty; 9] = [
    text_property!(correlation_id, CORRELATION_ID),
    text_property!(reply_to, REPLY_TO),
    text_property!(content_encoding, "amqp.content-encoding"),
    text_property!(expiration, EXPIRATION),
    text_property!(message_id, "amqp.message-id"),
    text_property!(message_type, "amqp.type"),
    text_property!(user_id, "amqp.user-id"),
    text_property!(app_id, "amqp.app-id"),
    text_property!(cluster_id, "amqp.cluster-id"),
];

pub(super) fn find<'a>(attributes: &'a [(String, String)], name: &str) -> Option<&'a str> {
    attributes.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

pub(super) fn set(attributes: &mut Vec<(String, String)>, name: &str, value: String) {
    attributes.retain(|(other, _)| other != name);
    attributes.push((name.to_owned(), value));
}

pub(super) fn is_from_amqp(attributes: &[(String, String)]) -> bool {
    find(attributes, DELIVERY_MODE).is_some()
}

/// Returns the content type and the attributes for `properties`.
pub(super) fn encode(properties: &Properties) -> (String, Vec<(String, String)>) {
    let mut attributes = Vec::with_capacity(8);
    let mut exact = Properties::default();
    if let Some(table) = &properties.headers
        && !headers::to_attributes(table, &mut attributes)
    {
        exact.headers = Some(table.clone());
    }
    let mut add = |name: &str, value: String| attributes.push((name.to_owned(), value));
    add(DELIVERY_MODE, properties.delivery_mode.map(|mode| mode.to_string()).unwrap_or_default());
    if let Some(priority) = properties.priority {
        add(PRIORITY, priority.to_string());
    }
    if let Some(timestamp) = properties.timestamp {
        add(TIMESTAMP, timestamp.to_string());
    }
    for property in &TEXT_PROPERTIES {
        let Some(value) = (property.get)(properties) else { continue };
        match text(value.as_bytes()) {
            Some(text) => add(property.attribute, text.to_owned()),
            None => *(property.get_mut)(&mut exact) = Some(value.clone()),
        }
    }
    let mut content_type = DEFAULT_CONTENT_TYPE;
    if let Some(value) = &properties.content_type {
        match text(value.as_bytes()) {
            Some(DEFAULT_CONTENT_TYPE) => add(CONTENT_TYPE, DEFAULT_CONTENT_TYPE.to_owned()),
            Some("") | None => exact.content_type = Some(value.clone()),
            Some(text) => content_type = text,
        }
    }
    if exact != Properties::default() {
        set_exact_properties(&mut attributes, &exact);
    }
    (content_type.to_owned(), attributes)
}

/// Returns the properties of a message of any API.
pub(super) fn decode(envelope: &Envelope) -> Properties {
    let attributes = &envelope.attributes;
    let mut properties = visible_properties(attributes);
    if properties.headers.is_none() {
        properties.headers = headers::from_attributes(attributes);
    }
    properties.delivery_mode = Some(PERSISTENT);
    let mut has_content_type = envelope.content_type != DEFAULT_CONTENT_TYPE;
    for (name, value) in attributes {
        match name.as_str() {
            DELIVERY_MODE => properties.delivery_mode = value.parse().ok(),
            PRIORITY => properties.priority = value.parse().ok(),
            TIMESTAMP => properties.timestamp = value.parse().ok(),
            CONTENT_TYPE => has_content_type = true,
            name => {
                let found = TEXT_PROPERTIES.iter().find(|property| property.attribute == name);
                if let Some(property) = found {
                    *(property.get_mut)(&mut properties) = ShortString::new(value.clone());
                }
            }
        }
    }
    if has_content_type || !is_from_amqp(attributes) {
        properties.content_type = ShortString::new(envelope.content_type.clone());
    }
    properties
}

/// Returns no properties if the attribute [`EXACT_PROPERTIES`] is absent or malformed.
pub(super) fn exact_properties(attributes: &[(String, String)]) -> Properties {
    let encoded = find(attributes, EXACT_PROPERTIES).and_then(|text| BASE64.decode(text).ok());
    encoded.and_then(|encoded| Properties::decode(&encoded.into()).ok()).unwrap_or_default()
}

/// Returns the [`exact_properties`] without the header that consumers do not see.
pub(super) fn visible_properties(attributes: &[(String, String)]) -> Properties {
    let mut properties = exact_properties(attributes);
    if let Some(headers) = &mut properties.headers {
        headers.remove(BCC);
    }
    properties
}

pub(super) fn set_exact_properties(attributes: &mut Vec<(String, String)>, exact: &Properties) {
    let mut encoded = Vec::new();
    exact.encode(&mut encoded);
    set(attributes, EXACT_PROPERTIES, BASE64.encode(encoded));
}
