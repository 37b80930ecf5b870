//! Separates the new messages of a batch from its duplicates.

use std::collections::BTreeMap;

use super::direct::Position;

/// The treatment of each message of a batch for a partition.
pub(super) struct DedupPlan {
    /// The indexes in the batch of the messages that the log entry contains.
    pub(super) new: Vec<usize>,
    verdicts: Vec<Verdict>,
}

enum Verdict {
    /// The message is this record of the entry.
    New { record: u64 },
    /// The message has the ID of this record of the entry.
    DuplicateInEntry { record: u64 },
    /// The message has the ID of the stored message at this offset.
    DuplicateInLog { offset: u64 },
}

impl DedupPlan {
    /// Plans a batch with these deduplication IDs. `stored` has the offsets of IDs in the partition.
    pub(super) fn new(ids: &[Option<&str>], stored: &BTreeMap<String, u64>) -> Self {
        let mut new = Vec::new();
        let mut verdicts = Vec::with_capacity(ids.len());
        let mut records = BTreeMap::new();
        for (index, id) in ids.iter().enumerate() {
            if let Some(&offset) = id.and_then(|id| stored.get(id)) {
                verdicts.push(Verdict::DuplicateInLog { offset });
                continue;
            }
            let next = new.len() as u64;
            let record = id.map_or(next, |id| *records.entry(id).or_insert(next));
            if record == next {
                new.push(index);
                verdicts.push(Verdict::New { record });
            } else {
                verdicts.push(Verdict::DuplicateInEntry { record });
            }
        }
        Self { new, verdicts }
    }

    /// Returns the position of each message, if the entry's first record has the offset `first`.
    pub(super) fn positions(&self, partition: u32, first: u64) -> Vec<Position> {
        let position = |verdict: &Verdict| {
            let id = match *verdict {
                Verdict::New { record } | Verdict::DuplicateInEntry { record } => first + record,
                Verdict::DuplicateInLog { offset } => offset,
            };
            let is_duplicate = !matches!(verdict, Verdict::New { .. });
            Position { partition: Some(partition), id, is_duplicate }
        };
        self.verdicts.iter().map(position).collect()
    }
}
