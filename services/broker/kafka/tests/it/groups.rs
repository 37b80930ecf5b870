//! Consumer groups.

use bytes::Bytes;
use kafka::ErrorCode;
use kafka::protocol::ResponseCode;
use kafka::protocol::apis::delete_groups::DeleteGroupsRequest;
use kafka::protocol::apis::describe_groups::DescribeGroupsRequest;
use kafka::protocol::apis::heartbeat::HeartbeatRequest;
use kafka::protocol::apis::join_group::{
    JoinGroupRequest, JoinGroupRequestProtocol, JoinGroupResponse,
};
use kafka::protocol::apis::leave_group::{LeaveGroupRequest, MemberIdentity};
use kafka::protocol::apis::list_groups::ListGroupsRequest;
use kafka::protocol::apis::offset_commit::{
    OffsetCommitRequest, OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka::protocol::apis::offset_fetch::{OffsetFetchRequest, OffsetFetchRequestTopic};
use kafka::protocol::apis::sync_group::{SyncGroupRequest, SyncGroupRequestAssignment};
use testkit::eventually;

use crate::brokers::{Auth, SingleBroker, single_broker};
use crate::client::Client;

pub(crate) const GROUP: &str = "billing";

pub(crate) fn join_request(member_id: &str) -> JoinGroupRequest {
    let protocol = JoinGroupRequestProtocol::default().name("range".into()).metadata("all".into());
    JoinGroupRequest::default()
        .group_id(GROUP.into())
        .session_timeout_ms(300_000)
        .rebalance_timeout_ms(300_000)
        .member_id(member_id.into())
        .protocol_type("consumer".into())
        .protocols(vec![protocol])
}

/// Returns the ID that the coordinator requires a new member to join with.
pub(crate) async fn new_member_id(client: &mut Client) -> String {
    let rejected = client.call(join_request("")).await;
    assert_eq!(rejected.error_code, ErrorCode::MemberIdRequired);
    rejected.member_id
}

/// As the leader, it assigns each member its own ID.
pub(crate) fn sync_request(joined: &JoinGroupResponse) -> SyncGroupRequest {
    let assignments = joined.members.iter().map(|member| {
        SyncGroupRequestAssignment::default()
            .member_id(member.member_id.clone())
            .assignment(Bytes::from(member.member_id.clone()))
    });
    SyncGroupRequest::default()
        .group_id(GROUP.into())
        .generation_id(joined.generation_id)
        .member_id(joined.member_id.clone())
        .protocol_type(joined.protocol_type.clone())
        .protocol_name(joined.protocol_name.clone())
        .assignments(assignments.collect())
}

pub(crate) async fn join_alone(client: &mut Client) -> JoinGroupResponse {
    let member_id = new_member_id(client).await;
    let joined = client.call(join_request(&member_id)).await;
    assert_eq!(joined.leader, member_id);
    assert_eq!(client.call(sync_request(&joined)).await.assignment, member_id);
    joined
}

/// Commits one offset for each of some partitions of the topic `orders`, and returns their results.
pub(crate) async fn commit(
    client: &mut Client,
    member: &JoinGroupResponse,
    partitions: &[i32],
    offset: i64,
) -> Vec<ResponseCode> {
    let partitions = partitions.iter().map(|index| {
        OffsetCommitRequestPartition::default().partition_index(*index).committed_offset(offset)
    });
    let topic =
        OffsetCommitRequestTopic::default().name("orders".into()).partitions(partitions.collect());
    let request = OffsetCommitRequest::default()
        .group_id(GROUP.into())
        .generation_id_or_member_epoch(member.generation_id)
        .member_id(member.member_id.clone())
        .topics(vec![topic]);
    let results = client.call_version(request, 7).await.topics.remove(0).partitions;
    results.iter().map(|result| result.error_code).collect()
}

/// Returns the committed offsets of these partitions of `orders`, or of all that have one.
pub(crate) async fn committed(client: &mut Client, partitions: Option<Vec<i32>>) -> Vec<i64> {
    let topics = partitions.map(|indexes| {
        vec![OffsetFetchRequestTopic::default().name("orders".into()).partition_indexes(indexes)]
    });
    let response = client
        .call_version(OffsetFetchRequest::default().group_id(GROUP.into()).topics(topics), 5)
        .await;
    assert_eq!(response.error_code, ResponseCode::NONE);
    let results = response.topics.iter().flat_map(|topic| &topic.partitions);
    results.map(|result| result.committed_offset).collect()
}

#[tokio::test]
async fn second_member_causes_rebalance_that_fences_old_generation() {
    let SingleBroker { broker, address, client: mut first } = single_broker(Auth::Off).await;
    first.create("orders", 2).await;
    first.find_coordinator(GROUP).await;
    let old = join_alone(&mut first).await;

    let mut second = Client::connect(address).await;
    let second_id = new_member_id(&mut second).await;
    second.send(join_request(&second_id)).await;
    eventually("a heartbeat reports the rebalance", async || {
        let heartbeat = HeartbeatRequest::default()
            .group_id(GROUP.into())
            .generation_id(old.generation_id)
            .member_id(old.member_id.clone());
        first.call(heartbeat).await.error_code == ErrorCode::RebalanceInProgress
    })
    .await;
    let leader = first.call(join_request(&old.member_id)).await;
    let follower = second.receive::<JoinGroupRequest>().await;
    assert_eq!(leader.generation_id, old.generation_id + 1);
    assert_eq!(leader.members.len(), 2);
    assert_eq!(follower.members, []);

    second.send(sync_request(&follower)).await;
    first.call(sync_request(&leader)).await;
    assert_eq!(second.receive::<SyncGroupRequest>().await.assignment, second_id);
    assert_eq!(commit(&mut first, &old, &[0], 1).await, [ErrorCode::IllegalGeneration]);

    let describe = DescribeGroupsRequest::default().groups(vec![GROUP.into(); 2]);
    let described = first.call(describe).await;
    let [group] = &described.groups[..] else { panic!("{described:?}") };
    assert_eq!(group.group_state, "Stable");
    assert_eq!(group.members.len(), 2);
    assert_eq!(group.members[0].client_id, "test");
    assert!(group.members[0].client_host.starts_with("/127."), "{group:?}");
    broker.stop().await;
}

#[tokio::test]
async fn offsets_outlive_member_until_group_is_deleted() {
    let SingleBroker { broker, mut client, .. } = single_broker(Auth::Off).await;
    client.create("orders", 2).await;
    client.find_coordinator(GROUP).await;
    let member = join_alone(&mut client).await;
    let results = commit(&mut client, &member, &[0, 2], 7).await;
    assert_eq!(results, [ResponseCode::NONE, ErrorCode::UnknownTopicOrPartition.into()]);
    assert_eq!(committed(&mut client, Some(vec![0, 1, 0])).await, [7, -1]);

    let delete = DeleteGroupsRequest::default().groups_names(vec![GROUP.into()]);
    assert_eq!(client.call(delete.clone()).await.results[0].error_code, ErrorCode::NonEmptyGroup);
    let leaving = MemberIdentity::default().member_id(member.member_id);
    let leave = LeaveGroupRequest::default().group_id(GROUP.into()).members(vec![leaving]);
    assert_eq!(client.call(leave).await.members[0].error_code, ResponseCode::NONE);
    assert_eq!(committed(&mut client, None).await, [7]);
    eventually("the group is listed", async || {
        let listed = client.call(ListGroupsRequest::default()).await;
        listed.groups.iter().map(|group| &group.group_id).eq([GROUP])
    })
    .await;

    assert_eq!(client.call(delete).await.results[0].error_code, ResponseCode::NONE);
    assert_eq!(committed(&mut client, None).await, [0; 0]);
    broker.stop().await;
}
