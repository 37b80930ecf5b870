//! Parses CloudEvents requests in the binary, structured and batch content modes.

use std::collections::BTreeMap;

use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::encoding::cloudevents::{self, DATA, DATA_BASE64, JSON_HINTS, REQUIRED};
use broker_core::encoding::message::NewMessage;
use bytes::Bytes;
use chassis::extract::decode_json;
use chassis::problem::Problem;
use serde_json::value::RawValue;

use super::settings::invalid;

const PREFIX: &str = api::headers::CLOUD_EVENT_PREFIX;

/// The content mode of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// One event with its attributes in headers, or a plain message.
    Binary,
    /// One JSON document.
    Structured,
    /// A JSON array of events.
    Batch,
}

/// Selects the mode by content type, as the HTTP binding specifies.
pub(super) fn mode(content_type: &str) -> Result<Mode, Problem> {
    if !cloudevents::is_format(content_type) {
        return Ok(Mode::Binary);
    }
    match &*cloudevents::essence(content_type).to_ascii_lowercase() {
        cloudevents::STRUCTURED => Ok(Mode::Structured),
        "application/cloudevents-batch+json" => Ok(Mode::Batch),
        other => {
            let detail = format!(
                "unsupported CloudEvents format `{other}`; use application/cloudevents+json or \
                 application/cloudevents-batch+json"
            );
            Err(invalid(detail))
        }
    }
}

/// Validates a binary-mode event. Returns false for a plain message: without `ce-specversion`,
/// `ce-*` headers are ordinary attributes.
pub(super) fn binary(message: &mut NewMessage) -> Result<bool, Problem> {
    let context = message
        .attributes
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value.clone())));
    let context: BTreeMap<String, String> = context.collect();
    if !context.contains_key("specversion") {
        return Ok(false);
    }
    if context.contains_key("datacontenttype") {
        return Err(invalid(
            "the ce-datacontenttype header is not allowed; use Content-Type instead",
        ));
    }
    check(&context)?;
    message.key = key(message.key.take(), &context);
    Ok(true)
}

/// Returns the key from the request header, or else the event's `partitionkey`.
fn key(header_key: Option<String>, context: &BTreeMap<String, String>) -> Option<String> {
    header_key.or_else(|| context.get("partitionkey").cloned())
}

/// Parses a structured-mode event.
pub(super) fn structured(document: &[u8], defaults: &NewMessage) -> Result<NewMessage, Problem> {
    read(decode_json(document)?, defaults)
}

/// Parses a batch of events. An error names the event's position.
pub(super) fn batch(
    document: &[u8],
    defaults: &NewMessage,
    max: usize,
) -> Result<Vec<NewMessage>, Problem> {
    let events: Vec<BTreeMap<String, Box<RawValue>>> = decode_json(document)?;
    if events.len() > max {
        let detail = format!("the batch exceeds the limit of {max} messages; split it");
        return Err(Problem::new(Code::TooLarge, detail).with("max_messages", max));
    }
    let read = (1_u64..).zip(events).map(|(number, fields)| {
        read(fields, defaults).map_err(|problem| at_event(&problem, number))
    });
    read.collect()
}

/// Adds the position of an event in its batch, starting at 1, to a problem.
pub(super) fn at_event(problem: &Problem, number: u64) -> Problem {
    let detail = format!("event {number}: {}; nothing was stored", problem.details().detail);
    Problem::new(problem.code(), detail).with("event", number)
}

fn read(
    mut fields: BTreeMap<String, Box<RawValue>>,
    defaults: &NewMessage,
) -> Result<NewMessage, Problem> {
    let payload = Payload::take(&mut fields)?;
    let mut context: BTreeMap<String, String> = BTreeMap::new();
    let mut hints = Vec::new();
    for (name, json) in fields {
        let Some(value) = text(&name, &json)? else { continue };
        if cloudevents::is_integer_or_boolean(json.get()) {
            hints.push(name.clone());
        }
        context.insert(name, value);
    }
    check(&context)?;
    let content_type = context.remove("datacontenttype");
    let content_type = content_type.unwrap_or_else(|| payload.default_type().to_owned());
    let member = payload.member(&content_type);
    let body = payload.into_body(&content_type)?;
    // A hint records the data member only if a delivery could not derive it from the message.
    if let Some(member) = member
        && (body.is_empty() || member != cloudevents::default_member(&content_type))
    {
        hints.push(member.to_owned());
    }
    let key = key(defaults.key.clone(), &context);
    let is_overridden = |name: &str| {
        name == JSON_HINTS
            || name.strip_prefix(PREFIX).is_some_and(|name| context.contains_key(name))
    };
    let rest = defaults.attributes.iter().filter(|(name, _)| !is_overridden(name)).cloned();
    let mut attributes: Vec<_> = rest.collect();
    attributes.extend(context.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value)));
    if !hints.is_empty() {
        attributes.push((JSON_HINTS.to_owned(), hints.join(",")));
    }
    Ok(NewMessage { key, content_type, attributes, body })
}

/// The canonical string of an attribute's value. `null` means that the attribute is not set.
fn text(name: &str, value: &RawValue) -> Result<Option<String>, Problem> {
    match value.get().as_bytes().first() {
        Some(b'n') => Ok(None),
        Some(b'"') => serde_json::from_str(value.get()).map(Some).map_err(|_| {
            Problem::new(Code::InvalidJson, format!("attribute `{name}` is not valid Unicode"))
        }),
        _ if cloudevents::CORE.contains(&name) => {
            Err(invalid(format!("attribute `{name}` must be a JSON string")))
        }
        Some(b'{' | b'[') => Err(invalid(format!(
            "attribute `{name}` must be a string, number or boolean; put arrays and objects in \
             `data`"
        ))),
        _ => Ok(Some(value.get().to_owned())),
    }
}

/// The data of a structured event.
enum Payload {
    Absent,
    Data(Box<RawValue>),
    Base64(Box<RawValue>),
}

impl Payload {
    /// Removes the data members from an event. Some serializers write the unused one as `null`.
    fn take(fields: &mut BTreeMap<String, Box<RawValue>>) -> Result<Self, Problem> {
        let base64 = fields.remove(DATA_BASE64).filter(|json| json.get() != "null");
        match (fields.remove(DATA), base64) {
            (Some(data), Some(_)) if data.get() != "null" => {
                Err(invalid("set at most one of `data` and `data_base64`"))
            }
            (_, Some(base64)) => Ok(Self::Base64(base64)),
            (Some(data), None) => Ok(Self::Data(data)),
            (None, None) => Ok(Self::Absent),
        }
    }

    /// The content type of an event without `datacontenttype`.
    const fn default_type(&self) -> &'static str {
        match self {
            Self::Absent | Self::Data(_) => "application/json",
            Self::Base64(_) => "application/octet-stream",
        }
    }

    /// The member that holds the data. `null` is data only if the content type is JSON.
    fn member(&self, content_type: &str) -> Option<&'static str> {
        match self {
            Self::Data(data)
                if data.get() != "null" || cloudevents::declares_json(content_type) =>
            {
                Some(DATA)
            }
            Self::Absent | Self::Data(_) => None,
            Self::Base64(_) => Some(DATA_BASE64),
        }
    }

    fn into_body(self, content_type: &str) -> Result<Bytes, Problem> {
        match self {
            Self::Absent => Ok(Bytes::new()),
            Self::Data(data) => {
                if !cloudevents::declares_json(content_type)
                    && let Ok(text) = serde_json::from_str::<Option<String>>(data.get())
                {
                    return Ok(Bytes::from(text.unwrap_or_default()));
                }
                // A value that is not a string is stored as JSON text, whatever the content type.
                Ok(Bytes::from(String::from(Box::<str>::from(data))))
            }
            Self::Base64(text) => {
                let text = serde_json::from_str::<String>(text.get()).ok();
                let bytes = text.and_then(|text| BASE64.decode(text).ok());
                bytes.map(Bytes::from).ok_or_else(|| {
                    invalid("`data_base64` must be a string in standard base64 with padding")
                })
            }
        }
    }
}

/// Validates the context attributes of an event.
fn check(context: &BTreeMap<String, String>) -> Result<(), Problem> {
    for name in REQUIRED {
        if context.get(name).is_none_or(String::is_empty) {
            let all = "specversion, id, source and type";
            return Err(invalid(format!(
                "the CloudEvent has no `{name}` attribute; {all} are required"
            )));
        }
    }
    for (name, value) in context {
        if let Err(error) = cloudevents::validate(name, value) {
            return Err(invalid(format!("invalid CloudEvents attribute `{name}`: {error}")));
        }
    }
    Ok(())
}
