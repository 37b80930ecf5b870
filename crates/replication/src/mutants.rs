//! Bugs to plant, to see that the tests would notice: `cargo test -p replication --features mutants
//! --test simulation mutants`.
//!
//! Without the feature every question here is answered with a constant `false`.

/// One deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// A promise is answered before it is durable.
    PromiseTooEarly,
    /// An epoch is promised to everybody who asks for it.
    PromisesTwice,
    /// One member less than a majority makes a primary.
    MinorityDecides,
    /// The longer log wins a promotion, whatever its epochs.
    LongerLogWins,
    /// Who has promised a newer epoch meanwhile leads all the same.
    OldMandatesCount,
    /// A replica counts as durable what it has only received.
    ConfirmsTooEarly,
    /// A write that was overtaken by a truncation counts.
    OldWritesCount,
    /// A replica takes for committed what is not on its own disk yet.
    CommitBeyondDisk,
    /// Whatever a writer asks for, it is answered when the primary has the write.
    AnswersAlone,
    /// The primary's own disk is no part of a quorum.
    QuorumWithoutPrimary,
    /// Entries of earlier epochs are committed by counting their copies.
    CommitsOldEpochs,
    /// A repeated write of an earlier epoch is confirmed by counting its copies.
    OldCopiesCount,
    /// A restarted primary goes on in its former epoch.
    EpochGoesOn,
    /// A primary is heard of before its epoch is durable.
    OpensEarly,
    /// Whoever has an entry at an index is taken to have the same one.
    HashesIgnored,
    /// Of what a snapshot lacks, only what is behind its end is kept.
    OnlyTheTailIsKept,
    /// What is removed stays in the digest.
    DigestSkipsDeletes,
    /// A replica takes itself for as new as the last that it heard.
    ContactIsFreshness,
    /// A session's token is met by any history that is long enough.
    BareTokens,
    /// A replica drops what it knows to be committed.
    TruncatesCommitted,
    /// A member whose disk is empty speaks for what it may have had.
    EmptyDisksCount,
    /// A member that is getting its entries again speaks for all that it had.
    HalfFilledDisksCount,
    /// A member with a new disk takes the word of whomever it reaches for what it has promised.
    PromisesGoWithTheDisk,
    /// A strong reader is told that this node leads by an answer to somebody who asked before.
    OldAnswersCount,
    /// One member less than a majority says that this node still leads.
    LeadsAlone,
    /// Writes of slots that are being given away are taken.
    FencedWritesGoOn,
    /// What was to be given before a question is given after its answer.
    SettlingLeavesFences,
    /// A node that leads again gives what was fenced when it led before.
    FencesOutliveTheirEpoch,
    /// A group takes slots that are still another's.
    ClaimsWithoutGift,
    /// Slots are given before the last writes are copied.
    GivesBeforeTheEnd,
}

::mutants::switch!(Mutant);
