//! The operations that the client takes for deduplicated, against the services' OpenAPI documents.

use client::resend::Resend;
use http::{HeaderMap, Method};
use serde_json::Value;

use crate::process::Service;

fn declares_key(operation: &Value) -> bool {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    let mut names = parameters.filter_map(|parameter| parameter["name"].as_str());
    names.any(|name| name.eq_ignore_ascii_case(api::headers::IDEMPOTENCY_KEY))
}

#[tokio::test]
async fn every_deduplicated_operation_declares_idempotency_key() {
    for name in ["coordinator", "broker", "replica"] {
        let service = Service::start(name, &[]).await;
        let reply = service.client().call(Method::GET, "/openapi.json").send().await.unwrap();
        let document: Value = reply.json().unwrap();
        let mut deduplicated = 0;
        for (path, operations) in document["paths"].as_object().unwrap() {
            for (method, operation) in operations.as_object().unwrap() {
                let method: Method = method.to_uppercase().parse().unwrap();
                if Resend::of(&method, path, None, &HeaderMap::new()) == Resend::WithNewKey {
                    assert!(declares_key(operation), "{name}: {method} {path}");
                    deduplicated += 1;
                }
            }
        }
        assert!(deduplicated > 5, "{name}: {deduplicated}");
    }
}
