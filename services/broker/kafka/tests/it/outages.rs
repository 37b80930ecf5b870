//! The brokers and groups that clients see while a broker is partitioned, paused or down.

use std::net::SocketAddr;
use std::time::Duration;

use broker_testkit::cluster_fixture::Cluster;
use broker_testkit::poll::eventually;
use broker_testkit::requests::SendRequest as _;
use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::api_versions::ApiVersionsRequest;
use kafka::protocol::apis::find_coordinator::FindCoordinatorRequest;
use kafka::protocol::apis::heartbeat::HeartbeatRequest;
use serde_json::json;
use tokio::time::sleep;

use crate::brokers::{
    Auth, connect_when_ready, kafka_address, listening_on, start_default_cluster,
};
use crate::client::Client;
use crate::groups::{GROUP, join_request, new_member_id, sync_request};
use crate::requests::{batch, metadata_request};

async fn connect_as(library: &str, address: SocketAddr) -> Client {
    let mut client = Client::connect(address).await;
    let greeting = ApiVersionsRequest::default()
        .client_software_name(library.into())
        .client_software_version("1".into());
    client.call_version(greeting, 3).await;
    client
}

#[test]
fn partitioned_broker_names_all_brokers_and_closes_connection() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        let mut admin = connect_when_ready(addresses[0], Auth::Off, 3).await;
        admin.create("orders", 1).await;
        admin.find_coordinator(GROUP).await;
        let leader = cluster.leader_of_topic(0, "orders").await;
        let mut client = connect_when_ready(addresses[leader], Auth::Off, 3).await;
        let own_id = client.call(metadata_request("orders")).await.controller_id;
        // An idle partition must notice the loss of its followers too.
        sleep(Duration::from_secs(30)).await;

        cluster.isolate(leader);
        sleep(Duration::from_secs(6)).await;
        assert_eq!(client.fetch("orders", 0).await.error_code, ErrorCode::NotLeaderOrFollower);
        let metadata = client.call(metadata_request("orders")).await;
        assert_eq!(metadata.brokers.len(), 3);
        assert_ne!(metadata.controller_id, own_id);
        assert_eq!(metadata.topics[0].partitions[0].error_code, ErrorCode::LeaderNotAvailable);
        assert_eq!(metadata.topics[0].partitions[0].leader_epoch, -1);
        client.assert_closed().await;

        let mut client = Client::connect(addresses[leader]).await;
        let found =
            client.call_version(FindCoordinatorRequest::default().key(GROUP.into()), 3).await;
        assert_ne!(found.node_id, own_id);
        client.assert_closed().await;

        world.heal();
        sleep(Duration::from_secs(10)).await;
        let mut client = Client::connect(addresses[leader]).await;
        client.wait_for_leaders("orders").await;
        assert_eq!(client.call(metadata_request("orders")).await.controller_id, own_id);
    });
}

#[test]
fn stopping_broker_names_its_successor_before_it_closes_connection() {
    simulator::test(async |world| {
        let (mut cluster, addresses) = start_default_cluster(&world).await;
        connect_when_ready(addresses[0], Auth::Off, 3).await.create("orders", 1).await;
        let leader = cluster.leader_of_topic(0, "orders").await;
        let mut client = connect_when_ready(addresses[leader], Auth::Off, 3).await;
        let own_id = client.wait_for_leaders("orders").await.topics[0].partitions[0].leader_id;

        let refresh = async {
            sleep(Duration::from_millis(400)).await;
            assert_eq!(client.fetch("orders", 0).await.error_code, ErrorCode::NotLeaderOrFollower);
            let metadata = client.wait_for_leaders("orders").await;
            assert_ne!(metadata.topics[0].partitions[0].leader_id, own_id);
            client.assert_closed().await;
        };
        tokio::join!(cluster.nodes[leader].stop(), refresh);
    });
}

#[test]
fn last_failed_coordinator_lookup_of_librdkafka_closes_connection() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        connect_when_ready(addresses[0], Auth::Off, 3).await.find_coordinator(GROUP).await;
        let lookup = FindCoordinatorRequest::default().key(GROUP.into());
        let mut client = connect_as("librdkafka", addresses[0]).await;
        cluster.isolate(0);
        let mut failures = 0;
        loop {
            client.send_version(lookup.clone(), 2).await;
            let Some(found) = client.try_receive::<FindCoordinatorRequest>().await else { break };
            failures += u32::from(found.error_code != ResponseCode::NONE);
            assert!(failures < 3, "the client gives up on an open connection");
            sleep(Duration::from_millis(100)).await;
        }
        assert!(failures > 0, "no lookup has failed");
    });
}

#[test]
fn stopped_broker_stays_listed_for_time_that_depends_on_client() {
    simulator::test(async |world| {
        let (mut cluster, addresses) = start_default_cluster(&world).await;
        connect_when_ready(addresses[0], Auth::Off, 3).await.create("orders", 1).await;
        cluster.nodes[2].kill().await;
        let libraries = ["apache-kafka-java", "sarama", "librdkafka"];
        for (seconds, in_sync, listed) in
            [(5, 3, [3, 3, 3]), (15, 2, [2, 3, 3]), (120, 2, [2, 2, 3])]
        {
            sleep(Duration::from_secs(seconds)).await;
            for (library, count) in libraries.into_iter().zip(listed) {
                let mut client = connect_as(library, addresses[0]).await;
                let metadata = client.call(metadata_request("orders")).await;
                assert_eq!(metadata.brokers.len(), count, "{library} after {seconds} s");
                assert_eq!(metadata.topics[0].partitions[0].isr_nodes.len(), in_sync);
            }
        }
    });
}

#[test]
fn paused_broker_leaves_list_of_franz_go_before_catalog_marks_it_down() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        connect_when_ready(addresses[0], Auth::Off, 3).await.create("orders", 1).await;
        let leader = cluster.leader_of_topic(0, "orders").await;
        let mut client = connect_as("kgo", addresses[(leader + 1) % 3]).await;

        cluster.nodes[leader].machine().pause();
        sleep(Duration::from_secs(5)).await;
        let metadata = client.call(metadata_request("orders")).await;
        assert_eq!(metadata.brokers.len(), 2);
        assert_eq!(metadata.topics[0].partitions[0].isr_nodes.len(), 3);

        cluster.nodes[leader].machine().resume();
        sleep(Duration::from_secs(5)).await;
        assert_eq!(client.call(metadata_request("orders")).await.brokers.len(), 3);
    });
}

#[test]
fn removed_broker_of_cluster_with_transactions_stays_listed_only_for_librdkafka() {
    simulator::test(async |world| {
        const TRANSACTION_KEY_TYPE: i8 = 1;
        let (cluster, addresses) = start_default_cluster(&world).await;
        let mut admin = connect_when_ready(addresses[0], Auth::Off, 3).await;
        admin.create("orders", 1).await;
        let search = FindCoordinatorRequest::default().key_type(TRANSACTION_KEY_TYPE);
        admin.call_version(search.key("billing".into()), 3).await;

        cluster.post(0, "/v1/cluster/members/b3/drain?reduce_replicas=true", json!({})).await;
        eventually("the broker is removed", async || {
            let removal = cluster.request(0, "DELETE".parse().unwrap(), "/v1/cluster/members/b3");
            matches!(removal.send_when_available().await.status().as_u16(), 204 | 404)
        })
        .await;
        sleep(Duration::from_secs(10)).await;
        for (library, count) in [("apache-kafka-java", 2), ("kgo", 2), ("librdkafka", 3)] {
            let mut client = connect_as(library, addresses[0]).await;
            let metadata = client.call(metadata_request("orders")).await;
            assert_eq!(metadata.brokers.len(), count, "{library}");
        }
    });
}

#[test]
fn pause_of_coordinator_does_not_count_against_session() {
    simulator::test(async |world| {
        const BEYOND_SESSION: Duration = Duration::from_secs(8);
        let cluster = Cluster::start_prepared(&world, 1, |node| {
            node.settings = Some(json!({ "kafka": listening_on(kafka_address(node)) }));
        })
        .await;
        let broker = &cluster.nodes[0];
        let mut client = connect_when_ready(kafka_address(broker), Auth::Off, 1).await;
        client.find_coordinator(GROUP).await;
        let member_id = new_member_id(&mut client).await;
        let joined = client.call(join_request(&member_id).session_timeout_ms(6_000)).await;
        client.call(sync_request(&joined)).await;
        let heartbeat = HeartbeatRequest::default()
            .group_id(GROUP.into())
            .generation_id(joined.generation_id)
            .member_id(member_id);

        broker.machine().pause();
        sleep(BEYOND_SESSION).await;
        broker.machine().resume();
        sleep(Duration::from_secs(1)).await;
        assert_eq!(client.call(heartbeat.clone()).await.error_code, ResponseCode::NONE);
        sleep(BEYOND_SESSION).await;
        assert_eq!(client.call(heartbeat).await.error_code, ErrorCode::UnknownMemberId);
    });
}

#[test]
fn write_waits_for_every_replica_that_min_insync_replicas_demands() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        let settings = json!({ "replicas": 3, "settings": { "min.insync.replicas": 3 } });
        cluster.put(0, "/v1/topics/strict", settings).await;
        let leader = cluster.leader_of_topic(0, "strict").await;
        let mut client = connect_when_ready(addresses[leader], Auth::Off, 3).await;
        client.wait_for_leaders("strict").await;
        assert_eq!(client.produce("strict", batch(&["a"])).await.error_code, ResponseCode::NONE);

        // The leader has not noticed the loss yet, and the majority commits the batch.
        cluster.isolate((leader + 1) % 3);
        let produced = client.produce("strict", batch(&["b"])).await;
        assert_eq!(produced.error_code, ErrorCode::NotEnoughReplicasAfterAppend);
        cluster.stop().await;
    });
}
