//! Compare-and-swap on the key of an instance, at most once per idempotency key.
//!
//! The transaction also reads the key, so that its cached result has all that a response needs.

use std::sync::Arc;

use bytes::Bytes;

use crate::coordinator::Coordinator;
use crate::error::{CommandError, Failure};
use crate::store::{
    Compare, KeyRange, LeaseId, Op, OpResult, Operand, RangeQuery, Record, Registered, Relation,
    Reply, Request, Revision, RevisionError, Store, Txn, TxnError, TxnResult,
};

/// A write that takes effect only if its key is unchanged.
pub(super) struct Swap<'a> {
    pub(super) key: Bytes,
    /// The mod revision of the key, or 0 if it is missing.
    pub(super) expected: Revision,
    /// `None` only stores the idempotency key.
    pub(super) write: Option<Op>,
    pub(super) request: Option<&'a Request>,
}

/// The result of a successful [`Swap`].
pub(crate) struct SwapOutcome {
    pub(crate) revision: Revision,
    /// The key after the write, unless it was deleted.
    pub(crate) record: Option<Arc<Record>>,
}

impl Swap<'_> {
    /// Returns `None` if the key has changed.
    pub(super) async fn run(
        self,
        coordinator: &Coordinator,
    ) -> Result<Option<SwapOutcome>, CommandError<TxnError>> {
        let range = KeyRange::One(self.key);
        let read = RangeQuery::of(range.clone());
        // A failed comparison would use up the idempotency key, which the next attempt needs. The
        // store does not cache an error, such as that of a read in the future.
        let fail = RangeQuery { revision: Some(Revision(u64::MAX)), ..read.clone() };
        let operand = Operand::Mod(self.expected.0.cast_signed());
        let txn = Txn {
            compares: vec![Compare { range, relation: Relation::Equal, operand }],
            success: self.write.into_iter().chain([Op::Range(read)]).collect(),
            failure: vec![Op::Range(fail)],
        };
        match coordinator.once(self.request.cloned()).logged_txn(txn).await {
            Ok(result) => Ok(Some(SwapOutcome::of(&result))),
            Err(CommandError::Refused(TxnError::Revision(RevisionError::Future { .. }))) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

impl SwapOutcome {
    fn of(result: &TxnResult) -> Self {
        let record = match result.results.last() {
            Some(OpResult::Range(range)) => range.records.first().cloned(),
            _ => None,
        };
        Self { revision: result.revision, record }
    }

    /// Returns the outcome of an earlier attempt of `request`.
    pub(crate) fn cached(
        store: &Store,
        request: &Request,
        now_ms: u64,
    ) -> Result<Option<Self>, Failure> {
        match store.requests.lookup(request, now_ms) {
            Some(Reply::Txn(Ok(result))) => Ok(Some(Self::of(&result))),
            Some(Reply::NotRepeated(error)) => Err(error.into()),
            _ => Ok(None),
        }
    }

    pub(crate) fn registered(&self) -> Registered {
        match &self.record {
            Some(record) => Registered { revision: record.mod_revision, lease: record.lease },
            None => Registered { revision: self.revision, lease: LeaseId::NONE },
        }
    }
}
