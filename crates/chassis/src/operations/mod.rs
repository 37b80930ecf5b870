//! The summary of a service's operations, from which a gateway names spans and recognizes long polls.
//!
//! A node derives the summary from its OpenAPI document, and returns it for `GET /openapi.json` with
//! `Accept:` [`SUMMARY_MEDIA_TYPE`]. A new route therefore needs no entry in the gateway. Most
//! operations declare nothing for it. The others use these forms in their `#[utoipa::path]`:
//!
//! | Declaration | Meaning |
//! | --- | --- |
//! | `path = "/v1/kv/{*key}"` | The last parameter spans segments. The published document has `{key}`. |
//! | A query parameter or body field `wait_seconds` | The operation is a long poll. |
//! | The extension `x-long-poll`, a [`LongPoll`] | The operation is a long poll by another convention. |
//! | The extension `x-actions`, an [`Actions`] | A header selects one of several actions. |
//! | The extension `x-aliases`, a list of routes | The service also serves the operation at these routes. |
//!
//! **Invariant:** gateways and services of different versions exchange the summary, so a new field has a
//! default, and a reader ignores unknown fields.

pub(crate) mod document;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use document::{Declaration, declarations};

/// The media type of a [`Summary`].
pub const SUMMARY_MEDIA_TYPE: &str = "application/vnd.quartet.operations+json";

/// The option with which a client of a native API requests a long poll.
const WAIT_OPTION: &str = "wait_seconds";

/// All operations of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// One entry for each method and route.
    pub operations: Vec<Operation>,
}

/// One method on one route.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Operation {
    /// The HTTP method, in upper case.
    pub method: String,
    /// The route pattern, such as `/v1/topics/{topic}/messages` or `/v1/kv/{*key}`.
    pub route: String,
    /// Present if the service may delay its response until an event occurs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub long_poll: Option<LongPoll>,
    /// Present if a header selects what the operation does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actions: Option<Actions>,
}

/// The conditions under which a request is a long poll. Without any, every request may be one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LongPoll {
    /// Text that the query string contains, such as `live=long-poll`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
    /// The action that the request selects, which is one of [`Actions::names`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub action: Option<String>,
}

/// The actions of an RPC protocol that has one route for all of them, as SQS has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Actions {
    /// The header that selects the action, in lower case. Its value is `SERVICE.NAME`.
    pub header: String,
    /// The span attribute `rpc.system`, such as `aws-api`.
    pub rpc_system: String,
    /// The name of the RPC service, such as `AmazonSQS`.
    pub service: String,
    /// The names of the actions, such as `SendMessage`.
    pub names: Vec<String>,
}

impl Summary {
    /// Summarizes an OpenAPI document whose paths still have their wildcards.
    ///
    /// # Panics
    /// If an extension has the wrong shape, which is a bug that any start of the service shows.
    pub(crate) fn of(document: &Value) -> Self {
        let mut operations = Vec::new();
        for declaration in declarations(document) {
            let operation = Operation {
                method: declaration.method.to_string(),
                route: declaration.route.to_owned(),
                long_poll: long_poll(&declaration),
                actions: extension(&declaration, "x-actions"),
            };
            let aliases: Vec<String> = extension(&declaration, "x-aliases").unwrap_or_default();
            for route in aliases {
                operations.push(Operation { route, ..operation.clone() });
            }
            operations.push(operation);
        }
        Self { operations }
    }
}

fn long_poll(declaration: &Declaration<'_>) -> Option<LongPoll> {
    if let Some(declared) = extension(declaration, "x-long-poll") {
        return Some(declared);
    }
    if declaration.body_fields().iter().any(|(name, _)| *name == WAIT_OPTION) {
        // A gateway does not read bodies, so it must take every request for a long poll.
        return Some(LongPoll::default());
    }
    if declaration.parameters("query").contains(&WAIT_OPTION) {
        return Some(LongPoll { query: Some(format!("{WAIT_OPTION}=")), action: None });
    }
    None
}

fn extension<T: DeserializeOwned>(declaration: &Declaration<'_>, name: &str) -> Option<T> {
    let value = declaration.spec.get(name)?;
    match T::deserialize(value) {
        Ok(extension) => Some(extension),
        Err(error) => panic!("invalid `{name}` of {}: {error}", declaration.route),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn summary_has_routes_aliases_and_long_polls_of_document() {
        let body =
            json!({ "application/json": { "schema": { "$ref": "#/components/schemas/Pull" } } });
        let document = json!({
            "components": { "schemas": { "Pull": { "properties": { "wait_seconds": {} } } } },
            "paths": {
                "/a/{*key}": { "put": {} },
                "/b": { "get": { "parameters": [{ "in": "query", "name": "wait_seconds" }] } },
                "/c": { "post": { "requestBody": { "content": body } } },
                "/d": { "get": { "x-long-poll": { "query": "live" }, "x-aliases": ["/old/d"] } },
            },
        });
        let expected = json!([
            { "method": "PUT", "route": "/a/{*key}" },
            { "method": "GET", "route": "/b", "long_poll": { "query": "wait_seconds=" } },
            { "method": "POST", "route": "/c", "long_poll": {} },
            { "method": "GET", "route": "/old/d", "long_poll": { "query": "live" } },
            { "method": "GET", "route": "/d", "long_poll": { "query": "live" } },
        ]);
        assert_eq!(json!(Summary::of(&document).operations), expected);
    }
}
