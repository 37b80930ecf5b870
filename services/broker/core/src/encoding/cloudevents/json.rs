//! The JSON representation of an event's data and extensions (JSON event format 1.0.2, sections 2.2
//! and 3.1).
//!
//! A stored message has only bytes and string attributes. The content type determines whether the
//! bytes are JSON, text or binary. Where a structured event differs from that default, the internal
//! attribute [`JSON_HINTS`] records the difference, so that the event leaves as it arrived.

use messaging::frame::Envelope;

use super::essence;

/// Attribute with a comma-separated list of JSON members: `data` or `data_base64` if the event used
/// that member against the default, and the extensions that were integers or booleans. Responses and
/// webhook requests omit it.
pub const JSON_HINTS: &str = "quartet.cloudevents.json";
/// The member for JSON and text data.
pub const DATA: &str = "data";
/// The member for binary data.
pub const DATA_BASE64: &str = "data_base64";

/// Returns true if the content type is `*/json` or `*/*+json`.
pub fn declares_json(content_type: &str) -> bool {
    let subtype = essence(content_type).rsplit(['/', '+']).next();
    subtype.is_some_and(|subtype| subtype.eq_ignore_ascii_case("json"))
}

/// The member that holds data of this content type, unless a hint names the other one.
pub fn default_member(content_type: &str) -> &'static str {
    if declares_json(content_type) || declares_utf8_text(content_type) { DATA } else { DATA_BASE64 }
}

fn declares_utf8_text(content_type: &str) -> bool {
    const SUBTYPES: [&str; 6] =
        ["xml", "yaml", "javascript", "ndjson", "sql", "x-www-form-urlencoded"];
    let content_type = content_type.to_ascii_lowercase();
    let charset = content_type.split(';').find_map(|part| part.trim().strip_prefix("charset="));
    if let Some(charset) = charset
        && !matches!(charset.trim_matches('"'), "utf-8" | "utf8" | "us-ascii")
    {
        return false;
    }
    let essence = essence(&content_type);
    essence.starts_with("text/") || SUBTYPES.into_iter().any(|subtype| essence.ends_with(subtype))
}

/// Returns true if `text` is the canonical string of a CloudEvents integer or boolean.
pub fn is_integer_or_boolean(text: &str) -> bool {
    matches!(text, "true" | "false")
        || text.parse::<i32>().is_ok_and(|number| number.to_string() == text)
}

/// Returns true if the message's hints list `member`.
pub(super) fn has_hint(envelope: &Envelope, member: &str) -> bool {
    envelope.attribute(JSON_HINTS).is_some_and(|hints| hints.split(',').any(|hint| hint == member))
}

/// Returns true if the message's body is binary data, even if it happens to be valid UTF-8.
pub(super) fn is_binary(envelope: &Envelope) -> bool {
    has_hint(envelope, DATA_BASE64)
        || (default_member(&envelope.content_type) == DATA_BASE64 && !has_hint(envelope, DATA))
}

/// Returns true if the message is a CloudEvent with binary data.
pub(crate) fn is_binary_event(envelope: &Envelope) -> bool {
    envelope.attribute("ce-specversion").is_some() && is_binary(envelope)
}
