//! Leader epochs in the metadata, and in the requests of consumers.

use std::time::Duration;

use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::delete_topics::DeleteTopicsRequest;
use kafka::protocol::apis::list_offsets::{
    LATEST_TIMESTAMP, ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka::protocol::apis::offset_fetch::OffsetFetchRequest;
use kafka::protocol::apis::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use tokio::time::sleep;

use crate::brokers::{
    Auth, SingleBroker, connect_when_ready, single_broker, start_default_cluster,
};
use crate::client::Client;
use crate::groups::GROUP;
use crate::requests::{fetch_request, new_topic};

const TOPIC: &str = "orders";
/// Enough time for an election.
const SETTLE_TIME: Duration = Duration::from_secs(5);

async fn epochs(client: &mut Client, topic: &str) -> Vec<i32> {
    let metadata = client.wait_for_leaders(topic).await;
    metadata.topics[0].partitions.iter().map(|partition| partition.leader_epoch).collect()
}

/// Returns the results of the three requests that have a `current_leader_epoch`.
async fn results_with(client: &mut Client, epoch: i32) -> [ResponseCode; 3] {
    let mut fetch = fetch_request(TOPIC, 0, 0);
    fetch.topics[0].partitions[0].current_leader_epoch = epoch;
    client.send(fetch).await;
    let fetched = client.receive_fetched().await;

    let partition =
        ListOffsetsPartition::default().timestamp(LATEST_TIMESTAMP).current_leader_epoch(epoch);
    let topic = ListOffsetsTopic::default().name(TOPIC.into()).partitions(vec![partition]);
    let listed = client.call(ListOffsetsRequest::default().topics(vec![topic])).await;

    let partition = OffsetForLeaderPartition::default().current_leader_epoch(epoch);
    let topic = OffsetForLeaderTopic::default().topic(TOPIC.into()).partitions(vec![partition]);
    let ends = client.call(OffsetForLeaderEpochRequest::default().topics(vec![topic])).await;
    [
        fetched.error_code,
        listed.topics[0].partitions[0].error_code,
        ends.topics[0].partitions[0].error_code,
    ]
}

#[test]
fn epoch_rises_with_each_leader_and_does_not_fall_in_recreated_topic() {
    simulator::test(async |world| {
        let (mut cluster, addresses) = start_default_cluster(&world).await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 3).await;
        client.create(TOPIC, 1).await;
        let first = epochs(&mut client, TOPIC).await[0];
        sleep(SETTLE_TIME).await;
        assert_eq!(epochs(&mut client, TOPIC).await, [first]);

        let old_leader = cluster.leader_of_topic(0, TOPIC).await;
        cluster.nodes[old_leader].kill().await;
        sleep(SETTLE_TIME).await;
        let mut client = Client::connect(addresses[(old_leader + 1) % 3]).await;
        let metadata = client.wait_for_leaders(TOPIC).await;
        let partition = &metadata.topics[0].partitions[0];
        let second = partition.leader_epoch;
        assert!(second > first, "{second} follows {first}");

        let leader =
            metadata.brokers.iter().find(|broker| broker.node_id == partition.leader_id).unwrap();
        let mut client =
            Client::connect(format!("{}:{}", leader.host, leader.port).parse().unwrap()).await;
        for accepted in [-1, 0, second] {
            assert_eq!(results_with(&mut client, accepted).await, [ResponseCode::NONE; 3]);
        }
        assert_eq!(results_with(&mut client, first).await, [ErrorCode::FencedLeaderEpoch; 3]);
        assert_eq!(results_with(&mut client, second + 1).await, [ErrorCode::UnknownLeaderEpoch; 3]);

        cluster.nodes[old_leader].start().await;
        client
            .call_version(DeleteTopicsRequest::default().topic_names(vec![TOPIC.into()]), 5)
            .await;
        client.create(TOPIC, 1).await;
        assert!(epochs(&mut client, TOPIC).await[0] >= second);
    });
}

#[test]
fn brokers_without_replica_report_same_epochs() {
    simulator::test(async |world| {
        let (_cluster, addresses) = start_default_cluster(&world).await;
        let mut admin = connect_when_ready(addresses[0], Auth::Off, 3).await;
        for (name, partitions) in [("narrow", 1), ("wide", 30)] {
            admin.try_create(new_topic(name, partitions).replication_factor(1)).await;
            sleep(SETTLE_TIME).await;
            let expected = epochs(&mut admin, name).await;
            assert!(expected.iter().all(|epoch| *epoch > 0), "{expected:?}");
            for address in &addresses[1..] {
                assert_eq!(epochs(&mut Client::connect(*address).await, name).await, expected);
            }
        }
    });
}

#[test]
fn partition_has_no_epoch_after_forced_recovery() {
    simulator::test(async |world| {
        let (mut cluster, addresses) = start_default_cluster(&world).await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 3).await;
        client.create(TOPIC, 1).await;
        sleep(SETTLE_TIME).await;
        for node in &mut cluster.nodes {
            node.kill().await;
        }
        cluster.nodes[0].start_forced().await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 1).await;
        assert_eq!(epochs(&mut client, TOPIC).await, [-1]);
    });
}

#[tokio::test]
async fn committed_epoch_is_omitted_if_partition_has_not_reached_it() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create(TOPIC, 1).await;
    client.find_coordinator(GROUP).await;
    let current = epochs(&mut client, TOPIC).await[0];
    for (committed, expected) in [(900, 900), (current, current), (current + 900, -1)] {
        let offset = OffsetCommitRequestPartition::default().committed_leader_epoch(committed);
        let topic = OffsetCommitRequestTopic::default().name(TOPIC.into()).partitions(vec![offset]);
        let commit = OffsetCommitRequest::default().group_id(GROUP.into()).topics(vec![topic]);
        client.call_version(commit, 7).await;
        let request = OffsetFetchRequest::default().group_id(GROUP.into()).topics(None);
        let fetched = client.call_version(request, 7).await;
        assert_eq!(fetched.topics[0].partitions[0].committed_leader_epoch, expected);
    }
    broker.stop().await;
}
