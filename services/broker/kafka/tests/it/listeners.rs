//! Clusters whose brokers have several listeners, each with its own advertised address.

use std::net::SocketAddr;

use broker_testkit::cluster_node::Node;
use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::metadata::{MetadataRequest, MetadataResponse};
use serde_json::{Value, json};
use testkit::eventually;

use crate::brokers::{
    Auth, CONSUMER, KAFKA_PORT, WRITER, connect_when_ready, kafka_address, listening_on,
    start_cluster,
};
use crate::client::Client;
use crate::groups::{GROUP, commit, committed, join_alone};
use crate::requests::{batch, fetch_request, produce_request, values};

/// The longest time for which a fetch waits for its first record.
const FETCH_WAIT_MS: i32 = 20_000;

/// The listeners of one broker of a containerized cluster.
struct Listeners {
    /// The default listener, which advertises a name that only containers could resolve.
    internal: SocketAddr,
    /// The listener `host`, which advertises the address that it is bound to.
    host: SocketAddr,
}

impl Listeners {
    fn on(node: &Node) -> Self {
        Self { internal: kafka_address(node), host: node.machine().address(KAFKA_PORT + 1) }
    }

    fn section(&self, number: usize) -> Value {
        let mut section = listening_on(self.internal);
        section["advertise"] = json!(format!("broker-{number}:9092"));
        section["listeners"] = json!({ "host": { "listen": [self.host.to_string()] } });
        section
    }
}

fn listed_addresses(metadata: &MetadataResponse) -> Vec<String> {
    metadata.brokers.iter().map(|broker| format!("{}:{}", broker.host, broker.port)).collect()
}

async fn log_in(host: &str, port: i32, token: &str) -> Client {
    let mut client = Client::connect(format!("{host}:{port}").parse().unwrap()).await;
    client.log_in(token).await;
    client
}

/// Connects to the address that `metadata` has for the leader of the first partition.
async fn log_in_at_leader(metadata: &MetadataResponse, token: &str) -> Client {
    let leader_id = metadata.topics[0].partitions[0].leader_id;
    let leader = metadata.brokers.iter().find(|broker| broker.node_id == leader_id).unwrap();
    log_in(&leader.host, leader.port, token).await
}

#[test]
fn three_brokers_with_tokens_advertise_addresses_of_clients_listener() {
    simulator::test(async |world| {
        let section = |node: &Node| Listeners::on(node).section(node.number);
        let cluster = start_cluster(&world, Auth::Tokens, section).await;
        let nodes: Vec<_> = cluster.nodes.iter().map(Listeners::on).collect();
        let mut admin = connect_when_ready(nodes[0].host, Auth::Tokens, 3).await;
        let mut metadata = admin.create("orders", 1).await;

        // The brokers get their IDs when they register, which can happen in any order.
        let listed = listed_addresses(&metadata);
        let mut by_id: Vec<_> = (1..).zip(&nodes).collect();
        by_id
            .sort_by_key(|(_, node)| listed.iter().position(|host| *host == node.host.to_string()));
        let internal_addresses: Vec<_> =
            by_id.iter().map(|(number, _)| format!("broker-{number}:9092")).collect();
        let host_addresses: Vec<_> = by_id.iter().map(|(_, node)| node.host.to_string()).collect();
        for node in &nodes {
            for (address, expected) in
                [(node.internal, &internal_addresses), (node.host, &host_addresses)]
            {
                let mut client = connect_when_ready(address, Auth::Tokens, 3).await;
                assert_eq!(&listed_addresses(&client.wait_for_leaders("orders").await), expected);
                let coordinator = client.find_coordinator(GROUP).await;
                let found = format!("{}:{}", coordinator.host, coordinator.port);
                assert_eq!(found, expected[coordinator.node_id as usize - 1]);
            }
        }

        // Only the leader accepts a batch. Like a real client, this one follows a change of the leader.
        eventually("the leader stores the batch", async || {
            metadata = admin.wait_for_leaders("orders").await;
            let mut writer = log_in_at_leader(&metadata, WRITER).await;
            writer.produce("orders", batch(&["a"])).await.error_code == ResponseCode::NONE
        })
        .await;
        let leader_id = metadata.topics[0].partitions[0].leader_id;
        let follower = metadata.brokers.iter().find(|broker| broker.node_id != leader_id).unwrap();
        let mut misdirected = log_in(&follower.host, follower.port, CONSUMER).await;
        assert_eq!(misdirected.fetch("orders", 0).await.error_code, ErrorCode::NotLeaderOrFollower);
        let mut consumer = log_in_at_leader(&metadata, CONSUMER).await;
        assert_eq!(values(&consumer.fetch("orders", 0).await), ["a"]);

        let coordinator = consumer.find_coordinator(GROUP).await;
        let mut member = log_in(&coordinator.host, coordinator.port, CONSUMER).await;
        let joined = join_alone(&mut member).await;
        assert_eq!(commit(&mut member, &joined, &[0], 1).await, [ResponseCode::NONE]);
        assert_eq!(committed(&mut member, None).await, [1]);
        cluster.stop().await;
    });
}

/// Brokers of release 0.2.0 also lack the named listener.
#[test]
fn only_broker_with_named_listener_forwards_to_other_leaders() {
    simulator::test(async |world| {
        let section = |node: &Node| match node.number {
            2 => json!({ "listeners": { "host": { "listen": [kafka_address(node)] } } }),
            _ => json!({}),
        };
        let cluster = start_cluster(&world, Auth::Off, section).await;
        let address = kafka_address(&cluster.nodes[1]);
        let mut client = connect_when_ready(address, Auth::Off, 1).await;
        let metadata = client.create("orders", 3).await;
        assert_eq!(listed_addresses(&metadata), [address.to_string()]);
        for partition in &metadata.topics[0].partitions {
            let index = partition.partition_index;
            assert_eq!(partition.leader_id, metadata.brokers[0].node_id);
            client.send(produce_request("orders", index, batch(&["a"]))).await;
            assert_eq!(client.receive_produced().await.base_offset, 0);
            // The forwarding broker can apply the batch before its leader does, so the fetch must wait.
            client.send(fetch_request("orders", index, 0).max_wait_ms(FETCH_WAIT_MS)).await;
            assert_eq!(values(&client.receive_fetched().await), ["a"]);
        }
        assert_eq!(client.find_coordinator(GROUP).await.port, i32::from(address.port()));
        join_alone(&mut client).await;
        cluster.stop().await;
    });
}

#[test]
fn new_listener_answers_metadata_request_that_precedes_its_registration() {
    simulator::test(async |world| {
        let mut cluster = start_cluster(&world, Auth::Off, |_| json!({})).await;
        let node = &mut cluster.nodes[0];
        let address = kafka_address(node);
        node.stop().await;
        node.settings = Some(json!({ "kafka": listening_on(address) }));
        node.start().await;

        let mut client = Client::connect(address).await;
        let metadata = client.call(MetadataRequest::default().topics(Some(Vec::new()))).await;
        assert_eq!(listed_addresses(&metadata), [address.to_string()]);
        cluster.stop().await;
    });
}
