//! The features that a broker uses only once every broker supports their entry version.
//!
//! A request that needs a feature passes `Node::require`, or [`Feature::check`] if it has already read
//! the current catalog. Code that has a fallback for older releases asks `Node::supports` or
//! `Directory::supports`, which may lag behind an upgrade.
//!
//! **Invariant:** a request is rejected only on the evidence of a current catalog.
//! **Invariant:** support is permanent, because the catalog then admits no older broker.

use consensus::NodeId;
use messaging::catalog::{BrokerRegistration, Catalog};

use crate::error::AdminError;

/// A stored format or a peer request that earlier releases lack.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    SequencedChanges,
    SkippedIds,
    SubscriptionRedrive,
    TopicPurge,
    PeekPaging,
    KafkaCatalog,
    RequestIds,
    Relocation,
    StorageLimits,
    CopyLimit,
    ProducerHorizon,
    StoredBatches,
    Cleaner,
    TopicDefinitions,
    History,
    Transactions,
    ConsumerProtocol,
    Exchanges,
    NumberedBatches,
    QueueOptions,
    Consumers,
    Captures,
    Outbox,
    RequestDigests,
    GuardedWrites,
    DeadLetterSources,
    TransactionEpochs,
    BatchedIds,
    LeaderEpochs,
    Suspension,
    BulkReads,
    PluginExchanges,
    RetainedKeys,
    KeepingDrains,
    FinalSends,
}

impl Feature {
    /// Returns the entry version that introduced the feature, and its name for errors.
    const fn definition(self) -> (u8, &'static str) {
        match self {
            Self::SequencedChanges => (5, "conditional changes"),
            Self::SkippedIds => (6, "forced recovery"),
            Self::SubscriptionRedrive => (7, "redrives to a subscription"),
            Self::TopicPurge => (8, "the purge of a topic"),
            Self::PeekPaging => (8, "paging through a queue"),
            Self::KafkaCatalog => (9, "Kafka's topics and addresses"),
            Self::RequestIds => (10, "idempotency keys"),
            Self::Relocation => (10, "the relocation of messages"),
            Self::StorageLimits => (10, "storage limits"),
            Self::CopyLimit => (10, "the copy limit"),
            Self::ProducerHorizon => (10, "queries for forgotten producers"),
            Self::StoredBatches => (11, "stored batches"),
            Self::Cleaner => (11, "the log cleaner"),
            Self::TopicDefinitions => (11, "these topic settings"),
            Self::History => (11, "continuous backups"),
            Self::Transactions => (11, "transactions"),
            Self::ConsumerProtocol => (11, "Kafka's consumer protocol"),
            Self::Exchanges => (12, "exchanges"),
            Self::NumberedBatches => (12, "numbered batches"),
            Self::QueueOptions => (12, "queue options and rejections"),
            Self::Consumers => (12, "consumers"),
            Self::Captures => (13, "captures"),
            Self::Outbox => (14, "the outbox of a queue"),
            Self::RequestDigests => (14, "request digests"),
            Self::GuardedWrites => (14, "conditional writes of this resource"),
            Self::DeadLetterSources => (14, "queries for the sources of dead letters"),
            Self::TransactionEpochs => (14, "version 2 of Kafka's transaction protocol"),
            Self::BatchedIds => (14, "batches with deduplication IDs"),
            Self::LeaderEpochs => (14, "Kafka's leader epochs"),
            Self::Suspension => (14, "suspensions"),
            Self::BulkReads => (14, "bulk reads"),
            Self::PluginExchanges => (14, "the exchange types x-jms-topic and x-delayed-message"),
            Self::RetainedKeys => (15, "idempotency keys that last for their whole window"),
            Self::KeepingDrains => (15, "a drain for which no other broker can take the replicas"),
            Self::FinalSends => (15, "storing the dead letters of a deleted subscription"),
        }
    }

    pub(crate) const fn version(self) -> u8 {
        self.definition().0
    }

    /// Returns true if a broker that announces `version` supports the feature.
    pub(crate) const fn is_in(self, version: u32) -> bool {
        version >= self.version() as u32
    }

    /// Returns true if every broker in `catalog` supports the feature.
    pub fn is_supported(self, catalog: &Catalog) -> bool {
        self.outdated_broker(catalog).is_none()
    }

    /// Fails unless every broker supports the feature. `catalog` must come from a read barrier or
    /// from `Node::catalog_for`.
    pub fn check(self, catalog: &Catalog) -> Result<(), AdminError> {
        match self.outdated_broker(catalog) {
            Some((_, broker)) => Err(self.missing_on(broker.name.clone())),
            None => Ok(()),
        }
    }

    /// Returns a broker that lacks the feature.
    pub(crate) fn outdated_broker(
        self,
        catalog: &Catalog,
    ) -> Option<(NodeId, &BrokerRegistration)> {
        let mut brokers = catalog.brokers().iter().map(|(node, entry)| (*node, &entry.announced));
        brokers.find(|(_, broker)| !self.is_in(broker.version))
    }

    /// Returns the error for a broker that lacks the feature.
    pub(crate) const fn missing_on(self, broker: String) -> AdminError {
        AdminError::Outdated { broker, feature: self.definition().1 }
    }
}

#[cfg(test)]
mod tests {
    use messaging::catalog::{CatalogCommand, KafkaCommand, StorageLimitCommand, TopicDefinition};
    use messaging::extension::{ExtensionCommand, Purge};
    use messaging::frame::{self, Records};
    use messaging::ids::RequestId;
    use messaging::partition::{AppendBatch, DedupBatch};
    use messaging::queue::{OutboxCommand, QueueOptions};
    use messaging::skip::SkipIds;
    use messaging::{capture, cleaner, dedup, relocation, routing};

    use super::*;

    #[test]
    fn features_have_versions_of_their_formats() {
        let formats = [
            (Feature::SkippedIds, SkipIds::VERSION),
            (Feature::SubscriptionRedrive, ExtensionCommand::VERSION),
            (Feature::TopicPurge, Purge::VERSION),
            (Feature::KafkaCatalog, KafkaCommand::VERSION),
            (Feature::RequestIds, RequestId::VERSION),
            (Feature::Relocation, relocation::VERSION),
            (Feature::StorageLimits, StorageLimitCommand::VERSION),
            (Feature::CopyLimit, Catalog::COPY_LIMIT_VERSION),
            (Feature::StoredBatches, AppendBatch::VERSION),
            (Feature::Cleaner, cleaner::VERSION),
            (Feature::TopicDefinitions, TopicDefinition::VERSION),
            (Feature::History, Catalog::HISTORY_VERSION),
            (Feature::Exchanges, routing::VERSION),
            (Feature::PluginExchanges, routing::PLUGIN_VERSION),
            (Feature::NumberedBatches, routing::VERSION),
            (Feature::QueueOptions, QueueOptions::VERSION),
            (Feature::Captures, capture::VERSION),
            (Feature::Outbox, OutboxCommand::VERSION),
            (Feature::RequestDigests, dedup::VERSION),
            (Feature::RetainedKeys, dedup::RETAINING_VERSION),
            (Feature::BatchedIds, DedupBatch::VERSION),
            (Feature::Suspension, messaging::suspension::VERSION),
        ];
        for (feature, version) in formats {
            assert_eq!(feature.version(), version, "{feature:?}");
        }
        let newest = formats.iter().map(|(feature, _)| feature.version()).max();
        assert_eq!(newest, Some(frame::VERSION));
    }

    /// These features have no entry of their own, so each is tied to a format of the same release.
    #[test]
    fn peer_features_have_versions_of_their_releases() {
        let releases = [
            (Feature::SequencedChanges, SkipIds::VERSION - 1),
            (Feature::PeekPaging, Purge::VERSION),
            (Feature::ProducerHorizon, RequestId::VERSION),
            (Feature::Transactions, AppendBatch::VERSION),
            (Feature::ConsumerProtocol, AppendBatch::VERSION),
            (Feature::Consumers, routing::VERSION),
            (Feature::GuardedWrites, OutboxCommand::VERSION),
            (Feature::DeadLetterSources, OutboxCommand::VERSION),
            (Feature::TransactionEpochs, OutboxCommand::VERSION),
            (Feature::LeaderEpochs, OutboxCommand::VERSION),
            (Feature::BulkReads, OutboxCommand::VERSION),
            (Feature::KeepingDrains, dedup::RETAINING_VERSION),
            (Feature::FinalSends, dedup::RETAINING_VERSION),
        ];
        for (feature, version) in releases {
            assert_eq!(feature.version(), version, "{feature:?}");
        }
    }

    #[test]
    fn rejection_names_outdated_broker_and_feature() {
        let mut catalog = Catalog::default();
        for (node, name, version) in [(1, "old", 11), (2, "new", 12)] {
            let announced = BrokerRegistration {
                name: name.to_owned(),
                client_url: format!("http://{name}:1"),
                peer_url: format!("http://{name}:2"),
                zone: String::new(),
                version,
            };
            let register = CatalogCommand::Announce { node: NodeId(node), announced };
            catalog.apply(&frame::encode(1, &register, &Records::default())).unwrap();
        }
        assert!(Feature::Transactions.check(&catalog).is_ok());
        assert_eq!(
            Feature::Exchanges.check(&catalog).unwrap_err().to_string(),
            "broker `old` runs an older release that does not support exchanges; upgrade it and retry"
        );
    }
}
