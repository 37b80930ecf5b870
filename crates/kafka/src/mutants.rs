//! Injected bugs of the group coordinator, for mutation testing:
//! `cargo test -p kafka --features mutants mutants`.
//!
//! Without the feature, every switch is a constant `false`.

/// An injected bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "mutants"), expect(unreachable_pub, reason = "public with the feature"))]
#[non_exhaustive]
pub enum Mutant {
    /// A member of an earlier generation may still commit offsets.
    OldGenerationAccepted,
    /// A heartbeat does not tell the member that a rebalance has started.
    HeartbeatHidesRebalance,
    /// A generation starts before all members have joined it.
    GenerationStartsEarly,
    /// A member may commit offsets before it has its assignment.
    CommitsBeforeAssignment,
    /// The first member that syncs sets the assignments, even if it is not the leader.
    FollowerAssigns,
    /// A member gets its assignment before the generation is durable.
    AssignsBeforeDurable,
    /// A commit is acknowledged before its offsets are durable.
    CommitsBeforeDurable,
    /// A stable generation is not stored, so a failover loses it.
    GenerationNotStored,
    /// The departure of the last member is not stored, so a failover brings it back.
    EmptyGroupNotStored,
    /// After a failover, the members get no time to find the new coordinator.
    SessionsNotRestarted,
    /// A member without heartbeats keeps its partitions.
    SessionNeverExpires,
    /// A client outside the group overwrites the offsets of its members.
    OutsiderCommits,
    /// A group that has members can be deleted.
    DeletesActiveGroup,
    /// The new ID of a restarted static member is not stored.
    ReplacementNotStored,
    /// The predecessor of a static member is not told that it was replaced.
    ReplacedInstanceNotFenced,
    /// A member that misses the rebalance timeout stays in the group.
    LateMemberKept,
    /// The partitions of a member that leaves are not assigned again.
    RemovalWithoutRebalance,
    /// A waiting request gets no reply when a rebalance interrupts it.
    InterruptedRequestDropped,
    /// A member is admitted although it shares no assignment strategy with the others.
    AnyProtocolAdmitted,
    /// The offsets of a group that has members expire.
    ExpiresActiveGroup,
    /// A member gets a partition before its previous owner has confirmed that it gave it up.
    AssignsUnreleasedPartition,
    /// A member's new partitions are not stored, so the next coordinator assigns them again.
    AssignmentNotStored,
}

::mutants::switch!(Mutant);
