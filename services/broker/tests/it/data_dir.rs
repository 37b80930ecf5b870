//! Cluster identity, and brokers that restart from an older copy of their data directory.

use serde_json::{Value, json};

use crate::cluster_fixture::Cluster;
use crate::server::Broker;

async fn cluster_id(cluster: &Cluster, node: usize) -> Value {
    cluster.until(node, "/v1/cluster", |view| view["cluster_id"].is_string()).await;
    cluster.get(node, "/v1/cluster").await["cluster_id"].take()
}

#[test]
fn cluster_id_is_shared_by_members_and_differs_between_clusters() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let id = cluster_id(&cluster, 0).await;
        cluster.join().await;
        cluster.nodes[1].kill().await;
        cluster.nodes[1].start().await;
        for node in 1..4 {
            assert_eq!(cluster_id(&cluster, node).await, id);
        }
        let other = Broker::start().await;
        let other_id = other.get("/v1/cluster").await["cluster_id"].take();
        assert!(other_id.is_string() && other_id != id, "{other_id}");
        let other = other.restart().await;
        assert_eq!(other.get("/v1/cluster").await["cluster_id"], other_id);
        other.stop().await;
        cluster.stop().await;
    });
}

#[test]
fn older_copy_catches_up_in_old_and_new_groups() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        cluster.put(0, "/v1/queues/old", json!({})).await;
        cluster.nodes[2].kill().await;
        let older = cluster.nodes[2].machine().disk().fork(0);
        cluster.nodes[2].start().await;
        cluster.put(2, "/v1/queues/new", json!({})).await;
        for queue in ["old", "new"] {
            cluster.send_retrying(2, &format!("/v1/queues/{queue}/messages"), "before").await;
        }
        cluster.nodes[2].kill().await;
        cluster.nodes[2].machine().replace_disk(older);
        cluster.nodes[2].start().await;
        cluster.until(2, "/v1/queues/new", |queue| queue["stats"]["messages"] == 1).await;

        // From here on every write needs the recovered broker.
        cluster.nodes[0].kill().await;
        for queue in ["old", "new"] {
            let path = format!("/v1/queues/{queue}");
            cluster.until(2, &path, |queue| queue["stats"]["messages"] == 1).await;
            cluster.send_retrying(2, &format!("{path}/messages"), "after").await;
            cluster.until(2, &path, |queue| queue["stats"]["messages"] == 2).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn older_copy_of_only_replica_is_rejected_until_loss_is_accepted() {
    simulator::test(async |world| {
        let mut cluster = Cluster::start(&world).await;
        let queue = cluster.put(0, "/v1/queues/single", json!({ "replicas": 1 })).await;
        let is_host = |name: &str| queue["placement"]["replicas"][0] == name;
        let host = cluster.nodes.iter().position(|node| is_host(&node.name)).unwrap();
        cluster.nodes[host].kill().await;
        let older = cluster.nodes[host].machine().disk().fork(0);
        cluster.nodes[host].start().await;
        cluster.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
        cluster.send_retrying(host, "/v1/queues/single/messages", "lost").await;
        for queue in ["a", "b"] {
            cluster.put(host, &format!("/v1/queues/{queue}"), json!({})).await;
        }
        cluster.nodes[host].kill().await;
        cluster.nodes[host].machine().replace_disk(older);

        let error = cluster.nodes[host].try_start().await.unwrap_err().to_string();
        assert!(error.contains("only replica"), "{error}");
        let consent = cluster.nodes[host].data_dir().join("accept-data-loss");
        let machine = cluster.nodes[host].machine().clone();
        machine.run(async { storage::internal::replace_file(&consent, b"") }).await.unwrap();
        cluster.nodes[host].start().await;
        cluster.until(host, "/v1/queues/single", |queue| queue["stats"]["messages"] == 0).await;
        assert_eq!(machine.disk().contents(&consent), None);
        cluster.stop().await;
    });
}
