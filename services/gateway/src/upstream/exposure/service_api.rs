//! Recognizes the requests that a service of a release before 0.4.0 would execute.
//!
//! Later releases reject a public request themselves, so their new paths do not belong here.

use http::request::Parts;

/// The resources below `/v1`, including those of the Consul-compatible API.
const V1_RESOURCES: &[&str] = &[
    "agent",
    "archive",
    "batch",
    "bindings",
    "catalog",
    "changes",
    "cluster",
    "compact",
    "consumer-groups",
    "digest",
    "elections",
    "elements",
    "exchanges",
    "import",
    "increment",
    "kv",
    "leases",
    "live",
    "locks",
    "methods",
    "node",
    "operator",
    "plan",
    "queues",
    "redrives",
    "replication",
    "routes",
    "rpc",
    "services",
    "session",
    "slots",
    "snapshot",
    "storage-limits",
    "subjects",
    "subscriptions",
    "topics",
    "transactions",
    "ttl",
    "txn",
    "watch",
];
/// The resources of etcd's JSON API.
const V3_RESOURCES: &[&str] =
    &["auth", "cluster", "election", "kv", "lease", "lock", "maintenance", "watch"];
/// The packages of etcd's gRPC API.
const GRPC_PACKAGES: &[&str] = &["etcdserverpb.", "v3electionpb.", "v3lockpb."];

/// Returns true if the request belongs to the API of a service.
pub(super) fn contains(head: &Parts) -> bool {
    let action = head.headers.get("x-amz-target");
    if action.is_some_and(|action| action.as_bytes().starts_with(b"AmazonSQS.")) {
        return true;
    }
    let mut segments = head.uri.path().split('/').filter(|segment| !segment.is_empty());
    let root = segments.next().unwrap_or_default();
    let resource = segments.next().unwrap_or_default();
    match root {
        "v1" => V1_RESOURCES.contains(&resource),
        "v3" | "v3beta" => V3_RESOURCES.contains(&resource),
        "peer" | "streams" | "ui" | "coordinator" | "broker" | "replica" => true,
        _ => GRPC_PACKAGES.iter().any(|package| root.starts_with(package)),
    }
}

/// Returns true if withholding a service's response to the request would be too late.
pub(super) fn has_effect(head: &Parts) -> bool {
    let path = head.uri.path();
    let consumes = path.starts_with("/v1/live/subscribe/")
        || path.starts_with("/v1/") && path.ends_with("/stream");
    (consumes || !head.method.is_safe()) && contains(head)
}
