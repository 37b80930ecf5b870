//! The features of the cluster (KIP-584). Each is finalized once every broker supports it.

use std::sync::atomic::Ordering;

use crate::client::Client;

/// A feature with the highest level that the broker supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Feature {
    pub(crate) name: &'static str,
    pub(crate) level: i16,
    /// The entry version that the level needs on all brokers.
    entry_version: u8,
}

impl Feature {
    /// The consumer protocol of KIP-848.
    const GROUPS: Self = Self { name: "group.version", level: 1, entry_version: 11 };
    /// The transaction protocol of KIP-890.
    pub(crate) const TRANSACTIONS: Self =
        Self { name: "transaction.version", level: 2, entry_version: 14 };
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
        let known = &self.server.common_entry_version;
        if known.load(Ordering::Relaxed) >= feature.entry_version {
            return true;
        }
        let node = &self.broker().node;
        let is_supported = node.complete_directory().is_ok()
            && node.require_version(feature.entry_version).await.is_ok();
        if is_supported {
            known.fetch_max(feature.entry_version, Ordering::Relaxed);
        }
        is_supported
    }
}
