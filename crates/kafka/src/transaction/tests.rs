//! One test for each rule of the protocol. The simulation covers faults.

use super::*;

const ID: &str = "payments";
const TIMEOUT_MS: u32 = 60_000;

/// A coordinator whose writes and openings succeed immediately. Its markers wait for `finish_markers`.
#[derive(Default)]
struct Fixture {
    coordinator: Coordinator,
    log: Vec<StoredRecord>,
    endings: Vec<Ending>,
    replies: BTreeMap<Ticket, Outcome>,
    last_ticket: Ticket,
    now_ms: u64,
}

fn partitions(topic: &str, numbers: std::ops::Range<u32>) -> Participants {
    let mut participants = Participants::default();
    participants.topics.insert(TopicRef::new(topic.to_owned(), 5), numbers.collect());
    participants
}

fn init(current: Option<Producer>, unused_producer_id: i64) -> Change {
    Change::Init { timeout_ms: TIMEOUT_MS, current, unused_producer_id }
}

fn add(producer: Producer) -> Change {
    Change::Add { producer, participants: partitions("t", 0..2) }
}

fn end(producer: Producer, marker: Marker) -> Change {
    Change::End { producer, marker }
}

fn initialized(id: i64, epoch: i16) -> Outcome {
    Ok(Reply::Initialized(Producer::new(id, epoch)))
}

impl Fixture {
    /// Returns a fixture with an ongoing transaction of the producer 7.
    fn ongoing() -> (Self, Producer) {
        let mut fixture = Self::default();
        let producer = Producer::new(7, 0);
        assert_eq!(fixture.change(init(None, 7)), initialized(7, 0));
        assert_eq!(fixture.change(add(producer)), Ok(Reply::Done));
        (fixture, producer)
    }

    fn flush(&mut self) {
        for opening in self.coordinator.take_openings() {
            self.coordinator.opened(opening.ticket, Ok(()));
        }
        loop {
            let writes = self.coordinator.take_writes();
            if writes.is_empty() {
                break;
            }
            for write in writes {
                self.log.extend_from_slice(write.records());
                self.coordinator.complete(write);
            }
        }
        self.endings.extend(self.coordinator.take_endings());
        self.replies.extend(self.coordinator.take_replies());
    }

    fn send(&mut self, request: Request) -> Ticket {
        self.last_ticket += 1;
        self.coordinator.handle(self.last_ticket, request, self.now_ms);
        self.flush();
        self.last_ticket
    }

    fn call(&mut self, request: Request) -> Outcome {
        let ticket = self.send(request);
        self.replies.remove(&ticket).expect("the request does not wait")
    }

    fn change(&mut self, change: Change) -> Outcome {
        self.call(Request::Change { id: ID.to_owned(), change })
    }

    /// Sends a change that must wait.
    fn blocked(&mut self, change: Change) -> Ticket {
        let ticket = self.send(Request::Change { id: ID.to_owned(), change });
        assert_eq!(self.replies.get(&ticket), None);
        ticket
    }

    fn finish_markers(&mut self) -> Ending {
        let ending = self.endings.remove(0);
        self.coordinator.ended(&ending, self.now_ms);
        self.flush();
        ending
    }

    fn advance(&mut self, elapsed_ms: u64) {
        self.now_ms += elapsed_ms;
        self.coordinator.tick(self.now_ms);
        self.flush();
    }

    fn reload(&mut self, start: fn(&mut Coordinator)) {
        self.coordinator = Coordinator::default();
        self.endings.clear();
        for (key, value) in &self.log {
            self.coordinator.load(key, value).unwrap();
        }
        start(&mut self.coordinator);
        self.flush();
    }

    fn state(&mut self) -> Result<State, ErrorCode> {
        match self.call(Request::Describe { id: ID.to_owned() })? {
            Reply::Described(description) => Ok(description.state),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn transaction_needs_two_writes_and_next_one_waits_for_markers() {
    let (mut fixture, producer) = Fixture::ongoing();
    assert_eq!(fixture.change(end(producer, Marker::Commit)), Ok(Reply::Done));
    let next = fixture.blocked(add(producer));
    let ending = fixture.finish_markers();
    assert_eq!(ending.transaction, TransactionRef::new(7, 0, 1));
    assert_eq!(ending.participants, partitions("t", 0..2));
    assert_eq!(fixture.replies[&next], Ok(Reply::Done));
    fixture.advance(100);
    // They are the initialization, the two writes, and the start of the next transaction.
    assert_eq!(fixture.log.len(), 4);
}

#[test]
fn request_that_waits_too_long_gets_concurrent_transactions() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.change(end(producer, Marker::Abort)).unwrap();
    let next = fixture.blocked(add(producer));
    fixture.advance(MAX_WAIT_MS);
    assert_eq!(fixture.replies[&next], Err(ErrorCode::ConcurrentTransactions));
}

#[test]
fn markers_wait_for_durable_decision() {
    let (mut fixture, producer) = Fixture::ongoing();
    let commit = Request::Change { id: ID.to_owned(), change: end(producer, Marker::Commit) };
    fixture.coordinator.handle(99, commit, 0);
    assert!(fixture.coordinator.take_endings().is_empty());
    assert!(fixture.coordinator.take_replies().is_empty());
    fixture.flush();
    assert_eq!(fixture.endings.len(), 1);
}

#[test]
fn retry_of_end_succeeds_and_opposite_outcome_fails() {
    let (mut fixture, producer) = Fixture::ongoing();
    for is_complete in [false, false, true] {
        if is_complete {
            fixture.finish_markers();
        }
        assert_eq!(fixture.change(end(producer, Marker::Commit)), Ok(Reply::Done));
        assert_eq!(fixture.change(end(producer, Marker::Abort)), Err(ErrorCode::InvalidTxnState));
    }
    assert!(fixture.endings.is_empty());
}

#[test]
fn unknown_id_wrong_producer_and_missing_transaction_are_rejected() {
    let mut fixture = Fixture::default();
    let producer = Producer::new(7, 0);
    assert_eq!(fixture.change(add(producer)), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(fixture.state(), Err(ErrorCode::TransactionalIdNotFound));
    fixture.change(init(None, 7)).unwrap();
    assert_eq!(fixture.change(add(Producer::new(8, 0))), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(fixture.change(add(Producer::new(7, 1))), Err(ErrorCode::ProducerFenced));
    assert_eq!(fixture.change(end(producer, Marker::Abort)), Err(ErrorCode::InvalidTxnState));
    for id in [String::new(), "x".repeat(MAX_ID_BYTES + 1)] {
        let outcome = fixture.call(Request::Change { id, change: init(None, 8) });
        assert_eq!(outcome, Err(ErrorCode::InvalidRequest));
    }
}

#[test]
fn new_instance_aborts_transaction_and_fences_old_instance() {
    let (mut fixture, old) = Fixture::ongoing();
    let ticket = fixture.blocked(init(None, 8));
    let ending = fixture.finish_markers();
    assert_eq!(ending.transaction, TransactionRef::new(7, 1, 1));
    assert_eq!(ending.reason, Some(EndReason::Fenced));
    assert_eq!(fixture.replies[&ticket], initialized(7, 2));
    for change in [add(old), end(old, Marker::Commit), init(Some(old), 9)] {
        assert_eq!(fixture.change(change), Err(ErrorCode::ProducerFenced));
    }
}

#[test]
fn running_producer_gets_next_epoch_once() {
    let (mut fixture, producer) = Fixture::ongoing();
    let ticket = fixture.blocked(init(Some(producer), 8));
    assert_eq!(fixture.finish_markers().marker, Marker::Abort);
    assert_eq!(fixture.replies[&ticket], initialized(7, 1));
    fixture.reload(Coordinator::start);
    assert_eq!(fixture.change(init(Some(producer), 9)), initialized(7, 1));
    assert_eq!(fixture.change(init(Some(Producer::new(7, 1)), 10)), initialized(7, 2));
    assert_eq!(fixture.change(init(Some(producer), 11)), Err(ErrorCode::ProducerFenced));
}

#[test]
fn exhausted_epoch_gives_new_producer_id() {
    for is_ongoing in [false, true] {
        let last = Producer::new(7, i16::MAX - 1);
        let mut fixture = Fixture::default();
        fixture.log.push(Record { producer: last, ..Record::new(7) }.encode(ID));
        fixture.reload(Coordinator::start);
        if is_ongoing {
            fixture.change(add(last)).unwrap();
            fixture.blocked(init(Some(last), 8));
            assert_eq!(
                fixture.change(add(Producer::new(7, i16::MAX))),
                Err(ErrorCode::ProducerFenced)
            );
            assert_eq!(fixture.finish_markers().transaction.producer_epoch, i16::MAX);
        }
        assert_eq!(fixture.change(init(Some(last), 8)), initialized(8, 0));
        assert_eq!(fixture.change(init(Some(last), 9)), initialized(8, 0));
    }
}

#[test]
fn timeout_counts_from_start_across_failover_and_fences_producer() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.advance(TIMEOUT_MS.into());
    fixture.change(add(producer)).unwrap();
    fixture.reload(Coordinator::start);
    assert!(fixture.coordinator.has_timers());
    fixture.advance(1);
    assert_eq!(fixture.finish_markers().reason, Some(EndReason::TimedOut));
    assert_eq!(fixture.change(end(producer, Marker::Commit)), Err(ErrorCode::ProducerFenced));
    fixture.advance(1);
    assert!(!fixture.coordinator.has_timers());
}

#[test]
fn new_coordinator_repeats_markers_until_completion_is_stored() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.change(end(producer, Marker::Commit)).unwrap();
    fixture.finish_markers();
    fixture.reload(Coordinator::start);
    assert_eq!(fixture.finish_markers().reason, None);
    fixture.advance(1);
    fixture.reload(Coordinator::start);
    assert!(fixture.endings.is_empty());
    assert_eq!(fixture.state(), Ok(State::Complete(Marker::Commit)));
}

#[test]
fn operator_aborts_only_named_undecided_transaction() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.change(end(producer, Marker::Commit)).unwrap();
    assert_eq!(fixture.change(Change::Terminate { number: 1 }), Err(ErrorCode::InvalidTxnState));
    fixture.finish_markers();
    fixture.change(add(producer)).unwrap();
    assert_eq!(fixture.change(Change::Terminate { number: 1 }), Err(ErrorCode::InvalidTxnState));
    let ticket = fixture.blocked(Change::Terminate { number: 2 });
    assert_eq!(fixture.finish_markers().reason, Some(EndReason::Terminated));
    assert_eq!(fixture.replies[&ticket], Ok(Reply::Done));
    assert_eq!(fixture.change(add(producer)), Err(ErrorCode::ProducerFenced));
}

#[test]
fn idle_id_expires_and_open_transaction_does_not() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.coordinator.expire(u64::MAX);
    fixture.now_ms = 10;
    fixture.change(end(producer, Marker::Abort)).unwrap();
    fixture.finish_markers();
    fixture.coordinator.expire(10);
    assert_eq!(fixture.state(), Ok(State::Complete(Marker::Abort)));
    fixture.coordinator.expire(11);
    fixture.advance(1);
    fixture.reload(Coordinator::start);
    assert_eq!(fixture.change(add(producer)), Err(ErrorCode::InvalidProducerIdMapping));
    assert_eq!(fixture.change(init(Some(producer), 8)), initialized(8, 0));
}

#[test]
fn full_coordinator_rejects_new_ids_and_serves_existing_ones() {
    let (mut fixture, producer) = Fixture::ongoing();
    let mut create = |number: i64| {
        let id = format!("{number:0>MAX_ID_BYTES$}");
        fixture.call(Request::Change { id, change: init(None, 100 + number) })
    };
    let created = (0..).take_while(|number| create(*number).is_ok()).count();
    assert_eq!(create(-1), Err(ErrorCode::PolicyViolation));
    assert_eq!(fixture.change(add(producer)), Ok(Reply::Done));
    let too_many = Change::Add { producer, participants: partitions("wide", 0..140_000) };
    assert_eq!(fixture.change(too_many), Err(ErrorCode::PolicyViolation));

    let mut listed = Vec::<Description>::new();
    loop {
        let after = listed.last().map(|last| last.id.clone()).unwrap_or_default();
        match fixture.call(Request::List { filter: Filter::default(), after }) {
            Ok(Reply::Listed(page)) if page.is_empty() => break,
            Ok(Reply::Listed(page)) => listed.extend(page),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(listed.len(), created + 1);
}

#[test]
fn recovery_finishes_commit_and_replaces_producer_id() {
    for is_decided in [false, true] {
        let (mut fixture, producer) = Fixture::ongoing();
        if is_decided {
            fixture.change(end(producer, Marker::Commit)).unwrap();
        }
        fixture.reload(Coordinator::start_after_recovery);
        assert_eq!(fixture.finish_markers().marker == Marker::Commit, is_decided);
        fixture.advance(1);
        fixture.reload(Coordinator::start);
        for change in [add(producer), add(Producer::new(7, 1)), init(Some(producer), 8)] {
            assert_eq!(fixture.change(change), Err(ErrorCode::ProducerFenced));
        }
        assert_eq!(fixture.change(init(None, 8)), initialized(8, 0));
        fixture.reload(Coordinator::start);
        assert_eq!(fixture.change(add(Producer::new(8, 0))), Ok(Reply::Done));
    }
}

#[test]
fn orphans_get_outcome_and_their_numbers_are_not_reused() {
    let (mut fixture, producer) = Fixture::ongoing();
    let open = [(7, 1), (7, 2), (8, 1)].map(|(id, number)| TransactionRef::new(id, 0, number));
    let verdicts = vec![Verdict::InProgress, Verdict::InProgress, Verdict::UnknownProducer];
    assert_eq!(fixture.call(Request::Resolve(open.into())), Ok(Reply::Resolved(verdicts)));
    fixture.change(end(producer, Marker::Commit)).unwrap();
    fixture.finish_markers();
    let verdicts = vec![Verdict::Ended(Marker::Commit), Verdict::Ended(Marker::Abort)];
    assert_eq!(fixture.call(Request::Resolve(open[..2].into())), Ok(Reply::Resolved(verdicts)));
    fixture.reload(Coordinator::start);
    fixture.change(add(producer)).unwrap();
    fixture.change(end(producer, Marker::Commit)).unwrap();
    assert_eq!(fixture.finish_markers().transaction.number, 3);
}

#[test]
fn opening_waits_until_skipped_number_is_durable() {
    let mut fixture = Fixture::default();
    fixture.change(init(None, 7)).unwrap();
    fixture.coordinator.handle(98, Request::Resolve(vec![TransactionRef::new(7, 0, 1)]), 0);
    let change = add(Producer::new(7, 0));
    fixture.coordinator.handle(99, Request::Change { id: ID.to_owned(), change }, 0);
    assert!(fixture.coordinator.take_openings().is_empty());
    fixture.flush();
    assert!(fixture.coordinator.has_timers());
    fixture.advance(1);
    assert_eq!(fixture.replies[&99], Ok(Reply::Done));
}

#[test]
fn hold_waits_for_markers_and_delays_commits_until_release_or_expiry() {
    for is_released in [true, false] {
        let (mut fixture, producer) = Fixture::ongoing();
        fixture.change(end(producer, Marker::Commit)).unwrap();
        let hold = fixture.send(Request::Hold(1));
        assert_eq!(fixture.replies.get(&hold), None);
        fixture.finish_markers();
        assert_eq!(fixture.replies[&hold], Ok(Reply::Done));
        fixture.change(add(producer)).unwrap();
        fixture.advance(HOLD_LEASE_MS - 1);
        assert_eq!(fixture.call(Request::RenewHold(1)), Ok(Reply::Done));
        fixture.advance(HOLD_LEASE_MS - 1);
        let commit = fixture.blocked(end(producer, Marker::Commit));
        if !is_released {
            fixture.advance(1);
        }
        assert_eq!(fixture.call(Request::ReleaseHold(1)).is_ok(), is_released);
        assert_eq!(fixture.replies[&commit], Ok(Reply::Done));
    }
}

/// Existing logs contain these bytes.
#[test]
fn record_version_1_is_stable() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.change(end(producer, Marker::Commit)).unwrap();
    let value = b"\x01\x0e\x00\x00\x00\xe0\xd4\x03\x02\x00\x01\x01\x0e\x00\x01\
        \x01\x01t\x05\x02\x00\x01\x00\x01\x00\x00";
    assert_eq!(fixture.log.last(), Some(&("t/payments".to_owned(), value.to_vec())));
    assert_eq!(fixture.coordinator.load("recovery", &[1]), Ok(()));
    assert_eq!(fixture.coordinator.load("t/payments", &[2, 0]), Err(UnknownFormat));
}

fn end_epoch(producer: Producer, marker: Marker) -> Change {
    Change::EndEpoch { producer, marker, unused_producer_id: 8 }
}

/// Returns a fixture with an ongoing transaction in the last epoch of the producer 7.
fn ongoing_in_last_epoch() -> (Fixture, Producer) {
    let mut fixture = Fixture::default();
    let producer = Producer::new(7, i16::MAX - 1);
    fixture.log.push(Record { producer, timeout_ms: TIMEOUT_MS, ..Record::new(7) }.encode(ID));
    fixture.reload(Coordinator::start);
    fixture.change(add(producer)).unwrap();
    (fixture, producer)
}

#[test]
fn end_of_epoch_is_retried_across_failover_but_spares_next_transaction() {
    let starts =
        [(Fixture::ongoing(), Producer::new(7, 1)), (ongoing_in_last_epoch(), Producer::new(8, 0))];
    for ((mut fixture, producer), next) in starts {
        let commit = end_epoch(producer, Marker::Commit);
        assert_eq!(fixture.change(commit.clone()), Ok(Reply::Initialized(next)));
        fixture.reload(Coordinator::start);
        assert_eq!(fixture.change(commit.clone()), Ok(Reply::Initialized(next)));
        let abort = end_epoch(producer, Marker::Abort);
        assert_eq!(fixture.change(abort.clone()), Err(ErrorCode::InvalidTxnState));

        // The search for orphans must know both producer IDs.
        let committed = TransactionRef::new(producer.id, producer.epoch, 1);
        let open = vec![committed, TransactionRef::new(next.id, next.epoch, 2)];
        let verdicts = fixture.call(Request::Resolve(open));
        assert_eq!(verdicts, Ok(Reply::Resolved(vec![Verdict::InProgress; 2])));

        let added = fixture.blocked(add(next));
        assert_eq!(fixture.finish_markers().transaction, committed);
        assert_eq!(fixture.replies[&added], Ok(Reply::Done));
        for delayed in [commit, abort, add(producer), end(producer, Marker::Commit)] {
            fixture.change(delayed).unwrap_err();
            assert_eq!(fixture.state(), Ok(State::Ongoing));
        }
    }
}

#[test]
fn epoch_without_transaction_can_abort_but_not_commit() {
    let mut fixture = Fixture::default();
    fixture.change(init(None, 7)).unwrap();
    for epoch in 0..2 {
        let producer = Producer::new(7, epoch);
        let committed = fixture.change(end_epoch(producer, Marker::Commit));
        assert_eq!(committed, Err(ErrorCode::InvalidTxnState));
        assert_eq!(fixture.change(end_epoch(producer, Marker::Abort)), initialized(7, epoch + 1));
        assert_eq!(fixture.change(add(producer)), Err(ErrorCode::ProducerFenced));
    }
    assert!(fixture.endings.is_empty());
}

#[test]
fn producer_continues_after_timeout_until_another_instance_starts() {
    let starts =
        [(Fixture::ongoing(), Producer::new(7, 1)), (ongoing_in_last_epoch(), Producer::new(8, 0))];
    for ((mut fixture, producer), next) in starts {
        fixture.advance(u64::from(TIMEOUT_MS) + 1);
        fixture.reload(Coordinator::start);
        fixture.finish_markers();
        fixture.change(end_epoch(producer, Marker::Commit)).unwrap_err();
        let abort = end_epoch(producer, Marker::Abort);
        for request in [abort.clone(), abort.clone(), init(Some(producer), 9)] {
            assert_eq!(fixture.change(request), Ok(Reply::Initialized(next)));
        }
        fixture.change(init(None, 9)).unwrap();
        fixture.change(abort).unwrap_err();
    }
}

#[test]
fn new_instance_and_recovery_fence_unused_successor() {
    let fences: [fn(&mut Fixture); 2] = [
        |fixture| assert_eq!(fixture.change(init(None, 9)), initialized(7, 2)),
        |fixture| fixture.reload(Coordinator::start_after_recovery),
    ];
    for fence in fences {
        let (mut fixture, producer) = Fixture::ongoing();
        fixture.change(end_epoch(producer, Marker::Abort)).unwrap();
        fixture.finish_markers();
        fixture.advance(1);
        fence(&mut fixture);
        for change in [end_epoch(producer, Marker::Abort), add(Producer::new(7, 1))] {
            assert_eq!(fixture.change(change), Err(ErrorCode::ProducerFenced));
        }
    }
}

#[test]
fn record_version_2_is_stable() {
    let (mut fixture, producer) = Fixture::ongoing();
    fixture.change(end_epoch(producer, Marker::Commit)).unwrap();
    let value = b"\x02\x0e\x00\x00\x00\xe0\xd4\x03\x02\x00\x01\x01\x0e\x00\x01\
        \x01\x01t\x05\x02\x00\x01\x00\x01\x00\x00\x0e\x02";
    assert_eq!(fixture.log.last(), Some(&("t/payments".to_owned(), value.to_vec())));
}
