//! Transactions: if all comparisons hold, run the `success` operations, otherwise the `failure`
//! ones.
//!
//! A single put or delete is a transaction without comparisons. Execution has three steps: choose
//! the branches (all comparisons, including nested ones, see the initial state), check that no
//! operation in them can fail, then execute them.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Store;
use super::command::AlarmKind;
use super::ids::{KeyRange, LeaseId, Revision};
use super::lease::LeaseNotFound;
use super::mvcc::{Record, RevisionError, Writer};
use super::quota::{NoSpace, put_cost};
use super::range::{RangeQuery, RangeResult};
use super::range_set::RangeSet;
use super::scan::RangeReads;

/// An atomic if-then-else over keys, with the semantics of etcd's `TxnRequest`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

impl Txn {
    /// Creates a transaction that runs `op` unconditionally.
    #[must_use]
    pub fn always(op: Op) -> Self {
        Self { compares: Vec::new(), success: vec![op], failure: Vec::new() }
    }

    /// Returns true if both branches only read or delete, which is allowed on a full disk.
    #[must_use]
    pub fn is_freeing(&self) -> bool {
        let freeing = |op: &Op| match op {
            Op::Range(_) | Op::Delete(_) => true,
            Op::Put(_) => false,
            Op::Txn(txn) => txn.is_freeing(),
        };
        self.success.iter().chain(&self.failure).all(freeing)
    }

    /// Returns true if neither branch writes, so that the transaction can run on a snapshot.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        self.success.iter().chain(&self.failure).all(|op| match op {
            Op::Range(_) => true,
            Op::Put(_) | Op::Delete(_) => false,
            Op::Txn(txn) => txn.is_read_only(),
        })
    }
}

/// A condition of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare {
    /// The comparison must hold for every key in the range. An empty range is compared as one
    /// missing key.
    pub range: KeyRange,
    pub relation: Relation,
    pub operand: Operand,
}

/// A comparison operator, with the stored value on the left: `stored > operand`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Relation {
    #[default]
    Equal,
    Greater,
    Less,
    NotEqual,
}

/// The compared field and its operand. Numbers are signed because clients may send negative ones.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operand {
    Version(i64),
    Create(i64),
    Mod(i64),
    Value(Bytes),
    Lease(LeaseId),
}

/// An operation in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    Range(RangeQuery),
    Put(Put),
    Delete(Delete),
    Txn(Txn),
}

/// A write of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    pub key: Bytes,
    /// `None` keeps the value; the key must exist.
    pub value: Option<Bytes>,
    /// `None` keeps the lease; the key must exist.
    pub lease: Option<LeaseId>,
    /// If true, the result includes the previous record.
    pub previous: bool,
}

/// A delete of a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delete {
    pub range: KeyRange,
    /// If true, the result includes the deleted records.
    pub previous: bool,
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TxnResult {
    pub succeeded: bool,
    /// The revision of the store after the transaction.
    pub revision: Revision,
    pub results: Vec<OpResult>,
}

/// The result of one operation. `revision` is that of the store after the operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpResult {
    Range(RangeResult),
    Put { revision: Revision, record: Arc<Record>, previous: Option<Arc<Record>> },
    Delete { revision: Revision, deleted: u64, previous: Vec<Arc<Record>> },
    Txn(TxnResult),
}

/// The reason why a transaction was rejected. The store is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TxnError {
    #[error(transparent)]
    LeaseNotFound(#[from] LeaseNotFound),
    #[error("cannot keep the value or lease of a key that does not exist")]
    NothingToKeep,
    #[error(transparent)]
    Revision(#[from] RevisionError),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
}

/// A transaction with its branches chosen.
struct Plan<'a> {
    succeeded: bool,
    steps: Vec<Step<'a>>,
}

enum Step<'a> {
    Op(&'a Op),
    Txn(Plan<'a>),
}

impl<'a> Plan<'a> {
    /// Returns the operations in execution order, including those of nested transactions.
    fn ops(&self) -> Vec<&'a Op> {
        let mut ops = Vec::with_capacity(self.steps.len());
        for step in &self.steps {
            match step {
                Step::Op(op) => ops.push(*op),
                Step::Txn(plan) => ops.extend(plan.ops()),
            }
        }
        ops
    }
}

impl Store {
    /// Runs a transaction that only reads.
    pub fn read(&self, txn: &Txn) -> Result<TxnResult, TxnError> {
        self.read_with(txn, &mut RangeReads::collecting())
    }

    /// As [`read`](Self::read). `reads` decides which range reads are deferred.
    pub(crate) fn read_with(
        &self,
        txn: &Txn,
        reads: &mut RangeReads,
    ) -> Result<TxnResult, TxnError> {
        debug_assert!(txn.is_read_only(), "a write needs a command");
        // The clone is O(1), and a read-only transaction copies nothing.
        self.clone().run(txn, u64::MAX, reads)
    }

    pub(super) fn run(
        &mut self,
        txn: &Txn,
        quota: u64,
        reads: &mut RangeReads,
    ) -> Result<TxnResult, TxnError> {
        // The NOSPACE alarm rejects every transaction with a put, even in a branch that is not
        // taken.
        if !txn.is_freeing() && self.has_alarm(AlarmKind::NoSpace) {
            self.check_space(0, quota)?;
        }
        let plan = self.plan(txn);
        self.check(&plan, quota)?;
        let Self { mvcc, leases, .. } = self;
        let mut executor = Executor { writer: mvcc.write(), leases, reads, detached: Vec::new() };
        let mut result = executor.plan(plan);
        result.revision = executor.finish();
        Ok(result)
    }

    fn plan<'a>(&self, txn: &'a Txn) -> Plan<'a> {
        let succeeded = txn.compares.iter().all(|compare| self.holds(compare));
        let branch = if succeeded { &txn.success } else { &txn.failure };
        let steps = branch
            .iter()
            .map(|op| match op {
                Op::Txn(txn) => Step::Txn(self.plan(txn)),
                _ => Step::Op(op),
            })
            .collect();
        Plan { succeeded, steps }
    }

    pub(super) fn holds(&self, compare: &Compare) -> bool {
        let mut records = self.mvcc.scan(&compare.range, None).peekable();
        if records.peek().is_some() {
            return records.all(|record| compare.holds_for(Some(record)));
        }
        compare.holds_for(None)
    }

    fn check(&self, plan: &Plan<'_>, quota: u64) -> Result<(), TxnError> {
        let ops = plan.ops();
        if let Some(cost) = put_cost(ops.iter().copied()) {
            self.check_space(cost, quota)?;
        }
        let mut deleted = RangeSet::default();
        for op in ops {
            match op {
                Op::Range(query) => self.mvcc.check_revision(query.revision)?,
                Op::Put(put) => self.check_put(put, &deleted)?,
                Op::Delete(delete) => deleted.insert(&delete.range),
                Op::Txn(_) => {}
            }
        }
        Ok(())
    }

    /// `deleted` holds the keys that the earlier operations of the transaction delete.
    fn check_put(&self, put: &Put, deleted: &RangeSet<'_>) -> Result<(), TxnError> {
        if let Some(lease) = put.lease
            && lease != LeaseId::NONE
            && self.leases.get(lease).is_none()
        {
            return Err(LeaseNotFound(lease).into());
        }
        if (put.value.is_none() || put.lease.is_none())
            && (self.mvcc.get(&put.key).is_none() || deleted.contains(&put.key))
        {
            return Err(TxnError::NothingToKeep);
        }
        Ok(())
    }
}

impl Compare {
    fn holds_for(&self, record: Option<&Arc<Record>>) -> bool {
        let number = |of: fn(&Record) -> u64| record.map_or(0, |r| of(r).cast_signed());
        let ordering = match &self.operand {
            Operand::Version(operand) => number(|r| r.version).cmp(operand),
            Operand::Create(operand) => number(|r| r.create_revision.0).cmp(operand),
            Operand::Mod(operand) => number(|r| r.mod_revision.0).cmp(operand),
            Operand::Lease(operand) => record.map_or(LeaseId::NONE, |r| r.lease).cmp(operand),
            Operand::Value(operand) => match record {
                Some(record) => record.value.cmp(operand),
                // As in etcd, every value comparison with a missing key is false, even `NotEqual`.
                None => return false,
            },
        };
        match self.relation {
            Relation::Equal => ordering.is_eq(),
            Relation::Greater => ordering.is_gt(),
            Relation::Less => ordering.is_lt(),
            Relation::NotEqual => ordering.is_ne(),
        }
    }
}

/// Executes a plan that has passed all checks.
struct Executor<'a> {
    writer: Writer<'a>,
    leases: &'a mut super::lease::Leases,
    reads: &'a mut RangeReads,
    /// The previous records of the keys that must be detached from their leases.
    detached: Vec<Arc<Record>>,
}

impl Executor<'_> {
    /// Commits the revision. Keys are detached only now, so that a scoped lease survives if the
    /// transaction attaches another key to it.
    fn finish(self) -> Revision {
        for record in &self.detached {
            // A deleted key may have been put again with the same lease.
            if self.writer.mvcc.get(&record.key).is_none_or(|now| now.lease != record.lease) {
                self.leases.detach(record.lease, &record.key);
            }
        }
        self.writer.finish()
    }

    fn plan(&mut self, plan: Plan<'_>) -> TxnResult {
        let results = plan
            .steps
            .into_iter()
            .map(|step| match step {
                Step::Op(op) => self.op(op),
                Step::Txn(plan) => OpResult::Txn(self.plan(plan)),
            })
            .collect();
        TxnResult { succeeded: plan.succeeded, revision: self.writer.revision(), results }
    }

    fn op(&mut self, op: &Op) -> OpResult {
        match op {
            Op::Range(query) => {
                let result = self.reads.read(self.writer.mvcc, query);
                let mut result = result.expect("the revision was checked");
                result.revision = self.writer.revision();
                OpResult::Range(result)
            }
            Op::Put(put) => self.put(put),
            Op::Delete(delete) => {
                let previous = self.delete(&delete.range);
                OpResult::Delete {
                    revision: self.writer.revision(),
                    deleted: previous.len() as u64,
                    previous: if delete.previous { previous } else { Vec::new() },
                }
            }
            Op::Txn(_) => unreachable!("a plan holds nested transactions as plans"),
        }
    }

    fn put(&mut self, put: &Put) -> OpResult {
        let (previous, record) = self.writer.put(&put.key, put.value.clone(), put.lease);
        let lease = record.lease;
        self.leases.attach(lease, &put.key);
        if let Some(previous) = previous.as_ref().filter(|previous| previous.lease != lease) {
            self.detached.push(Arc::clone(previous));
        }
        OpResult::Put {
            revision: self.writer.revision(),
            record,
            previous: if put.previous { previous } else { None },
        }
    }

    fn delete(&mut self, range: &KeyRange) -> Vec<Arc<Record>> {
        let previous = self.writer.delete(range);
        let leased = previous.iter().filter(|record| record.lease != LeaseId::NONE);
        self.detached.extend(leased.cloned());
        previous
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Caller, Command, Enqueue, Reply, Request, Stamp, Waiter};
    use super::*;

    fn apply(store: &mut Store, command: Command) -> Reply {
        store.apply(Stamp { now_ms: 0, quota_bytes: u64::MAX }, command)
    }

    fn enqueue(store: &mut Store) -> Waiter {
        let params = Enqueue {
            name: "l".into(),
            value: Bytes::new(),
            lease: LeaseId::NONE,
            ttl_seconds: 60,
            replace: false,
        };
        match apply(store, Command::Enqueue(params)) {
            Reply::Enqueue(Ok(waiter)) => waiter,
            reply => panic!("{reply:?}"),
        }
    }

    /// Asserts that each key's lease exists and lists the key.
    fn assert_leases_consistent(store: &Store) {
        for record in store.mvcc.scan(&KeyRange::all(), None) {
            let lease = (record.lease != LeaseId::NONE).then(|| store.leases.get(record.lease));
            let is_consistent =
                lease.is_none_or(|lease| lease.is_some_and(|l| l.keys.contains(&*record.key)));
            assert!(is_consistent, "{record:?}");
        }
    }

    fn put_a(value: Option<&'static str>, lease: i64) -> Op {
        let value = value.map(Bytes::from);
        let lease = Some(LeaseId(lease));
        Op::Put(Put { key: "a".into(), value, lease, previous: false })
    }

    #[test]
    fn missing_lease_is_reported_before_missing_key() {
        let reply = apply(&mut Store::default(), Command::Txn(Txn::always(put_a(None, 7))));
        assert_eq!(reply, Reply::Txn(Err(LeaseNotFound(LeaseId(7)).into())));
    }

    #[test]
    fn put_cannot_keep_value_that_txn_has_deleted() {
        let mut store = Store::default();
        apply(&mut store, Command::Txn(Txn::always(put_a(Some("1"), 0))));
        let before = store.encode();
        let delete = Op::Delete(Delete { range: KeyRange::all(), previous: false });
        let txn = Txn { success: vec![delete, put_a(None, 0)], ..Txn::default() };
        assert_eq!(apply(&mut store, Command::Txn(txn)), Reply::Txn(Err(TxnError::NothingToKeep)));
        assert_eq!(store.encode(), before);
    }

    /// The decoders of both APIs allow at most 50 levels.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the test needs a thread with a small stack")]
    fn deeply_nested_txn_fits_small_stack() {
        let run = || {
            let txn = (0..50)
                .fold(Txn::always(put_a(Some("1"), 0)), |inner, _| Txn::always(Op::Txn(inner)));
            assert_eq!(txn.check(128), Ok(()));
            let request = Request { key: "r".into(), fingerprint: 0 };
            let command = Command::Once { request, command: Box::new(Command::Txn(txn)) };
            let encoded = command.encode(Stamp { now_ms: 0, quota_bytes: 0 }, Caller::Node);
            let mut store = Store::default();
            let (_, _, decoded) = Command::decode(&encoded).unwrap();
            let first = apply(&mut store, decoded);
            assert!(matches!(first, Reply::Txn(Ok(_))));
            let mut restored = Store::decode(&store.encode()).unwrap();
            assert!(matches!(apply(&mut restored, command), Reply::Txn(Ok(_))));
            assert_eq!(restored.revision(), Revision(2));
        };
        // A quarter of the stack of a Tokio worker.
        std::thread::Builder::new().stack_size(512 << 10).spawn(run).unwrap().join().unwrap();
    }

    #[test]
    fn scoped_lease_survives_if_txn_attaches_another_key() {
        let mut store = Store::default();
        let waiter = enqueue(&mut store);
        let delete =
            Op::Delete(Delete { range: KeyRange::One(waiter.key.clone()), previous: false });
        let put = |lease| {
            Op::Put(Put {
                key: "other".into(),
                value: Some(Bytes::new()),
                lease: Some(lease),
                previous: false,
            })
        };
        let success = vec![delete, put(waiter.lease)];
        let txn = Txn { compares: vec![], success, failure: vec![] };
        assert!(matches!(apply(&mut store, Command::Txn(txn)), Reply::Txn(Ok(_))));
        assert_leases_consistent(&store);
        assert_eq!(store.leases.len(), 1);
        apply(&mut store, Command::Txn(Txn::always(put(LeaseId::NONE))));
        assert!(store.leases.is_empty(), "the lease must be revoked with its last key");
    }
}
