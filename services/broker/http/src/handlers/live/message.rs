//! Converts between live messages and their forms in HTTP.

use std::collections::BTreeMap;

use api::headers::{ATTRIBUTE_PREFIX, CLOUD_EVENT_PREFIX, IDEMPOTENCY_KEY, NDJSON};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::encoding::cloudevents::essence;
use broker_core::live::{OwnedMessage, headers};
use chassis::problem::Problem;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Serialize;
use utoipa::{IntoParams, ToSchema};

use crate::handlers::settings::invalid;

/// The request header that carries one header of a message. Unlike `x-attr-NAME`, it keeps the case
/// of the name.
const MESSAGE_HEADER: &str = "x-header";

/// The header by which subscribers and captures recognize a duplicate.
const MESSAGE_ID: &str = "Nats-Msg-Id";

/// The content types that HTTP clients send by default. They say nothing about the message.
const DEFAULT_CONTENT_TYPES: [&str; 2] =
    ["application/octet-stream", "application/x-www-form-urlencoded"];

/// The OpenAPI description of the request headers that become headers of the message.
#[derive(IntoParams)]
#[into_params(parameter_in = Header, rename_all = "kebab-case")]
#[expect(dead_code, reason = "utoipa reads only the declaration")]
pub(super) struct MessageHeaderParam {
    /// A header of the message, as `Name: value`. Repeat it for each header. `x-attr-NAME`, `ce-NAME`
    /// and `Content-Type` also become headers.
    #[param(nullable = false, example = "Order-Id: 7")]
    x_header: Option<String>,
    /// Becomes the header `Nats-Msg-Id`. A retry is delivered again, and subscribers can recognize
    /// it by this header.
    #[param(nullable = false)]
    idempotency_key: Option<String>,
}

/// Returns the header block of the message that a request publishes.
pub(super) fn header_block(request: &HeaderMap) -> Result<Vec<u8>, Problem> {
    let mut fields = Vec::new();
    for (name, value) in request {
        if name == MESSAGE_HEADER {
            let Some((name, value)) = text(name, value)?.split_once(':') else {
                return Err(invalid(format!("{MESSAGE_HEADER} must have the form `Name: value`")));
            };
            fields.push((name, value.trim_start_matches([' ', '\t'])));
        } else if let Some(attribute) = name.as_str().strip_prefix(ATTRIBUTE_PREFIX) {
            fields.push((attribute, text(name, value)?));
        } else if name.as_str().starts_with(CLOUD_EVENT_PREFIX) {
            fields.push((name.as_str(), text(name, value)?));
        }
    }
    if let Some(content_type) = content_type(request)?
        && !fields.iter().any(|(name, _)| name.eq_ignore_ascii_case(CONTENT_TYPE.as_str()))
    {
        fields.push(("Content-Type", content_type));
    }
    // The broker keeps no record of live messages, so only their receivers can detect a retry.
    if let Some(key) = request.get(IDEMPOTENCY_KEY) {
        fields.push((MESSAGE_ID, text(&HeaderName::from_static(IDEMPOTENCY_KEY), key)?));
    }
    let mut block = headers::Builder::new();
    for (name, value) in fields {
        block
            .push(name, value)
            .map_err(|error| invalid(format!("invalid message header `{name:.100}`: {error}")))?;
    }
    Ok(block.finish())
}

/// Returns the content type that the publisher has chosen, if any.
fn content_type(request: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(value) = request.get(CONTENT_TYPE) else { return Ok(None) };
    let content_type = text(&CONTENT_TYPE, value)?;
    let is = |media_type: &str| essence(content_type).eq_ignore_ascii_case(media_type);
    if is(NDJSON) {
        return Err(invalid(
            "live subjects do not support NDJSON batches; send each message as the body of its \
             own request",
        ));
    }
    Ok((!DEFAULT_CONTENT_TYPES.into_iter().any(is)).then_some(content_type))
}

fn text<'a>(name: &HeaderName, value: &'a HeaderValue) -> Result<&'a str, Problem> {
    str::from_utf8(value.as_bytes())
        .map_err(|_invalid| invalid(format!("the {name} header is not valid UTF-8")))
}

/// A live message. It has either `data` or `data_base64`.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LiveMessage {
    subject: String,
    /// The subject to which a subscriber publishes its reply.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reply: Option<String>,
    /// The values of each header. `traceparent` continues the trace of the publisher.
    headers: BTreeMap<String, Vec<String>>,
    /// The body if it is text. JSON is a string too, so that every byte is preserved.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    data: Option<String>,
    /// Any other body, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    data_base64: Option<String>,
}

impl From<OwnedMessage> for LiveMessage {
    fn from(message: OwnedMessage) -> Self {
        let mut fields = BTreeMap::<String, Vec<String>>::new();
        for (name, value) in headers::parse(&message.headers) {
            fields.entry(name.to_owned()).or_default().push(value.to_owned());
        }
        let data = as_text(&message.payload).map(str::to_owned);
        let data_base64 = data.is_none().then(|| BASE64.encode(&message.payload));
        Self { subject: message.subject, reply: message.reply, headers: fields, data, data_base64 }
    }
}

/// Returns a body as text, unless it is binary. A control character takes 6 bytes in JSON, so a
/// body that has one counts as binary.
fn as_text(body: &[u8]) -> Option<&str> {
    let is_binary = |byte: &u8| byte.is_ascii_control() && !byte.is_ascii_whitespace();
    if body.iter().any(is_binary) { None } else { str::from_utf8(body).ok() }
}
