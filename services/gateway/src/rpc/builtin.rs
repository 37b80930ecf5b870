//! The built-in RPC methods: `echo`, key-value access, and sending to queues and topics.

use std::collections::BTreeMap;

use api::headers::{NDJSON, SESSION};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chassis::extract::decode_json;
use http::header::{CONTENT_TYPE, ETAG};
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use super::request::{JSON, MethodRequest};
use super::template::encode;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Builtin {
    Echo,
    KvGet,
    KvPut,
    QueueSend,
    TopicPublish,
}

impl Builtin {
    pub(crate) const ALL: [Self; 5] =
        [Self::Echo, Self::KvGet, Self::KvPut, Self::QueueSend, Self::TopicPublish];

    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Echo => "echo",
            Self::KvGet => "kv.get",
            Self::KvPut => "kv.put",
            Self::QueueSend => "queue.send",
            Self::TopicPublish => "topic.publish",
        }
    }

    pub(crate) const fn summary(self) -> &'static str {
        match self {
            Self::Echo => "Returns `data` unchanged",
            Self::KvGet => {
                "Reads a key from the replica service: {key, consistency?, max_lag_ms?, session?}"
            }
            Self::KvPut => {
                "Writes a key to the replica service: {key, value | value_base64, content_type?, ack?, \
                 ttl_seconds?, if_match?, if_none_match?}"
            }
            Self::QueueSend => {
                "Sends a message to a queue: {queue, data | data_base64, priority?, delay_ms?, ttl_ms?, \
                 dedup_id?, group?, attributes?}"
            }
            Self::TopicPublish => {
                "Publishes a message to a topic: {topic, data | data_base64, key?, attributes?}"
            }
        }
    }

    /// The input fields, as listed at the end of the summary.
    fn fields(self) -> &'static str {
        self.summary().split_once(": ").map_or("any JSON value", |(_, fields)| fields)
    }

    pub(crate) fn find(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|builtin| builtin.name() == name)
    }

    /// Returns the service that executes the method, or `None` if the gateway does.
    pub(crate) const fn service(self) -> Option<&'static str> {
        match self {
            Self::Echo => None,
            Self::KvGet | Self::KvPut => Some("replica"),
            Self::QueueSend | Self::TopicPublish => Some("broker"),
        }
    }
}

/// The reason why `data` is invalid for a built-in method.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DataError {
    #[error("`data` is missing; {} expects {}", .0.name(), .0.fields())]
    Missing(Builtin),
    #[error("invalid data: {cause}; {} expects {}", .method.name(), .method.fields())]
    Invalid { method: Builtin, cause: String },
    #[error("data.{0} must not be empty")]
    NoName(&'static str),
    #[error("data needs exactly one of `value` and `value_base64`")]
    OneValue,
    #[error("data.{0} must contain only printable ASCII characters")]
    NotAHeader(&'static str),
    #[error("data.value_base64 is not valid base64 (standard alphabet, padded)")]
    NotBase64,
}

/// A request with the headers that it needs besides `Content-Type`.
pub(crate) struct BuiltinRequest {
    pub built: MethodRequest,
    pub headers: HeaderMap,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GetInput {
    key: String,
    consistency: Option<String>,
    max_lag_ms: Option<u64>,
    session: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PutInput {
    key: String,
    value: Option<Box<RawValue>>,
    value_base64: Option<String>,
    content_type: Option<String>,
    ack: Option<String>,
    ttl_seconds: Option<u64>,
    if_match: Option<String>,
    if_none_match: Option<String>,
}

pub(crate) fn build(method: Builtin, data: Option<&RawValue>) -> Result<BuiltinRequest, DataError> {
    let data = data.ok_or(DataError::Missing(method))?;
    match method {
        Builtin::Echo => unreachable!("echo sends no upstream request"),
        Builtin::KvGet => get(read(method, data)?),
        Builtin::KvPut => put(read(method, data)?),
        Builtin::QueueSend => message(method, data, "queue", "/v1/queues/"),
        Builtin::TopicPublish => message(method, data, "topic", "/v1/topics/"),
    }
}

fn read<T: DeserializeOwned>(method: Builtin, data: &RawValue) -> Result<T, DataError> {
    if !data.get().starts_with('{') {
        return Err(invalid_data(method, "not an object"));
    }
    decode_json(data.get().as_bytes()).map_err(|problem| {
        // Positions are relative to `data`, not to the request body.
        let detail = &problem.details().detail;
        let detail = detail.rsplit_once(" at line ").map_or(&**detail, |(cause, _)| cause);
        invalid_data(method, detail.trim_start_matches("invalid JSON document: "))
    })
}

fn invalid_data(method: Builtin, cause: &str) -> DataError {
    DataError::Invalid { method, cause: cause.chars().take(200).collect() }
}

/// Returns the path of a named resource. An empty name is rejected, because it would address the
/// collection.
fn path_of(prefix: &str, field: &'static str, name: &str) -> Result<String, DataError> {
    if name.is_empty() {
        Err(DataError::NoName(field))
    } else {
        Ok(format!("{prefix}{}", encode(name)))
    }
}

fn get(get: GetInput) -> Result<BuiltinRequest, DataError> {
    let mut query = Query::new(path_of("/v1/kv/", "key", &get.key)?);
    query.add("consistency", get.consistency);
    query.add("max_lag_ms", get.max_lag_ms);
    let mut headers = HeaderMap::new();
    if let Some(session) = get.session {
        headers.insert(HeaderName::from_static(SESSION), header("session", &session)?);
    }
    let built = MethodRequest {
        method: Method::GET,
        uri: query.finish(Builtin::KvGet)?,
        content_type: None,
        body: Bytes::new(),
    };
    Ok(BuiltinRequest { built, headers })
}

fn put(put: PutInput) -> Result<BuiltinRequest, DataError> {
    let mut query = Query::new(path_of("/v1/kv/", "key", &put.key)?);
    query.add("ack", put.ack);
    query.add("ttl_seconds", put.ttl_seconds);
    let (body, default_type) = match (put.value, put.value_base64) {
        (Some(value), None) => payload(&value),
        (None, Some(text)) => {
            let bytes = STANDARD.decode(text).map_err(|_| DataError::NotBase64)?;
            (Bytes::from(bytes), HeaderValue::from_static("application/octet-stream"))
        }
        (None, None) | (Some(_), Some(_)) => return Err(DataError::OneValue),
    };
    let content_type = match put.content_type {
        Some(named) => header("content_type", &named)?,
        None => default_type,
    };
    let mut headers = HeaderMap::new();
    if let Some(if_match) = put.if_match {
        headers.insert(http::header::IF_MATCH, header("if_match", &if_match)?);
    }
    if let Some(if_none_match) = put.if_none_match {
        headers.insert(http::header::IF_NONE_MATCH, header("if_none_match", &if_none_match)?);
    }
    let uri = query.finish(Builtin::KvPut)?;
    let content_type = Some(content_type);
    let built = MethodRequest { method: Method::PUT, uri, content_type, body };
    Ok(BuiltinRequest { built, headers })
}

/// Returns the body and content type of a value: a string is stored as text, anything else as JSON.
fn payload(value: &RawValue) -> (Bytes, HeaderValue) {
    match serde_json::from_str::<String>(value.get()) {
        Ok(text) => (text.into(), HeaderValue::from_static("text/plain; charset=utf-8")),
        Err(_) => (value.get().to_owned().into(), JSON),
    }
}

/// Builds a request with one NDJSON message: `data` without `field`, which names the queue or
/// topic. The broker validates the rest.
fn message(
    method: Builtin,
    data: &RawValue,
    field: &'static str,
    prefix: &str,
) -> Result<BuiltinRequest, DataError> {
    let mut fields: BTreeMap<String, Box<RawValue>> = read(method, data)?;
    let name = fields
        .remove(field)
        .ok_or_else(|| invalid_data(method, &format!("missing field `{field}`")))?;
    let name: String = serde_json::from_str(name.get())
        .map_err(|_| invalid_data(method, &format!("`{field}` must be a string")))?;
    let text =
        serde_json::to_string(&fields).map_err(|error| invalid_data(method, &error.to_string()))?;
    // JSON has line breaks only between tokens, where a space is equivalent.
    let text = text.replace(['\n', '\r'], " ");
    let uri = format!("{}/messages", path_of(prefix, field, &name)?).parse();
    let built = MethodRequest {
        method: Method::POST,
        uri: uri.map_err(|_| invalid_data(method, &format!("`{field}` is too long")))?,
        content_type: Some(HeaderValue::from_static(NDJSON)),
        body: text.into(),
    };
    Ok(BuiltinRequest { built, headers: HeaderMap::new() })
}

fn header(field: &'static str, value: &str) -> Result<HeaderValue, DataError> {
    HeaderValue::from_bytes(value.as_bytes()).map_err(|_| DataError::NotAHeader(field))
}

/// A builder for a path with query parameters.
struct Query {
    target: String,
    separator: char,
}

impl Query {
    fn new(path: String) -> Self {
        Self { target: path, separator: '?' }
    }

    fn add(&mut self, name: &str, value: Option<impl ToString>) {
        if let Some(value) = value {
            let value = encode(&value.to_string());
            self.target.push_str(&format!("{}{name}={value}", self.separator));
            self.separator = '&';
        }
    }

    fn finish(self, method: Builtin) -> Result<http::Uri, DataError> {
        self.target.parse().map_err(|_| invalid_data(method, "`key` is too long"))
    }
}

/// The result of `kv.get`.
#[derive(Serialize)]
struct GetResult<'a> {
    key: &'a str,
    #[serde(flatten)]
    value: Value<'a>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    session: Option<&'a str>,
}

#[derive(Serialize)]
enum Value<'a> {
    #[serde(rename = "value")]
    Json(&'a RawValue),
    #[serde(rename = "value")]
    Text(&'a str),
    #[serde(rename = "value_base64")]
    Bytes(String),
}

/// Builds the result of `kv.get` from the replica's response.
pub(crate) fn get_result(data: &RawValue, headers: &HeaderMap, body: &Bytes) -> Box<RawValue> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let content_type = text(CONTENT_TYPE);
    let claims_json = content_type.is_some_and(is_json);
    let value = match std::str::from_utf8(body) {
        Ok(text) if claims_json => {
            serde_json::from_str(text).map_or(Value::Text(text), Value::Json)
        }
        Ok(text) => Value::Text(text),
        Err(_not_utf8) => Value::Bytes(STANDARD.encode(body)),
    };
    let input: GetInput = serde_json::from_str(data.get())
        .expect("the data was validated when the request was built");
    let read = GetResult {
        key: &input.key,
        value,
        content_type,
        etag: text(ETAG),
        session: text(HeaderName::from_static(SESSION)),
    };
    to_raw_value(&read).expect("the result serializes to JSON")
}

/// Builds the result of `kv.put` from the replica's response.
pub(crate) fn put_result(data: &RawValue, headers: &HeaderMap) -> Box<RawValue> {
    let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
    let input: PutInput = serde_json::from_str(data.get())
        .expect("the data was validated when the request was built");
    let acked_by = text(HeaderName::from_static(api::headers::ACKED_BY));
    let result = serde_json::json!({
        "key": input.key,
        "etag": text(ETAG),
        "session": text(HeaderName::from_static(SESSION)),
        "acked_by": acked_by.and_then(|count| count.parse::<u64>().ok()),
    });
    to_raw_value(&result).expect("the result serializes to JSON")
}

/// Returns true for a JSON content type.
pub(crate) fn is_json(content_type: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase();
    essence == "application/json" || essence.ends_with("+json")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn raw(json: &str) -> Box<RawValue> {
        RawValue::from_string(json.to_owned()).unwrap()
    }

    fn built(method: Builtin, json: &str) -> Result<MethodRequest, DataError> {
        build(method, Some(&raw(json))).map(|request| request.built)
    }

    #[test]
    fn message_becomes_ndjson_line_without_queue_name() {
        let json = "{\"queue\":\"a b\",\n \"data\":{\"n\":\n1.0},\"priority\":3}";
        let built = built(Builtin::QueueSend, json).unwrap();
        assert_eq!(built.uri, "/v1/queues/a%20b/messages");
        assert_eq!(built.body, "{\"data\":{\"n\": 1.0},\"priority\":3}");
        assert_eq!(built.content_type.unwrap(), NDJSON);
    }

    #[test]
    fn text_is_stored_as_text_and_json_as_json() {
        let text = built(Builtin::KvPut, r#"{"key":"k/1","value":"blue \"x\"","ack":"all"}"#);
        let text = text.unwrap();
        assert_eq!(text.uri, "/v1/kv/k%2F1?ack=all");
        assert_eq!(text.body, "blue \"x\"");
        let json = built(Builtin::KvPut, r#"{"key":"k","value":{"a": 1}}"#).unwrap();
        assert_eq!((&json.body[..], json.content_type), (&br#"{"a": 1}"#[..], Some(JSON)));
        let bytes = built(Builtin::KvPut, r#"{"key":"k","value_base64":"AP8="}"#).unwrap();
        assert_eq!(&bytes.body[..], [0, 255]);
    }

    #[test]
    fn kv_get_returns_json_text_or_base64() {
        let read = |content_type: &'static str, body: &'static [u8]| {
            let mut headers = HeaderMap::new();
            headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
            let body = Bytes::from_static(body);
            get_result(&raw(r#"{"key":"k"}"#), &headers, &body).get().to_owned()
        };
        let json = read("application/json", br#"{"n": 1.0}"#);
        assert_eq!(json, r#"{"key":"k","value":{"n": 1.0},"content_type":"application/json"}"#);
        assert!(read("text/plain", b"1").contains(r#""value":"1""#));
        assert!(read("application/json", b"not").contains(r#""value":"not""#));
        assert!(read("x/y", b"\xff").contains(r#""value_base64":"/w==""#));
    }

    #[test]
    fn invalid_data_error_names_field() {
        let error = built(Builtin::KvPut, r#"{"key":"k","ttl_seconds":"1"}"#).unwrap_err();
        let error = error.to_string();
        assert!(error.starts_with("invalid data: invalid field `ttl_seconds`"), "{error}");
        let error = built(Builtin::QueueSend, r#"{"data":1}"#).unwrap_err().to_string();
        assert!(error.contains("missing field `queue`; queue.send expects {queue,"), "{error}");
    }

    #[test]
    fn invalid_data_is_rejected() {
        for (method, json) in [
            (Builtin::KvGet, "{}"),
            (Builtin::KvGet, r#"{"key":1}"#),
            (Builtin::KvGet, r#"{"key":""}"#),
            (Builtin::KvPut, r#"{"key":"","value":1}"#),
            (Builtin::QueueSend, r#"{"queue":"","data":1}"#),
            (Builtin::KvGet, r#"{"key":"a","kye":"b"}"#),
            (Builtin::KvPut, r#"{"key":"a"}"#),
            (Builtin::KvPut, r#"{"key":"a","value":1,"value_base64":"AA=="}"#),
            (Builtin::KvPut, r#"{"key":"a","value_base64":"%"}"#),
            (Builtin::KvPut, r#"{"key":"a","value":1,"if_match":"a\nb"}"#),
            (Builtin::QueueSend, r#"{"data":1}"#),
            (Builtin::QueueSend, r#"{"queue":7,"data":1}"#),
            (Builtin::TopicPublish, "[]"),
            (Builtin::TopicPublish, "7"),
        ] {
            assert!(built(method, json).is_err(), "{method:?} {json}");
        }
        assert!(build(Builtin::KvGet, None).is_err());
    }
}
