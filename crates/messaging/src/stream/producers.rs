//! The idempotent producers of one stream. Their state lasts as long as the stream.

use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use super::StreamRejection;
use crate::partition::Producer;

/// Maximum number of producers per stream.
pub const MAX_PRODUCERS: usize = 1_000;

/// The last accepted request of a producer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ProducerState {
    epoch: u64,
    seq: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Producers(OrdMap<Arc<str>, ProducerState>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceCheck {
    /// It has the expected sequence number.
    Append,
    /// It is a duplicate. Contains the highest accepted number.
    Duplicate { seq: u64 },
}

impl Producers {
    /// Returns the current epoch if it fences `producer`.
    pub(super) fn newer_than(&self, producer: &Producer) -> Option<u64> {
        let state = self.0.get(producer.id.as_str())?;
        (producer.epoch < state.epoch).then_some(state.epoch)
    }

    /// Checks the epoch and sequence number of an append.
    pub(super) fn check(&self, producer: &Producer) -> Result<SequenceCheck, StreamRejection> {
        let Producer { id, epoch, seq } = producer;
        let received = *seq;
        let Some(state) = self.0.get(id.as_str()) else {
            return match received {
                _ if self.0.len() >= MAX_PRODUCERS => Err(StreamRejection::Producers),
                0 => Ok(SequenceCheck::Append),
                _ => Err(StreamRejection::Gap { expected: 0, received }),
            };
        };
        if *epoch < state.epoch {
            return Err(StreamRejection::Stale { known: state.epoch });
        }
        if *epoch > state.epoch {
            return (received == 0).then_some(SequenceCheck::Append).ok_or(StreamRejection::Epoch);
        }
        let expected = state.seq + 1;
        match received.cmp(&expected) {
            std::cmp::Ordering::Equal => Ok(SequenceCheck::Append),
            std::cmp::Ordering::Less => Ok(SequenceCheck::Duplicate { seq: state.seq }),
            std::cmp::Ordering::Greater => Err(StreamRejection::Gap { expected, received }),
        }
    }

    pub(super) fn record(&mut self, producer: &Producer) {
        let Producer { id, epoch, seq } = producer;
        self.0.insert(id.as_str().into(), ProducerState { epoch: *epoch, seq: *seq });
    }
}
