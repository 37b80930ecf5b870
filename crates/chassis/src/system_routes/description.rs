//! `GET /openapi.json`: the OpenAPI document, or the summary of its operations.

use api::problem::Code;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use http::{HeaderMap, header};
use serde_json::Value;

use super::openapi;
use crate::extract::JsonBytes;
use crate::operations::document::documented_path;
use crate::operations::{SUMMARY_MEDIA_TYPE, Summary};
use crate::problem::Problem;

/// The two encoded descriptions of a service's API.
#[derive(Clone)]
pub(super) struct Description {
    document: Bytes,
    /// `None` while the service is starting and has no operations of its own.
    summary: Option<Bytes>,
}

impl Description {
    pub(super) fn new(service: &str, declared: Value) -> Self {
        let has_operations = declared["paths"].as_object().is_some_and(|paths| !paths.is_empty());
        let mut document = openapi::complete(service, declared);
        let summary = serde_json::to_vec(&Summary::of(&document)).expect("a summary is JSON");
        remove_wildcards(&mut document);
        Self {
            document: document.to_string().into(),
            summary: has_operations.then(|| summary.into()),
        }
    }

    pub(super) fn respond(self, headers: &HeaderMap) -> Response {
        let vary = [(header::VARY, "accept")];
        let wants_summary =
            headers.get(header::ACCEPT).is_some_and(|accept| accept == SUMMARY_MEDIA_TYPE);
        if !wants_summary {
            return (vary, JsonBytes(with_server(self.document, headers))).into_response();
        }
        match self.summary {
            Some(summary) => {
                (vary, [(header::CONTENT_TYPE, SUMMARY_MEDIA_TYPE)], summary).into_response()
            }
            None => {
                let detail = "the service is starting; retry shortly";
                Problem::new(Code::Unavailable, detail).into_response()
            }
        }
    }
}

fn remove_wildcards(document: &mut Value) {
    let Some(paths) = document["paths"].as_object_mut() else { return };
    for (route, path_item) in std::mem::take(paths) {
        paths.insert(documented_path(&route), path_item);
    }
}

/// Adds a proxy's path prefix to the OpenAPI document as its `servers` entry, which defaults to `/`.
fn with_server(document: Bytes, headers: &HeaderMap) -> Bytes {
    let Some(prefix) = crate::forwarded::prefix(headers) else { return document };
    // The new start replaces the document's opening brace.
    let start = format!(r#"{{"servers":[{{"url":"{prefix}"}}],"#);
    [start.as_bytes(), &document[1..]].concat().into()
}
