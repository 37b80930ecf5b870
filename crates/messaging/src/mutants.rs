//! Injected bugs that the tests must detect: `cargo test -p messaging --features mutants --test it
//! mutants`.
//!
//! Without the feature, every switch is a constant `false`.

/// One deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// A queue's snapshot omits the deduplication window.
    DedupForgotten,
    /// The capacity check counts a batch as one message.
    RoomForOne,
    /// A queue accepts sends before it is configured.
    TakenUnconfigured,
    /// Stale settings overwrite newer ones.
    OldSettings,
    /// An ack is accepted although a later delivery has been reported.
    LateAckSettles,
    /// An ack from a previous epoch matches a delivery of the current one.
    AnyLifeAcks,
    /// The first delivery counts as a redelivery.
    FirstCountsAsAgain,
    /// Removing a message releases a log entry that holds other messages.
    NeighbourDropped,
    /// A retried dead-lettering or redrive is not deduplicated.
    SourceForgotten,
    /// A delayed message is delivered immediately.
    DelayIgnored,
    /// A released message is overtaken by the next one of its group.
    GroupPassed,
    /// A release without an attempt counts as a failure.
    FreeFails,
    /// An expired message is delivered.
    ExpiredGoes,
    /// A new leader ignores reported leases.
    HoldersForgotten,
    /// A stale progress report lowers the delivery count.
    AttemptsGoBack,
    /// A deposed leader keeps delivering.
    DeposedHandsOut,
    /// A deposed leader keeps its unreplicated state.
    OwnKept,
    /// Retention removes too much.
    TrimsTooMuch,
    /// A duplicate publish, which appended nothing, stays within a span.
    RepeatInSpan,
    /// A partition's snapshot omits the idempotency window.
    ResultsForgotten,
    /// A partition's snapshot omits the idempotent producers.
    ProducersForgotten,
    /// A new leader redelivers settled messages above a subscription's floor.
    SettledAgain,
    /// An ack from before a seek settles a message after it.
    SeekIgnored,
    /// The end of a reassignment applies to any generation.
    AnyMoveEnds,
}

::mutants::switch!(Mutant);
