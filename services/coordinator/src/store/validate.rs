//! Stateless validation of a transaction, before it is proposed.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ids::KeyRange;
use super::range_set::RangeSet;
use super::txn::{Op, Operand, Txn};

/// The reason why a transaction is invalid in any state of the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TxnInvalid {
    #[error("the transaction contains an empty key")]
    EmptyKey,
    #[error(
        "the transaction exceeds the limit of {max} comparisons and {max} operations per branch, \
         including nested ones; split it or raise max_txn_ops"
    )]
    TooManyOps { max: usize },
    #[error("the transaction changes the same key twice; each key may change only once")]
    DuplicateKey,
}

/// The treatment of a key that a transaction both puts and deletes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlaps {
    /// Each key changes at most once.
    Rejected,
    /// etcd accepts a put beside a delete that has no upper bound, and a put in one nested
    /// transaction whose key a later one deletes. It executes the operations in order.
    AsInEtcd,
}

impl Txn {
    /// Checks keys, sizes and duplicates, nested transactions included. Each of the three lists may
    /// have `max_ops` entries.
    pub fn check(&self, max_ops: usize) -> Result<(), TxnInvalid> {
        check_shape(self, max_ops).map_err(|error| match error {
            // The error must report the overall limit, not what remained for a nested transaction.
            TxnInvalid::TooManyOps { .. } => TxnInvalid::TooManyOps { max: max_ops },
            error => error,
        })?;
        self.check_overlaps(Overlaps::Rejected)
    }

    /// Checks that neither branch puts a key twice, or both puts and deletes it.
    pub fn check_overlaps(&self, overlaps: Overlaps) -> Result<(), TxnInvalid> {
        // A single operation, which is the common case, cannot overlap with itself.
        let may_overlap = |ops: &&Vec<Op>| !matches!(ops[..], [] | [Op::Put(_) | Op::Delete(_)]);
        let mut branches = [&self.success, &self.failure].into_iter().filter(may_overlap);
        branches.try_for_each(|ops| Changes::of(ops, overlaps).map(drop))
    }

    /// Returns the total length of all keys and values in the transaction.
    #[must_use]
    pub fn payload_bytes(&self) -> usize {
        let compares = self.compares.iter().map(|compare| {
            let operand = match &compare.operand {
                Operand::Value(value) => value.len(),
                _ => 0,
            };
            compare.range.byte_len() + operand
        });
        let ops = self.success.iter().chain(&self.failure).map(|op| match op {
            Op::Range(query) => query.range.byte_len(),
            Op::Put(put) => put.key.len() + put.value.as_ref().map_or(0, Bytes::len),
            Op::Delete(delete) => delete.range.byte_len(),
            Op::Txn(txn) => txn.payload_bytes(),
        });
        compares.chain(ops).sum()
    }
}

impl KeyRange {
    /// The total length of the keys that delimit the range.
    pub(crate) fn byte_len(&self) -> usize {
        match self {
            Self::One(key) | Self::From(key) => key.len(),
            Self::Between { start, end } => start.len() + end.len(),
        }
    }
}

/// `remaining` is the part of the operation limit that the enclosing transactions have not used.
fn check_shape(txn: &Txn, remaining: usize) -> Result<(), TxnInvalid> {
    let largest = txn.compares.len().max(txn.success.len()).max(txn.failure.len());
    let Some(remaining) = remaining.checked_sub(largest) else {
        return Err(TxnInvalid::TooManyOps { max: remaining });
    };
    if txn.compares.iter().any(|compare| is_empty_key(&compare.range)) {
        return Err(TxnInvalid::EmptyKey);
    }
    txn.success.iter().chain(&txn.failure).try_for_each(|op| match op {
        Op::Range(query) if is_empty_key(&query.range) => Err(TxnInvalid::EmptyKey),
        Op::Delete(delete) if is_empty_key(&delete.range) => Err(TxnInvalid::EmptyKey),
        Op::Put(put) if put.key.is_empty() => Err(TxnInvalid::EmptyKey),
        Op::Range(_) | Op::Put(_) | Op::Delete(_) => Ok(()),
        Op::Txn(txn) => check_shape(txn, remaining),
    })
}

fn is_empty_key(range: &KeyRange) -> bool {
    matches!(range, KeyRange::One(key) if key.is_empty())
}

/// The keys that a list of operations may change.
struct Changes<'a> {
    overlaps: Overlaps,
    puts: BTreeSet<&'a [u8]>,
    deletes: RangeSet<'a>,
}

impl<'a> Changes<'a> {
    fn of(ops: &'a [Op], overlaps: Overlaps) -> Result<Self, TxnInvalid> {
        let mut all = Self { overlaps, puts: BTreeSet::new(), deletes: RangeSet::default() };
        for op in ops {
            if let Op::Delete(delete) = op
                && (overlaps == Overlaps::Rejected || !matches!(delete.range, KeyRange::From(_)))
            {
                all.deletes.insert(&delete.range);
            }
        }
        for op in ops {
            if let Op::Txn(txn) = op {
                all.add_nested(txn)?;
            }
        }
        for op in ops {
            if let Op::Put(put) = op {
                all.add_put(&put.key)?;
            }
        }
        Ok(all)
    }

    /// Adds the changes of a nested transaction. Only one branch runs, so both may name the same
    /// key.
    fn add_nested(&mut self, txn: &'a Txn) -> Result<(), TxnInvalid> {
        let mut then = Self::of(&txn.success, self.overlaps)?;
        let mut otherwise = Self::of(&txn.failure, self.overlaps)?;
        let deletes: Vec<&KeyRange> =
            then.deletes.into_ranges().chain(otherwise.deletes.into_ranges()).collect();
        let has_put =
            |range: &&KeyRange| self.puts.range::<[u8], _>(range.bounds()).next().is_some();
        if self.overlaps == Overlaps::Rejected && deletes.iter().any(has_put) {
            return Err(TxnInvalid::DuplicateKey);
        }
        then.puts.append(&mut otherwise.puts);
        then.puts.into_iter().try_for_each(|key| self.add_put(key))?;
        deletes.into_iter().for_each(|range| self.deletes.insert(range));
        Ok(())
    }

    fn add_put(&mut self, key: &'a [u8]) -> Result<(), TxnInvalid> {
        if self.deletes.contains(key) || !self.puts.insert(key) {
            return Err(TxnInvalid::DuplicateKey);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::ids::LeaseId;
    use super::super::txn::{Delete, Put};
    use super::*;

    fn put(key: &'static str) -> Op {
        let value = Some(Bytes::new());
        Op::Put(Put { key: key.into(), value, lease: Some(LeaseId::NONE), previous: false })
    }

    fn delete(prefix: &'static str) -> Op {
        Op::Delete(Delete { range: KeyRange::prefix(prefix.into()), previous: false })
    }

    fn then(success: Vec<Op>) -> Txn {
        Txn { success, ..Txn::default() }
    }

    fn either(success: Vec<Op>, failure: Vec<Op>) -> Op {
        Op::Txn(Txn { success, failure, compares: vec![] })
    }

    #[test]
    fn txn_changing_key_twice_is_rejected() {
        for (ops, expected) in [
            (vec![put("a"), put("b")], Ok(())),
            (vec![put("a"), put("a")], Err(TxnInvalid::DuplicateKey)),
            (vec![put("ab"), delete("a")], Err(TxnInvalid::DuplicateKey)),
            (vec![delete("a"), delete("a")], Ok(())),
            (vec![put("a"), either(vec![put("a")], vec![])], Err(TxnInvalid::DuplicateKey)),
            (vec![delete("a"), either(vec![], vec![put("a")])], Err(TxnInvalid::DuplicateKey)),
            (vec![put("ab"), either(vec![delete("a")], vec![])], Err(TxnInvalid::DuplicateKey)),
            (vec![either(vec![put("a")], vec![put("a")])], Ok(())),
            (vec![either(vec![put("a")], vec![delete("a")])], Ok(())),
            (
                vec![either(vec![put("a")], vec![]), either(vec![put("a")], vec![])],
                Err(TxnInvalid::DuplicateKey),
            ),
            (
                vec![either(vec![put("ab")], vec![]), either(vec![], vec![delete("a")])],
                Err(TxnInvalid::DuplicateKey),
            ),
            (
                vec![either(vec![delete("a")], vec![]), either(vec![], vec![put("ab")])],
                Err(TxnInvalid::DuplicateKey),
            ),
        ] {
            assert_eq!(then(ops.clone()).check(128), expected, "{ops:?}");
        }
    }

    #[test]
    fn etcd_rules_accept_only_open_ended_and_later_nested_deletes() {
        let from = |key: &'static str| {
            Op::Delete(Delete { range: KeyRange::From(key.into()), previous: false })
        };
        let nested = |op| either(vec![op], vec![]);
        for (ops, is_accepted) in [
            (vec![put("b"), from("a")], true),
            (vec![from("a"), put("b")], true),
            (vec![nested(from("a")), nested(put("b")), from("b")], true),
            (vec![nested(put("ab")), either(vec![], vec![delete("a")])], true),
            (vec![nested(delete("a")), nested(put("ab"))], false),
            (vec![put("ab"), nested(delete("a"))], false),
            (vec![nested(put("ab")), delete("a")], false),
            (vec![put("b"), from("a"), put("b")], false),
        ] {
            let txn = then(ops);
            assert_eq!(txn.check_overlaps(Overlaps::AsInEtcd).is_ok(), is_accepted, "{txn:?}");
            assert_eq!(txn.check(128), Err(TxnInvalid::DuplicateKey), "{txn:?}");
        }
    }

    #[test]
    fn nested_transactions_share_the_limit() {
        let full: Vec<Op> = (0..3).map(|_| delete("x")).collect();
        let too_many = Err(TxnInvalid::TooManyOps { max: 3 });
        assert_eq!(then(full.clone()).check(3), Ok(()));
        assert_eq!(then([full.clone(), vec![put("a")]].concat()).check(3), too_many);
        assert_eq!(then(vec![either(full.clone(), vec![])]).check(3), too_many);
        assert_eq!(then(vec![either(full, vec![])]).check(4), Ok(()));
    }

    #[test]
    fn empty_key_is_rejected_at_any_depth() {
        assert_eq!(then(vec![either(vec![], vec![put("")])]).check(128), Err(TxnInvalid::EmptyKey));
        assert_eq!(then(vec![delete("")]).check(128), Ok(()), "an empty prefix is a valid range");
    }
}
