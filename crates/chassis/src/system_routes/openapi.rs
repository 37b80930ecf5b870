//! `/openapi.json`: completes a service's OpenAPI document with the system routes, the error
//! schema, and the fields that the specification requires of every operation.

use api::headers::PROBLEM_JSON;
use api::problem::{Code, ProblemDetails};
use http::StatusCode;
use serde_json::{Map, Value, json};
use utoipa::PartialSchema as _;

/// The prefix of the native API, whose errors are problems. Compatible APIs have their own formats.
const NATIVE: &str = "/v1/";

const SHARED_TAG: &str = "operations";

/// Returns the service's document with the version and the shared parts added.
pub(super) fn complete(service: &str, mut document: Value) -> Value {
    if document["info"]["title"].as_str().is_none_or(str::is_empty) {
        document["info"]["title"] = format!("quartet-{service}").into();
    }
    document["info"]["version"] = crate::VERSION.into();
    let components = &mut document["components"];
    if let Some(schemas) = components["schemas"].as_object_mut() {
        schemas.values_mut().for_each(omit_nulls);
    }
    components["schemas"]["ProblemDetails"] =
        serde_json::to_value(ProblemDetails::schema()).unwrap_or_default();
    let example = ProblemDetails::new(Code::InvalidRequest, "limit must be between 1 and 10000");
    components["schemas"]["ProblemDetails"]["examples"] = json!([example]);
    components["responses"]["Problem"] = json!({
        "description": "An error as RFC 9457 problem details. Match on `code`, not on the text.",
        "content": problem(),
    });
    components["securitySchemes"]["bearer"] = json!({
        "type": "http",
        "scheme": "bearer",
        "description": "A token created by `quartet token new`. Required only if the service has \
                        `auth.tokens_file` set.",
    });
    // The empty requirement makes the token optional: authentication may be disabled.
    document["security"] = json!([{}, { "bearer": [] }]);
    add_shared_tag(&mut document);
    let Some(paths) = document["paths"].as_object_mut() else { return document };
    for (path, summary, description) in SHARED {
        paths.entry(*path).or_insert_with(|| shared_path(path, summary, description));
    }
    for (path, operations) in paths {
        for operation in operations.as_object_mut().into_iter().flat_map(Map::values_mut) {
            finish(path.starts_with(NATIVE), operation);
        }
    }
    document
}

/// Describes the tag of the shared paths. Viewers list tags in this order, so it comes last, after
/// the tags that the service uses without describing them.
fn add_shared_tag(document: &mut Value) {
    let mut tags = document["tags"].as_array().cloned().unwrap_or_default();
    let items = document["paths"].as_object().into_iter().flat_map(Map::values);
    let operations = items.filter_map(Value::as_object).flat_map(Map::values);
    for name in operations.filter_map(|operation| operation["tags"][0].as_str()) {
        if !tags.iter().any(|tag| tag["name"] == name) {
            tags.push(json!({ "name": name }));
        }
    }
    tags.retain(|tag| tag["name"] != SHARED_TAG);
    tags.push(
        json!({ "name": SHARED_TAG, "description": "Health, metrics, version and API reference" }),
    );
    document["tags"] = tags.into();
}

/// Makes oapi-codegen omit an unset field. By default it sends `null`, which in a merge patch resets
/// the field.
fn omit_nulls(schema: &mut Value) {
    let required = schema["required"].as_array().cloned().unwrap_or_default();
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for (name, property) in properties.into_iter().flatten() {
        if let Some(property) = property.as_object_mut() {
            // openapi-typescript would make a field with a default required.
            property.remove("default");
        }
        let mut types = property["type"].as_array().into_iter().flatten();
        let mut variants = property["oneOf"].as_array().into_iter().flatten();
        let is_nullable =
            types.any(|kind| kind == "null") || variants.any(|variant| variant["type"] == "null");
        let is_required = required.iter().any(|required_name| required_name == name);
        if is_nullable && !is_required {
            property["x-omitempty"] = true.into();
        }
    }
}

/// Removes `null` from the type of a parameter, which can only be absent. For a nullable integer
/// header, openapi-python-client generates code that raises.
fn remove_null_type(parameter: &mut Value) {
    if let Some(kind) = parameter.pointer_mut("/schema/type")
        && let Some([first, second]) = kind.as_array().map(Vec::as_slice)
        && second == "null"
    {
        *kind = first.clone();
    }
}

fn shared_path(path: &str, summary: &str, description: &str) -> Value {
    let (media_type, kind) = match path {
        "/version" | "/openapi.json" => ("application/json", "object"),
        "/docs" => ("text/html", "string"),
        _ => ("text/plain", "string"),
    };
    let mut get = json!({
        "tags": [SHARED_TAG],
        "summary": summary,
        "description": description,
        "operationId": path[1..],
        "responses": { "200": { "content": { media_type: { "schema": { "type": kind } } } } },
    });
    if path == "/metrics" {
        let content = &mut get["responses"]["200"]["content"];
        content["application/openmetrics-text"] = content["text/plain"].clone();
    }
    if path == "/readyz" {
        get["parameters"] = json!([{
            "name": "verbose",
            "in": "query",
            "description": "If present, with any value, also lists passing checks and notices.",
            "schema": { "type": "string" },
        }]);
        get["responses"]["503"] = json!({ "description": "The node is not ready." });
    }
    json!({ "get": get })
}

fn problem() -> Value {
    json!({ PROBLEM_JSON: { "schema": { "$ref": "#/components/schemas/ProblemDetails" } } })
}

fn finish(is_native: bool, operation: &mut Value) {
    // Handler names are unique only within a module, but client generators need unique IDs.
    if let (Some(tag), Some(id)) =
        (operation["tags"][0].as_str(), operation["operationId"].as_str())
    {
        operation["operationId"] = format!("{tag}_{id}").replace('.', "_").into();
    }
    let parameters = operation.get_mut("parameters").and_then(Value::as_array_mut);
    parameters.into_iter().flatten().for_each(remove_null_type);
    let Some(responses) = operation["responses"].as_object_mut() else { return };
    for (status, response) in &mut *responses {
        let Some(response) = response.as_object_mut() else { continue };
        let status: Option<StatusCode> = status.parse().ok();
        let reason = status.and_then(|status| status.canonical_reason());
        response
            .entry("description")
            .or_insert_with(|| reason.unwrap_or("Any other status").into());
        let is_error = status.is_some_and(|status| status.as_u16() >= 400);
        // utoipa labels a problem as `application/json`.
        let is_problem = response.get("content").is_some_and(|content| {
            let schema = &content["application/json"]["schema"]["$ref"];
            schema.as_str().is_some_and(|schema| schema.ends_with("/ProblemDetails"))
        });
        if is_problem || is_native && is_error && !response.contains_key("content") {
            response.insert("content".to_owned(), problem());
        }
    }
    if is_native {
        responses
            .entry("default")
            .or_insert_with(|| json!({ "$ref": "#/components/responses/Problem" }));
    }
}

/// The shared paths, each with its summary and description.
const SHARED: &[(&str, &str, &str)] = &[
    (
        "/livez",
        "Check liveness",
        "Returns 200 while the process can respond. Does not depend on peers, a leader or the disk.",
    ),
    (
        "/readyz",
        "Check readiness",
        "Returns 200 if the node can serve requests, and otherwise 503 with the failing checks. \
         Returns JSON if the `Accept` header includes `application/json`. `/readyz/NAME` evaluates \
         a single check.",
    ),
    (
        "/metrics",
        "Get Prometheus metrics",
        "Returns the OpenMetrics format with exemplars, or the Prometheus text format for \
         `Accept: text/plain`. If authentication is enabled, requires the role `read` without a \
         prefix restriction.",
    ),
    ("/version", "Get the version", "Returns the service name, its version and the node name."),
    ("/openapi.json", "Get the OpenAPI document", "Returns this API description as OpenAPI 3.1."),
    ("/docs", "Browse the API reference", "Returns the interactive API reference as an HTML page."),
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn optional_values_are_described_as_absent_instead_of_null() {
        let nullable = json!({ "type": ["integer", "null"] });
        let mut schema =
            json!({ "required": ["a"], "properties": { "a": nullable, "b": nullable } });
        omit_nulls(&mut schema);
        assert_eq!(schema["properties"]["a"], nullable);
        assert_eq!(schema["properties"]["b"]["x-omitempty"], true);
        let mut parameter = json!({ "schema": nullable });
        remove_null_type(&mut parameter);
        assert_eq!(parameter["schema"]["type"], "integer");
    }

    #[test]
    fn missing_parts_of_document_are_added() {
        let show = |tag: &str, responses: Value| json!({ "get": { "tags": [tag], "operationId": "show", "responses": responses } });
        let openapi = json!({ "openapi": "3.1.0", "info": { "title": "", "version": "" }, "paths": {
            "/v1/queues": show("queues", json!({ "200": { "description": "" }, "404": { "description": "gone" } })),
            "/v1/topics": show("topics", json!({})),
            "/streams": show("streams", json!({ "404": { "description": "gone" } })),
        } });
        let document = complete("trial", openapi);
        let of = |path: &str| document["paths"][path]["get"].clone();
        let queues = of("/v1/queues");
        let streams = of("/streams");
        assert_eq!(queues["operationId"], "queues_show");
        assert_eq!(of("/v1/topics")["operationId"], "topics_show");
        assert_eq!(of("/openapi.json")["operationId"], "operations_openapi_json");
        assert_eq!(of("/livez")["responses"]["200"]["description"], "OK");
        let metrics = &of("/metrics")["responses"]["200"]["content"];
        assert_eq!(metrics["application/openmetrics-text"]["schema"]["type"], "string");
        assert_eq!(document["components"]["securitySchemes"]["bearer"]["scheme"], "bearer");
        assert_eq!(document["tags"][3]["name"], "operations");
        assert_eq!(queues["responses"]["404"]["content"], problem());
        assert_eq!(queues["responses"]["default"]["$ref"], "#/components/responses/Problem");
        assert_eq!(streams["responses"], json!({ "404": { "description": "gone" } }));
        assert!(
            document["components"]["schemas"]["ProblemDetails"]["properties"]["code"].is_object()
        );
    }
}
