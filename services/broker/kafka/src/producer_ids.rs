//! Producer IDs, which record their time of issue.
//!
//! ```text
//! 0 (1 bit) | cluster time in milliseconds (42 bits) | broker ID (9 bits) | counter (12 bits)
//! ```
//!
//! An ID needs no coordination, and does not repeat after a restore. Brokers of release 0.2.0 issue
//! random IDs, whose time is meaningless.

use std::sync::atomic::{AtomicU64, Ordering};

use messaging::ids::Millis;

const TIME_BITS: u32 = 42;
const BROKER_BITS: u32 = 9;
const COUNTER_BITS: u32 = 12;

/// Issues the producer IDs of one broker.
pub(crate) struct ProducerIds {
    counter: AtomicU64,
}

impl ProducerIds {
    /// The counter starts at a random value, because the time can step back at a restart.
    pub(crate) fn new() -> Self {
        Self { counter: AtomicU64::new(rand::random()) }
    }

    /// Returns a new ID. `broker_id` is the Kafka ID of this broker.
    pub(crate) fn issue(&self, now: Millis, broker_id: i32) -> i64 {
        let time = low_bits(now, TIME_BITS);
        let broker = low_bits(broker_id.cast_unsigned().into(), BROKER_BITS);
        let counter = low_bits(self.counter.fetch_add(1, Ordering::Relaxed), COUNTER_BITS);
        let id = (time << (BROKER_BITS + COUNTER_BITS)) | (broker << COUNTER_BITS) | counter;
        id.cast_signed()
    }
}

/// Returns the cluster time at which an ID was issued.
pub(crate) const fn issued_ms(producer_id: u64) -> Millis {
    producer_id >> (BROKER_BITS + COUNTER_BITS)
}

const fn low_bits(value: u64, bits: u32) -> u64 {
    value & ((1 << bits) - 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn ids_of_one_millisecond_are_distinct_and_record_it() {
        const IN_2100: Millis = 4_102_444_800_000;
        let mut ids = BTreeSet::new();
        for broker_id in 1..=3 {
            let issuer = ProducerIds::new();
            for _ in 0..1 << COUNTER_BITS {
                let id = issuer.issue(IN_2100, broker_id);
                assert!(id > 0 && ids.insert(id), "{id}");
                assert_eq!(issued_ms(id.cast_unsigned()), IN_2100);
            }
        }
    }
}
