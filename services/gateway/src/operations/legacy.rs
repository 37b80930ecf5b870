//! The operations of the releases up to 0.2.0, whose services do not describe themselves to a gateway.
//!
//! The gateway also uses them for an etcd in place of the coordinator, and until it has read a service's
//! summary. **These lists are frozen:** a newer operation reaches the gateway in that summary.

use chassis::operations::Actions;
use http::Method;
use http::request::Parts;
use http::uri::PathAndQuery;
use serde_json::json;

use super::table::RouteNames;

/// Routes that every service has.
const COMMON: &[&str] = &[
    "/",
    "/docs",
    "/livez",
    "/metrics",
    "/openapi.json",
    "/readyz",
    "/v1/node/safe-to-stop",
    "/version",
];

/// Cluster membership routes of the coordinator and the broker.
const CLUSTER: &[&str] =
    &["/v1/cluster", "/v1/cluster/members", "/v1/cluster/members/{id}", "/v1/cluster/transfer"];

const BROKER: &[&str] = &[
    "/v1/topics",
    "/v1/topics/{topic}",
    "/v1/topics/{topic}/messages",
    "/v1/topics/{topic}/purge",
    "/v1/topics/{topic}/subscriptions",
    "/v1/topics/{topic}/subscriptions/{name}",
    "/v1/topics/{topic}/subscriptions/{name}/ack",
    "/v1/topics/{topic}/subscriptions/{name}/extend",
    "/v1/topics/{topic}/subscriptions/{name}/nack",
    "/v1/topics/{topic}/subscriptions/{name}/pull",
    "/v1/topics/{topic}/subscriptions/{name}/receive",
    "/v1/topics/{topic}/subscriptions/{name}/resume",
    "/v1/topics/{topic}/subscriptions/{name}/rotate-secret",
    "/v1/topics/{topic}/subscriptions/{name}/seek",
    "/v1/topics/{topic}/subscriptions/{name}/test",
    "/v1/consumer-groups",
    "/v1/consumer-groups/{group}",
    "/v1/consumer-groups/{group}/reset",
    "/v1/queues",
    "/v1/queues/{queue}",
    "/v1/queues/{queue}/ack",
    "/v1/queues/{queue}/extend",
    "/v1/queues/{queue}/messages",
    "/v1/queues/{queue}/nack",
    "/v1/queues/{queue}/peek",
    "/v1/queues/{queue}/pull",
    "/v1/queues/{queue}/purge",
    "/v1/queues/{queue}/receive",
    "/v1/queues/{queue}/redrive",
    "/v1/queues/{queue}/redrives",
    "/v1/queues/{queue}/redrives/{id}",
    "/v1/queues/{queue}/replies",
    "/v1/queues/{queue}/requests",
    "/v1/plan",
    "/v1/subjects",
    "/v1/snapshot",
    "/v1/cluster/recover",
    "/v1/cluster/groups",
    "/v1/cluster/members/{id}/drain",
    "/v1/cluster/members/{id}/undrain",
    "/streams/{*path}",
];

const COORDINATOR: &[&str] = &[
    "/v1/kv",
    "/v1/kv/{*key}",
    "/v1/cluster/members/{id}/promote",
    "/v1/compact",
    "/v1/elections/{name}",
    "/v1/elections/{name}/campaign",
    "/v1/elections/{name}/observe",
    "/v1/elections/{name}/resign",
    "/v1/leases",
    "/v1/leases/{id}",
    "/v1/leases/{id}/keepalive",
    "/v1/locks/{name}",
    "/v1/services",
    "/v1/services/{service}",
    "/v1/services/{service}/watch",
    "/v1/services/{service}/{instance}",
    "/v1/services/{service}/{instance}/heartbeat",
    "/v1/snapshot",
    "/v1/targets",
    "/v1/txn",
    "/v1/watch",
    "/health",
    "/v3/auth/authenticate",
    "/v3/auth/disable",
    "/v3/auth/enable",
    "/v3/auth/role/add",
    "/v3/auth/role/delete",
    "/v3/auth/role/get",
    "/v3/auth/role/grant",
    "/v3/auth/role/list",
    "/v3/auth/role/revoke",
    "/v3/auth/status",
    "/v3/auth/user/add",
    "/v3/auth/user/changepw",
    "/v3/auth/user/delete",
    "/v3/auth/user/get",
    "/v3/auth/user/grant",
    "/v3/auth/user/list",
    "/v3/auth/user/revoke",
    "/v3/cluster/member/add",
    "/v3/cluster/member/list",
    "/v3/cluster/member/promote",
    "/v3/cluster/member/remove",
    "/v3/cluster/member/update",
    "/v3/election/campaign",
    "/v3/election/leader",
    "/v3/election/observe",
    "/v3/election/proclaim",
    "/v3/election/resign",
    "/v3/kv/compaction",
    "/v3/kv/deleterange",
    "/v3/kv/lease/leases",
    "/v3/kv/lease/revoke",
    "/v3/kv/lease/timetolive",
    "/v3/kv/put",
    "/v3/kv/range",
    "/v3/kv/txn",
    "/v3/lease/grant",
    "/v3/lease/keepalive",
    "/v3/lease/leases",
    "/v3/lease/revoke",
    "/v3/lease/timetolive",
    "/v3/lock/lock",
    "/v3/lock/unlock",
    "/v3/maintenance/alarm",
    "/v3/maintenance/defragment",
    "/v3/maintenance/downgrade",
    "/v3/maintenance/hash",
    "/v3/maintenance/hashkv",
    "/v3/maintenance/snapshot",
    "/v3/maintenance/status",
    "/v3/maintenance/transfer-leadership",
    "/v3/watch",
];

const REPLICA: &[&str] = &[
    "/v1/kv",
    "/v1/kv/{*key}",
    "/v1/batch",
    "/v1/batch/get",
    "/v1/increment/{*key}",
    "/v1/ttl/{*key}",
    "/v1/changes",
    "/v1/digest",
    "/v1/replication",
    "/v1/replication/demote",
    "/v1/replication/discarded",
    "/v1/replication/promote",
    "/v1/replication/verify",
    "/v1/slots",
    "/v1/slots/move",
    "/v1/snapshot",
];

/// The routes of the SQS-compatible API, whose action is in the `x-amz-target` header.
const SQS: &[&str] = &["/", "/{account}/{queue}"];

const SQS_ACTIONS: &[&str] = &[
    "AddPermission",
    "CancelMessageMoveTask",
    "ChangeMessageVisibility",
    "ChangeMessageVisibilityBatch",
    "CreateQueue",
    "DeleteMessage",
    "DeleteMessageBatch",
    "DeleteQueue",
    "GetQueueAttributes",
    "GetQueueUrl",
    "ListDeadLetterSourceQueues",
    "ListMessageMoveTasks",
    "ListQueueTags",
    "ListQueues",
    "PurgeQueue",
    "ReceiveMessage",
    "RemovePermission",
    "SendMessage",
    "SendMessageBatch",
    "SetQueueAttributes",
    "StartMessageMoveTask",
    "TagQueue",
    "UntagQueue",
];

const SQS_HEADER: &str = "x-amz-target";

/// Returns the routes of `service`.
pub(super) fn route_names(service: &str) -> RouteNames {
    let lists: &[&[&str]] = match service {
        "broker" => &[BROKER, CLUSTER, COMMON],
        "coordinator" => &[COORDINATOR, CLUSTER, COMMON],
        _ => &[REPLICA, COMMON],
    };
    let mut names = RouteNames::default();
    for route in lists.concat() {
        names.add(route);
    }
    if service == "broker" {
        for route in SQS {
            names.add_with_actions(Method::POST, route, sqs_actions());
        }
    }
    names
}

fn sqs_actions() -> Actions {
    let actions = json!({
        "header": SQS_HEADER,
        "rpc_system": "aws-api",
        "service": "AmazonSQS",
        "names": SQS_ACTIONS,
    });
    serde_json::from_value(actions).expect("the object has all required fields")
}

/// Returns true if a request may be a long poll. A request that has its wait time in the body is
/// recognized by its path.
pub(super) fn is_long_poll(head: &Parts, target: &PathAndQuery) -> bool {
    if let Some(query) = target.query()
        && (query.contains("wait_seconds=") || query.contains("live=long-poll"))
    {
        return true;
    }
    if head.method != Method::POST {
        return false;
    }
    // The services ignore a trailing slash on these paths.
    let path = target.path().trim_end_matches('/');
    let suffixes = ["/pull", "/receive", "/campaign", "/v3/lock/lock"];
    path.starts_with("/v1/locks/")
        || suffixes.into_iter().any(|suffix| path.ends_with(suffix))
        || chassis::find_header(&head.headers, SQS_HEADER)
            .is_some_and(|action| action == "AmazonSQS.ReceiveMessage")
}
