//! Unit tests of [`Primary`].

use super::*;

fn fresh(replicas: u32) -> Primary {
    let recovered = Recovered {
        epoch: Epoch(0),
        head: Head::genesis("g"),
        commit: Index::ZERO,
        epochs: Epochs::default(),
        is_filling: false,
    };
    Primary::start(replicas, recovered, 7)
}

/// Completes every pending log write and returns all effects.
fn settle(primary: &mut Primary) -> Vec<Effect> {
    let mut all = Vec::new();
    loop {
        let effects = primary.take_effects();
        let Some(last) = effects.iter().rev().find_map(|effect| match effect {
            Effect::KeepEpoch { token, .. } | Effect::Append { token, .. } => Some(*token),
            _ => None,
        }) else {
            all.extend(effects);
            return all;
        };
        all.extend(effects);
        primary.persisted(last);
    }
}

fn confirm(primary: &mut Primary, member: u32, session: u64, received: u64, durable: u64) -> bool {
    let confirmed = Confirmed { received: Index(received), durable: Index(durable) };
    primary.report(MemberId(member), session, confirmed, Index::ZERO)
}

#[test]
fn primary_opens_only_after_epoch_and_first_entry_are_durable() {
    let mut primary = fresh(0);
    let effects = primary.take_effects();
    assert!(
        matches!(effects[..], [Effect::KeepEpoch { .. }, Effect::Append { .. }]),
        "{effects:?}"
    );
    assert!(!primary.is_open());
    primary.persisted(IoToken(1));
    assert!(!primary.is_open());
    primary.persisted(IoToken(2));
    assert!(primary.is_open());
    assert_eq!(primary.commit(), Index(1), "a single member is a quorum");
}

#[test]
fn restart_starts_new_epoch() {
    let mut primary = fresh(0);
    settle(&mut primary);
    let recovered = Recovered {
        epoch: Epoch(1),
        head: primary.head(),
        commit: Index(1),
        epochs: primary.epochs().clone(),
        is_filling: false,
    };
    let restarted = Primary::start(0, recovered, 8);
    assert_eq!(restarted.head().position, Position { epoch: Epoch(2), index: Index(2) });
}

#[test]
fn each_level_is_acknowledged_exactly_when_reached() {
    let mut primary = fresh(2);
    settle(&mut primary);
    let [one, two] = [0, 1].map(|member| primary.connected(MemberId(member)));
    let index = primary.append(Bytes::from_static(b"w")).unwrap().index;
    for (ticket, level) in AckLevel::ALL.into_iter().enumerate() {
        primary.wait(Ticket(ticket as u64), index, level);
    }
    let acknowledged = |primary: &mut Primary| -> Vec<_> {
        let acked = |effect| match effect {
            Effect::Acked { ticket, acked_by } => Some((ticket.0, acked_by)),
            _ => None,
        };
        settle(primary).into_iter().filter_map(acked).collect()
    };
    assert_eq!(acknowledged(&mut primary), [(0, 1)], "async");
    assert!(confirm(&mut primary, 0, one, 2, 1));
    assert_eq!(acknowledged(&mut primary), [(1, 2)], "semi");
    assert!(confirm(&mut primary, 0, one, 2, 2));
    assert_eq!(acknowledged(&mut primary), [(2, 2)], "quorum");
    assert!(confirm(&mut primary, 1, two, 2, 2));
    assert_eq!(acknowledged(&mut primary), [(3, 3)], "all");
}

/// The successor's disk may be faster than the primary's, whose writers would then get no
/// acknowledgement.
#[test]
fn switchover_waits_until_all_writes_are_acknowledged() {
    let mut primary = fresh(2);
    settle(&mut primary);
    let [one, two] = [0, 1].map(|member| primary.connected(MemberId(member)));
    let index = primary.append(Bytes::from_static(b"w")).unwrap().index;
    primary.wait(Ticket(1), index, AckLevel::Async);
    primary.take_effects();
    assert!(confirm(&mut primary, 0, one, 2, 2) && confirm(&mut primary, 1, two, 2, 1));
    assert!(!primary.may_hand_over(MemberId(0)), "the primary's write is not durable yet");
    primary.persisted(IoToken(3));
    assert!(primary.may_hand_over(MemberId(0)));
    assert!(!primary.may_hand_over(MemberId(1)), "the replica has not persisted the whole log");
}

#[test]
fn report_from_old_connection_is_ignored() {
    let mut primary = fresh(1);
    settle(&mut primary);
    let old = primary.connected(MemberId(0));
    let new = primary.connected(MemberId(0));
    assert!(!confirm(&mut primary, 0, old, 1, 1));
    assert_eq!(primary.commit(), Index::ZERO);
    primary.disconnected(MemberId(0), old);
    assert!(confirm(&mut primary, 0, new, 1, 1));
    assert_eq!(primary.commit(), Index(1));
}

#[test]
fn impossible_report_is_rejected() {
    let mut primary = fresh(1);
    settle(&mut primary);
    let session = primary.connected(MemberId(0));
    assert!(!confirm(&mut primary, 0, session, 9, 9));
    assert!(!confirm(&mut primary, 0, session, 0, 1));
}

#[test]
fn newer_epoch_fences_primary() {
    let mut primary = fresh(2);
    settle(&mut primary);
    let index = primary.append(Bytes::from_static(b"w")).unwrap().index;
    primary.wait(Ticket(1), index, AckLevel::Quorum);
    primary.observe(Epoch(1));
    assert_eq!(primary.fenced_by(), None);
    primary.observe(Epoch(2));
    assert!(settle(&mut primary).contains(&Effect::Lost { ticket: Ticket(1) }));
    let result = primary.append(Bytes::new());
    assert_eq!(result, Err(Refused::Fenced { by: Epoch(2) }));
    let session = primary.connected(MemberId(0));
    confirm(&mut primary, 0, session, 2, 2);
    assert_eq!(primary.commit(), Index::ZERO, "a fenced primary commits nothing");
}

#[test]
fn retried_write_of_earlier_epoch_waits_for_first_entry_of_new_epoch() {
    let mut primary = fresh(2);
    settle(&mut primary);
    let old = primary.append(Bytes::from_static(b"w")).unwrap().index;
    settle(&mut primary);
    let recovered = Recovered {
        epoch: primary.epoch(),
        head: primary.head(),
        commit: Index::ZERO,
        epochs: primary.epochs().clone(),
        is_filling: false,
    };
    let mut primary = Primary::start(2, recovered, 8);
    settle(&mut primary);
    primary.wait(Ticket(1), old, AckLevel::Quorum);
    let session = primary.connected(MemberId(0));
    assert!(confirm(&mut primary, 0, session, old.0, old.0));
    assert_eq!(settle(&mut primary), [], "a newer log on the third member could still win");
    assert!(confirm(&mut primary, 0, session, old.0 + 1, old.0 + 1));
    assert!(settle(&mut primary).contains(&Effect::Acked { ticket: Ticket(1), acked_by: 2 }));
}

#[test]
fn demotion_carries_over_pending_log_writes() {
    let mut primary = fresh(2);
    settle(&mut primary);
    let index = primary.append(Bytes::from_static(b"w")).unwrap().index;
    primary.wait(Ticket(1), index, AckLevel::Quorum);
    let appended = primary.take_effects();
    let [Effect::Append { token, .. }] = appended[..] else { panic!("{appended:?}") };
    let epoch = primary.epoch();
    let head = primary.head();
    let mut replica =
        crate::Replica::from_primary(primary, "g".into(), "a".into(), None, Index::ZERO);
    assert_eq!(replica.take_effects(), [Effect::Lost { ticket: Ticket(1) }]);
    assert_eq!((replica.epoch(), replica.head()), (epoch, head));
    assert!(replica.durable() < index);
    replica.persisted(token);
    assert_eq!(replica.durable(), index);
}

#[test]
fn rolled_back_append_leaves_no_trace() {
    let mut primary = fresh(0);
    settle(&mut primary);
    let before = primary.head();
    let index = primary.append(Bytes::from_static(b"w")).unwrap().index;
    primary.wait(Ticket(1), index, AckLevel::Async);
    primary.take_effects();
    assert_eq!(primary.roll_back(before), [Ticket(1)]);
    assert_eq!(primary.append(Bytes::from_static(b"x")).unwrap().index, index);
    settle(&mut primary);
    assert_eq!(primary.commit(), index);
}

#[test]
fn withheld_entry_delays_no_acknowledgement_and_can_be_rolled_back() {
    let mut primary = fresh(0);
    settle(&mut primary);
    for ticket in [Ticket(1), Ticket(2)] {
        let index = primary.append(Bytes::new()).unwrap().index;
        primary.wait(ticket, index, AckLevel::Quorum);
    }
    let (token, first) = primary.take_first_unlogged().unwrap();
    primary.persisted(token);
    let effects = primary.take_effects_except_append();
    assert!(
        matches!(effects[..], [Effect::Commit { .. }, Effect::Acked { ticket: Ticket(1), .. }]),
        "{effects:?}"
    );
    assert_eq!(primary.unlogged().len(), 1);
    assert_eq!(primary.roll_back(first.head()), [Ticket(2)]);
    assert!(primary.take_effects().is_empty());
}
