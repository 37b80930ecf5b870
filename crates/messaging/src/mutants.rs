//! Bugs to plant, to see that the tests would notice: `cargo test -p messaging --features mutants
//! --test it mutants`.
//!
//! Without the feature every question here is answered with a constant `false`.

/// One deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
pub enum Mutant {
    /// A queue's snapshot leaves out what was sent lately.
    DedupForgotten,
    /// A send needs room for one message, however many it has.
    RoomForOne,
    /// What comes before the settings is taken.
    TakenUnconfigured,
    /// The settings of a leader that is behind take the place of newer ones.
    OldSettings,
    /// An ack is taken although a later delivery has been reported.
    LateAckSettles,
    /// An ack of an earlier life is taken for one of this.
    AnyLifeAcks,
    /// The first delivery counts as one again.
    FirstCountsAsAgain,
    /// The body of a message goes with its neighbour in the same entry.
    NeighbourDropped,
    /// What is moved here once more is stored once more.
    SourceForgotten,
    /// A message that is to wait does not.
    DelayIgnored,
    /// A message that was given back lets the next of its group go.
    GroupPassed,
    /// What is given back untried counts as failed.
    FreeFails,
    /// A message goes also when its time is over.
    ExpiredGoes,
    /// After a change of leaders nobody holds what was reported as held.
    HoldersForgotten,
    /// A leader that knows less takes deliveries back.
    AttemptsGoBack,
    /// Who leads no more goes on handing out messages.
    DeposedHandsOut,
    /// Who leads no more keeps what it knew alone.
    OwnKept,
    /// Retention drops more than it has to.
    TrimsTooMuch,
    /// A publish that was answered before and appended nothing counts when messages are looked for.
    RepeatInSpan,
    /// A partition's snapshot leaves out what was answered lately.
    ResultsForgotten,
    /// A partition's snapshot leaves out who numbers its publishes.
    ProducersForgotten,
    /// A new leader of a subscription begins at the floor, whatever is settled above it.
    SettledAgain,
    /// A delivery from before a seek settles what is there after it.
    SeekIgnored,
    /// The end of a move is taken for that of whichever is under way.
    AnyMoveEnds,
}

::mutants::switch!(Mutant);
