//! Honours or rejects each option of a request, so that none is silently dropped.
//!
//! The service's OpenAPI document says which options an operation reads. Any other query parameter
//! or header is treated by its name:
//!
//! | Name | Treatment |
//! | --- | --- |
//! | A query parameter that names a scalar field of the JSON body | Moved into the body |
//! | A query parameter that names a declared header, as `delay_ms` does `x-delay-ms` | Moved into the header |
//! | An option of HTTP or of any Quartet API (`names`) | Rejected with 400 |
//! | Anything else, such as a cache buster | Passed on |
//!
//! Only the handlers therefore see the result, and a node that forwards a request sends it in the
//! declared form, which older nodes understand too.
//!
//! **Invariant:** a request without a query string or an option header is not looked up, if it is on
//! the fast path or has no body.

mod body;
mod names;
mod operation;

use std::borrow::Cow;
use std::collections::BTreeSet;

use api::headers;
use api::problem::Code;
use axum::extract::Request;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use http_body::Body as _;
use percent_encoding::percent_decode_str;

use crate::problem::Problem;
use crate::request_info::{is_fast_path, route};
pub(crate) use body::{BodyFields, UnreadBody};
pub(crate) use names::is_header;
use operation::Operation;
pub(crate) use operation::Operations;

/// The maximum number of option names in the text of an error, and in its `options` member.
const MAX_NAMES_IN_DETAIL: usize = 5;
const MAX_NAMES: usize = 500;

/// The part of the check that needs the request body.
pub(crate) enum BodyCheck {
    Merge(BodyFields),
    Unread(UnreadBody),
}

impl Operations {
    /// Moves the options of a request to where its handler reads them.
    ///
    /// # Errors
    /// 400 if the request has an option that its operation does not support.
    pub(crate) fn check(
        &self,
        request: &mut Request,
        has_option_header: bool,
    ) -> Result<Option<Box<BodyCheck>>, Problem> {
        // Every hot route that is sent a body reads it.
        let has_body = || !request.body().is_end_stream() && !is_fast_path(request.extensions());
        if request.uri().query().is_none() && !has_option_header && !has_body() {
            return Ok(None);
        }
        let pattern = route(request.extensions());
        let Some(operation) = pattern.and_then(|it| self.find(it, request.method())) else {
            return Ok(None);
        };
        let mut unsupported = BTreeSet::new();
        if has_option_header {
            let is_dropped = |name: &&HeaderName| {
                is_header(name.as_str()) && !honours(operation, name, request.headers())
            };
            let dropped = request.headers().keys().filter(is_dropped);
            unsupported.extend(dropped.map(ToString::to_string));
        }
        let is_declared = |pair: &str| operation.has_parameter(split(pair).0);
        let mut fields = BodyFields::default();
        if request.uri().query().is_some_and(|query| !query.split('&').all(is_declared)) {
            move_parameters(operation, request, &mut fields, &mut unsupported)?;
        }
        if !unsupported.is_empty() {
            return Err(reject(&operation.title, &operation.options(), unsupported));
        }
        Ok(if !fields.is_empty() {
            Some(Box::new(BodyCheck::Merge(fields)))
        } else if !operation.reads_body && !request.body().is_end_stream() {
            Some(Box::new(BodyCheck::Unread(UnreadBody::take(request, operation))))
        } else {
            None
        })
    }
}

/// Returns true if the operation reads the option header `name`, or satisfies it without doing so.
fn honours(operation: &Operation, name: &HeaderName, request: &HeaderMap) -> bool {
    if operation.headers.contains(name) {
        return true;
    }
    // The headers of a webhook delivery describe its message, and its receiver may be any service.
    let is_delivery = || request.contains_key("webhook-id");
    match name.as_str() {
        // No entity tag matches a resource that has none, so the full response is the right one.
        "if-none-match" => operation.method.is_safe() && request[name] != "*",
        // A request with another method has the same effect if it is applied twice. That includes a
        // merge patch.
        headers::IDEMPOTENCY_KEY => operation.method != Method::POST,
        // A client sends its token with every request. A write sees all earlier ones anyway.
        headers::SESSION => operation.service_has_sessions,
        // A stream that does not resume starts with the current state.
        headers::LAST_EVENT_ID => operation.is_event_stream,
        // Proxies add it to every request. Only the sender of a message expects it to be stored.
        headers::CORRELATION_ID => !operation.takes_message(),
        headers::KEY => is_delivery(),
        name if names::is_attribute(name) => operation.takes_message() || is_delivery(),
        _ => false,
    }
}

fn split(pair: &str) -> (&str, &str) {
    pair.split_once('=').unwrap_or((pair, ""))
}

/// Decodes a name or value of a query string.
fn decode(text: &str) -> Vec<u8> {
    percent_decode_str(&text.replace('+', " ")).collect()
}

/// Removes the undeclared options from the query string, and sorts them by their treatment.
fn move_parameters(
    operation: &Operation,
    request: &mut Request,
    fields: &mut BodyFields,
    unsupported: &mut BTreeSet<String>,
) -> Result<(), Problem> {
    let uri = request.uri().clone();
    let mut kept = Vec::new();
    for pair in uri.query().unwrap_or_default().split('&') {
        let (name, value) = split(pair);
        let name = percent_decode_str(name).decode_utf8_lossy();
        if operation.has_parameter(&name) {
            kept.push(pair);
        } else if let Some(field) = operation.field(&name) {
            fields.add(field, &decode(value))?;
        } else if let Some(header) = operation.header_for(&name) {
            set_header(request.headers_mut(), header, &name, &decode(value))?;
        } else if name == "dry_run" && matches!(value, "false" | "0") {
            // Every operation supports a real run.
        } else if names::is_parameter(&name) || names::is_field(&name) {
            unsupported.insert(Cow::into_owned(name));
        } else {
            kept.push(pair);
        }
    }
    let target = match kept.is_empty() {
        true => uri.path().to_owned(),
        false => format!("{}?{}", uri.path(), kept.join("&")),
    };
    let target = PathAndQuery::try_from(target);
    let mut parts = uri.into_parts();
    parts.path_and_query = Some(target.map_err(|error| Problem::internal(&error))?);
    *request.uri_mut() = Uri::from_parts(parts).map_err(|error| Problem::internal(&error))?;
    Ok(())
}

fn set_header(
    headers: &mut HeaderMap,
    header: &HeaderName,
    parameter: &str,
    value: &[u8],
) -> Result<(), Problem> {
    let value = HeaderValue::from_bytes(value)
        .map_err(|_invalid| invalid_parameter(parameter, "it contains a control character"))?;
    match headers.insert(header, value.clone()) {
        Some(other) if other != value => {
            let cause = format!("it conflicts with the header `{header}`; send only one of them");
            Err(invalid_parameter(parameter, &cause))
        }
        _ => Ok(()),
    }
}

fn invalid_parameter(name: &str, cause: &str) -> Problem {
    Problem::new(Code::InvalidRequest, format!("invalid query parameter `{name}`: {cause}"))
}

/// The problem for options that the operation `title` does not support.
#[cold]
fn reject(title: &str, supported: &str, unsupported: BTreeSet<String>) -> Problem {
    let names: Vec<_> = unsupported.into_iter().take(MAX_NAMES).collect();
    let shown = names[..names.len().min(MAX_NAMES_IN_DETAIL)].join("`, `");
    let detail = format!(
        "{title} does not support the option `{shown}`, so the request was not executed; {supported}"
    );
    Problem::new(Code::InvalidRequest, detail).with("options", names)
}
