//! The features of the cluster (KIP-584). Each is finalized once every broker supports it.

use broker_core::features::Feature as BrokerFeature;

use crate::client::Client;

/// A feature with the highest level that the broker supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    pub(crate) level: i16,
    /// What the level needs on all brokers.
    needs: BrokerFeature,
}

impl Feature {
    /// The consumer protocol of KIP-848.
    const GROUPS: Self =
        Self { name: "group.version", level: 1, needs: BrokerFeature::ConsumerProtocol };
    /// The transaction protocol of KIP-890.
    pub(crate) const TRANSACTIONS: Self =
        Self { name: "transaction.version", level: 2, needs: BrokerFeature::TransactionEpochs };
    pub(crate) const ALL: [Self; 2] = [Self::GROUPS, Self::TRANSACTIONS];
}

impl Client {
    /// Returns true if `ApiVersions` lists the feature for this client.
    ///
    /// The transaction protocol changes the meaning of requests, so it needs a client that has named its
    /// software. Kafka requires that name in each version of the request that has features (KIP-511).
    pub(crate) fn is_offered(&self, feature: Feature) -> bool {
        feature != Feature::TRANSACTIONS || self.software.is_some()
    }

    /// Returns true if this broker knows that all brokers support the feature, which is permanent.
    pub(crate) async fn is_finalized(&self, feature: Feature) -> bool {
        self.broker().node.supports(feature.needs).await
    }
}
