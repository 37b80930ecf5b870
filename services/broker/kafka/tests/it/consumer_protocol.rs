//! The consumer protocol of KIP-848, and the current versions of the other APIs of groups.

use kafka::ErrorCode;
use kafka::protocol::apis::consumer_group_describe::{
    ConsumerGroupDescribeRequest, DescribedGroup,
};
use kafka::protocol::apis::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, TopicPartitions,
};
use kafka::protocol::apis::describe_groups::DescribeGroupsRequest;
use kafka::protocol::apis::find_coordinator::FindCoordinatorRequest;
use kafka::protocol::apis::list_groups::ListGroupsRequest;
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka::protocol::apis::offset_delete::{
    OffsetDeleteRequest, OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka::protocol::apis::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use kafka::protocol::apis::sync_group::SyncGroupRequest;
use kafka::protocol::{ResponseCode, Uuid};
use testkit::eventually;

use crate::brokers::{Auth, CONSUMER, SingleBroker, single_broker};
use crate::client::Client;
use crate::groups::{GROUP, committed, join_request};

fn join(member_id: &str) -> ConsumerGroupHeartbeatRequest {
    ConsumerGroupHeartbeatRequest::default()
        .group_id(GROUP.into())
        .member_id(member_id.into())
        .rebalance_timeout_ms(300_000)
        .subscribed_topic_names(Some(vec!["orders".into()]))
        .topic_partitions(Some(Vec::new()))
}

/// Returns the heartbeat that follows a response, and confirms its assignment.
fn next_heartbeat(response: &ConsumerGroupHeartbeatResponse) -> ConsumerGroupHeartbeatRequest {
    assert_eq!(response.error_code, ResponseCode::NONE, "{response:?}");
    ConsumerGroupHeartbeatRequest::default()
        .group_id(GROUP.into())
        .member_id(response.member_id.clone().unwrap())
        .member_epoch(response.member_epoch)
        .topic_partitions(response.assignment.clone().map(|assigned| assigned.topic_partitions))
}

fn only_topic(response: &ConsumerGroupHeartbeatResponse) -> &TopicPartitions {
    let topics = &response.assignment.as_ref().unwrap().topic_partitions;
    let [topic] = &topics[..] else { panic!("{response:?}") };
    topic
}

/// Commits offset 7 with leader epoch 3 in partition 0.
fn commit_request(group: &str, topic: OffsetCommitRequestTopic) -> OffsetCommitRequest {
    let offset =
        OffsetCommitRequestPartition::default().committed_offset(7).committed_leader_epoch(3);
    OffsetCommitRequest::default()
        .group_id(group.into())
        .topics(vec![topic.partitions(vec![offset])])
}

fn by_id(topic_id: Uuid) -> OffsetCommitRequestTopic {
    OffsetCommitRequestTopic::default().topic_id(topic_id)
}

impl Client {
    async fn commit_result(&mut self, request: OffsetCommitRequest, version: i16) -> ResponseCode {
        self.call_version(request, version).await.topics[0].partitions[0].error_code
    }

    async fn describe_consumers(&mut self) -> DescribedGroup {
        let request = ConsumerGroupDescribeRequest::default()
            .group_ids(vec![GROUP.into()])
            .include_authorized_operations(true);
        self.call(request).await.groups.remove(0)
    }

    async fn listed(&mut self, state: &str, group_type: &str) -> Vec<String> {
        let request = ListGroupsRequest::default()
            .states_filter(vec![state.into()])
            .types_filter(vec![group_type.into()]);
        let response = eventually("every partition of the groups has a leader", async || {
            let response = self.call(request.clone()).await;
            if response.error_code == ResponseCode::NONE {
                Ok(response)
            } else {
                Err(format!("{response:?}"))
            }
        })
        .await;
        response.groups.into_iter().map(|group| group.group_id).collect()
    }
}

async fn broker_with_orders(auth: Auth) -> SingleBroker {
    let mut single = single_broker(auth).await;
    single.client.create("orders", 2).await;
    single.client.find_coordinator(GROUP).await;
    single
}

#[tokio::test]
async fn broker_moves_partition_to_second_member_and_describes_both() {
    let SingleBroker { broker, mut client, .. } = broker_with_orders(Auth::Off).await;
    assert_eq!(client.describe_consumers().await.error_code, ErrorCode::GroupIdNotFound);
    let first = client.call(join("first")).await;
    assert_eq!(only_topic(&first).partitions, [0, 1]);
    assert_eq!(first.heartbeat_interval_ms, 5_000);
    // In version 0, the broker chooses the member ID.
    let second = client.call_version(join(""), 0).await;
    assert_eq!(client.listed("reconciling", "CONSUMER").await, [GROUP]);
    assert_eq!(client.listed("Reconciling", "classic").await, [""; 0]);

    let revoking = client.call(next_heartbeat(&first)).await;
    assert_eq!(only_topic(&revoking).partitions, [0]);
    assert_eq!(client.call(next_heartbeat(&second)).await.assignment, None);
    client.call(next_heartbeat(&revoking)).await;
    assert_eq!(only_topic(&client.call(next_heartbeat(&second)).await).partitions, [1]);

    let described = client.describe_consumers().await;
    assert_eq!(described.group_state, "Stable");
    assert_eq!(described.assignor_name, "uniform");
    assert_eq!(described.members.len(), 2);
    assert_eq!(described.members[0].assignment.topic_partitions[0].topic_name, "orders");
    let classic = DescribeGroupsRequest::default().groups(vec![GROUP.into()]);
    assert_eq!(client.call(classic.clone()).await.groups[0].error_code, ErrorCode::GroupIdNotFound);
    assert_eq!(client.call_version(classic, 5).await.groups[0].group_state, "Dead");
    broker.stop().await;
}

#[tokio::test]
async fn invalid_heartbeat_is_rejected_with_reason_and_creates_no_group() {
    let SingleBroker { broker, mut client, .. } = broker_with_orders(Auth::Off).await;
    let cases = [
        (join(""), ErrorCode::InvalidRequest),
        (join(&"m".repeat(256)), ErrorCode::InvalidRequest),
        (join("a").member_epoch(-2), ErrorCode::InvalidRequest),
        (join("a").member_epoch(-3), ErrorCode::InvalidRequest),
        (join("a").rebalance_timeout_ms(-1), ErrorCode::InvalidRequest),
        (join("a").topic_partitions(None), ErrorCode::InvalidRequest),
        (join("a").subscribed_topic_names(None), ErrorCode::InvalidRequest),
        (join("a").server_assignor(Some("sticky".into())), ErrorCode::UnsupportedAssignor),
        (join("a").subscribed_topic_regex(Some("[".into())), ErrorCode::InvalidRegularExpression),
        (join("a").member_epoch(4), ErrorCode::GroupIdNotFound),
    ];
    for (request, expected) in cases {
        let response = client.call(request.clone()).await;
        assert_eq!(response.error_code, expected, "{request:?}");
        assert!(response.error_message.is_some(), "{request:?}");
    }
    assert_eq!(client.describe_consumers().await.error_code, ErrorCode::GroupIdNotFound);
    broker.stop().await;
}

#[tokio::test]
async fn token_sees_no_topic_outside_its_prefixes() {
    let SingleBroker { broker, address, client: mut admin } =
        broker_with_orders(Auth::Tokens).await;
    admin.create("salaries", 1).await;
    let mut limited = Client::connect(address).await;
    limited.log_in(CONSUMER).await;
    let by_name = join("a").subscribed_topic_names(Some(vec!["salaries".into()]));
    assert_eq!(limited.call(by_name).await.error_code, ErrorCode::TopicAuthorizationFailed);
    let other_group = join("a").group_id("payroll".into());
    assert_eq!(limited.call(other_group).await.error_code, ErrorCode::GroupAuthorizationFailed);

    let all = |id| join(id).subscribed_topic_names(None).subscribed_topic_regex(Some(".*".into()));
    assert_eq!(only_topic(&limited.call(all("a")).await).partitions, [0, 1]);
    // The operations are READ, DESCRIBE and DESCRIBE_CONFIGS.
    assert_eq!(limited.describe_consumers().await.authorized_operations, 0b101_0000_1000);
    let salaries = only_topic(&admin.call(all("b")).await).topic_id;
    assert_eq!(limited.describe_consumers().await.error_code, ErrorCode::TopicAuthorizationFailed);
    let result = limited.commit_result(commit_request(GROUP, by_id(salaries)), 10).await;
    assert_eq!(result, ErrorCode::TopicAuthorizationFailed);
    broker.stop().await;
}

#[tokio::test]
async fn offsets_of_several_groups_are_committed_and_fetched_by_topic_id() {
    let SingleBroker { broker, mut client, .. } = broker_with_orders(Auth::Off).await;
    let member = client.call(join("a")).await;
    let orders = only_topic(&member).topic_id;
    let unknown = Uuid::from_bytes([1; 16]);
    let as_member = |topic, epoch| {
        commit_request(GROUP, topic).member_id("a".into()).generation_id_or_member_epoch(epoch)
    };
    let epoch = member.member_epoch;
    let by_name = OffsetCommitRequestTopic::default().name("orders".into());
    let cases = [
        (as_member(by_id(orders), epoch), 10, ResponseCode::NONE),
        (as_member(by_id(unknown), epoch), 10, ErrorCode::UnknownTopicId.into()),
        (as_member(by_id(orders), epoch + 1), 10, ErrorCode::StaleMemberEpoch.into()),
        (as_member(by_name, epoch), 8, ErrorCode::UnsupportedVersion.into()),
        (commit_request(GROUP, by_id(orders)), 10, ErrorCode::UnknownMemberId.into()),
    ];
    for (request, version, expected) in cases {
        assert_eq!(client.commit_result(request, version).await, expected);
    }
    client.find_coordinator("mirrored").await;
    let result = client.commit_result(commit_request("mirrored", by_id(orders)), 10).await;
    assert_eq!(result, ResponseCode::NONE);

    let topics = [orders, unknown]
        .map(|id| OffsetFetchRequestTopics::default().topic_id(id).partition_indexes(vec![0]));
    let groups = vec![
        OffsetFetchRequestGroup::default().group_id(GROUP.into()).topics(Some(topics.into())),
        OffsetFetchRequestGroup::default().group_id("mirrored".into()),
    ];
    let fetched = client.call(OffsetFetchRequest::default().groups(groups)).await.groups;
    assert_eq!(fetched[0].topics[1].partitions[0].error_code, ErrorCode::UnknownTopicId);
    assert_eq!(fetched[0].topics[0], fetched[1].topics[0]);
    assert_eq!(fetched[1].topics[0].partitions[0].committed_offset, 7);
    assert_eq!(fetched[1].topics[0].partitions[0].committed_leader_epoch, 3);

    let keys = vec![GROUP.into(), String::new(), "mirrored".into()];
    let found = client.call(FindCoordinatorRequest::default().coordinator_keys(keys)).await;
    let has_node = found.coordinators.iter().map(|coordinator| coordinator.node_id >= 0);
    assert!(has_node.eq([true, false, true]), "{found:?}");
    broker.stop().await;
}

#[tokio::test]
async fn offset_is_deleted_only_after_its_subscriber_has_left() {
    let SingleBroker { broker, mut client, .. } = broker_with_orders(Auth::Off).await;
    let partitions =
        [0, 2].map(|index| OffsetDeleteRequestPartition::default().partition_index(index));
    let topic = OffsetDeleteRequestTopic::default().name("orders".into());
    let delete = OffsetDeleteRequest::default()
        .group_id(GROUP.into())
        .topics(vec![topic.partitions(partitions.into())]);
    assert_eq!(client.call(delete.clone()).await.error_code, ErrorCode::GroupIdNotFound);

    let by_name = OffsetCommitRequestTopic::default().name("orders".into());
    client.commit_result(commit_request(GROUP, by_name), 9).await;
    let member = client.call(join("a")).await;
    let results = client.call(delete.clone()).await.topics.remove(0).partitions;
    assert_eq!(results[0].error_code, ErrorCode::GroupSubscribedToTopic);
    assert_eq!(results[1].error_code, ErrorCode::UnknownTopicOrPartition);
    assert_eq!(committed(&mut client, None).await, [7]);

    client.call(next_heartbeat(&member).member_epoch(-1)).await;
    assert_eq!(client.call(delete).await.topics[0].partitions[0].error_code, ResponseCode::NONE);
    assert_eq!(committed(&mut client, None).await, [0; 0]);
    broker.stop().await;
}

#[tokio::test]
async fn restarted_static_leader_learns_that_it_leads_and_skips_assignment() {
    let SingleBroker { broker, mut client, .. } = broker_with_orders(Auth::Off).await;
    let join = join_request("").group_instance_id(Some("pod".into()));
    let old = client.call(join.clone()).await;
    assert_eq!(old.protocol_type.as_deref(), Some("consumer"));
    let sync = SyncGroupRequest::default()
        .group_id(GROUP.into())
        .generation_id(old.generation_id)
        .member_id(old.member_id)
        .protocol_type(old.protocol_type)
        .protocol_name(old.protocol_name);
    let other_protocol = sync.clone().protocol_name(Some("sticky".into()));
    assert_eq!(client.call(other_protocol).await.error_code, ErrorCode::InconsistentGroupProtocol);
    assert_eq!(client.call(sync).await.protocol_name.as_deref(), Some("range"));

    let new = client.call(join.clone()).await;
    assert_eq!(new.generation_id, old.generation_id);
    assert_eq!(new.leader, new.member_id);
    assert!(new.skip_assignment && new.members.len() == 1, "{new:?}");
    // An older client would compute an assignment that the group cannot apply.
    assert_eq!(client.call_version(join, 8).await.leader, new.member_id);
    broker.stop().await;
}
