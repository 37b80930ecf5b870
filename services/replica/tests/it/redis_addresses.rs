//! The addresses in Redis replies, for listeners on all interfaces.

use std::net::SocketAddr;

use chassis::testing::Options;
use replica::Config;
use serde_json::json;
use testkit::eventually;

use crate::redis_client::{RedisClient, prepare_cluster};

/// Stands for the machine's external address.
const EXTERNAL: [u8; 4] = [127, 0, 0, 5];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_reply_names_members_by_address_that_client_used() {
    let mut cluster = prepare_cluster(3, "quorum").await;
    let mut ports = Vec::new();
    for node in 0..3 {
        let mut config = cluster.config(node);
        config.base.listen = "127.0.0.1:0".parse().unwrap();
        config.base.peer_listen = "127.0.0.1:0".parse().unwrap();
        config.base.insecure = true;
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        let settings = json!({ "redis": { "listen": ["0.0.0.0:0"] } });
        options.extensions = options.extensions.with_service(&settings);
        cluster.start_node(node, config, options).await.unwrap();
        let context = &cluster.nodes[node].as_ref().unwrap().context;
        ports.push(context.listeners().addresses("redis.listen")[0].port());
    }
    cluster.promote(0).await;
    let connect =
        async |node: usize| RedisClient::connect(SocketAddr::from((EXTERNAL, ports[node]))).await;
    // Each command, and the number of addresses in its reply on the primary and on a replica.
    let commands = [
        ("SENTINEL get-master-addr-by-name main", [1, 1]),
        ("SENTINEL masters", [1, 1]),
        ("SENTINEL master main", [1, 1]),
        ("SENTINEL replicas main", [6, 6]),
        ("SENTINEL sentinels main", [4, 4]),
        ("ROLE", [2, 1]),
        ("INFO replication", [2, 1]),
    ];
    for (command, counts) in commands {
        for (node, count) in counts.into_iter().enumerate() {
            eventually(command, async || {
                let reply = connect(node).await.call(command).await.unwrap_or_default();
                assert!(!reply.contains("127.0.0.1"), "{command}: {reply}");
                (reply.matches("127.0.0.5").count() == count).then_some(()).ok_or(reply)
            })
            .await;
        }
    }

    let mut subscriber = connect(1).await;
    subscriber.call("SUBSCRIBE +switch-master").await.unwrap();
    cluster.promote(1).await;
    let event = subscriber.receive().await.unwrap();
    let expected = format!("main 127.0.0.5 {} 127.0.0.5 {}", ports[0], ports[1]);
    assert!(event.ends_with(&expected), "{event}");
}
