//! Injected bugs for mutation testing: `cargo test -p replication --features mutants --test
//! simulation mutants`.
//!
//! Without the feature, every switch is a constant `false`.

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// A promise is sent before it is durable.
    PromiseTooEarly,
    /// A member promises the same epoch to several candidates.
    PromisesTwice,
    /// One promise less than a majority elects a primary.
    MinorityDecides,
    /// An appointed primary starts its epoch without the promises of a majority.
    AppointsWithoutMajority,
    /// The longer log wins an election, regardless of its last epoch.
    LongerLogWins,
    /// A winner becomes the primary although it has since promised a newer epoch.
    OldMandatesCount,
    /// A replica reports received entries as durable.
    ConfirmsTooEarly,
    /// A write that a truncation has superseded still advances the durable index.
    OldWritesCount,
    /// A replica commits entries that are not durable locally.
    CommitBeyondDisk,
    /// Every write is acknowledged at the `async` level.
    AnswersAlone,
    /// A quorum need not include the primary's disk.
    QuorumWithoutPrimary,
    /// Entries of earlier epochs are committed by counting replicas.
    CommitsOldEpochs,
    /// A retried write from an earlier epoch is acknowledged by counting replicas.
    OldCopiesCount,
    /// A restarted primary reuses its previous epoch.
    EpochGoesOn,
    /// A primary serves replicas before its epoch is durable.
    OpensEarly,
    /// The handshake treats entries at the same index as equal.
    HashesIgnored,
    /// Installing a snapshot saves only the discarded entries past its end.
    OnlyTheTailIsKept,
    /// Deleted records stay in the digest.
    DigestSkipsDeletes,
    /// A replica measures its lag from the last message received.
    ContactIsFreshness,
    /// Any history that is long enough satisfies a session token.
    BareTokens,
    /// A replica truncates committed entries.
    TruncatesCommitted,
    /// The promise of a member with an empty disk counts towards a majority.
    EmptyDisksCount,
    /// The promise of a member that is still catching up counts towards a majority.
    HalfFilledDisksCount,
    /// A member with a new disk recovers its epoch from only some of the other members.
    PromisesGoWithTheDisk,
    /// A strong read is confirmed by a round that started before the read.
    OldAnswersCount,
    /// One reply less than a majority confirms leadership.
    LeadsAlone,
    /// Writes to fenced slots are accepted.
    FencedWritesGoOn,
    /// Reconciling a migration leaves its fence up, so the slots can still be handed over.
    SettlingLeavesFences,
    /// A fence stays valid in a later epoch of the same node.
    FencesOutliveTheirEpoch,
    /// A group claims slots that the source still owns.
    ClaimsWithoutGift,
    /// Slots are handed over before the last writes are copied.
    GivesBeforeTheEnd,
}

::mutants::switch!(Mutant);

/// Further injected bugs, with a switch of their own. The released enum cannot gain a variant.
#[doc(hidden)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub mod internal {
    /// An injected bug.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    #[non_exhaustive]
    pub enum InternalMutant {
        /// A learner counts toward quorums.
        LearnersCount,
        /// The primary logs a member list before the previous one is committed.
        SecondChange,
        /// The primary logs a member list before an entry of its own epoch is committed.
        ChangesTooEarly,
    }

    ::mutants::switch!(InternalMutant);
}
