//! The table of REST resources. A new resource needs a row here.

use serde_json::{Value, json};

/// A configurable resource, and an example of it.
pub(super) struct Resource {
    pub(super) service: &'static str,
    /// The path in the OpenAPI document.
    pub(super) pattern: &'static str,
    pub(super) path: &'static str,
    /// Returns a merge patch that gives one setting a different value for each number from 1 to 9.
    pub(super) change: fn(u64) -> Value,
    /// Further top-level settings of each `PUT`, which differ from their defaults.
    pub(super) others: Value,
    /// The JSON pointer of the settings in a response to `GET`.
    pub(super) settings: &'static str,
    pub(super) lifecycle: Lifecycle,
}

pub(super) enum Lifecycle {
    /// The resource always exists, and `DELETE` resets it.
    Singleton,
    Named {
        list: &'static str,
        /// The statuses of a creation and a deletion, and the code of a 404. Released values stay.
        created: u16,
        deleted: u16,
        missing: &'static str,
    },
}

/// The paths that take `PUT` or `PATCH` but have no settings, each with its service and the reason.
pub(super) const EXEMPT: [(&str, &str, &str); 5] = [
    ("coordinator", "/v1/kv/{key}", "a key holds the client's data, and its ETag is a revision"),
    ("replica", "/v1/kv/{key}", "a key holds the client's data, and its ETag is a version"),
    ("coordinator", "/v1/leases/{id}/keepalive", "an action"),
    ("coordinator", "/v1/services/{service}/{instance}/heartbeat", "an action"),
    ("coordinator", "/v1/cluster/members/{id}", "a Raft membership change"),
];

/// The resources on the broker that the examples refer to.
pub(super) const PARENTS: [&str; 3] =
    ["/v1/topics/parent", "/v1/queues/parent", "/v1/exchanges/parent"];

const fn named(list: &'static str, missing: &'static str) -> Lifecycle {
    Lifecycle::Named { list, created: 201, deleted: 204, missing }
}

pub(super) fn all() -> Vec<Resource> {
    let mut resources = of_broker();
    resources.extend(of_other_services());
    resources
}

pub(super) fn of_broker() -> Vec<Resource> {
    let subscription = |path, change| Resource {
        service: "broker",
        pattern: "/v1/topics/{topic}/subscriptions/{name}",
        path,
        change,
        others: json!({}),
        settings: "",
        lifecycle: named("/v1/topics/parent/subscriptions", "subscription-not-found"),
    };
    let capture = |pattern, path| Resource {
        service: "broker",
        pattern,
        path,
        change: |n| json!({ "subjects": [format!("s{n}.>")] }),
        others: json!({ "acknowledge": false }),
        settings: "",
        lifecycle: named("/v1/live/captures", "not-found"),
    };
    vec![
        Resource {
            service: "broker",
            pattern: "/v1/topics/{topic}",
            path: "/v1/topics/t",
            change: |n| json!({ "retention": { "bytes": n << 30 } }),
            others: json!({ "partitions": 2, "settings": { "max.message.bytes": "4096" } }),
            settings: "",
            lifecycle: named("/v1/topics", "topic-not-found"),
        },
        Resource {
            others: json!({ "ordered_by_key": true }),
            settings: "/config",
            ..subscription("/v1/topics/parent/subscriptions/s", |n| json!({ "max_deliveries": n }))
        },
        // The forward is a catalog entry of its own.
        subscription(
            "/v1/topics/parent/subscriptions/forward",
            |n| json!({ "forward": { "exchange": "parent", "routing_key": n.to_string() } }),
        ),
        Resource {
            service: "broker",
            pattern: "/v1/queues/{queue}",
            path: "/v1/queues/q",
            change: |n| json!({ "max_in_flight": n }),
            // The deletion of a queue with a dead-letter queue retires it.
            others: json!({ "dead_letter": "parent" }),
            settings: "/config",
            lifecycle: named("/v1/queues", "queue-not-found"),
        },
        Resource {
            service: "broker",
            pattern: "/v1/exchanges/{name}",
            path: "/v1/exchanges/x",
            change: |n| json!({ "arguments": { "n": n } }),
            others: json!({ "type": "topic", "internal": true }),
            settings: "",
            lifecycle: named("/v1/exchanges", "not-found"),
        },
        capture("/v1/topics/{topic}/capture", "/v1/topics/parent/capture"),
        capture("/v1/queues/{queue}/capture", "/v1/queues/parent/capture"),
        Resource {
            service: "broker",
            pattern: "/v1/storage-limits/{prefix}",
            path: "/v1/storage-limits/billing.",
            change: |n| json!({ "bytes": n }),
            others: json!({}),
            settings: "",
            lifecycle: named("/v1/storage-limits", "not-found"),
        },
        copy_limit("broker", "/v1/cluster/copy-limit"),
    ]
}

fn of_other_services() -> Vec<Resource> {
    vec![
        copy_limit("replica", "/v1/replication/copy-limit"),
        Resource {
            service: "coordinator",
            pattern: "/v1/services/{service}/{instance}",
            path: "/v1/services/web/1",
            change: |n| json!({ "port": n }),
            others: json!({ "address": "127.0.0.1", "check": { "ttl_seconds": 3600 } }),
            settings: "",
            lifecycle: Lifecycle::Named {
                list: "/v1/services/web",
                created: 200,
                deleted: 200,
                missing: "service-not-found",
            },
        },
        Resource {
            service: "gateway",
            pattern: "/v1/routes/{name}",
            path: "/v1/routes/shop",
            change: |n| json!({ "policy": { "timeout_ms": n * 1000 } }),
            // Such a route has another stored form.
            others: json!({ "match": { "path_prefix": "/shop" }, "service": "shop", "exact_path": true }),
            settings: "",
            lifecycle: named("/v1/routes", "route-not-found"),
        },
        Resource {
            service: "gateway",
            pattern: "/v1/methods/{name}",
            path: "/v1/methods/price",
            change: |n| json!({ "timeout_ms": n * 1000 }),
            others: json!({ "service": "shop", "path": "/price" }),
            settings: "",
            lifecycle: named("/v1/methods", "method-not-found"),
        },
        Resource {
            service: "gateway",
            pattern: "/v1/sites/{host}",
            path: "/v1/sites/shop.test",
            change: |n| json!({ "response_headers": { "x-version": n.to_string() } }),
            others: json!({ "require_https": true }),
            settings: "",
            lifecycle: named("/v1/sites", "not-found"),
        },
    ]
}

fn copy_limit(service: &'static str, path: &'static str) -> Resource {
    Resource {
        service,
        pattern: path,
        path,
        change: |n| json!({ "mib_per_second": n }),
        others: json!({}),
        settings: "",
        lifecycle: Lifecycle::Singleton,
    }
}
