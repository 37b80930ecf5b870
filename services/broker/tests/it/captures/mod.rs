//! Captures of live subjects, with publishers that use REST.

mod cluster;
mod messages;
mod resources;

use reqwest::Response;
use serde_json::{Value, json};

use crate::server::{Broker, data, read};

/// Starts a broker on which each resource, such as `topics/t`, captures one pattern.
async fn start_capturing(captures: &[(&str, &str)]) -> Broker {
    let broker = Broker::start().await;
    for (resource, pattern) in captures {
        broker.put(&format!("/v1/{resource}"), json!({})).await;
        broker.put(&format!("/v1/{resource}/capture"), json!({ "subjects": [pattern] })).await;
    }
    broker
}

fn request_path(subject: &str) -> String {
    format!("/v1/live/request/{subject}?wait_seconds=60")
}

/// Sends a live request whose headers have the form `Name: value`, and returns the acknowledgement.
pub(crate) async fn request(broker: &Broker, subject: &str, headers: &[&str], body: &str) -> Value {
    let headers: Vec<_> = headers.iter().map(|header| ("x-header", *header)).collect();
    acknowledgement(broker.post_raw(&request_path(subject), &headers, body).await).await
}

async fn acknowledgement(response: Response) -> Value {
    serde_json::from_str(read(response).await["data"].as_str().unwrap()).unwrap()
}

/// The payloads in the response of a read or a peek.
fn payloads(page: &Value) -> Vec<&str> {
    data(page["messages"].as_array().unwrap())
}
