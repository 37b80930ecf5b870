//! Brokers that restore their shares from an archive.

use raft_node::StagedRestore;
use serde_json::json;

use super::Archive;
use crate::backup::shares::start_shares;
use crate::backup::{payloads, restore_with};
use crate::cluster_fixture::Cluster;
use crate::server::Broker;

#[test]
fn shares_have_groups_of_base_and_later_ones() {
    simulator::test(async |world| {
        let old = Cluster::start_sized(&world, 1).await;
        old.put(0, "/v1/queues/early", json!({})).await;
        old.send_retrying(0, "/v1/queues/early/messages", "first").await;
        let mut archive = Archive::start(&(&old, 0)).await;
        old.send_retrying(0, "/v1/queues/early/messages", "second").await;
        old.put(0, "/v1/topics/late", json!({})).await;
        old.send_retrying(0, "/v1/topics/late/messages", "third").await;
        archive.catch_up(&(&old, 0)).await;
        old.stop().await;

        // With two brokers, each group has two replicas.
        let (new, reports) =
            start_shares(&world, &archive.stream(), 2, &["--archive-stream"]).await;
        for report in reports {
            assert!(report.contains("this broker has 2 of 2 groups"), "{report}");
        }
        new.until(1, "/v1/queues/early/peek", |page| payloads(page) == ["first", "second"]).await;
        new.until(0, "/v1/topics/late/messages?from=earliest", |page| payloads(page) == ["third"])
            .await;
        new.stop().await;
    });
}

/// Restores a share, and returns the digest that the members compare before they form a cluster.
fn digest(archive: &Archive, options: &[&str]) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mut arguments =
        vec!["--archive-stream", "--initial-cluster=a=http://127.0.0.1:1,b=http://127.0.0.1:2"];
    arguments.extend_from_slice(options);
    restore_with(&archive.stream(), dir.path(), &arguments).unwrap();
    StagedRestore::of(dir.path()).unwrap().unwrap().digest
}

#[tokio::test]
async fn members_agree_only_on_same_point_and_options() {
    let broker = Broker::start().await;
    broker.put("/v1/queues/q", json!({})).await;
    let mut archive = Archive::start(&broker).await;
    let until = format!("--until-ms={}", archive.catch_up(&broker).await);
    let first = digest(&archive, &["--name=a"]);
    // Only `a` gets this queue, and `b` must still notice the difference.
    broker.send("q", &["later"]).await;
    archive.catch_up(&broker).await;
    broker.stop().await;

    assert_eq!(digest(&archive, &["--name=b", &until]), first);
    assert_ne!(digest(&archive, &["--name=b"]), first);
    for option in ["--suspend=none", "--initial-cluster-token=drill"] {
        assert_ne!(digest(&archive, &["--name=b", &until, option]), first, "{option}");
    }
}
