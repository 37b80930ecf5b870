//! Topic IDs, features, and the administration calls that concern the cluster.

use kafka::ErrorCode;
use kafka::protocol::apis::alter_client_quotas::{AlterClientQuotasRequest, EntryData};
use kafka::protocol::apis::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, ReassignablePartition, ReassignableTopic,
};
use kafka::protocol::apis::api_versions::ApiVersionsRequest;
use kafka::protocol::apis::create_acls::{AclCreation, CreateAclsRequest};
use kafka::protocol::apis::delete_topics::DeleteTopicsRequest;
use kafka::protocol::apis::describe_acls::DescribeAclsRequest;
use kafka::protocol::apis::describe_client_quotas::DescribeClientQuotasRequest;
use kafka::protocol::apis::describe_cluster::{DescribeClusterRequest, endpoint_type};
use kafka::protocol::apis::describe_log_dirs::DescribeLogDirsRequest;
use kafka::protocol::apis::describe_quorum::{
    DescribeQuorumRequest, METADATA_TOPIC, PartitionData, TopicData,
};
use kafka::protocol::apis::describe_topic_partitions::{Cursor, DescribeTopicPartitionsRequest};
use kafka::protocol::apis::elect_leaders::{ElectLeadersRequest, TopicPartitions};
use kafka::protocol::apis::list_config_resources::ListConfigResourcesRequest;
use kafka::protocol::apis::list_partition_reassignments::ListPartitionReassignmentsRequest;
use kafka::protocol::apis::metadata::{
    MetadataRequest, MetadataRequestTopic, MetadataResponseTopic,
};
use kafka::protocol::apis::offset_for_leader_epoch::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka::protocol::apis::resource_type;
use kafka::protocol::{ResponseCode, Uuid};
use testkit::eventually;

use crate::brokers::{
    Auth, SingleBroker, WRITER, connect_when_ready, single_broker, start_default_cluster,
};
use crate::client::Client;
use crate::requests::{batch, metadata_request, new_topic};

/// The operations that Kafka 4.4 reports to a superuser.
const ALL_TOPIC_OPERATIONS: i32 = 3576;
const ALL_CLUSTER_OPERATIONS: i32 = 8096;
/// `WRITE`, `DESCRIBE` and `DESCRIBE_CONFIGS`.
const WRITER_OPERATIONS: i32 = (1 << 4) | (1 << 8) | (1 << 10);

async fn describe_by_id(client: &mut Client, id: Uuid) -> MetadataResponseTopic {
    let request = MetadataRequest::default()
        .topics(Some(vec![MetadataRequestTopic::default().topic_id(id)]))
        .include_topic_authorized_operations(true);
    client.call(request).await.topics.remove(0)
}

async fn reassign(client: &mut Client, replicas: Option<Vec<i32>>) -> ResponseCode {
    let partition = ReassignablePartition::default().replicas(replicas);
    let topic = ReassignableTopic::default().name("orders".into()).partitions(vec![partition]);
    let response =
        client.call(AlterPartitionReassignmentsRequest::default().topics(vec![topic])).await;
    response.responses.first().map_or(response.error_code, |topic| topic.partitions[0].error_code)
}

async fn elect(client: &mut Client, partition: i32) -> ResponseCode {
    let topic = TopicPartitions::default().topic("orders".into()).partitions(vec![partition]);
    let response =
        client.call(ElectLeadersRequest::default().topic_partitions(Some(vec![topic]))).await;
    response.replica_election_results[0].partition_result[0].error_code
}

#[tokio::test]
async fn topic_id_names_one_incarnation_of_topic() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let id = client.create("orders", 2).await.topics[0].topic_id;
    let found = describe_by_id(&mut client, id).await;
    assert_eq!(found.name.as_deref(), Some("orders"));
    assert_eq!(found.partitions.len(), 2);
    assert_eq!(found.topic_authorized_operations, ALL_TOPIC_OPERATIONS);

    client.call_version(DeleteTopicsRequest::default().topic_names(vec!["orders".into()]), 3).await;
    assert_ne!(client.create("orders", 2).await.topics[0].topic_id, id);
    let missing = describe_by_id(&mut client, id).await;
    assert_eq!(missing.error_code, ErrorCode::UnknownTopicId);
    assert_eq!(missing.topic_id, id);
    assert_eq!(missing.name, None);
    broker.stop().await;
}

#[tokio::test]
async fn token_sees_and_changes_only_what_it_covers() {
    let SingleBroker { broker, address, mut client } = single_broker(Auth::Tokens).await;
    let orders = client.create("orders", 1).await.topics[0].topic_id;
    let salaries = client.create("salaries", 1).await.topics[0].topic_id;
    let mut writer = Client::connect(address).await;
    writer.log_in(WRITER).await;

    let allowed = describe_by_id(&mut writer, orders).await;
    assert_eq!(allowed.topic_authorized_operations, WRITER_OPERATIONS);
    let forbidden = describe_by_id(&mut writer, salaries).await;
    assert_eq!(forbidden.error_code, ErrorCode::TopicAuthorizationFailed);
    assert_eq!(forbidden.name, None);
    let described = writer.call(DescribeTopicPartitionsRequest::default()).await.topics;
    assert!(described.iter().map(|topic| topic.topic_id).eq([orders]), "{described:?}");
    let topics = ListConfigResourcesRequest::default().resource_types(vec![resource_type::TOPIC]);
    let listed = writer.call(topics).await.config_resources;
    assert!(listed.iter().map(|topic| topic.resource_name.as_str()).eq(["orders"]), "{listed:?}");

    let denied = ErrorCode::ClusterAuthorizationFailed;
    let directories = writer.call(DescribeLogDirsRequest::default()).await;
    assert_eq!(directories.error_code, denied);
    assert_eq!(directories.results, []);
    assert_eq!(writer.call(DescribeQuorumRequest::default()).await.error_code, denied);
    assert_eq!(elect(&mut writer, 0).await, denied);
    assert_eq!(reassign(&mut writer, None).await, denied);
    broker.stop().await;
}

#[tokio::test]
async fn pages_list_every_partition_once() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("a", 3).await;
    client.create("b", 2).await;
    for limit in 0..=6 {
        let mut request = DescribeTopicPartitionsRequest::default().response_partition_limit(limit);
        let mut listed = Vec::new();
        loop {
            let page = client.call(request.clone()).await;
            let before = listed.len();
            for topic in page.topics {
                let name = topic.name.unwrap();
                listed.extend(
                    topic.partitions.iter().map(|item| format!("{name}{}", item.partition_index)),
                );
            }
            assert!((1..=limit.max(1) as usize).contains(&(listed.len() - before)));
            request.cursor = page.next_cursor;
            if request.cursor.is_none() {
                break;
            }
        }
        assert_eq!(listed, ["a0", "a1", "a2", "b0", "b1"], "limit {limit}");
    }
    let beyond = Cursor::default().topic_name("b".into()).partition_index(i32::MAX);
    let page = client.call(DescribeTopicPartitionsRequest::default().cursor(Some(beyond))).await;
    assert_eq!(page.topics[0].partitions, []);
    assert_eq!(page.next_cursor, None);
    broker.stop().await;
}

#[tokio::test]
async fn partition_reports_its_size_and_end_of_every_epoch() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 2).await;
    client.produce("orders", batch(&["a", &"b".repeat(10_000)])).await;

    let directory = client.call(DescribeLogDirsRequest::default()).await.results.remove(0);
    assert!(std::path::Path::new(&directory.log_dir).is_dir(), "{directory:?}");
    assert!((1..=directory.total_bytes).contains(&directory.usable_bytes), "{directory:?}");
    let [written, empty] = &directory.topics[0].partitions[..] else { panic!("{directory:?}") };
    assert!((10_000..10_500).contains(&written.partition_size), "{written:?}");
    assert_eq!(empty.partition_size, 0);

    for (epoch, end) in [(-1, -1), (0, 2), (7, 2)] {
        let partition = OffsetForLeaderPartition::default().leader_epoch(epoch);
        let topic =
            OffsetForLeaderTopic::default().topic("orders".into()).partitions(vec![partition]);
        let response =
            client.call(OffsetForLeaderEpochRequest::default().topics(vec![topic])).await;
        let found = &response.topics[0].partitions[0];
        assert_eq!(found.error_code, ResponseCode::NONE);
        assert_eq!(found.leader_epoch, epoch);
        assert_eq!(found.end_offset, end);
    }
    broker.stop().await;
}

#[tokio::test]
async fn cluster_has_identity_and_group_feature_but_no_acls_or_quotas() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    let request = DescribeClusterRequest::default().include_cluster_authorized_operations(true);
    let cluster = client.call(request.clone()).await;
    assert_eq!(cluster.cluster_authorized_operations, ALL_CLUSTER_OPERATIONS);
    assert_eq!(cluster.brokers[0].broker_id, cluster.controller_id);
    let controllers = client.call(request.endpoint_type(endpoint_type::CONTROLLER)).await;
    assert_eq!(controllers.error_code, ErrorCode::MismatchedEndpointType);

    let expected = ApiVersionsRequest::default().cluster_id(Some(cluster.cluster_id));
    let features =
        client.call(expected.clone().node_id(cluster.controller_id)).await.finalized_features;
    assert!(
        features.iter().map(|feature| feature.name.as_str()).eq(["group.version"]),
        "{features:?}"
    );
    let misdirected = client.call(expected.node_id(cluster.controller_id + 1)).await;
    assert_eq!(misdirected.error_code, ErrorCode::RebootstrapRequired);

    let disabled = ErrorCode::SecurityDisabled;
    assert_eq!(client.call(DescribeAclsRequest::default()).await.error_code, disabled);
    let creation = CreateAclsRequest::default().creations(vec![AclCreation::default()]);
    assert_eq!(client.call(creation).await.results[0].error_code, disabled);
    assert_eq!(client.call(DescribeClientQuotasRequest::default()).await.entries, Some(Vec::new()));
    let quota = AlterClientQuotasRequest::default().entries(vec![EntryData::default()]);
    assert_eq!(client.call(quota).await.entries[0].error_code, ErrorCode::PolicyViolation);
    broker.stop().await;
}

#[test]
fn metadata_finds_leaders_of_many_partitions_without_local_replica() {
    simulator::test(async |world| {
        const TOPICS: [&str; 3] = ["first", "second", "third"];
        const PARTITIONS: i32 = 12;
        let (cluster, addresses) = start_default_cluster(&world).await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 3).await;
        for name in TOPICS {
            let code = client.try_create(new_topic(name, PARTITIONS).replication_factor(1)).await;
            // The first election of a partition can outlast the request, which has stored the topic.
            assert!(code == ResponseCode::NONE || code == ErrorCode::RequestTimedOut, "{code:?}");
        }
        for address in addresses {
            let mut client = connect_when_ready(address, Auth::Off, 3).await;
            let topics = eventually("every partition has a leader", async || {
                let topics = client.call(MetadataRequest::default().topics(None)).await.topics;
                let partitions = topics.iter().flat_map(|topic| &topic.partitions);
                let led_count = partitions.filter(|partition| partition.leader_id >= 0).count();
                let is_complete = led_count == TOPICS.len() * PARTITIONS as usize;
                if is_complete { Ok(topics) } else { Err(format!("{topics:?}")) }
            })
            .await;
            for topic in topics {
                for (index, partition) in (0..).zip(topic.partitions) {
                    assert_eq!(partition.partition_index, index);
                    assert!(
                        partition.replica_nodes.contains(&partition.leader_id),
                        "{partition:?}"
                    );
                }
            }
        }
        cluster.stop().await;
    });
}

#[test]
fn reassignment_chooses_leader_but_moves_no_replica() {
    simulator::test(async |world| {
        let (cluster, addresses) = start_default_cluster(&world).await;
        let mut client = connect_when_ready(addresses[0], Auth::Off, 3).await;
        let mut replicas =
            client.create("orders", 1).await.topics[0].partitions[0].replica_nodes.clone();
        assert_eq!(replicas.len(), 3);

        assert_eq!(reassign(&mut client, None).await, ErrorCode::NoReassignmentInProgress);
        for invalid in [Vec::new(), replicas[..2].to_vec(), vec![replicas[0]; 3], vec![1, 2, 99]] {
            assert_eq!(
                reassign(&mut client, Some(invalid)).await,
                ErrorCode::InvalidReplicaAssignment
            );
        }
        assert_eq!(client.call(ListPartitionReassignmentsRequest::default()).await.topics, []);

        replicas.reverse();
        eventually("the first replica is the preferred leader, and leads", async || {
            let reassigned = reassign(&mut client, Some(replicas.clone())).await;
            let partition =
                client.call(metadata_request("orders")).await.topics.remove(0).partitions.remove(0);
            let elected = elect(&mut client, 0).await;
            let has_moved = reassigned == ResponseCode::NONE
                && partition.leader_id == replicas[0]
                && partition.replica_nodes[0] == replicas[0]
                && elected == ErrorCode::ElectionNotNeeded;
            if has_moved {
                Ok(())
            } else {
                Err(format!("{reassigned:?} {partition:?} {elected:?}"))
            }
        })
        .await;
        assert_eq!(elect(&mut client, 1).await, ErrorCode::UnknownTopicOrPartition);

        let metadata = TopicData::default()
            .topic_name(METADATA_TOPIC.into())
            .partitions(vec![PartitionData::default()]);
        let quorum = client.call(DescribeQuorumRequest::default().topics(vec![metadata])).await;
        assert_eq!(quorum.topics[0].partitions[0].current_voters.len(), 3);
        cluster.stop().await;
    });
}
