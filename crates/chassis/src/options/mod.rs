//! Honours, ignores or rejects each option of a request.
//!
//! The service's OpenAPI document says which options an operation reads. Any other query parameter
//! or header is treated by its name:
//!
//! | Name | Treatment |
//! | --- | --- |
//! | A query parameter that names a scalar field of the JSON body | Moved into the body |
//! | A query parameter that names a declared header, as `delay_ms` does `x-delay-ms` | Moved into the header |
//! | `x-dedup-id` of a message, if the operation has only `Idempotency-Key` | Copied into that header |
//! | An option without which the operation would do something else than requested (`harm`) | Rejected with 400 |
//! | A misspelled query parameter of the operation (`spelling`) | Passed on, so that the handler names the typo |
//! | Any other query parameter, such as a cache buster | Removed |
//! | Any other header | Passed on |
//!
//! Only the handlers therefore see the result, and a node that forwards a request sends it in the
//! declared form, which older nodes understand too.
//!
//! **Invariant:** a request without a query string or an option header is not looked up, if it is on
//! the fast path or has no body.

mod body;
mod credentials;
mod harm;
mod operation;
mod spelling;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use api::headers;
use api::problem::Code;
use axum::extract::Request;
use http::uri::PathAndQuery;
use http::{HeaderMap, HeaderName, HeaderValue, Uri};
use http_body::Body as _;
use percent_encoding::percent_decode_str;

use crate::problem::Problem;
use crate::request_info::{is_fast_path, route};
pub(crate) use body::{BodyFields, UnreadBody};
pub(crate) use credentials::{CheckCredentials, CredentialCheck, PendingCredentials};
pub(crate) use harm::is_header;
use operation::Operation;
pub(crate) use operation::Operations;

/// The maximum number of option names in the text of an error, and in its `options` member.
const MAX_NAMES_IN_DETAIL: usize = 5;
const MAX_NAMES: usize = 500;

/// The part of the check that needs the request body, or that has to wait.
pub(crate) enum BodyCheck {
    Merge(BodyFields),
    Unread(UnreadBody),
    /// The request is rejected for its options, unless the service rejects its credentials.
    Rejected(PendingCredentials, Problem),
}

impl Operations {
    /// Moves the options of a request to where its handler reads them.
    ///
    /// # Errors
    /// 400 if the request has an option that its operation neither supports nor may ignore.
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
        let Some(operation) = pattern.and_then(|pattern| self.find(pattern, request.method()))
        else {
            return Ok(None);
        };
        match (self.check_operation(operation, request, has_option_header), &self.credentials) {
            (Err(problem), Some(credentials)) => {
                Ok(Some(Box::new(BodyCheck::Rejected(credentials.prepare(request), problem))))
            }
            (checked, _) => checked,
        }
    }

    fn check_operation(
        &self,
        operation: &Arc<Operation>,
        request: &mut Request,
        has_option_header: bool,
    ) -> Result<Option<Box<BodyCheck>>, Problem> {
        let mut unsupported = BTreeSet::new();
        if has_option_header {
            for (name, value) in request.headers() {
                let name = name.as_str();
                let matters = harm::header_matters(operation, name, value.as_bytes());
                if matters && !operation.declares_header(name) {
                    unsupported.insert(name.to_owned());
                }
            }
        }
        let is_declared = |pair: &str| {
            let (name, _value) = split(pair);
            operation.has_parameter(name)
        };
        let mut fields = BodyFields::default();
        if request.uri().query().is_some_and(|query| !query.split('&').all(is_declared)) {
            move_parameters(operation, request, &mut fields, &mut unsupported)?;
        }
        if !unsupported.is_empty() {
            return Err(reject(&operation.title, &operation.options(), unsupported));
        }
        if operation.deduplicates_only_by_key() {
            use_dedup_id_as_key(request.headers_mut());
        }
        Ok(if !fields.is_empty() {
            Some(Box::new(BodyCheck::Merge(fields)))
        } else if !operation.reads_body && !request.body().is_end_stream() {
            let credentials = self.credentials.as_ref().map(|check| check.prepare(request));
            Some(Box::new(BodyCheck::Unread(UnreadBody::take(request, operation, credentials))))
        } else {
            None
        })
    }
}

/// Makes `x-dedup-id` the idempotency key of a request that has no other means of deduplication.
fn use_dedup_id_as_key(request: &mut HeaderMap) {
    if request.contains_key(headers::IDEMPOTENCY_KEY) || request.contains_key(headers::PRODUCER_ID)
    {
        return;
    }
    if let Some(id) = request.get(headers::DEDUP_ID).cloned() {
        request.insert(headers::IDEMPOTENCY_KEY, id);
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
        } else if name == "dedup_id" && operation.deduplicates_only_by_key() {
            let header = HeaderName::from_static(headers::DEDUP_ID);
            set_header(request.headers_mut(), &header, &name, &decode(value))?;
        } else if harm::parameter_matters(operation, &name, value) {
            unsupported.insert(Cow::into_owned(name));
        } else if operation.has_parameter_like(&name) {
            kept.push(pair);
        }
    }
    let target = if kept.is_empty() {
        uri.path().to_owned()
    } else {
        format!("{}?{}", uri.path(), kept.join("&"))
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
