//! Leases, TTLs and idempotency keys do not depend on the wall clock.

use std::time::Duration;

use reqwest::Client;

use crate::cluster_fixture::{Node, body_of, status_of};

#[test]
fn reboot_with_clock_ahead_expires_nothing() {
    simulator::test(async |world| {
        let mut node = Node::simulated(&world, "single");
        node.start().await;
        let lease = node.grant(60).await;
        let put = |node: &Node| {
            let request = Client::new().put(node.url("/v1/kv/key?ttl_seconds=60"));
            body_of(request.header("idempotency-key", "once").body("v"))
        };
        let first = put(&node).await;
        node.abort().await;
        node.machine().set_clock_offset(365 * 86_400_000);
        node.start().await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert_eq!(status_of(node.get(&format!("/v1/leases/{lease}"))).await, 200);
        assert_eq!(status_of(node.get("/v1/kv/key")).await, 200);
        assert_eq!(put(&node).await, first);
    });
}
