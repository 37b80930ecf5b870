//! Finds the messages that a partition has stored with given deduplication IDs.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::directory::PartitionHandle;
use crate::error::MessageError;
use crate::route::{Op, OpContext, OpKind, RunsOn};
use crate::storage::state_machine::PartitionMachine;

/// Reads the offsets of the IDs that the partition knows. The read is linearizable, so it finds the ID
/// for which the partition has rejected a batch, unless that ID has expired since.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DedupLookup {
    pub(crate) ids: Vec<String>,
}

impl Op for DedupLookup {
    const KIND: OpKind = OpKind::DedupLookup;
    const RUNS_ON: RunsOn = RunsOn::Leader;
    const IDEMPOTENT: bool = true;
    type On = PartitionHandle;
    type Reply = BTreeMap<String, u64>;

    async fn run(self, ctx: OpContext<PartitionHandle>) -> Result<Self::Reply, MessageError> {
        let offsets = ctx.group.query(move |machine: &PartitionMachine| {
            let mut offsets = BTreeMap::new();
            for id in self.ids {
                if let Some(offset) = machine.state.offset_of_dedup_id(&id) {
                    offsets.insert(id, offset.0);
                }
            }
            offsets
        });
        Ok(offsets.await?)
    }
}
