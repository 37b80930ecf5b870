//! The versions that the broker advertises and serves.

use kafka::protocol::{ApiKey, ServedApis};

/// The codec has later versions too. Before a range grows, the handler must honor the fields that the
/// new versions add, and set those of their responses.
pub(crate) const SERVED: ServedApis = ServedApis::new(&[
    (ApiKey::OffsetForLeaderEpoch, 2..=4),
    (ApiKey::DescribeAcls, 1..=3),
    (ApiKey::CreateAcls, 1..=3),
    (ApiKey::DeleteAcls, 1..=3),
    (ApiKey::AlterReplicaLogDirs, 1..=2),
    (ApiKey::DescribeLogDirs, 1..=5),
    (ApiKey::ElectLeaders, 0..=2),
    (ApiKey::AlterPartitionReassignments, 0..=1),
    (ApiKey::ListPartitionReassignments, 0..=0),
    (ApiKey::DescribeClientQuotas, 0..=1),
    (ApiKey::AlterClientQuotas, 0..=1),
    (ApiKey::AlterUserScramCredentials, 0..=0),
    (ApiKey::DescribeQuorum, 0..=2),
    (ApiKey::DescribeCluster, 0..=2),
    (ApiKey::ListConfigResources, 0..=1),
    (ApiKey::DescribeTopicPartitions, 0..=0),
    // The batch formats of versions 0 to 2 are rejected. If those versions are not listed, librdkafka
    // stops compressing.
    (ApiKey::Produce, 0..=13),
    (ApiKey::Fetch, 4..=18),
    (ApiKey::ListOffsets, 1..=11),
    (ApiKey::Metadata, 0..=13),
    (ApiKey::OffsetCommit, 2..=10),
    (ApiKey::OffsetFetch, 1..=10),
    (ApiKey::FindCoordinator, 0..=6),
    (ApiKey::JoinGroup, 0..=9),
    (ApiKey::Heartbeat, 0..=4),
    (ApiKey::LeaveGroup, 0..=5),
    (ApiKey::SyncGroup, 0..=5),
    (ApiKey::DescribeGroups, 0..=6),
    (ApiKey::ListGroups, 0..=5),
    (ApiKey::SaslHandshake, 0..=1),
    (ApiKey::ApiVersions, 0..=5),
    (ApiKey::CreateTopics, 2..=7),
    (ApiKey::DeleteTopics, 1..=6),
    (ApiKey::DeleteRecords, 0..=2),
    (ApiKey::InitProducerId, 0..=5),
    // Only brokers send the later versions.
    (ApiKey::AddPartitionsToTxn, 0..=3),
    (ApiKey::AddOffsetsToTxn, 0..=4),
    // Version 5 is listed even before the cluster has `transaction.version` 2. A client can learn of that
    // feature on one connection, and then uses it on those that it has opened earlier.
    (ApiKey::EndTxn, 0..=5),
    (ApiKey::WriteTxnMarkers, 1..=2),
    (ApiKey::DescribeTransactions, 0..=0),
    (ApiKey::ListTransactions, 0..=2),
    (ApiKey::DescribeConfigs, 1..=4),
    (ApiKey::AlterConfigs, 0..=2),
    (ApiKey::SaslAuthenticate, 0..=2),
    (ApiKey::DescribeProducers, 0..=0),
    (ApiKey::DescribeUserScramCredentials, 0..=0),
    (ApiKey::CreatePartitions, 0..=3),
    (ApiKey::DeleteGroups, 0..=3),
    (ApiKey::IncrementalAlterConfigs, 0..=1),
    (ApiKey::ConsumerGroupHeartbeat, 0..=1),
    (ApiKey::ConsumerGroupDescribe, 0..=1),
    (ApiKey::OffsetDelete, 0..=0),
    // Version 6 names topics by their IDs.
    (ApiKey::TxnOffsetCommit, 0..=5),
]);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_declared_version_is_served_except_for_two_transaction_apis() {
        for &api in ApiKey::ALL {
            let expected = match api {
                ApiKey::AddPartitionsToTxn => 0..=3,
                ApiKey::TxnOffsetCommit => 0..=5,
                _ => api.versions(),
            };
            assert_eq!(SERVED.versions(api), Some(expected), "{api:?}");
        }
    }
}
