//! The table of APIs: their keys, their versions, and the types of their messages.

use std::ops::RangeInclusive;
use std::time::Duration;

use super::apis;
use crate::codec::Value;
use crate::wire::Format;

/// The properties of an API.
struct Declaration {
    name: &'static str,
    versions: RangeInclusive<i16>,
    /// Empty if no version is flexible.
    first_flexible_version: &'static [i16],
}

/// Declares the enums [`ApiKey`], [`Request`] and [`Response`], with one variant for each API.
macro_rules! apis {
    ($(
        $api:ident { key: $key:literal, versions: $versions:expr $(, flexible: $flexible:literal ..)? }
            => $module:ident::{$request:ident, $response:ident};
    )*) => {
        /// An API, which is a pair of a request and a response.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[non_exhaustive]
        #[repr(i16)]
        pub enum ApiKey {
            $($api = $key,)*
        }

        impl ApiKey {
            /// All declared APIs, by ascending key.
            pub const ALL: &[Self] = &[$(Self::$api,)*];

            const fn declaration(self) -> &'static Declaration {
                match self {$(
                    Self::$api => &Declaration {
                        name: stringify!($api),
                        versions: $versions,
                        first_flexible_version: &[$($flexible)?],
                    },
                )*}
            }
        }

        apis!(@messages "The body of a request." Request { $($api($module::$request),)* });
        apis!(@messages "The body of a response." Response { $($api($module::$response),)* });
    };

    (@messages $doc:literal $name:ident { $($api:ident($module:ident::$message:ident),)* }) => {
        #[doc = $doc]
        #[derive(Clone, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum $name {
            $($api(apis::$module::$message),)*
        }

        impl $name {
            /// Returns the message of an API with the default of every field.
            pub(crate) fn default_of(api: ApiKey) -> Self {
                match api {
                    $(ApiKey::$api => Self::$api(Default::default()),)*
                }
            }

            #[must_use]
            pub const fn api(&self) -> ApiKey {
                match self {
                    $(Self::$api(_) => ApiKey::$api,)*
                }
            }

            pub(crate) fn body(&self) -> &dyn Value {
                match self {
                    $(Self::$api(message) => message,)*
                }
            }

            pub(crate) fn body_mut(&mut self) -> &mut dyn Value {
                match self {
                    $(Self::$api(message) => message,)*
                }
            }
        }

        $(
            impl From<apis::$module::$message> for $name {
                #[inline]
                fn from(message: apis::$module::$message) -> Self {
                    Self::$api(message)
                }
            }
        )*
    };
}

// The versions are the stable ones of Kafka 4.4, and `Produce` 0 to 2, which it no longer has.
apis! {
    Produce { key: 0, versions: 0..=13, flexible: 9.. }
        => produce::{ProduceRequest, ProduceResponse};
    Fetch { key: 1, versions: 4..=18, flexible: 12.. }
        => fetch::{FetchRequest, FetchResponse};
    ListOffsets { key: 2, versions: 1..=11, flexible: 6.. }
        => list_offsets::{ListOffsetsRequest, ListOffsetsResponse};
    Metadata { key: 3, versions: 0..=13, flexible: 9.. }
        => metadata::{MetadataRequest, MetadataResponse};
    OffsetCommit { key: 8, versions: 2..=10, flexible: 8.. }
        => offset_commit::{OffsetCommitRequest, OffsetCommitResponse};
    OffsetFetch { key: 9, versions: 1..=10, flexible: 6.. }
        => offset_fetch::{OffsetFetchRequest, OffsetFetchResponse};
    FindCoordinator { key: 10, versions: 0..=6, flexible: 3.. }
        => find_coordinator::{FindCoordinatorRequest, FindCoordinatorResponse};
    JoinGroup { key: 11, versions: 0..=9, flexible: 6.. }
        => join_group::{JoinGroupRequest, JoinGroupResponse};
    Heartbeat { key: 12, versions: 0..=4, flexible: 4.. }
        => heartbeat::{HeartbeatRequest, HeartbeatResponse};
    LeaveGroup { key: 13, versions: 0..=5, flexible: 4.. }
        => leave_group::{LeaveGroupRequest, LeaveGroupResponse};
    SyncGroup { key: 14, versions: 0..=5, flexible: 4.. }
        => sync_group::{SyncGroupRequest, SyncGroupResponse};
    DescribeGroups { key: 15, versions: 0..=6, flexible: 5.. }
        => describe_groups::{DescribeGroupsRequest, DescribeGroupsResponse};
    ListGroups { key: 16, versions: 0..=5, flexible: 3.. }
        => list_groups::{ListGroupsRequest, ListGroupsResponse};
    SaslHandshake { key: 17, versions: 0..=1 }
        => sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
    ApiVersions { key: 18, versions: 0..=5, flexible: 3.. }
        => api_versions::{ApiVersionsRequest, ApiVersionsResponse};
    CreateTopics { key: 19, versions: 2..=7, flexible: 5.. }
        => create_topics::{CreateTopicsRequest, CreateTopicsResponse};
    DeleteTopics { key: 20, versions: 1..=6, flexible: 4.. }
        => delete_topics::{DeleteTopicsRequest, DeleteTopicsResponse};
    DeleteRecords { key: 21, versions: 0..=2, flexible: 2.. }
        => delete_records::{DeleteRecordsRequest, DeleteRecordsResponse};
    InitProducerId { key: 22, versions: 0..=5, flexible: 2.. }
        => init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
    OffsetForLeaderEpoch { key: 23, versions: 2..=4, flexible: 4.. }
        => offset_for_leader_epoch::{OffsetForLeaderEpochRequest, OffsetForLeaderEpochResponse};
    AddPartitionsToTxn { key: 24, versions: 0..=5, flexible: 3.. }
        => add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnResponse};
    AddOffsetsToTxn { key: 25, versions: 0..=4, flexible: 3.. }
        => add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
    EndTxn { key: 26, versions: 0..=5, flexible: 3.. }
        => end_txn::{EndTxnRequest, EndTxnResponse};
    WriteTxnMarkers { key: 27, versions: 1..=2, flexible: 1.. }
        => write_txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
    TxnOffsetCommit { key: 28, versions: 0..=6, flexible: 3.. }
        => txn_offset_commit::{TxnOffsetCommitRequest, TxnOffsetCommitResponse};
    DescribeAcls { key: 29, versions: 1..=3, flexible: 2.. }
        => describe_acls::{DescribeAclsRequest, DescribeAclsResponse};
    CreateAcls { key: 30, versions: 1..=3, flexible: 2.. }
        => create_acls::{CreateAclsRequest, CreateAclsResponse};
    DeleteAcls { key: 31, versions: 1..=3, flexible: 2.. }
        => delete_acls::{DeleteAclsRequest, DeleteAclsResponse};
    DescribeConfigs { key: 32, versions: 1..=4, flexible: 4.. }
        => describe_configs::{DescribeConfigsRequest, DescribeConfigsResponse};
    AlterConfigs { key: 33, versions: 0..=2, flexible: 2.. }
        => alter_configs::{AlterConfigsRequest, AlterConfigsResponse};
    AlterReplicaLogDirs { key: 34, versions: 1..=2, flexible: 2.. }
        => alter_replica_log_dirs::{AlterReplicaLogDirsRequest, AlterReplicaLogDirsResponse};
    DescribeLogDirs { key: 35, versions: 1..=5, flexible: 2.. }
        => describe_log_dirs::{DescribeLogDirsRequest, DescribeLogDirsResponse};
    SaslAuthenticate { key: 36, versions: 0..=2, flexible: 2.. }
        => sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
    CreatePartitions { key: 37, versions: 0..=3, flexible: 2.. }
        => create_partitions::{CreatePartitionsRequest, CreatePartitionsResponse};
    DeleteGroups { key: 42, versions: 0..=3, flexible: 2.. }
        => delete_groups::{DeleteGroupsRequest, DeleteGroupsResponse};
    ElectLeaders { key: 43, versions: 0..=2, flexible: 2.. }
        => elect_leaders::{ElectLeadersRequest, ElectLeadersResponse};
    IncrementalAlterConfigs { key: 44, versions: 0..=1, flexible: 1.. }
        => incremental_alter_configs::{IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
    AlterPartitionReassignments { key: 45, versions: 0..=1, flexible: 0.. }
        => alter_partition_reassignments::{AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse};
    ListPartitionReassignments { key: 46, versions: 0..=0, flexible: 0.. }
        => list_partition_reassignments::{ListPartitionReassignmentsRequest, ListPartitionReassignmentsResponse};
    OffsetDelete { key: 47, versions: 0..=0 }
        => offset_delete::{OffsetDeleteRequest, OffsetDeleteResponse};
    DescribeClientQuotas { key: 48, versions: 0..=1, flexible: 1.. }
        => describe_client_quotas::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
    AlterClientQuotas { key: 49, versions: 0..=1, flexible: 1.. }
        => alter_client_quotas::{AlterClientQuotasRequest, AlterClientQuotasResponse};
    DescribeUserScramCredentials { key: 50, versions: 0..=0, flexible: 0.. }
        => describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse};
    AlterUserScramCredentials { key: 51, versions: 0..=0, flexible: 0.. }
        => alter_user_scram_credentials::{AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse};
    DescribeQuorum { key: 55, versions: 0..=2, flexible: 0.. }
        => describe_quorum::{DescribeQuorumRequest, DescribeQuorumResponse};
    DescribeCluster { key: 60, versions: 0..=2, flexible: 0.. }
        => describe_cluster::{DescribeClusterRequest, DescribeClusterResponse};
    DescribeProducers { key: 61, versions: 0..=0, flexible: 0.. }
        => describe_producers::{DescribeProducersRequest, DescribeProducersResponse};
    DescribeTransactions { key: 65, versions: 0..=0, flexible: 0.. }
        => describe_transactions::{DescribeTransactionsRequest, DescribeTransactionsResponse};
    ListTransactions { key: 66, versions: 0..=2, flexible: 0.. }
        => list_transactions::{ListTransactionsRequest, ListTransactionsResponse};
    ConsumerGroupHeartbeat { key: 68, versions: 0..=1, flexible: 0.. }
        => consumer_group_heartbeat::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
    ConsumerGroupDescribe { key: 69, versions: 0..=1, flexible: 0.. }
        => consumer_group_describe::{ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse};
    ListConfigResources { key: 74, versions: 0..=1, flexible: 0.. }
        => list_config_resources::{ListConfigResourcesRequest, ListConfigResourcesResponse};
    DescribeTopicPartitions { key: 75, versions: 0..=0, flexible: 0.. }
        => describe_topic_partitions::{DescribeTopicPartitionsRequest, DescribeTopicPartitionsResponse};
}

impl ApiKey {
    /// Returns `None` for an API that this crate does not declare.
    #[must_use]
    pub fn from_number(key: i16) -> Option<Self> {
        Self::ALL.iter().copied().find(|api| api.number() == key)
    }

    /// The number that identifies the API on the wire.
    #[must_use]
    pub const fn number(self) -> i16 {
        self as i16
    }

    /// The name in Kafka's documentation, such as `ListOffsets`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.declaration().name
    }

    /// The versions that this crate can decode and encode. A server may serve fewer.
    #[must_use]
    pub fn versions(self) -> RangeInclusive<i16> {
        self.declaration().versions.clone()
    }

    pub(crate) fn format(self, version: i16) -> Format {
        let first_flexible = self.declaration().first_flexible_version.first();
        Format { version, is_flexible: first_flexible.is_some_and(|first| version >= *first) }
    }
}

impl Response {
    /// Sets the time for which the client must send no further request (KIP-219). A few responses have
    /// no field for it.
    pub fn set_throttle_time(&mut self, throttle_time: Duration) {
        let throttle_time_ms = match self {
            Self::Produce(response) => &mut response.throttle_time_ms,
            Self::Fetch(response) => &mut response.throttle_time_ms,
            Self::ListOffsets(response) => &mut response.throttle_time_ms,
            Self::Metadata(response) => &mut response.throttle_time_ms,
            Self::OffsetCommit(response) => &mut response.throttle_time_ms,
            Self::OffsetFetch(response) => &mut response.throttle_time_ms,
            Self::FindCoordinator(response) => &mut response.throttle_time_ms,
            Self::JoinGroup(response) => &mut response.throttle_time_ms,
            Self::Heartbeat(response) => &mut response.throttle_time_ms,
            Self::LeaveGroup(response) => &mut response.throttle_time_ms,
            Self::SyncGroup(response) => &mut response.throttle_time_ms,
            Self::DescribeGroups(response) => &mut response.throttle_time_ms,
            Self::ListGroups(response) => &mut response.throttle_time_ms,
            Self::ApiVersions(response) => &mut response.throttle_time_ms,
            Self::CreateTopics(response) => &mut response.throttle_time_ms,
            Self::DeleteTopics(response) => &mut response.throttle_time_ms,
            Self::DeleteRecords(response) => &mut response.throttle_time_ms,
            Self::InitProducerId(response) => &mut response.throttle_time_ms,
            Self::OffsetForLeaderEpoch(response) => &mut response.throttle_time_ms,
            Self::AddPartitionsToTxn(response) => &mut response.throttle_time_ms,
            Self::AddOffsetsToTxn(response) => &mut response.throttle_time_ms,
            Self::EndTxn(response) => &mut response.throttle_time_ms,
            Self::TxnOffsetCommit(response) => &mut response.throttle_time_ms,
            Self::DescribeAcls(response) => &mut response.throttle_time_ms,
            Self::CreateAcls(response) => &mut response.throttle_time_ms,
            Self::DeleteAcls(response) => &mut response.throttle_time_ms,
            Self::DescribeConfigs(response) => &mut response.throttle_time_ms,
            Self::AlterConfigs(response) => &mut response.throttle_time_ms,
            Self::AlterReplicaLogDirs(response) => &mut response.throttle_time_ms,
            Self::DescribeLogDirs(response) => &mut response.throttle_time_ms,
            Self::CreatePartitions(response) => &mut response.throttle_time_ms,
            Self::DeleteGroups(response) => &mut response.throttle_time_ms,
            Self::ElectLeaders(response) => &mut response.throttle_time_ms,
            Self::IncrementalAlterConfigs(response) => &mut response.throttle_time_ms,
            Self::AlterPartitionReassignments(response) => &mut response.throttle_time_ms,
            Self::ListPartitionReassignments(response) => &mut response.throttle_time_ms,
            Self::OffsetDelete(response) => &mut response.throttle_time_ms,
            Self::DescribeClientQuotas(response) => &mut response.throttle_time_ms,
            Self::AlterClientQuotas(response) => &mut response.throttle_time_ms,
            Self::DescribeUserScramCredentials(response) => &mut response.throttle_time_ms,
            Self::AlterUserScramCredentials(response) => &mut response.throttle_time_ms,
            Self::DescribeCluster(response) => &mut response.throttle_time_ms,
            Self::DescribeProducers(response) => &mut response.throttle_time_ms,
            Self::DescribeTransactions(response) => &mut response.throttle_time_ms,
            Self::ListTransactions(response) => &mut response.throttle_time_ms,
            Self::ConsumerGroupHeartbeat(response) => &mut response.throttle_time_ms,
            Self::ConsumerGroupDescribe(response) => &mut response.throttle_time_ms,
            Self::ListConfigResources(response) => &mut response.throttle_time_ms,
            Self::DescribeTopicPartitions(response) => &mut response.throttle_time_ms,
            Self::SaslHandshake(_)
            | Self::WriteTxnMarkers(_)
            | Self::SaslAuthenticate(_)
            | Self::DescribeQuorum(_) => return,
        };
        // Rounding down would let the client send while its connection is still muted.
        *throttle_time_ms = throttle_time.as_micros().div_ceil(1000).try_into().unwrap_or(i32::MAX);
    }
}
