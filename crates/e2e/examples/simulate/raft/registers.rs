//! The state machine: the registers of the linearizability checker, and the retention of a topic.

use std::collections::{BTreeMap, VecDeque};
use std::ops::RangeInclusive;

use bytes::Bytes;
use consensus::Index;
use raft_node::{Encode, Entry, RestoreError, StateMachine};
use serde::{Deserialize, Serialize};
use sim::linearizability::kv::{self, Op, Ret};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Registers {
    pub(super) values: BTreeMap<String, String>,
    /// The indexes of the newest puts, whose entries must stay in the log.
    pub(super) retained: VecDeque<u64>,
    retained_puts: usize,
    /// The total size of the applied commands.
    pub(super) applied_bytes: u64,
}

/// Returns a command: a line of JSON, and then the payload.
pub(super) fn command(op: &Op, payload_bytes: usize) -> Bytes {
    let line = serde_json::to_vec(op).unwrap();
    let filler = line.iter().fold(1, |sum: u8, byte| sum.wrapping_add(*byte));
    [line, vec![b'\n'], vec![filler; payload_bytes]].concat().into()
}

impl Registers {
    pub(super) fn new(retained_puts: usize) -> Self {
        Self { retained_puts, ..Self::default() }
    }
}

impl StateMachine for Registers {
    type Reply = Ret;

    fn apply(&mut self, entry: &Entry) -> Ret {
        let line = entry.payload.split(|byte| *byte == b'\n').next().unwrap();
        let op = serde_json::from_slice(line).unwrap();
        self.applied_bytes += entry.payload.len() as u64;
        if matches!(op, Op::Put { .. }) {
            self.retained.push_back(entry.index.0);
            if self.retained.len() > self.retained_puts {
                self.retained.pop_front();
            }
        }
        kv::apply(&mut self.values, &op)
    }

    fn snapshot(&self) -> Encode {
        let bytes = serde_json::to_vec(self).unwrap();
        Box::new(move |file| file.write_all(&bytes))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), RestoreError> {
        let decoded = serde_json::from_slice(snapshot);
        *self = decoded.map_err(|error| RestoreError { reason: error.to_string() })?;
        Ok(())
    }

    fn retained(&self) -> Vec<RangeInclusive<Index>> {
        self.retained.iter().map(|index| Index(*index)..=Index(*index)).collect()
    }
}
