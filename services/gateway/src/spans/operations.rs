//! Names the spans of a request to one of Quartet's services after its operation.

use http::request::Parts;
use telemetry::trace::{self, Value};

use crate::operations::{ActionName, ServiceOperations};

/// Names the server span of a request that is proxied to `service`, which receives `path`.
pub(crate) fn name_request(
    service: &str,
    operations: &ServiceOperations,
    path: &str,
    head: &Parts,
) {
    if !trace::is_recorded() {
        return;
    }
    let Some(operation) = operations.find(path, head) else { return };
    telemetry::found_route(&head.method, || format!("/{service}{}", operation.route));
    if let Some(action) = &operation.action {
        trace::rename_request(&action_span_name(head, action));
        for (key, value) in action_attributes(action) {
            trace::annotate_request(key, value);
        }
    }
}

/// Returns the name that the service gives its own span, such as `POST AmazonSQS.SendMessage`.
pub(crate) fn action_span_name(head: &Parts, action: &ActionName) -> String {
    format!("{} {}.{}", head.method, action.service, action.name)
}

pub(crate) fn action_attributes(action: &ActionName) -> [(&'static str, Value); 3] {
    [
        ("rpc.system", Value::from(&action.rpc_system)),
        ("rpc.system.name", Value::from(&action.rpc_system)),
        ("rpc.method", format!("{}/{}", action.service, action.name).into()),
    ]
}
