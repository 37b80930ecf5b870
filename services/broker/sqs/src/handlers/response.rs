//! Encodes responses and errors in the SQS JSON protocol.

use api::problem::ProblemDetails;
use axum::Extension;
use axum::response::{IntoResponse as _, Response};
use chassis::payload::{SharedJson, is_large};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use serde::ser::{Error as _, Serialize, Serializer};
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use crate::protocol::{Code, Fault};

const JSON: &str = "application/x-amz-json-1.0";
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
const QUERY_ERROR: HeaderName = HeaderName::from_static("x-amzn-query-error");
/// The namespace of the error shapes.
const SHAPES: &str = "com.amazonaws.sqs";
/// The `Retry-After` delay, in seconds.
const RETRY_AFTER: &str = "1";

/// Returns the error codes of the entries that have failed in the result of a batch action.
pub(super) fn failed_entries(result: &Value) -> impl Iterator<Item = &str> {
    let entries = result["Failed"].as_array().into_iter().flatten();
    let query_codes = entries.filter_map(|entry| entry["Code"].as_str());
    query_codes.map(|code| code.trim_start_matches("AWS.SimpleQueueService."))
}

pub(super) fn success(value: &Value) -> Response {
    (common_headers(), SharedJson::new(WholeStrings(value))).into_response()
}

/// Writes each large string at once, with its escapes, so that the responses with the same body share it.
struct WholeStrings<'a>(&'a Value);

impl Serialize for WholeStrings<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            Value::String(text) if is_large(text.len()) => {
                to_raw_value(text).map_err(S::Error::custom)?.serialize(serializer)
            }
            Value::Array(items) => serializer.collect_seq(items.iter().map(Self)),
            Value::Object(members) => {
                serializer.collect_map(members.iter().map(|(name, value)| (name, Self(value))))
            }
            other => other.serialize(serializer),
        }
    }
}

/// Encodes an error. botocore takes its code from the header and its class from `__type`.
pub(super) fn fault(fault: &Fault) -> Response {
    let mut headers = common_headers();
    let blame = if fault.code.is_sender_fault() { "Sender" } else { "Receiver" };
    let code = format!("{};{blame}", fault.code.query_code());
    let code = HeaderValue::try_from(code).expect("an error code is a valid header value");
    headers.insert(QUERY_ERROR, code);
    let status = StatusCode::from_u16(fault.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        headers.insert(header::RETRY_AFTER, HeaderValue::from_static(RETRY_AFTER));
    }
    let body = json!({
        "__type": format!("{SHAPES}#{}", fault.code.shape()),
        "message": fault.message,
    });
    let failure = telemetry::Failure::new(fault.code.shape(), &fault.message);
    (status, headers, Extension(failure), body.to_string()).into_response()
}

/// Converts an error of the middleware or an extractor to the SQS format.
pub(crate) fn render(details: &ProblemDetails) -> Response {
    let code = match details.status {
        401 | 403 => Code::AccessDenied,
        404 => Code::InvalidAddress,
        405 => Code::UnsupportedOperation,
        429 => Code::RequestThrottled,
        408 | 503 | 507 => Code::ServiceUnavailable,
        500.. => Code::InternalFailure,
        _ => Code::InvalidParameterValue,
    };
    fault(&Fault { status: Some(details.status), ..Fault::new(code, &details.detail) })
}

/// Rejects a request in the older query protocol, in that protocol's XML format.
pub(super) fn query_protocol() -> Response {
    let body = format!(
        "<?xml version=\"1.0\"?>\n\
         <ErrorResponse xmlns=\"http://queue.amazonaws.com/doc/2012-11-05/\"><Error>\
         <Type>Sender</Type><Code>{}</Code><Message>The query protocol is not supported. Use an \
         SDK from November 2023 or later, which uses the JSON protocol.</Message></Error>\
         <RequestId>{}</RequestId></ErrorResponse>",
        Code::UnsupportedOperation.query_code(),
        request_id()
    );
    let code = Code::UnsupportedOperation.shape();
    let failure = telemetry::Failure::new(code, "the query protocol is not supported");
    let headers = [(header::CONTENT_TYPE, "text/xml")];
    (StatusCode::BAD_REQUEST, headers, Extension(failure), body).into_response()
}

fn common_headers() -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(4);
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(JSON));
    if let Ok(id) = HeaderValue::try_from(request_id()) {
        headers.insert(REQUEST_ID, id);
    }
    headers
}

/// Formats the trace id as a UUID, so that the request can be found in logs and traces.
pub(super) fn request_id() -> String {
    let trace = telemetry::trace::current().map(|context| context.trace_id.to_string());
    let trace = trace.unwrap_or_else(|| "0".repeat(32));
    let part = |from: usize, to: usize| trace.get(from..to).unwrap_or_default();
    let parts = [part(0, 8), part(8, 12), part(12, 16), part(16, 20), part(20, 32)];
    parts.join("-")
}
