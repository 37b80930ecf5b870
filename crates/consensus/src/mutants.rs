//! Injected bugs for mutation testing: `cargo test -p consensus --features mutants`.
//!
//! Without the feature, every switch is a constant `false`.

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// The leader commits entries of earlier terms by counting replicas.
    CommitsOldTerms,
    /// A vote is sent before it is durable.
    VoteTooEarly,
    /// Term and vote are persisted as two records.
    TwoRecords,
    /// Stepping down within a term clears the vote.
    ForgetsVote,
    /// A node votes for a second candidate in the same term.
    VotesTwice,
    /// A follower acknowledges entries before they are durable.
    ConfirmsTooEarly,
    /// The leader counts its own entries before they are durable.
    LeaderCountsEarly,
    /// The longer log wins an election, regardless of its last term.
    LongerLogWins,
    /// A follower truncates its log on every append, even without a conflict.
    TruncatesAlways,
    /// A late reply lowers a follower's match index.
    MatchGoesBack,
    /// A write that a truncation has superseded still advances the durable index.
    OldWritesCount,
    /// A follower advances its commit index past the entries that it has matched.
    CommitBeyondMatch,
    /// A membership takes effect only when the next one is appended.
    MembershipLate,
    /// A truncated membership stays in effect.
    MembershipKept,
    /// A joint configuration needs only the majority of the new voters.
    NewMajorityOnly,
    /// A membership change may start before the previous one has completed.
    SecondChange,
    /// Half of the voters count as a majority.
    HalfIsMajority,
    /// Learners count towards the quorum.
    LearnersCount,
    /// A new leader serves reads before it has committed an entry of its term.
    ReadsTooEarly,
    /// A reply to any round confirms the current round of reads.
    AnyRoundConfirms,
    /// The leader serves reads without confirming its leadership.
    ReadsUnconfirmed,
    /// Installing a snapshot keeps conflicting entries in the log.
    SuffixKept,
    /// A snapshot replaces a log that is newer.
    OldSnapshotInstalled,
    /// A candidate ignores the higher term of a rejected pre-vote.
    RefusalIgnored,
    /// The leader keeps probing a follower that needs compacted entries.
    ProbesForever,
    /// A leader without a quorum does not step down.
    NoCheckQuorum,
    /// A round of reads waits for a removed voter.
    ReadsWaitForTheGone,
    /// A late message from an unresponsive node makes it the leader again.
    FollowsTheSilent,
    /// A node that is removed and added again stays marked unreachable.
    UnreachableKept,
    /// A removed voter does not campaign, even if only its log can win.
    RemovedKeepQuiet,
    /// A node ignores heartbeats from nodes that it does not know to share a group with.
    StrangersIgnored,
    /// A node that leaves a group forgets its vote and its last log position.
    LeavingForgets,
    /// A node that discarded its log votes as if it had never had one.
    ForgottenIgnored,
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
        /// The leader resends all unacknowledged entries to a follower that is only slow.
        RetransmitsOnSilence,
        /// Each newer snapshot replaces an unfinished installation.
        InstallSuperseded,
    }

    ::mutants::switch!(InternalMutant);
}
