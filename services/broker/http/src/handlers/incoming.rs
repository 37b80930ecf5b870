//! Parses and validates incoming messages: a raw body with headers, or an NDJSON batch.

use api::broker::{PublishLine, ReplyRequest, SendLine};
use api::headers;
use api::problem::Code;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use broker_core::config::Limits;
use broker_core::encoding::cloudevents::{decode, essence};
use broker_core::encoding::inline_json::is_json;
use broker_core::encoding::message::{NewJob, NewMessage};
use bytes::Bytes;
use chassis::extract::{decode_json, strip_bom};
use chassis::find_header;
use chassis::problem::Problem;
use http::{HeaderMap, header};
use messaging::partition::{MAX_PRODUCER_NUMBER, Producer};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::value::RawValue;

use super::cloudevents::{self, Mode};
use super::settings::{MAX_AHEAD_MS, invalid};

/// Maximum length of a key, group, deduplication id, idempotency key or content type, in bytes.
const MAX_TEXT_BYTES: usize = 256;
/// Maximum number of attributes per message.
const MAX_ATTRIBUTES: usize = 64;
/// Maximum total size of a message's attribute names and values.
const MAX_ATTRIBUTE_BYTES: usize = 16 * 1024;

const JSON: &str = "application/json";
const BYTES: &str = "application/octet-stream";

/// Parses the messages of a publish. In a compacted topic, a message without a body is a tombstone.
pub(super) fn messages(
    request: &HeaderMap,
    body: Bytes,
    compacted: bool,
    limits: &Limits,
) -> Result<Vec<NewMessage>, Problem> {
    let defaults = defaults(request, headers::KEY)?;
    match cloudevents::mode(&defaults.content_type)? {
        Mode::Binary => (),
        Mode::Structured => {
            return Ok(vec![validate_message(cloudevents::structured(&body, &defaults)?, limits)?]);
        }
        Mode::Batch => {
            let events = cloudevents::batch(&body, &defaults, limits.max_batch_messages)?;
            let check = |(number, event)| {
                validate_message(event, limits)
                    .map_err(|problem| cloudevents::at_event(&problem, number))
            };
            return (1..).zip(events).map(check).collect();
        }
    }
    // The content type of an event in binary mode describes its data, so NDJSON is not a batch.
    if !is_ndjson(&defaults.content_type) || request.contains_key("ce-specversion") {
        let mut message = NewMessage { body, ..defaults };
        // An event may have no data.
        if !cloudevents::binary(&mut message)? && !compacted {
            check_body(&message.body)?;
        }
        return Ok(vec![validate_message(message, limits)?]);
    }
    lines(&body, limits, |line: PublishLine| {
        let is_tombstone = compacted && line.data.is_none() && line.data_base64.is_none();
        let data_base64 = if is_tombstone { Some(String::new()) } else { line.data_base64 };
        let (body, content_type) = payload(line.data, data_base64, line.content_type)?;
        let key = line.key.or_else(|| defaults.key.clone());
        let attributes = merged(&defaults.attributes, line.attributes);
        validate_message(NewMessage { key, content_type, attributes, body }, limits)
    })
}

/// Parses the messages of a send.
pub(super) fn jobs(
    request: &HeaderMap,
    body: Bytes,
    limits: &Limits,
) -> Result<Vec<NewJob>, Problem> {
    let defaults = NewJob {
        message: defaults(request, headers::GROUP)?,
        priority: number(request, headers::PRIORITY)?.unwrap_or(0),
        delay_ms: number(request, headers::DELAY_MS)?,
        ttl_ms: number(request, headers::TTL_MS)?,
        dedup_id: text(request, headers::DEDUP_ID)?,
        correlation_id: text(request, headers::CORRELATION_ID)?,
    };
    if !is_batch(request) {
        check_body(&body)?;
        let message = NewMessage { body, ..defaults.message };
        return Ok(vec![validate_job(NewJob { message, ..defaults }, limits)?]);
    }
    let mut is_dedup_id_used = false;
    lines(&body, limits, |line: SendLine| {
        let uses_dedup_id = line.dedup_id.is_none() && defaults.dedup_id.is_some();
        if uses_dedup_id && is_dedup_id_used {
            return Err(invalid(
                "the x-dedup-id header would drop this message as a duplicate of an earlier line; \
                 set `dedup_id` in each line, or deduplicate the whole batch with Idempotency-Key",
            ));
        }
        is_dedup_id_used |= uses_dedup_id;
        let (body, content_type) = payload(line.data, line.data_base64, line.content_type)?;
        let key = line.group.or_else(|| defaults.message.key.clone());
        let attributes = merged(&defaults.message.attributes, line.attributes);
        let job = NewJob {
            message: NewMessage { key, content_type, attributes, body },
            priority: line.priority.unwrap_or(defaults.priority),
            delay_ms: line.delay_ms.or(defaults.delay_ms),
            ttl_ms: line.ttl_ms.or(defaults.ttl_ms),
            dedup_id: line.dedup_id.or_else(|| defaults.dedup_id.clone()),
            correlation_id: line.correlation_id.or_else(|| defaults.correlation_id.clone()),
        };
        validate_job(job, limits)
    })
}

/// Parses the single message of a request-reply request.
pub(super) fn job(request: &HeaderMap, body: Bytes, limits: &Limits) -> Result<NewJob, Problem> {
    if is_batch(request) {
        return Err(invalid(
            "request-reply does not support NDJSON batches; send one message as the body, with its \
             own content type",
        ));
    }
    let job = jobs(request, body, limits)?.pop();
    job.ok_or_else(|| invalid("the request body is empty; send the message as the body"))
}

/// Parses the message of a reply.
pub(super) fn reply(reply: ReplyRequest, limits: &Limits) -> Result<NewMessage, Problem> {
    let ReplyRequest { data, data_base64, content_type, attributes, .. } = reply;
    let (body, content_type) = payload(data, data_base64, content_type)?;
    let attributes = attributes.into_iter().collect();
    validate_message(NewMessage { key: None, content_type, attributes, body }, limits)
}

pub(super) fn idempotency_key(request: &HeaderMap) -> Result<Option<String>, Problem> {
    text(request, headers::IDEMPOTENCY_KEY)
}

/// The idempotency key to store for a publish or send: scoped to the caller, if authenticated.
pub(super) fn scoped_idempotency_key(
    request: &HeaderMap,
    caller: &chassis::Caller,
) -> Result<Option<String>, Problem> {
    let key = idempotency_key(request)?;
    Ok(match caller.principal() {
        Some(principal) => key.map(|key| principal.scope(key.as_bytes())),
        None => key,
    })
}

/// Parses the headers of an idempotent producer, if present.
pub(super) fn producer(request: &HeaderMap) -> Result<Option<Producer>, Problem> {
    if !request.keys().any(|name| name.as_str().starts_with("x-producer-")) {
        return Ok(None);
    }
    let id = text(request, headers::PRODUCER_ID)?;
    let epoch: Option<u64> = number(request, headers::PRODUCER_EPOCH)?;
    let seq = number(request, headers::PRODUCER_SEQ)?;
    let (id, epoch, seq) = match (id, epoch, seq) {
        (None, None, None) => return Ok(None),
        (Some(id), Some(epoch), Some(seq)) if !id.is_empty() => (id, epoch, seq),
        _ => {
            let id = headers::PRODUCER_ID;
            let epoch = headers::PRODUCER_EPOCH;
            let seq = headers::PRODUCER_SEQ;
            return Err(invalid(format!("send all of {id}, {epoch} and {seq}, or none of them")));
        }
    };
    if epoch.max(seq) > MAX_PRODUCER_NUMBER {
        return Err(invalid(format!(
            "the producer epoch and sequence must be at most {MAX_PRODUCER_NUMBER}"
        )));
    }
    if find_header(request, headers::IDEMPOTENCY_KEY).is_some() {
        let key = headers::IDEMPOTENCY_KEY;
        let id = headers::PRODUCER_ID;
        return Err(invalid(format!(
            "{key} and {id} cannot be combined, because both deduplicate retries; send only one"
        )));
    }
    Ok(Some(Producer { id, epoch, seq }))
}

/// Parses the message headers, which are also the defaults for the lines of a batch.
fn defaults(request: &HeaderMap, key: &str) -> Result<NewMessage, Problem> {
    let content_type = text(request, header::CONTENT_TYPE.as_str())?;
    Ok(NewMessage {
        key: text(request, key)?,
        content_type: content_type.unwrap_or_else(|| BYTES.to_owned()),
        attributes: attributes(request)?,
        body: Bytes::new(),
    })
}

fn attributes(request: &HeaderMap) -> Result<Vec<(String, String)>, Problem> {
    let mut attributes: Vec<(String, String)> = Vec::new();
    for (name, value) in request {
        let stored = match name.as_str().strip_prefix(headers::ATTRIBUTE_PREFIX) {
            Some(name) => name,
            None if name.as_str().starts_with(headers::CLOUD_EVENT_PREFIX) => name.as_str(),
            None => continue,
        };
        let Ok(mut value) = std::str::from_utf8(value.as_bytes()).map(str::to_owned) else {
            return Err(invalid(format!("the {name} header is not valid UTF-8")));
        };
        if stored.starts_with(headers::CLOUD_EVENT_PREFIX) {
            value = decode(&value).ok_or_else(|| {
                invalid(format!("the {name} header is not valid percent-encoded UTF-8"))
            })?;
        }
        if attributes.iter().any(|(name, _)| name == stored) {
            return Err(invalid(format!("the {name} header occurs more than once")));
        }
        attributes.push((stored.to_owned(), value));
    }
    Ok(attributes)
}

/// Merges a line's attributes over the request's. Names are compared case-insensitively, because
/// header names arrive in lower case.
fn merged(
    defaults: &[(String, String)],
    own: std::collections::BTreeMap<String, String>,
) -> Vec<(String, String)> {
    let is_own = |name: &str| own.keys().any(|own| own.eq_ignore_ascii_case(name));
    let rest = defaults.iter().filter(|(name, _)| !is_own(name)).cloned();
    let mut merged: Vec<_> = rest.collect();
    merged.extend(own);
    merged
}

/// Returns the body and content type of one line.
fn payload(
    data: Option<Box<RawValue>>,
    data_base64: Option<String>,
    content_type: Option<String>,
) -> Result<(Bytes, String), Problem> {
    match (data, data_base64) {
        (Some(data), None) => {
            let content_type = content_type.unwrap_or_else(|| JSON.to_owned());
            if is_json(&content_type) {
                return Ok((Bytes::from(String::from(Box::<str>::from(data))), content_type));
            }
            let Ok(text) = serde_json::from_str::<String>(data.get()) else {
                let detail = "`data` must be a string when `content_type` is not JSON";
                return Err(invalid(detail));
            };
            Ok((Bytes::from(text), content_type))
        }
        (None, Some(text)) => match BASE64.decode(&text) {
            Ok(bytes) => Ok((Bytes::from(bytes), content_type.unwrap_or_else(|| BYTES.to_owned()))),
            Err(_) => Err(invalid("`data_base64` must be standard base64 with padding")),
        },
        _ => Err(invalid("set exactly one of `data` and `data_base64`")),
    }
}

/// Decodes an NDJSON batch and skips blank lines. An error names its line.
fn lines<L: DeserializeOwned, T>(
    body: &Bytes,
    limits: &Limits,
    mut convert: impl FnMut(L) -> Result<T, Problem>,
) -> Result<Vec<T>, Problem> {
    let mut messages = Vec::new();
    for (number, line) in (1..).zip(body.split(|byte| *byte == b'\n')) {
        // Concatenated files can have a byte order mark at the start of any line.
        let line = strip_bom(line);
        if line.trim_ascii().is_empty() {
            continue;
        }
        if messages.len() >= limits.max_batch_messages {
            let max = limits.max_batch_messages;
            let detail = format!("the batch exceeds the limit of {max} messages; split it");
            return Err(Problem::new(Code::TooLarge, detail).with("max_messages", max));
        }
        let message = decode_line(line)
            .and_then(&mut convert)
            .map_err(|problem| at_line(&problem, number))?;
        messages.push(message);
    }
    if messages.is_empty() {
        return Err(invalid("the batch is empty; send one JSON object per line"));
    }
    Ok(messages)
}

fn decode_line<L: DeserializeOwned>(line: &[u8]) -> Result<L, Problem> {
    // Serde would read the elements of an array as the fields of the line, in order.
    if line.trim_ascii_start().starts_with(b"[") {
        let detail = "expected a JSON object, but got an array; send one object per line";
        return Err(Problem::new(Code::InvalidJson, detail));
    }
    decode_json(line).map_err(|problem| {
        // The parser sees only this line, so its own line number is always 1.
        let mut detail = problem.details().detail.replace(" at line 1 column ", " at column ");
        if serde_json::from_slice::<IgnoredAny>(line).is_err() {
            detail.push_str("; each line must be one JSON object and end with LF or CRLF");
        }
        Problem::new(problem.code(), detail)
    })
}

fn at_line(problem: &Problem, number: u64) -> Problem {
    let detail = format!("line {number}: {}; nothing was stored", problem.details().detail);
    Problem::new(problem.code(), detail).with("line", number)
}

fn validate_message(message: NewMessage, limits: &Limits) -> Result<NewMessage, Problem> {
    let len = message.body.len() as u64;
    let max = limits.max_message_bytes;
    if len > max {
        let detail = format!(
            "the message is {len} bytes, but the limit is {max} (broker.max_message_bytes); split \
             it"
        );
        return Err(Problem::new(Code::TooLarge, detail).with("max_bytes", max));
    }
    check_length("the key or group", message.key.as_deref())?;
    check_length("the content type", Some(&message.content_type))?;
    let count = message.attributes.len();
    if count > MAX_ATTRIBUTES {
        return Err(invalid(format!(
            "the message has {count} attributes, but the limit is {MAX_ATTRIBUTES}"
        )));
    }
    let bytes: usize =
        message.attributes.iter().map(|(name, value)| name.len() + value.len()).sum();
    if bytes > MAX_ATTRIBUTE_BYTES {
        let detail =
            format!("the attributes total {bytes} bytes, but the limit is {MAX_ATTRIBUTE_BYTES}");
        return Err(invalid(detail));
    }
    if message.attributes.iter().any(|(name, _)| name.is_empty()) {
        return Err(invalid("an attribute name must not be empty"));
    }
    Ok(message)
}

fn validate_job(job: NewJob, limits: &Limits) -> Result<NewJob, Problem> {
    let message = validate_message(job.message, limits)?;
    check_length("the deduplication id", job.dedup_id.as_deref())?;
    check_length("the correlation id", job.correlation_id.as_deref())?;
    if job.correlation_id.as_deref() == Some("") {
        return Err(invalid("the correlation id is empty; set a value or omit it"));
    }
    if job.dedup_id.as_deref() == Some("") {
        return Err(invalid("the deduplication id is empty; set a value or omit it"));
    }
    for (name, ms) in [("delay_ms", job.delay_ms), ("ttl_ms", job.ttl_ms)] {
        if ms.is_some_and(|ms| ms > MAX_AHEAD_MS) {
            return Err(invalid(format!("{name} must be at most {MAX_AHEAD_MS} (365 days)")));
        }
    }
    if job.ttl_ms == Some(0) {
        return Err(invalid("ttl_ms must be at least 1"));
    }
    Ok(NewJob { message, ..job })
}

fn check_body(body: &Bytes) -> Result<(), Problem> {
    if body.is_empty() {
        return Err(invalid("the request body is empty; a message needs at least 1 byte"));
    }
    Ok(())
}

fn check_length(subject: impl std::fmt::Display, text: Option<&str>) -> Result<(), Problem> {
    match text.map(str::len) {
        Some(len) if len > MAX_TEXT_BYTES => {
            Err(invalid(format!("{subject} is {len} bytes, but the limit is {MAX_TEXT_BYTES}")))
        }
        _ => Ok(()),
    }
}

fn text(request: &HeaderMap, name: &str) -> Result<Option<String>, Problem> {
    let Some(value) = find_header(request, name) else { return Ok(None) };
    let Ok(text) = std::str::from_utf8(value.as_bytes()) else {
        return Err(invalid(format!("the {name} header is not valid UTF-8")));
    };
    if text.is_empty() {
        return Err(invalid(format!("the {name} header is empty; set a value or omit it")));
    }
    check_length(format_args!("the {name} header"), Some(text))?;
    Ok(Some(text.to_owned()))
}

fn number<N: std::str::FromStr>(request: &HeaderMap, name: &str) -> Result<Option<N>, Problem> {
    let Some(text) = text(request, name)? else { return Ok(None) };
    let number = text.trim().parse().map_err(|_| {
        invalid(format!(
            "the {name} header must be a non-negative integer within its range, not `{text}`"
        ))
    });
    number.map(Some)
}

fn is_batch(request: &HeaderMap) -> bool {
    let content_type = request.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    content_type.is_some_and(is_ndjson)
}

fn is_ndjson(content_type: &str) -> bool {
    essence(content_type).eq_ignore_ascii_case(headers::NDJSON)
}
