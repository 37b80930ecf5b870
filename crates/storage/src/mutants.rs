//! Injected bugs that the tests must detect: `cargo test -p storage --features mutants`.
//!
//! Without the feature, every switch is a constant `false`.

/// One deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// A batch is acknowledged without an fsync.
    AckBeforeSync,
    /// A new segment's name is not made durable.
    NoDirectorySync,
    /// Recovery does not sync the data that it has read.
    NoSyncOnOpen,
    /// Recovery trusts the page cache after a failed fsync.
    NoRewriteOnOpen,
    /// A failed fsync is retried.
    RetriedSync,
    /// Corruption is truncated like a torn tail.
    DamageCut,
    /// An idle log does not write the confirming empty batch.
    NoConfirm,
    /// Recovery does not check that a batch continues the previous one.
    NoChainCheck,
    /// A read does not verify the payload checksum.
    PayloadUnchecked,
    /// A compaction drops the entries that it must retain.
    KeptDropped,
    /// A reset drops the entries that it must retain.
    ResetDropsKept,
    /// An interrupted backfill is reported as complete.
    FillingForgotten,
    /// A backfilled entry does not split the run that it falls into.
    RefillNoSplit,
    /// A compaction also drops the entry after it.
    CompactOneMore,
    /// Rewritten segments are released before the rewrite is logged.
    MoveNotLogged,
    /// A run continues across a truncation.
    NoSplit,
    /// Ordinary entries may use up the space reserve.
    NoReserve,
}

::mutants::switch!(Mutant);
