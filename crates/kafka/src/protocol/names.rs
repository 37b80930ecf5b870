//! The names of all APIs of Kafka, so that a server can report a request that it cannot decode.

use super::ApiKey;

/// The APIs of Kafka 4.4 that this crate does not declare.
const UNDECLARED: &[(i16, &str)] = &[
    (4, "LeaderAndIsr"),
    (5, "StopReplica"),
    (6, "UpdateMetadata"),
    (7, "ControlledShutdown"),
    (38, "CreateDelegationToken"),
    (39, "RenewDelegationToken"),
    (40, "ExpireDelegationToken"),
    (41, "DescribeDelegationToken"),
    (52, "Vote"),
    (53, "BeginQuorumEpoch"),
    (54, "EndQuorumEpoch"),
    (56, "AlterPartition"),
    (57, "UpdateFeatures"),
    (58, "Envelope"),
    (59, "FetchSnapshot"),
    (62, "BrokerRegistration"),
    (63, "BrokerHeartbeat"),
    (64, "UnregisterBroker"),
    (67, "AllocateProducerIds"),
    (70, "ControllerRegistration"),
    (71, "GetTelemetrySubscriptions"),
    (72, "PushTelemetry"),
    (73, "AssignReplicasToDirs"),
    (76, "ShareGroupHeartbeat"),
    (77, "ShareGroupDescribe"),
    (78, "ShareFetch"),
    (79, "ShareAcknowledge"),
    (80, "AddRaftVoter"),
    (81, "RemoveRaftVoter"),
    (82, "UpdateRaftVoter"),
    (83, "InitializeShareGroupState"),
    (84, "ReadShareGroupState"),
    (85, "WriteShareGroupState"),
    (86, "DeleteShareGroupState"),
    (87, "ReadShareGroupStateSummary"),
    (88, "StreamsGroupHeartbeat"),
    (89, "StreamsGroupDescribe"),
    (90, "DescribeShareGroupOffsets"),
    (91, "AlterShareGroupOffsets"),
    (92, "DeleteShareGroupOffsets"),
    (93, "StreamsGroupTopologyDescriptionUpdate"),
    (94, "UnregisterController"),
];

/// Returns the name in Kafka's documentation, or `None` if Kafka 4.4 has no API with this key.
#[must_use]
pub fn api_name(key: i16) -> Option<&'static str> {
    let undeclared = || UNDECLARED.iter().find(|(other, _)| *other == key).map(|(_, name)| *name);
    ApiKey::from_number(key).map(ApiKey::name).or_else(undeclared)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_has_exactly_one_name() {
        let count = (ApiKey::ALL.len() + UNDECLARED.len()) as i16;
        assert!((0..count).all(|key| api_name(key).is_some()));
        assert_eq!(api_name(count), None);
        assert_eq!(api_name(76), Some("ShareGroupHeartbeat"));
    }
}
