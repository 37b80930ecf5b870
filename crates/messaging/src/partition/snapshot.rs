//! The snapshot of a partition, in the oldest version that can represent its state.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use super::{Extension, Partition, State};
use crate::ids::SubscriptionId;
use crate::offset_index::keyed::Messages;
use crate::snapshot::{self, EXTENDED, PURGED, SnapshotError, VERSION, WITH_GAPS, WITH_MORE};
use crate::subscription::SubscriptionExtension;

/// The replicated state of a partition. It serializes with a leading version byte.
pub(super) struct PartitionSnapshot {
    pub(super) state: State,
    pub(super) keyed: Option<Messages>,
    pub(super) has_skipped: bool,
    pub(super) extension: Option<Extension>,
}

type SubscriptionExtensions = BTreeMap<SubscriptionId, SubscriptionExtension>;

impl Partition {
    /// A snapshot of this partition in which `state` replaces its own.
    pub(super) fn snapshot_with(&self, state: State) -> PartitionSnapshot {
        PartitionSnapshot {
            state,
            keyed: self.keyed.as_ref().map(|keyed| keyed.messages()),
            has_skipped: self.has_skipped,
            extension: self.extension.clone(),
        }
    }
}

impl Serialize for PartitionSnapshot {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { state, keyed, has_skipped, extension } = self;
        match (extension, keyed) {
            (Some(extension), _) => {
                let subscriptions = state.subscriptions.iter();
                let subscriptions: BTreeMap<_, _> =
                    subscriptions.map(|(id, subscription)| (id, &subscription.extension)).collect();
                let extended = (EXTENDED, state, keyed, has_skipped, extension, subscriptions);
                match state.spans.purged {
                    Some(prefix) => (PURGED, prefix, extended).serialize(serializer),
                    None => extended.serialize(serializer),
                }
            }
            (None, _) if *has_skipped => (WITH_GAPS, state, keyed).serialize(serializer),
            (None, Some(keyed)) => (WITH_MORE, state, keyed).serialize(serializer),
            (None, None) => (VERSION, state).serialize(serializer),
        }
    }
}

impl PartitionSnapshot {
    pub(super) fn decode(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let Some(bytes) = bytes.strip_prefix(&[PURGED]) else { return Self::decode_state(bytes) };
        let (prefix, bytes) = postcard::take_from_bytes(bytes)
            .map_err(|source| SnapshotError::Malformed { source })?;
        let mut snapshot = Self::decode_state(bytes)?;
        snapshot.state.spans.purge(prefix);
        Ok(snapshot)
    }

    fn decode_state(bytes: &[u8]) -> Result<Self, SnapshotError> {
        let extended: Option<(State, _, _, _, SubscriptionExtensions)> =
            snapshot::decode_version(EXTENDED, bytes)?;
        if let Some((mut state, keyed, has_skipped, extension, mut subscriptions)) = extended {
            for (id, subscription) in &mut state.subscriptions {
                subscription.extension = subscriptions.remove(id).unwrap_or_default();
            }
            return Ok(Self { state, keyed, has_skipped, extension: Some(extension) });
        }
        let with_gaps = snapshot::decode_version(WITH_GAPS, bytes)?;
        let has_skipped = with_gaps.is_some();
        let (state, keyed) = with_gaps.map_or_else(|| snapshot::decode_with(bytes), Ok)?;
        Ok(Self { state, keyed, has_skipped, extension: None })
    }
}
