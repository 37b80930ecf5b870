//! `GET /v1/node/safe-to-stop` and the gauges of a degraded cluster.

use api::node::SAFE_TO_STOP;
use chassis::progress::Cause;
use testkit::eventually;

use crate::cluster_fixture::{Node, send, status_of, three_nodes};

async fn until(node: &Node, path: &str, expected: &str) {
    eventually(expected, async || {
        let (_, text) = send(node.get(path)).await;
        if text.contains(expected) { Ok(()) } else { Err(text) }
    })
    .await;
}

#[test]
fn peer_that_has_just_failed_does_not_count() {
    simulator::test(async |world| {
        let [a, mut b, mut c] = three_nodes(&world).await;
        until(&a, SAFE_TO_STOP, r#""safe":true"#).await;
        c.progress().report(Cause::Disk, Err("fsync hangs".into()));
        assert_eq!(status_of(a.get(SAFE_TO_STOP)).await, 409);
        until(&a, SAFE_TO_STOP, "c is unhealthy (fsync hangs)").await;
        // The others do not need the node that is broken.
        until(&c, SAFE_TO_STOP, r#""safe":true"#).await;
        c.progress().report(Cause::Disk, Ok(()));
        until(&a, SAFE_TO_STOP, r#""safe":true"#).await;

        c.abort().await;
        let (status, text) = send(a.get(SAFE_TO_STOP)).await;
        assert!(status == 409 && text.contains("c does not respond"), "{text}");
        until(&a, "/metrics", "raft_groups_under_replicated 1").await;
        b.abort().await;
        until(&a, "/metrics", "raft_groups_leaderless 1").await;
        assert_eq!(status_of(a.get(SAFE_TO_STOP)).await, 409);
    });
}
