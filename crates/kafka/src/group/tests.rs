use bytes::Bytes;
use proptest::prelude::*;

use super::fixture::{Fixture, REBALANCE_MS, SESSION_MS, commit, join};
use super::*;

fn heartbeat(member: &MemberRef) -> GroupRequest {
    GroupRequest::Heartbeat(member.clone())
}

fn assigned(assignment: &'static str) -> Outcome {
    Ok(GroupReply::Assigned(Bytes::from(assignment)))
}

#[test]
fn new_member_starts_rebalance_that_fences_old_generation() {
    let mut group = Fixture::default();
    let old = group.sole_member(None);
    let second = group.start(join("", None));
    assert_eq!(group.call(heartbeat(&old)), Err(ErrorCode::RebalanceInProgress));
    assert_eq!((group.call(commit(&old, 5)), group.reply(second)), (Ok(GroupReply::Done), None));

    let first = group.start(join(&old.id, None));
    let leader = group.member(first);
    let follower = group.member(second);
    assert_eq!(group.call(commit(&old, 6)), Err(ErrorCode::IllegalGeneration));
    assert_eq!(group.call(commit(&leader, 6)), Err(ErrorCode::RebalanceInProgress));
    let waiting = group.start(GroupRequest::Sync(follower.clone(), Vec::new()));
    group.start(GroupRequest::Sync(leader, vec![(follower.id, "half".into())]));
    assert_eq!(group.coordinator.take_replies(), [], "the generation is not durable yet");
    assert_eq!((group.reply(waiting), group.offsets()), (Some(assigned("half")), vec![5]));
}

#[test]
fn generation_and_offsets_survive_failover_until_session_expires() {
    let mut group = Fixture::default();
    let member = group.sole_member(None);
    group.call(commit(&member, 7)).unwrap();
    group.advance(SESSION_MS - 1);
    group.fail_over();
    group.advance(SESSION_MS - 1);
    assert_eq!((group.call(heartbeat(&member)), group.offsets()), (Ok(GroupReply::Done), vec![7]));
    assert_eq!(group.call(commit(&MemberRef::default(), 0)), Err(ErrorCode::UnknownMemberId));
    assert_eq!(group.call(GroupRequest::Delete), Err(ErrorCode::NonEmptyGroup));

    group.advance(SESSION_MS);
    group.fail_over();
    assert_eq!(group.call(heartbeat(&member)), Err(ErrorCode::UnknownMemberId));
    group.call(commit(&MemberRef::default(), 0)).unwrap();
    assert_eq!((group.state(), group.offsets()), (State::Empty, vec![0]));
    group.call(GroupRequest::Delete).unwrap();
    group.fail_over();
    assert_eq!((group.state(), group.coordinator.bytes), (State::Dead, 0));
}

#[test]
fn static_member_returns_without_rebalance_and_fences_its_predecessor() {
    let mut group = Fixture::default();
    let old = group.sole_member(Some("a"));
    let ticket = group.start(join("", Some("a")));
    let new = group.member(ticket);
    group.fail_over();
    assert_eq!(new.generation, old.generation);
    assert_eq!(group.call(GroupRequest::Sync(new, Vec::new())), assigned("all"));
    assert_eq!(group.call(commit(&old, 1)), Err(ErrorCode::FencedInstanceId));
}

#[test]
fn member_that_does_not_join_again_is_removed_at_rebalance_timeout() {
    let mut group = Fixture::default();
    let stuck = group.sole_member(None);
    let second = group.start(join("", None));
    for _ in 0..6 {
        assert_eq!(group.call(heartbeat(&stuck)), Err(ErrorCode::RebalanceInProgress));
        assert_eq!(group.reply(second), None);
        group.advance(REBALANCE_MS / 6);
    }
    assert_eq!(group.member(second).generation, 2);
    assert_eq!(group.call(heartbeat(&stuck)), Err(ErrorCode::UnknownMemberId));
}

#[test]
fn commit_is_neither_acknowledged_nor_visible_before_it_is_durable() {
    let mut group = Fixture::default();
    let member = group.sole_member(None);
    let committed = group.start(commit(&member, 7));
    let read = group.start(GroupRequest::Offsets);
    assert_eq!(group.coordinator.take_replies(), [(read, Ok(GroupReply::Offsets(Vec::new())))]);
    assert_eq!(group.reply(committed), Some(Ok(GroupReply::Done)));
    assert_eq!(group.offsets(), [7]);
}

#[test]
fn leaving_member_starts_rebalance_that_ends_waiting_sync() {
    let mut group = Fixture::default();
    let first = group.sole_member(None);
    let second_join = group.start(join("", None));
    let first_join = group.start(join(&first.id, None));
    let leader = group.member(first_join);
    let follower = group.member(second_join);
    let waiting = group.start(GroupRequest::Sync(follower, Vec::new()));
    group.call(GroupRequest::Leave(vec![leader])).unwrap();
    assert_eq!(group.state(), State::PreparingRebalance);
    assert_eq!(group.reply(waiting), Some(Err(ErrorCode::RebalanceInProgress)));
}

#[test]
fn member_without_shared_protocol_is_rejected() {
    let mut group = Fixture::default();
    group.sole_member(None);
    let GroupRequest::Join(mut other) = join("", None) else { unreachable!() };
    other.protocols = vec![("sticky".into(), "topics".into())];
    let ticket = group.start(GroupRequest::Join(other));
    assert_eq!(group.reply(ticket), Some(Err(ErrorCode::InconsistentGroupProtocol)));
    assert_eq!(group.state(), State::Stable);
}

#[test]
fn expiry_spares_group_with_members_but_not_its_deleted_topics() {
    let mut group = Fixture::default();
    let member = group.sole_member(None);
    for (is_deleted, expected) in [(false, &[1][..]), (true, &[])] {
        group.call(commit(&member, 1)).unwrap();
        group.coordinator.expire(u64::MAX, |_, _| is_deleted);
        group.flush();
        assert_eq!(group.offsets(), expected);
    }
    group.advance(SESSION_MS);
    for (before_ms, expected) in [(SESSION_MS, State::Empty), (SESSION_MS + 1, State::Dead)] {
        group.coordinator.expire(before_ms, |_, _| false);
        group.flush();
        assert_eq!(group.state(), expected);
    }
}

/// Existing logs contain these bytes.
#[test]
fn stored_format_1_is_stable() {
    let mut group = Fixture { now_ms: 9, ..Fixture::default() };
    let member = group.sole_member(Some("a"));
    group.call(commit(&member, 7)).unwrap();
    let generation = b"\x01\x02\x08consumer\x05range\x14a-0000000000000000-1\x01\
        \x14a-0000000000000000-1\x00\x01\x01a\x00\x00\xa0\x9c\x01\xe0\xd4\x03\x08consumer\
        \x01\x05range\x06topics\x00\x03all\x00";
    let expected = [("g/g", &generation[..]), ("o/t/0/g", b"\x01\x0e\x00\x00\x09")];
    assert_eq!(group.log, expected.map(|(key, value)| (key.to_owned(), value.to_vec())));
    assert_eq!(group.coordinator.load("g/g", b"\x02", 0), Err(UnknownFormat));
}

proptest! {
    #[test]
    fn every_request_gets_one_reply(
        steps in prop::collection::vec((0..7, any::<prop::sample::Index>(), 0..6_000_u64), 0..60),
    ) {
        let mut group = Fixture::default();
        for (kind, pick, pause_ms) in steps {
            let joined = group.replies.iter().filter(|(_, reply)| matches!(reply, Ok(GroupReply::Joined(_))));
            let recent: Vec<_> = joined.rev().take(3).map(|(ticket, _)| *ticket).collect();
            let member = if recent.is_empty() { MemberRef::default() } else { group.member(*pick.get(&recent)) };
            group.start(match kind {
                0 => join("", None),
                1 => join("", Some(*pick.get(&["a", "b"]))),
                2 => join(&member.id, None),
                3 | 4 => GroupRequest::Sync(member, Vec::new()),
                5 => GroupRequest::Leave(vec![member]),
                _ => commit(&member, 1),
            });
            group.advance(pause_ms);
        }
        for _ in 0..10 {
            group.advance(REBALANCE_MS);
        }
        prop_assert_eq!(group.replies.len() as u64, group.tickets);
        prop_assert!(!group.coordinator.has_timers());
    }
}

/// Mutation tests: every injected bug must make the named test fail.
#[cfg(feature = "mutants")]
mod mutants {
    use sim::mutants::fails;

    use super::*;
    use crate::mutants::plant;

    sim::planted_bugs! { Mutant with plant;
        old_generation_accepted: OldGenerationAccepted
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        heartbeat_hides_rebalance: HeartbeatHidesRebalance
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        generation_starts_early: GenerationStartsEarly
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        commits_before_assignment: CommitsBeforeAssignment
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        follower_assigns: FollowerAssigns
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        assigns_before_durable: AssignsBeforeDurable
            by fails(new_member_starts_rebalance_that_fences_old_generation);
        commits_before_durable: CommitsBeforeDurable
            by fails(commit_is_neither_acknowledged_nor_visible_before_it_is_durable);
        generation_not_stored: GenerationNotStored
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        empty_group_not_stored: EmptyGroupNotStored
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        sessions_not_restarted: SessionsNotRestarted
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        session_never_expires: SessionNeverExpires
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        outsider_commits: OutsiderCommits
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        deletes_active_group: DeletesActiveGroup
            by fails(generation_and_offsets_survive_failover_until_session_expires);
        replacement_not_stored: ReplacementNotStored
            by fails(static_member_returns_without_rebalance_and_fences_its_predecessor);
        replaced_instance_not_fenced: ReplacedInstanceNotFenced
            by fails(static_member_returns_without_rebalance_and_fences_its_predecessor);
        late_member_kept: LateMemberKept
            by fails(member_that_does_not_join_again_is_removed_at_rebalance_timeout);
        removal_without_rebalance: RemovalWithoutRebalance
            by fails(leaving_member_starts_rebalance_that_ends_waiting_sync);
        interrupted_request_dropped: InterruptedRequestDropped
            by fails(leaving_member_starts_rebalance_that_ends_waiting_sync);
        any_protocol_admitted: AnyProtocolAdmitted
            by fails(member_without_shared_protocol_is_rejected);
        expires_active_group: ExpiresActiveGroup
            by fails(expiry_spares_group_with_members_but_not_its_deleted_topics);
        assigns_unreleased_partition: AssignsUnreleasedPartition by consumer::model::find_violation();
        assignment_not_stored: AssignmentNotStored by consumer::model::find_violation();
    }
}
