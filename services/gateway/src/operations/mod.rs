//! The operations of the coordinator, broker and replica, by which the gateway names spans and
//! recognizes long polls.
//!
//! Each service declares its operations once, in its OpenAPI document, and `discovery::operations` reads
//! their [summary](chassis::operations) from its nodes. Without a summary, the [`legacy`] lists apply.

mod legacy;
mod table;

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use chassis::operations::Summary;
use http::request::Parts;
use http::uri::PathAndQuery;

pub(crate) use table::{ActionName, OperationName};
use table::{OperationTable, RouteNames};

/// The operations of all of Quartet's services.
pub(crate) struct OperationCatalog {
    services: Vec<Arc<ServiceOperations>>,
}

impl OperationCatalog {
    pub(crate) fn new(services: &[&'static str]) -> Self {
        let services = services.iter().map(|service| Arc::new(ServiceOperations::new(service)));
        Self { services: services.collect() }
    }

    /// Returns `None` if `upstream` is not one of Quartet's services.
    pub(crate) fn get(&self, upstream: &str) -> Option<&Arc<ServiceOperations>> {
        self.services.iter().find(|operations| operations.service == upstream)
    }
}

/// The operations of one service.
pub(crate) struct ServiceOperations {
    service: &'static str,
    /// `None` until a node has returned its summary.
    described: ArcSwapOption<OperationTable>,
    legacy_names: RouteNames,
}

impl ServiceOperations {
    fn new(service: &'static str) -> Self {
        Self {
            service,
            described: ArcSwapOption::empty(),
            legacy_names: legacy::route_names(service),
        }
    }

    /// Replaces the described operations with the union of the nodes' summaries, which differ during a
    /// rolling upgrade.
    pub(crate) fn set_summaries(&self, summaries: &[&Summary]) {
        let mut operations = Vec::new();
        for operation in summaries.iter().flat_map(|summary| &summary.operations) {
            if !operations.contains(&operation) {
                operations.push(operation);
            }
        }
        self.described.store(Some(Arc::new(OperationTable::new(&operations))));
    }

    /// Finds the operation of a request. `path` is the path that the service receives.
    pub(crate) fn find(&self, path: &str, head: &Parts) -> Option<OperationName> {
        let described = self.described.load();
        let name = described.as_ref().and_then(|table| table.names.find(path, head));
        name.or_else(|| self.legacy_names.find(path, head))
    }

    /// Returns true if the service may delay its response to a request for `target`.
    pub(crate) fn is_long_poll(&self, head: &Parts, target: &PathAndQuery) -> bool {
        match self.described.load().as_ref() {
            Some(table) => table.is_long_poll(head, target),
            None => legacy::is_long_poll(head, target),
        }
    }
}

#[cfg(test)]
mod tests {
    use http::Request;
    use serde_json::json;

    use super::*;

    fn head(method: &str, target: &str, action: &str) -> Parts {
        let request = Request::builder().method(method).uri(target).header("x-amz-target", action);
        request.body(()).unwrap().into_parts().0
    }

    fn route_of(operations: &ServiceOperations, path: &str) -> Option<String> {
        let name = operations.find(path, &head("POST", path, ""))?;
        Some(name.route.to_string())
    }

    fn described_broker() -> ServiceOperations {
        let actions = json!({
            "header": "x-amz-target", "rpc_system": "aws-api", "service": "Mail", "names": ["Get", "Put"],
        });
        let summary = json!({ "operations": [
            { "method": "PUT", "route": "/v1/boxes/{*path}" },
            { "method": "POST", "route": "/v1/boxes/{name}/take", "long_poll": {} },
            { "method": "GET", "route": "/v1/boxes/{name}", "long_poll": { "query": "block=" } },
            { "method": "GET", "route": "/v1/boxes/all", "field_of_later_version": 1 },
            { "method": "POST", "route": "/", "actions": actions, "long_poll": { "action": "Get" } },
        ] });
        let summary: Summary = serde_json::from_value(summary).unwrap();
        let operations = ServiceOperations::new("broker");
        operations.set_summaries(&[&summary, &summary]);
        operations
    }

    #[test]
    fn path_resolves_to_legacy_route_of_its_service() {
        for (service, path, expected) in [
            ("broker", "/v1/topics/orders/messages/", Some("/v1/topics/{topic}/messages")),
            ("broker", "/v1/topics//messages", None),
            ("broker", "/v1/topics/orders/unknown", None),
            ("broker", "/v1/kv/a", None),
            ("replica", "/v1/kv/a/b", Some("/v1/kv/{*key}")),
            ("replica", "/v1/kv/", Some("/v1/kv")),
            ("coordinator", "/v1/services/a/watch", Some("/v1/services/{service}/watch")),
            ("coordinator", "/", Some("/")),
        ] {
            let route = route_of(&ServiceOperations::new(service), path);
            assert_eq!(route.as_deref(), expected, "{path}");
        }
    }

    #[test]
    fn only_known_actions_name_operation() {
        let broker = ServiceOperations::new("broker");
        let find = |path, action| broker.find(path, &head("POST", path, action)).unwrap();
        let send = find("/000000000000/jobs", "AmazonSQS.SendMessage");
        assert_eq!(&*send.route, "/{account}/{queue}");
        assert_eq!(send.action.unwrap().name, "SendMessage");
        assert_eq!(find("/", "AmazonSQS.Invented").action, None);
    }

    #[test]
    fn described_literal_wins_over_parameter_and_parameter_over_wildcard() {
        let broker = described_broker();
        for (path, expected) in [
            ("/v1/boxes/all", "/v1/boxes/all"),
            ("/v1/boxes/a", "/v1/boxes/{name}"),
            ("/v1/boxes/a/take", "/v1/boxes/{name}/take"),
            ("/v1/boxes/a/b", "/v1/boxes/{*path}"),
            ("/v1/topics", "/v1/topics"),
        ] {
            assert_eq!(route_of(&broker, path).as_deref(), Some(expected));
        }
    }

    #[test]
    fn described_long_poll_needs_its_method_route_and_condition() {
        let broker = described_broker();
        for (method, target, action, expected) in [
            ("POST", "/v1/boxes/a/take/", "", true),
            ("PUT", "/v1/boxes/a/take", "", false),
            ("POST", "/v1/boxes/a/b/take", "", false),
            ("GET", "/v1/boxes/a?x=1&block=5", "", true),
            ("HEAD", "/v1/boxes/a?block=5", "", true),
            ("GET", "/v1/boxes/a?x=1", "", false),
            ("POST", "/", "Mail.Get", true),
            ("POST", "/", "Mail.Put", false),
        ] {
            let head = head(method, target, action);
            let is_long_poll = broker.is_long_poll(&head, head.uri.path_and_query().unwrap());
            assert_eq!(is_long_poll, expected, "{method} {target} {action}");
        }
    }
}
