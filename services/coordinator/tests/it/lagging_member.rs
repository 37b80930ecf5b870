//! A member that is waiting for a snapshot.

use std::collections::BTreeSet;

use reqwest::Client;
use serde_json::Value;
use simulator::{Link, World};
use testkit::eventually;

use crate::cluster_fixture::{Node, body_of, bootstrap, send, status_of};

/// A link on which heartbeats arrive in time, but the snapshot outlasts the requests of the test.
const SLOW_LINK: Link = Link::megabits(1);
const SNAPSHOT_ENTRIES: u64 = 10;

/// Writes until `node` has compacted its current log. A snapshot compacts the log up to the previous
/// one, and does so only after its file has appeared, so that takes several snapshots.
async fn write_until_compacted(node: &Node) {
    let disk = node.machine().disk();
    let mut snapshots = BTreeSet::new();
    eventually("the node has taken 5 snapshots", async || {
        node.put(&"v".repeat(200)).await;
        for path in disk.files() {
            if path.extension().is_some_and(|extension| extension == "snapshot") {
                snapshots.extend(disk.contents(&path));
            }
        }
        snapshots.len() >= 5
    })
    .await;
}

/// Writes several megabytes, and then enough entries for a snapshot that contains them.
async fn enlarge_snapshot(node: &Node, world: &World) {
    for number in 0..4 {
        let put = Client::new().put(node.url(&format!("/v1/kv/large/{number}")));
        assert_eq!(status_of(put.body(world.rng().bytes(1_000_000))).await, 201);
    }
    for _ in 0..2 * SNAPSHOT_ENTRIES {
        node.put("small").await;
    }
}

#[test]
fn member_that_waits_for_snapshot_rejects_requests_without_applying_them() {
    simulator::test(async |world| {
        let mut nodes = ["a", "b", "c"].map(|name| Node::simulated(&world, name));
        for node in &mut nodes {
            node.config.cluster.snapshot_entries = SNAPSHOT_ENTRIES;
        }
        let [a, b, c] = &mut Box::pin(bootstrap(nodes)).await;
        c.abort().await;
        write_until_compacted(a).await;
        write_until_compacted(b).await;
        enlarge_snapshot(a, &world).await;
        // The leader may still have queued the compacted entries for the member.
        a.abort().await;
        b.abort().await;
        tokio::join!(a.start(), b.start());
        a.put("after-restart").await;

        world.set_links(c.machine(), &[a.machine().clone(), b.machine().clone()], SLOW_LINK);
        c.start().await;
        let (status, text) = send(Client::new().put(c.url("/v1/kv/rejected")).body("v")).await;
        assert!(status == 503 && text.contains("no-leader"), "{status}: {text}");
        assert_eq!(status_of(a.get("/v1/kv/rejected")).await, 404);
        eventually("the member is not ready because it lags", async || {
            body_of(c.get("/readyz/leader")).await.contains("catching up with the leader")
        })
        .await;
        assert_eq!(status_of(c.get("/v1/kv/rejected")).await, 503);
        for node in [&*a, &*b, &*c] {
            eventually("the member reports the copy", async || {
                let cluster: Value =
                    serde_json::from_str(&body_of(node.get("/v1/cluster")).await).unwrap();
                let copy = &cluster["copies"][0];
                copy["node"] == "c" && copy["kind"] == "snapshot"
            })
            .await;
        }

        world.heal();
        c.put("accepted").await;
        eventually("the member is ready", async || status_of(c.get("/readyz")).await == 200).await;
    });
}
