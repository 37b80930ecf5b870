//! The served API description is complete.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::server::Broker;

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

fn has_text(value: &Value, key: &str) -> bool {
    value[key].as_str().is_some_and(|text| !text.is_empty())
}

#[tokio::test]
async fn every_operation_parameter_and_response_is_described() {
    let broker = Broker::start().await;
    let document = broker.get("/openapi.json").await;
    assert!(document["paths"]["/v1/queues/{queue}"]["patch"].is_object());
    for (path, item) in entries(&document["paths"]) {
        for (method, operation) in entries(item) {
            assert!(has_text(operation, "summary"), "{method} {path}");
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                assert!(has_text(parameter, "description"), "{method} {path}: {parameter}");
            }
            for (status, response) in entries(&operation["responses"]) {
                let is_described = has_text(response, "description") || has_text(response, "$ref");
                assert!(is_described, "{method} {path}: {status}");
            }
        }
    }
    broker.stop().await;
}

/// Generators name their functions after the IDs.
#[tokio::test]
async fn operation_ids_are_unique() {
    let broker = Broker::start().await;
    let document = broker.get("/openapi.json").await;
    let mut paths = BTreeMap::new();
    for (path, item) in entries(&document["paths"]) {
        for (_, operation) in entries(item) {
            let id = operation["operationId"].as_str().unwrap();
            assert_eq!(paths.insert(id, path), None, "{path} also has the ID {id}");
        }
    }
    assert_eq!(paths["queues_list"], "/v1/queues");
    broker.stop().await;
}

#[tokio::test]
async fn no_part_of_schema_rejects_fields_of_another_part() {
    let broker = Broker::start().await;
    let document = broker.get("/openapi.json").await;
    let schemas = &document["components"]["schemas"];
    for (name, schema) in entries(schemas) {
        for part in schema["allOf"].as_array().into_iter().flatten() {
            let target = part["$ref"].as_str().and_then(|path| document.pointer(&path[1..]));
            assert_ne!(target.unwrap_or(part)["additionalProperties"], false, "{name}");
        }
    }
    let body = &document["paths"]["/v1/queues/{queue}"]["put"]["requestBody"];
    let schema = &body["content"]["application/json"]["schema"];
    assert_eq!(schema["$ref"], "#/components/schemas/QueueSpec");
    assert!(schemas["QueueSpec"]["properties"]["options"].is_object());
    broker.stop().await;
}

#[tokio::test]
async fn every_body_has_schema_and_raw_bodies_are_binary_strings() {
    let broker = Broker::start().await;
    let document = broker.get("/openapi.json").await;
    for (path, item) in entries(&document["paths"]) {
        for (method, operation) in entries(item) {
            let responses = entries(&operation["responses"]).map(|(_, response)| response);
            let bodies = responses.chain([&operation["requestBody"]]);
            for (media_type, body) in bodies.flat_map(|body| entries(&body["content"])) {
                let schema = &body["schema"];
                assert!(schema.is_object(), "{method} {path}: {media_type}");
                if media_type == "application/octet-stream" {
                    assert_eq!(
                        [&schema["type"], &schema["format"]],
                        ["string", "binary"],
                        "{path}"
                    );
                }
            }
        }
    }
    for path in ["/v1/queues/{queue}/messages", "/v1/topics/{topic}/messages"] {
        let content = &document["paths"][path]["post"]["requestBody"]["content"];
        assert!(content["application/json"].is_object(), "{path}");
    }
    broker.stop().await;
}
