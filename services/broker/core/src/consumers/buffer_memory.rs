//! The size of the messages in a buffer, and its charges to the memory budgets.
//!
//! A large body counts once for all consumers of the buffer, so that a channel can take the same message from
//! hundreds of queues. Equal messages of one consumer count separately, so that it cannot hoard them.

use std::collections::HashMap;
use std::hash::Hash;

use chassis::budget::Charge;
use chassis::payload::is_large;

use super::{ConsumerId, Delivery};
use crate::memory::BacklogShare;

/// The estimated memory of a buffered message in addition to its record.
const OVERHEAD_BYTES: u64 = 512;

pub(super) fn size(delivery: &Delivery) -> u64 {
    delivery.job.receipt.stored.size.total() + OVERHEAD_BYTES
}

pub(super) struct BufferMemory {
    bytes: u64,
    /// The number of deliveries by the address of their body and their consumer.
    occurrences: HashMap<(usize, u64), u32>,
    /// The number of consumers that have an nth delivery of the body at an address.
    holders: HashMap<(usize, u32), u32>,
    charge: Charge,
    backlog: BacklogShare,
}

impl BufferMemory {
    pub(super) fn new(charge: Charge, backlog: BacklogShare) -> Self {
        Self { bytes: 0, occurrences: HashMap::new(), holders: HashMap::new(), charge, backlog }
    }

    pub(super) const fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn add(&mut self, consumer: ConsumerId, delivery: &Delivery) {
        let body = &delivery.job.record.body;
        let mut bytes = size(delivery);
        if is_large(body.len()) {
            let address = body.as_ptr().addr();
            let nth = increment(&mut self.occurrences, (address, consumer.0));
            match increment(&mut self.holders, (address, nth)) {
                0 => self.charge.share(body),
                _ => bytes -= body.len() as u64,
            }
        }
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, consumer: ConsumerId, delivery: &Delivery) {
        let body = &delivery.job.record.body;
        let mut bytes = size(delivery);
        if is_large(body.len()) {
            let address = body.as_ptr().addr();
            let nth = decrement(&mut self.occurrences, (address, consumer.0));
            match decrement(&mut self.holders, (address, nth)) {
                0 => self.charge.unshare(body),
                _ => bytes -= body.len() as u64,
            }
        }
        self.bytes -= bytes;
    }

    /// Updates the charges. Returns false if the budget for bodies is exhausted.
    pub(super) fn charge(&mut self) -> bool {
        self.backlog.set(self.bytes - self.charge.shared_bytes());
        self.charge.resize(self.bytes).is_ok()
    }
}

/// Returns the count before the change.
fn increment<K: Eq + Hash>(counts: &mut HashMap<K, u32>, key: K) -> u32 {
    let count = counts.entry(key).or_default();
    *count += 1;
    *count - 1
}

/// Returns the count after the change.
fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, u32>, key: K) -> u32 {
    let count = counts.remove(&key).expect("a delivery is added before it is removed") - 1;
    if count > 0 {
        counts.insert(key, count);
    }
    count
}
