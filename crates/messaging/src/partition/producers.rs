//! Idempotent producers: sequence numbers deduplicate retries, and epochs fence old instances.
//!
//! The rules are those of Durable Streams, <https://github.com/durable-streams/durable-streams>
//! (`PROTOCOL.md`, idempotent producers). Sequence numbers count requests from 0 in each epoch and
//! must have no gaps. A number that was already accepted marks a duplicate, whatever its content.
//! One log entry updates both the producer state and the messages, so they cannot diverge.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use serde::{Deserialize, Serialize};

use super::sequence::{MODULUS, name_of, producer_id_of};
use super::{ProducerSummary, Published, RecordSequence};
use crate::ids::Millis;

/// Maximum number of producers tracked per partition.
pub const MAX_PRODUCERS: usize = 10_000;
/// Minimum time for which a producer is tracked after its last publish. After that, it can be
/// evicted.
pub const PRODUCER_WINDOW_MS: u64 = 3_600_000;
/// Maximum epoch and sequence number: the largest integer that a JSON number holds exactly.
pub const MAX_PRODUCER_NUMBER: u64 = (1 << 53) - 1;
/// Number of results stored per producer, and thus of requests that it can safely have in flight.
const MAX_RESULTS: usize = 5;

/// The producer and sequence number of a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Producer {
    /// The id that the producer chose.
    pub id: String,
    /// The producer's epoch. A higher epoch fences lower ones.
    pub epoch: u64,
    /// The sequence number within the epoch, starting at 0.
    pub seq: u64,
}

/// The reason why an idempotent producer's publish was rejected. Nothing was appended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Fenced {
    /// A newer instance has published.
    #[error(
        "the producer is fenced by a newer instance with epoch {known}; to take over, continue \
         with epoch {} and sequence 0",
        known + 1
    )]
    Stale {
        /// The current epoch.
        known: u64,
    },
    /// A sequence number was skipped, or an epoch does not start at 0.
    #[error(
        "expected producer sequence {expected}; {}",
        if *expected == 0 {
            "this partition does not know the epoch, so start a new epoch"
        } else {
            "send the missing request first"
        }
    )]
    Gap {
        /// The expected sequence number.
        expected: u64,
    },
    /// Too many producers have published within [`PRODUCER_WINDOW_MS`].
    #[error("the limit of {MAX_PRODUCERS} producers per hour is reached; use fewer producer ids")]
    TooMany,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SequenceCheck {
    /// It has the expected sequence number.
    Append,
    /// It is a duplicate. Contains its result, if still stored, and the highest accepted number.
    Duplicate { result: Option<Published>, highest: u64 },
    /// It is rejected.
    Fenced(Fenced),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ProducerState {
    epoch: u64,
    /// The highest accepted sequence number.
    seq: u64,
    /// The most recent results, oldest first.
    results: Vec<Published>,
    used: Millis,
}

impl ProducerState {
    /// Returns the stored result of the batch of `count` records that starts `behind` records before
    /// the next sequence number.
    fn result_of(&self, behind: u64, count: u64) -> Option<Published> {
        let mut distance = 0;
        for result in self.results.iter().rev() {
            // A salvage leaves an empty result in place of lost batches, whose sizes are unknown.
            if result.count == 0 {
                return None;
            }
            distance += result.count;
            if distance == behind && result.count == count {
                return Some(*result);
            }
        }
        None
    }
}

/// The producers of a partition. Cloning is O(1).
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Producers {
    by_id: OrdMap<Arc<str>, ProducerState>,
    /// By the time of their last publish.
    used: OrdSet<(Millis, Arc<str>)>,
}

impl Producers {
    /// Checks the epoch and sequence number of a publish.
    pub(super) fn check(&self, producer: &Producer, now: Millis) -> SequenceCheck {
        let Producer { id, epoch, seq } = producer;
        let Some(state) = self.by_id.get(id.as_str()) else {
            if !self.has_capacity(now) {
                return SequenceCheck::Fenced(Fenced::TooMany);
            }
            if *seq != 0 {
                return SequenceCheck::Fenced(Fenced::Gap { expected: 0 });
            }
            return SequenceCheck::Append;
        };
        if *epoch < state.epoch {
            return SequenceCheck::Fenced(Fenced::Stale { known: state.epoch });
        }
        let expected = if *epoch == state.epoch { state.seq + 1 } else { 0 };
        match seq.cmp(&expected) {
            std::cmp::Ordering::Equal => SequenceCheck::Append,
            std::cmp::Ordering::Greater => SequenceCheck::Fenced(Fenced::Gap { expected }),
            std::cmp::Ordering::Less => {
                let age = usize::try_from(state.seq - seq).unwrap_or(usize::MAX);
                let result = state.results.iter().nth_back(age).copied();
                SequenceCheck::Duplicate { result, highest: state.seq }
            }
        }
    }

    /// Records an appended publish, and evicts the least recently used producers above the limit.
    pub(super) fn record(&mut self, producer: &Producer, published: Published, now: Millis) {
        let id: Arc<str> = producer.id.as_str().into();
        let before = self.by_id.get(&id).cloned();
        let mut results = Vec::with_capacity(MAX_RESULTS);
        if let Some(before) = before {
            self.used.remove(&(before.used, Arc::clone(&id)));
            if before.epoch == producer.epoch {
                let surplus = (before.results.len() + 1).saturating_sub(MAX_RESULTS);
                results.extend_from_slice(&before.results[surplus..]);
            }
        }
        results.push(published);
        let state = ProducerState { epoch: producer.epoch, seq: producer.seq, results, used: now };
        self.used.insert((now, Arc::clone(&id)));
        self.by_id.insert(id, state);
        while self.by_id.len() > MAX_PRODUCERS
            && let Some((_, oldest)) = self.used.remove_min()
        {
            self.by_id.remove(&oldest);
        }
    }

    /// Like [`Self::check`], for a batch of `count` records of a producer that numbers its records.
    ///
    /// Such a producer can start at any sequence number. A duplicate without a result is therefore
    /// not proof that the batch was stored.
    pub(super) fn check_records(&self, sequence: RecordSequence, count: u64) -> SequenceCheck {
        let epoch = u64::from(sequence.epoch);
        let first = u64::from(sequence.first);
        let gap = |expected| SequenceCheck::Fenced(Fenced::Gap { expected });
        let state = match self.by_id.get(sequence.id().as_str()) {
            Some(state) if epoch < state.epoch => {
                return SequenceCheck::Fenced(Fenced::Stale { known: state.epoch });
            }
            Some(state) if epoch == state.epoch => state,
            None if sequence.may_start => return SequenceCheck::Append,
            // A new epoch, or a new producer, starts at 0.
            _ if first == 0 => return SequenceCheck::Append,
            _ => return gap(0),
        };
        let expected = (state.seq + 1) % MODULUS;
        let behind = (expected + MODULUS - first) % MODULUS;
        if behind == 0 {
            return SequenceCheck::Append;
        }
        // A batch that overlaps the expected number is no duplicate. Sequence numbers wrap, so a
        // batch that is more than half of their range behind is ahead.
        if behind < count || behind > MODULUS / 2 {
            return gap(expected);
        }
        SequenceCheck::Duplicate { result: state.result_of(behind, count), highest: state.seq }
    }

    /// Returns an upper bound on the time of the last batch of every evicted producer that numbers
    /// its records, or `None` if no producer was evicted.
    pub(super) fn evicted_until(&self) -> Option<Millis> {
        // The table never shrinks, and it evicts in the order of `used`.
        if self.by_id.len() < MAX_PRODUCERS {
            return None;
        }
        let (oldest, _) = self.used.get_min()?;
        Some(oldest.saturating_add(PRODUCER_WINDOW_MS))
    }

    /// Like [`Self::record`], for a producer that numbers its records. Every start of a Kafka client
    /// has a new ID, so such a producer can be evicted immediately.
    pub(super) fn record_records(
        &mut self,
        sequence: RecordSequence,
        published: Published,
        now: Millis,
    ) {
        let seq = (u64::from(sequence.first) + MODULUS + published.count - 1) % MODULUS;
        let producer = Producer { id: sequence.id(), epoch: sequence.epoch.into(), seq };
        self.record(&producer, published, now.saturating_sub(PRODUCER_WINDOW_MS));
    }

    /// Orders a Kafka producer for eviction as if its last batch had been at `time`.
    pub(super) fn set_last_use(&mut self, producer_id: u64, time: Millis) {
        let id: Arc<str> = name_of(producer_id).into();
        let Some(state) = self.by_id.get_mut(&id) else { return };
        self.used.remove(&(state.used, Arc::clone(&id)));
        state.used = time.saturating_sub(PRODUCER_WINDOW_MS);
        self.used.insert((state.used, id));
    }

    /// Iterates over the producers that number their records, without their transactions.
    pub(super) fn kafka_producers(&self) -> impl Iterator<Item = ProducerSummary> + '_ {
        self.by_id.iter().filter_map(|(name, state)| {
            Some(ProducerSummary {
                producer_id: producer_id_of(name)?,
                epoch: state.epoch.try_into().ok()?,
                last_sequence: state.seq.try_into().ok(),
                last_ms: state.used.saturating_add(PRODUCER_WINDOW_MS),
                ..ProducerSummary::default()
            })
        })
    }

    /// Returns true if a new producer can be tracked.
    fn has_capacity(&self, now: Millis) -> bool {
        let is_evictable =
            |(used, _): &(Millis, Arc<str>)| used.saturating_add(PRODUCER_WINDOW_MS) <= now;
        self.by_id.len() < MAX_PRODUCERS || self.used.get_min().is_some_and(is_evictable)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::Offset;

    fn producer(id: &str, epoch: u64, seq: u64) -> Producer {
        Producer { id: id.to_owned(), epoch, seq }
    }

    /// Publishes one message, as a partition does.
    fn publish(
        producers: &mut Producers,
        by: &Producer,
        next: &mut u64,
        now: Millis,
    ) -> SequenceCheck {
        let check = producers.check(by, now);
        if check == SequenceCheck::Append {
            producers.record(by, Published { first: Offset(*next), count: 1 }, now);
            *next += 1;
        }
        check
    }

    proptest! {
        /// The naive model keeps every accepted (epoch, seq) of a producer with its offset.
        #[test]
        fn sequence_numbers_are_accepted_once_and_in_order(
            steps in proptest::collection::vec((0_u64..3, 0_u64..4, 0_u64..9), 1..200)
        ) {
            let mut producers = Producers::default();
            let mut next = 0;
            let mut accepted: Vec<(u64, u64, u64, u64)> = Vec::new();
            for (id, epoch, seq) in steps {
                let of = |epoch| {
                    let own = accepted.iter().filter(|(of, at, ..)| (*of, *at) == (id, epoch));
                    own.map(|(_, _, seq, offset)| (*seq, *offset)).collect::<Vec<_>>()
                };
                let newest = accepted.iter().filter(|(of, ..)| *of == id).map(|(_, at, ..)| *at).max();
                let mine = of(epoch);
                let offset = next;
                let check = publish(&mut producers, &producer(&id.to_string(), epoch, seq), &mut next, 0);
                let expected = match newest {
                    Some(state) if epoch < state => SequenceCheck::Fenced(Fenced::Stale { known: state }),
                    _ if seq == mine.len() as u64 => SequenceCheck::Append,
                    _ if (mine.len() as u64) < seq => {
                        SequenceCheck::Fenced(Fenced::Gap { expected: mine.len() as u64 })
                    }
                    _ => {
                        let kept = mine.iter().rev().take(MAX_RESULTS).find(|(at, _)| *at == seq);
                        let result = kept.map(|(_, at)| Published { first: Offset(*at), count: 1 });
                        SequenceCheck::Duplicate { result, highest: mine.len() as u64 - 1 }
                    }
                };
                prop_assert_eq!(check, expected);
                if check == SequenceCheck::Append {
                    accepted.push((id, epoch, seq, offset));
                }
            }
        }
    }

    #[test]
    fn eviction_is_lru_and_spares_producers_within_window() {
        let mut producers = Producers::default();
        let mut next = 0;
        for n in 0..MAX_PRODUCERS {
            let by = producer(&n.to_string(), 0, 0);
            assert_eq!(publish(&mut producers, &by, &mut next, n as u64), SequenceCheck::Append);
        }
        let late = producer("late", 0, 0);
        let rejected = publish(&mut producers, &late, &mut next, PRODUCER_WINDOW_MS - 1);
        assert_eq!(rejected, SequenceCheck::Fenced(Fenced::TooMany));
        // Producer 0 publishes again, which makes producer 1 the oldest.
        let back = publish(&mut producers, &producer("0", 0, 1), &mut next, PRODUCER_WINDOW_MS);
        assert_eq!(back, SequenceCheck::Append);
        let now = PRODUCER_WINDOW_MS + 1;
        assert_eq!(publish(&mut producers, &late, &mut next, now), SequenceCheck::Append);
        assert_eq!(producers.by_id.len(), MAX_PRODUCERS);
        assert!(producers.by_id.get("1").is_none() && producers.by_id.get("0").is_some());
    }
}
