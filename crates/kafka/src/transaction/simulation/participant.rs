//! A model of a partition or a consumer group.

use std::collections::BTreeMap;

use crate::group::{Marker, TransactionRef};
use crate::transaction::{OpenError, Producer};

#[derive(Clone, Debug, Default)]
pub(super) struct ModelParticipant {
    pub(super) ignores_numbers: bool,
    /// The open transaction of each producer ID, with its values.
    open: BTreeMap<i64, (TransactionRef, Vec<usize>)>,
    last_ended: BTreeMap<i64, TransactionRef>,
    pub(super) committed: Vec<usize>,
}

impl ModelParticipant {
    pub(super) fn new(ignores_numbers: bool) -> Self {
        Self { ignores_numbers, ..Self::default() }
    }

    fn rank(&self, transaction: TransactionRef) -> (i16, u64) {
        (transaction.producer_epoch, if self.ignores_numbers { 0 } else { transaction.number })
    }

    pub(super) fn open(&self) -> Vec<TransactionRef> {
        self.open.values().map(|(transaction, _)| *transaction).collect()
    }

    pub(super) fn begin(&mut self, transaction: TransactionRef) -> Result<(), OpenError> {
        let rank = self.rank(transaction);
        let ended = self.last_ended.get(&transaction.producer_id);
        if ended.is_some_and(|ended| self.rank(*ended) >= rank) {
            return Err(OpenError::Stale);
        }
        match self.open.get(&transaction.producer_id) {
            Some((open, _)) if self.rank(*open) > rank => return Err(OpenError::Stale),
            Some((open, _)) if self.rank(*open) == rank => (),
            _ => drop(self.open.insert(transaction.producer_id, (transaction, Vec::new()))),
        }
        Ok(())
    }

    /// Drops the value unless the producer has an open transaction.
    pub(super) fn write(&mut self, producer: Producer, value: usize) {
        if let Some((open, values)) = self.open.get_mut(&producer.id)
            && open.producer_epoch == producer.epoch
        {
            values.push(value);
        }
    }

    pub(super) fn end(&mut self, transaction: TransactionRef, marker: Marker) {
        let rank = self.rank(transaction);
        let producer_id = transaction.producer_id;
        if self.open.get(&producer_id).is_some_and(|(open, _)| self.rank(*open) > rank) {
            return;
        }
        if let Some((open, values)) = self.open.remove(&producer_id)
            && marker == Marker::Commit
            && self.rank(open) == rank
        {
            self.committed.extend(values);
        }
        let is_latest =
            self.last_ended.get(&producer_id).is_none_or(|last| self.rank(*last) < rank);
        if is_latest && !self.ignores_numbers {
            self.last_ended.insert(producer_id, transaction);
        }
    }

    /// Evicts the producers without an open transaction.
    pub(super) fn forget_ended(&mut self) {
        self.last_ended.clear();
    }
}
