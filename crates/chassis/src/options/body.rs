//! Options and the request body: query parameters that belong in it, and options in a body that the
//! handler would not read.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use api::problem::Code;
use axum::body::Body;
use axum::extract::Request;
use bytes::Bytes;
use http::HeaderValue;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http_body::Body as _;
use serde_json::value::RawValue;
use serde_json::{Number, Value};

use super::operation::{Field, Operation};
use super::{PendingCredentials, harm, invalid_parameter, reject};
use crate::budget::SMALL_BYTES;
use crate::extract::{BodyError, decode_json, read_body, strip_bom};
use crate::problem::Problem;

/// Query parameters that are fields of the JSON body.
#[derive(Debug, Default)]
pub(crate) struct BodyFields(BTreeMap<String, Value>);

impl BodyFields {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, field: &Field, value: &[u8]) -> Result<(), Problem> {
        let invalid = |cause| invalid_parameter(&field.name, cause);
        let text = str::from_utf8(value).map_err(|_invalid| invalid("it is not valid UTF-8"))?;
        let value = match (text, text.parse::<Number>()) {
            (_, Ok(number)) if field.is_number => Value::Number(number),
            ("" | "true" | "1", _) if field.is_boolean => Value::Bool(true),
            ("false" | "0", _) if field.is_boolean => Value::Bool(false),
            _ if field.is_string => text.into(),
            _ if field.is_number => return Err(invalid("expected a number")),
            _ => return Err(invalid("expected true or false")),
        };
        match self.0.insert(field.name.clone(), value) {
            Some(_) => Err(invalid("it is given more than once")),
            None => Ok(()),
        }
    }

    /// Adds the fields to the body when the handler reads it.
    pub(crate) fn merge_into(self, mut request: Request) -> Request {
        request.headers_mut().remove(CONTENT_LENGTH);
        if request.body().is_end_stream() {
            request
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        }
        request.map(|body| {
            Body::from_stream(futures_util::stream::once(async move {
                let body = read_body(body, u64::MAX).await.map_err(BodyError::rejected)?;
                self.merge(&body).map_err(BodyError::rejected)
            }))
        })
    }

    /// Appends the fields to the client's text, so that errors in it keep their positions.
    fn merge(self, body: &[u8]) -> Result<Bytes, Problem> {
        let body = match strip_bom(body).trim_ascii_end() {
            [] => b"{}",
            body => body,
        };
        let present: BTreeMap<String, Box<RawValue>> = decode_json(body)?;
        let mut merged = body.strip_suffix(b"}").unwrap_or(body).to_vec();
        let mut separator = if present.is_empty() { "" } else { "," };
        for (name, value) in self.0 {
            let Some(other) = present.get(&name) else {
                merged.extend(format!("{separator}{}:{value}", Value::String(name)).bytes());
                separator = ",";
                continue;
            };
            if serde_json::from_str::<Value>(other.get()).ok() != Some(value) {
                let cause = "it conflicts with that field of the body; send only one of them";
                return Err(invalid_parameter(&name, cause));
            }
        }
        merged.push(b'}');
        Ok(merged.into())
    }
}

/// The body of a request whose operation takes none, as in `DELETE` with `{"dry_run":true}`.
pub(crate) struct UnreadBody {
    body: Body,
    operation: Arc<Operation>,
    credentials: Option<PendingCredentials>,
}

impl UnreadBody {
    pub(super) fn take(
        request: &mut Request,
        operation: &Arc<Operation>,
        credentials: Option<PendingCredentials>,
    ) -> Self {
        Self {
            body: std::mem::take(request.body_mut()),
            operation: Arc::clone(operation),
            credentials,
        }
    }

    /// Fails if the body is a small JSON object with an option that the operation may not ignore.
    /// Any other body means nothing.
    pub(crate) async fn check(self, timeout: Duration) -> Result<(), Problem> {
        let body = match tokio::time::timeout(timeout, read_body(self.body, SMALL_BYTES)).await {
            Ok(Err(problem)) if problem.code() == Code::TooLarge => return Ok(()),
            Ok(body) => body?,
            Err(_elapsed) => {
                return Err(Problem::new(
                    Code::RequestTimeout,
                    BodyError::Stalled { after: timeout },
                ));
            }
        };
        let fields: BTreeMap<String, Box<RawValue>> = decode_json(&body).unwrap_or_default();
        let mut options = BTreeSet::new();
        for (name, value) in fields {
            // The gateway repeats the variables of a method's path in the body.
            if self.operation.has_path_parameter(&name) {
                continue;
            }
            if harm::parameter_matters(&self.operation, &name, value.get().trim_matches('"')) {
                options.insert(name);
            }
        }
        if options.is_empty() {
            return Ok(());
        }
        let problem = reject(&self.operation.title, "it reads no request body", options);
        Err(match self.credentials {
            Some(credentials) => credentials.rejection_or(problem).await,
            None => problem,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge(value: &str, body: &str) -> Result<String, String> {
        let field =
            Field { name: "max".to_owned(), is_boolean: false, is_number: true, is_string: false };
        let mut fields = BodyFields::default();
        let merged =
            fields.add(&field, value.as_bytes()).and_then(|()| fields.merge(body.as_bytes()));
        let text = |merged: Bytes| String::from_utf8(merged.into()).unwrap();
        merged.map(text).map_err(|problem| problem.details().detail.clone())
    }

    #[test]
    fn field_is_appended_unless_body_has_it() {
        for (body, expected) in [
            ("", r#"{"max":2}"#),
            ("\u{feff}{ }\r\n", r#"{ "max":2}"#),
            (r#"{"a":{}}"#, r#"{"a":{},"max":2}"#),
            (r#"{"max":2}"#, r#"{"max":2}"#),
        ] {
            assert_eq!(merge("2", body).unwrap(), expected);
        }
    }

    #[test]
    fn conflict_wrong_type_and_other_document_are_rejected() {
        assert!(merge("2", r#"{"max":3}"#).unwrap_err().contains("conflicts"));
        assert!(merge("2,\"a\":1", "{}").unwrap_err().contains("expected a number"));
        assert!(merge("2", "[{}]").unwrap_err().contains("expected an object"));
    }
}
