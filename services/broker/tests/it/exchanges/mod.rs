//! Exchanges, bindings and forwarding over REST.

mod cluster;
mod forwarding;
pub(crate) mod recovery;
mod resources;

use serde_json::{Value, json};

use crate::server::data;

fn to_queue(queue: &str, routing_key: &str) -> Value {
    json!({ "destination": queue, "routing_key": routing_key })
}

fn to(kind: &str, name: &str) -> Value {
    json!({ "destination_type": kind, "destination": name })
}

/// The payloads in the response of a read or a peek.
fn payloads(page: &Value) -> Vec<&str> {
    data(page["messages"].as_array().unwrap())
}
