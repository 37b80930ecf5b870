//! CloudEvents as requests bring them: one in headers, one as a document, or a batch of documents.

use std::collections::BTreeMap;

use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use chassis::extract::decode_json;
use chassis::problem::Problem;
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::is_json;
use super::settings::invalid;
use crate::event::{self, REQUIRED, VERSION};
use crate::message::NewMessage;

const PREFIX: &str = api::headers::CLOUD_EVENT_PREFIX;

/// How a request carries events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// One, its attributes in headers; or no event at all.
    Binary,
    /// One JSON document.
    Structured,
    /// A JSON list of documents.
    Batch,
}

/// By content type, as the HTTP binding has it.
pub(super) fn mode(content_type: &str) -> Result<Mode, Problem> {
    const EVENTS: &str = "application/cloudevents";
    let essence = content_type.split(';').next().unwrap_or_default().trim();
    if !essence.get(..EVENTS.len()).is_some_and(|text| text.eq_ignore_ascii_case(EVENTS)) {
        return Ok(Mode::Binary);
    }
    match &*essence.to_ascii_lowercase() {
        event::STRUCTURED => Ok(Mode::Structured),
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

/// Whether a message that came with its attributes in headers is an event: `ce-*` headers are those
/// of one if they say of which version, else the sender's own.
pub(super) fn binary(message: &mut NewMessage) -> Result<bool, Problem> {
    let own = message
        .attributes
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix(PREFIX)?.to_owned(), value.clone())));
    let own: BTreeMap<String, String> = own.collect();
    if !own.contains_key("specversion") {
        return Ok(false);
    }
    if own.contains_key("datacontenttype") {
        return Err(invalid(
            "the ce-datacontenttype header is not allowed; use Content-Type instead",
        ));
    }
    check(&own)?;
    message.key = key(message.key.take(), &own);
    Ok(true)
}

/// The key that the request names, else the event's own.
fn key(named: Option<String>, own: &BTreeMap<String, String>) -> Option<String> {
    named.or_else(|| own.get("partitionkey").cloned())
}

/// One event as a document.
pub(super) fn structured(document: &[u8], defaults: &NewMessage) -> Result<NewMessage, Problem> {
    read(decode_json(document)?, defaults)
}

/// A list of events; an error names its place in it.
pub(super) fn batch(
    document: &[u8],
    defaults: &NewMessage,
    max: usize,
) -> Result<Vec<NewMessage>, Problem> {
    let events: Vec<BTreeMap<String, Box<RawValue>>> = decode_json(document)?;
    if events.is_empty() {
        return Err(invalid("the batch is empty; send an array with at least one event"));
    }
    if max < events.len() {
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
    // A member that is null is one that is not there; `data` may be null.
    let data = fields.remove("data");
    let data_base64 = fields.remove("data_base64");
    let mut own: BTreeMap<String, String> = BTreeMap::new();
    for (name, value) in fields {
        if let Some(value) = text(&name, &value)? {
            own.insert(name, value);
        }
    }
    check(&own)?;
    let content_type = own.remove("datacontenttype");
    let (body, content_type) = payload(data, data_base64, content_type)?;
    let key = key(defaults.key.clone(), &own);
    let is_own = |name: &str| name.strip_prefix(PREFIX).is_some_and(|name| own.contains_key(name));
    let rest = defaults.attributes.iter().filter(|(name, _)| !is_own(name)).cloned();
    let mut attributes: Vec<_> = rest.collect();
    attributes.extend(own.into_iter().map(|(name, value)| (format!("{PREFIX}{name}"), value)));
    Ok(NewMessage { key, content_type, attributes, body })
}

/// An attribute's value as text: strings, numbers and booleans are all there are.
fn text(name: &str, value: &RawValue) -> Result<Option<String>, Problem> {
    match value.get().as_bytes().first() {
        Some(b'n') => Ok(None),
        Some(b'"') => serde_json::from_str(value.get()).map(Some).map_err(|_| {
            Problem::new(Code::InvalidJson, format!("attribute `{name}` is not valid Unicode"))
        }),
        Some(b'{' | b'[') => Err(invalid(format!(
            "attribute `{name}` must be a string, number or boolean; put arrays and objects in \
             `data`"
        ))),
        _ => Ok(Some(value.get().to_owned())),
    }
}

fn payload(
    data: Option<Box<RawValue>>,
    data_base64: Option<Box<RawValue>>,
    content_type: Option<String>,
) -> Result<(Bytes, String), Problem> {
    let json = || "application/json".to_owned();
    match (data, data_base64) {
        (Some(_), Some(_)) => Err(invalid("set at most one of `data` and `data_base64`")),
        (None, None) => Ok((Bytes::new(), content_type.unwrap_or_else(json))),
        (Some(data), None) => {
            let content_type = content_type.unwrap_or_else(json);
            // Text of another type is in a string; what is no string is JSON whatever is said.
            let text =
                (!is_json(&content_type)).then(|| serde_json::from_str::<String>(data.get()));
            let body = match text {
                Some(Ok(text)) => text,
                _ => String::from(Box::<str>::from(data)),
            };
            Ok((Bytes::from(body), content_type))
        }
        (None, Some(text)) => {
            let text = serde_json::from_str::<String>(text.get()).ok();
            let bytes = text.and_then(|text| BASE64.decode(text).ok());
            let wrong =
                || invalid("`data_base64` must be a string in standard base64 with padding");
            let bytes = bytes.ok_or_else(wrong)?;
            let content_type =
                content_type.unwrap_or_else(|| "application/octet-stream".to_owned());
            Ok((Bytes::from(bytes), content_type))
        }
    }
}

/// What makes attributes those of an event.
fn check(own: &BTreeMap<String, String>) -> Result<(), Problem> {
    for name in REQUIRED {
        if own.get(name).is_none_or(String::is_empty) {
            let all = "specversion, id, source and type";
            return Err(invalid(format!(
                "the CloudEvent has no `{name}` attribute; {all} are required"
            )));
        }
    }
    if own["specversion"] != VERSION {
        let found = &own["specversion"];
        return Err(invalid(format!("unsupported specversion `{found}`; use `{VERSION}`")));
    }
    if let Some(name) = own.keys().find(|name| !event::is_name(name)) {
        let detail =
            format!("invalid attribute name `{name}`: use only lowercase letters and digits");
        return Err(invalid(detail));
    }
    match own.get("time") {
        Some(time) if OffsetDateTime::parse(time, &Rfc3339).is_err() => Err(invalid(format!(
            "time `{time}` is not an RFC 3339 timestamp such as 2026-01-31T12:00:00Z"
        ))),
        _ => Ok(()),
    }
}
