//! A partition in a backup: its subscriptions at one moment, and its messages at a later one.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::ops::RangeInclusive;

use consensus::Index;

use super::{Partition, with_redriven_entries};
use crate::export::Export;
use crate::ids::SubscriptionId;
use crate::request_results::RequestResults;
use crate::snapshot::WITH_REQUESTS;
use crate::subscription::Subscription;

/// The subscriptions of a partition when an export started.
#[derive(Debug)]
pub struct PartitionDraft(BTreeMap<SubscriptionId, Subscription>);

impl Partition {
    /// Starts an export from the current positions of the subscriptions.
    #[must_use]
    pub fn draft(&self) -> PartitionDraft {
        PartitionDraft(self.state.subscriptions.clone())
    }

    /// The current state, with the subscriptions at their positions in `draft`.
    #[must_use]
    pub fn export(&self, draft: PartitionDraft) -> Export {
        let mut state = self.state.clone();
        for (id, mut earlier) in draft.0 {
            if let Some(subscription) = state.subscriptions.get_mut(&id) {
                earlier.drop_missing(self.offsets());
                *subscription = earlier;
            }
        }
        let published = match &self.keyed {
            Some(keyed) => keyed.retained(),
            None => state.spans.entries(),
        };
        let entries = with_redriven_entries(published, &state.subscriptions);
        let snapshot = self.snapshot_with(state);
        let sources = self.sources.clone();
        Export::new(entries, move |writer| {
            writer.write_all(&sources.section())?;
            if snapshot.state.spans.has_relocated {
                writer.serialize(&(WITH_REQUESTS, RequestResults::default()))?;
            }
            writer.serialize(&snapshot)?;
            writer.write_all(&snapshot.trailer())
        })
    }
}

impl PartitionDraft {
    /// Adds the messages that were redriven to `partition` since the previous call. Call it after
    /// every redrive, so that a message that moves during a backup is not lost.
    pub fn observe(&mut self, partition: &Partition) {
        for (id, earlier) in &mut self.0 {
            if let Some(later) = partition.subscription(*id) {
                earlier.merge_redriven(later);
            }
        }
    }

    /// The log entries that hold its redriven messages, ascending and disjoint.
    #[must_use]
    pub fn entries(&self) -> Vec<RangeInclusive<Index>> {
        with_redriven_entries(Vec::new(), &self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::SubscriptionConfig;
    use crate::frame::{self, Envelope, Records};
    use crate::partition::PartitionCommand;
    use crate::subscription::{Position, Settle, SettleReason};

    #[test]
    fn export_has_later_publishes_and_earlier_positions() {
        let id = SubscriptionId(1);
        let mut records = Records::default();
        records.push(&Envelope::default(), b"body");
        let publish =
            PartitionCommand::Publish { idempotency_key: None, sizes: records.sizes.clone() };
        let subscribe = PartitionCommand::PutSubscription {
            id,
            name: "s".parse().unwrap(),
            version: 1,
            config: SubscriptionConfig::default(),
            start: Position::Earliest,
        };
        let settle = Settle { generation: 0, why: SettleReason::DeadLettered, items: vec![(0, 1)] };
        let mut partition = Partition::new();
        partition.apply(Index(1), &frame::encode(1, &subscribe, &Records::default()));
        partition.apply(Index(2), &frame::encode(1, &publish, &records));
        let draft = partition.draft();
        partition.apply(Index(3), &frame::encode(1, &publish, &records));
        let settle = PartitionCommand::Settle { id, settle };
        partition.apply(Index(4), &frame::encode(1, &settle, &Records::default()));
        assert_eq!(partition.lag(id), Some(1));

        let export = partition.export(draft);
        assert_eq!(export.entries(), [Index(2)..=Index(3)]);
        let mut restored = Partition::new();
        restored.restore(&export.restored()).unwrap();
        assert_eq!((restored.messages(), restored.lag(id)), (2, Some(2)));
    }
}
