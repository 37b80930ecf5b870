//! The metadata, the creation and the deletion of topics.

use kafka::ErrorCode;
use kafka::protocol::apis::create_partitions::{CreatePartitionsRequest, CreatePartitionsTopic};
use kafka::protocol::apis::create_topics::CreateTopicsRequest;
use kafka::protocol::apis::delete_topics::DeleteTopicsRequest;
use kafka::protocol::apis::metadata::MetadataRequest;
use kafka::protocol::{ApiKey, ResponseCode};

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;
use crate::requests::{metadata_request, new_topic};

async fn topic_names(client: &mut Client) -> Vec<String> {
    let all = client.call(MetadataRequest::default()).await;
    all.topics.into_iter().map(|topic| topic.name.unwrap()).collect()
}

#[tokio::test]
async fn every_metadata_version_lists_broker_and_leaders() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Off).await;
    client.create("orders", 2).await;
    for version in client.versions(ApiKey::Metadata) {
        let metadata = client.call_version(MetadataRequest::default(), version).await;
        let [listed] = &metadata.brokers[..] else { panic!("{metadata:?}") };
        assert_eq!(format!("{}:{}", listed.host, listed.port), address.to_string());
        let [topic] = &metadata.topics[..] else { panic!("{metadata:?}") };
        assert_eq!(topic.partitions.len(), 2);
        for (index, partition) in (0..).zip(&topic.partitions) {
            assert_eq!(partition.partition_index, index);
            assert_eq!(partition.leader_id, listed.node_id);
            assert_eq!(partition.isr_nodes, [listed.node_id]);
        }
    }
    broker.stop().await;
}

#[tokio::test]
async fn metadata_creates_topic_only_if_client_allows_it() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let missing = client.call(metadata_request("orders")).await;
    assert_eq!(missing.topics[0].error_code, ErrorCode::UnknownTopicOrPartition);
    let created = client.call(metadata_request("orders").allow_auto_topic_creation(true)).await;
    assert_eq!(created.topics[0].partitions.len(), 1);
    broker.stop().await;
}

#[tokio::test]
async fn topic_is_validated_created_grown_and_deleted() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let dry_run = CreateTopicsRequest::default().topics(vec![new_topic("orders", 1)]);
    let validated = client.call(dry_run.validate_only(true)).await;
    assert_eq!(validated.topics[0].error_code, ResponseCode::NONE);
    assert_eq!(topic_names(&mut client).await, [""; 0]);

    client.create("orders", 1).await;
    for (topic, expected) in [
        (new_topic("orders", 1), ErrorCode::TopicAlreadyExists),
        (new_topic("no spaces", 1), ErrorCode::InvalidTopic),
        (new_topic("empty", 0), ErrorCode::InvalidPartitions),
        (new_topic("wide", 1).replication_factor(-2), ErrorCode::InvalidReplicationFactor),
    ] {
        assert_eq!(client.try_create(topic).await, expected);
    }

    let three = CreatePartitionsTopic::default().name("orders".into()).count(3);
    let grow = CreatePartitionsRequest::default().topics(vec![three]);
    assert_eq!(client.call(grow.clone()).await.results[0].error_code, ResponseCode::NONE);
    assert_eq!(client.call(grow).await.results[0].error_code, ErrorCode::InvalidPartitions);
    assert_eq!(client.wait_for_leaders("orders").await.topics[0].partitions.len(), 3);

    let delete = DeleteTopicsRequest::default().topic_names(vec!["orders".into()]);
    for expected in [ResponseCode::NONE, ErrorCode::UnknownTopicOrPartition.into()] {
        // Later versions have another field for the names.
        assert_eq!(client.call_version(delete.clone(), 5).await.responses[0].error_code, expected);
    }
    assert_eq!(topic_names(&mut client).await, [""; 0]);
    broker.stop().await;
}
