//! `Idempotency-Key` on membership changes and leadership transfers.

use futures_util::future::join_all;
use reqwest::{Client, Method};
use serde_json::{Value, json};
use testkit::eventually;

use crate::cluster_fixture::{Node, peers, send, start_all, three_nodes};

const MEMBERS: &str = "POST /v1/cluster/members";

#[derive(Debug, PartialEq)]
struct JsonResponse {
    status: u16,
    body: Value,
}

/// Sends `"METHOD PATH"` with a key, and retries it as a client does after a temporary failure.
async fn with_key(node: &Node, key: &str, line: &str, body: &Value) -> JsonResponse {
    let (method, path) = line.split_once(' ').unwrap();
    let method: Method = method.parse().unwrap();
    eventually("the request has a definite outcome", async || {
        let request = Client::new().request(method.clone(), node.url(path));
        let request = request.header("idempotency-key", key).body(body.to_string());
        let (status, text) = send(request).await;
        if status >= 500 || text.contains("caught up") {
            return Err(text);
        }
        Ok(JsonResponse { status, body: serde_json::from_str(&text).unwrap() })
    })
    .await
}

/// Sends the same request to all nodes concurrently. All must return the same response.
async fn on_all(nodes: &[Node], key: &str, line: &str, body: &Value) -> JsonResponse {
    let mut responses = join_all(nodes.iter().map(|node| with_key(node, key, line, body))).await;
    let last = responses.pop().unwrap();
    for response in responses {
        assert_eq!(response, last, "{line}");
    }
    last
}

async fn cluster(node: &Node) -> Value {
    let (_, text) = send(node.get("/v1/cluster?consistency=strong")).await;
    serde_json::from_str(&text).unwrap()
}

#[test]
fn duplicates_on_all_members_add_promote_and_remove_once() {
    simulator::test(async |world| {
        let nodes = three_nodes(&world).await;
        let mut joining = Node::simulated(&world, "d");
        let addition = json!({ "name": "d", "peer_url": joining.peer_url() });
        let added = on_all(&nodes, "add", MEMBERS, &addition).await;
        assert_eq!(added.status, 201, "{}", added.body);

        let mut initial_peers = peers(&nodes);
        initial_peers.insert("d".to_owned(), joining.peer_url());
        joining.config.cluster.members.initial_peers = initial_peers;
        joining.config.cluster.members.initial_state = raft_node::InitialState::Existing;
        start_all(std::slice::from_mut(&mut joining)).await;
        let promote = "POST /v1/cluster/members/d/promote";
        let promoted = on_all(&nodes, "promote", promote, &json!({})).await;
        assert_eq!((promoted.status, &promoted.body["role"]), (200, &json!("follower")));
        // No attempt of this request has promoted the member.
        for _ in 0..2 {
            assert_eq!(with_key(&nodes[0], "late", promote, &json!({})).await.status, 409);
        }

        joining.abort().await;
        let remove = "DELETE /v1/cluster/members/d";
        let removed = on_all(&nodes, "remove", remove, &json!({})).await;
        assert_eq!((removed.status, &removed.body["id"]), (200, &added.body["id"]));

        // Late retries neither add the member again nor affect its successor.
        assert_eq!(on_all(&nodes, "add", MEMBERS, &addition).await, added);
        assert_eq!(with_key(&nodes[0], "add again", MEMBERS, &addition).await.status, 201);
        assert_eq!(on_all(&nodes, "promote", promote, &json!({})).await, promoted);
        assert_eq!(on_all(&nodes, "remove", remove, &json!({})).await, removed);
        assert_eq!(cluster(&nodes[0]).await["members"].as_array().unwrap().len(), 4);
    });
}

#[test]
fn retried_transfer_returns_first_result_from_new_leader() {
    simulator::test(async |world| {
        let mut nodes = three_nodes(&world).await;
        let transfer = "POST /v1/cluster/transfer";
        let first = with_key(&nodes[0], "first", transfer, &json!({ "to": "c" })).await;
        assert_eq!((first.status, &first.body["leader"]), (200, &json!("c")));
        // A second transfer to the stopped member could not succeed.
        nodes[2].abort().await;
        assert_eq!(on_all(&nodes[..2], "first", transfer, &json!({ "to": "c" })).await, first);
        let reused = with_key(&nodes[1], "first", transfer, &json!({ "to": "b" })).await;
        assert_eq!((reused.status, &reused.body["code"]), (422, &json!("idempotency-mismatch")));
    });
}

#[test]
fn rejected_change_frees_its_key_and_result_survives_restart() {
    simulator::test(async |world| {
        let mut node = Node::simulated(&world, "a");
        start_all(std::slice::from_mut(&mut node)).await;
        let taken = json!({ "name": "a", "peer_url": "http://127.0.0.1:9" });
        assert_eq!(with_key(&node, "k", MEMBERS, &taken).await.status, 409);
        let addition = json!({ "name": "b", "peer_url": "http://127.0.0.1:9" });
        let added = with_key(&node, "k", MEMBERS, &addition).await;
        assert_eq!(added.status, 201, "{}", added.body);

        node.abort().await;
        node.start().await;
        assert_eq!(with_key(&node, "k", MEMBERS, &addition).await, added);
        assert_eq!(with_key(&node, "k", "PUT /v1/kv/k", &addition).await.status, 422);
    });
}
