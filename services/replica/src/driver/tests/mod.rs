//! Drives a primary one iteration at a time. The test decides when the driver learns of a sync.

mod late_spares;
mod members;
mod read_time;
mod redis_misses;

use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use bytes::Bytes;
use chassis::clock::Clock;
use replication::command::{Change, Command, Record, Space};
use replication::handshake::Hello;
use replication::{AckLevel, Epoch, Index, MemberId, Position};
use storage::Durable;
use telemetry::metrics::Registry;
use tempfile::TempDir;
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

use super::backpressure::STALLED_TICKS_MAX;
use super::misses::RETRIES_MAX;
use super::turn::{TURN_WRITES_MAX, TURNS_IN_FLIGHT_MAX};
use super::{
    BURST_BYTES, Driver, DriverHandle, Input, PauseStatus, Proposal, RoleChange, Switchover, Wakeup,
};
use crate::config::{Member, Settings};
use crate::data_dir::DataDir;
use crate::log;
use crate::log::annotation::Annotation;
use crate::log::edits::tests::{FIXTURE, NEW, OLD, PAGE, put};
use crate::pubsub::Bus;
use crate::store::apply::ApplyTask;
use crate::store::engine::Engine as _;
use crate::store::engine::memory::Memory;
use crate::view::Quarantine;
use crate::write::{
    AckOutcome, Action, Condition, Effects, LogRejection, PendingWrite, Procedure, State, Write,
    WriteError, WriteResponder,
};

const ACKED: Option<AckOutcome> = Some(AckOutcome::By(1));
/// More than the WAL's queue holds.
const LONG_WRITE_BYTES: usize = 17 << 20;

struct Node {
    driver: Driver,
    handle: DriverHandle,
    durable: watch::Sender<Durable>,
    _dir: TempDir,
}

fn key(name: &str) -> Bytes {
    Space::User.key(name.as_bytes())
}

fn change(name: &str, bytes: usize) -> Change {
    let value = Bytes::from(vec![0; bytes]);
    Change::Put { key: key(name), value, content_type: None, expires_at_ms: None }
}

fn proposal(name: &str, bytes: usize) -> (Proposal, PendingWrite) {
    let action = Action::Apply(vec![change(name, bytes)]);
    let write =
        Write { compares: Vec::new(), action, request: None, ack: AckLevel::Quorum, slot: None };
    let (responder, pending) = WriteResponder::new();
    (Proposal::Write(write, responder), pending)
}

fn outcome(write: &mut PendingWrite) -> Option<AckOutcome> {
    write.acked.try_recv().ok().map(Result::unwrap)
}

fn is_evaluated(write: &PendingWrite) -> bool {
    write.accepted.get().is_some()
}

fn member(name: &str) -> Member {
    let url = format!("http://{name}:6300");
    Member { name: name.to_owned(), url, peer_url: format!("http://{name}:6301") }
}

fn open_driver(dir: &TempDir) -> (Driver, DriverHandle) {
    let mut config = Settings::default();
    config.base.data_dir = dir.path().to_owned();
    let mut data_dir = DataDir::load(&config).unwrap();
    let bus = Bus::new(config.redis.event_flags(), &Registry::default());
    let own = member(&config.base.node);

    super::open(Arc::new(config), &own, Clock::manual(1_000), bus, &mut data_dir).unwrap()
}

impl Node {
    async fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (driver, handle) = open_driver(&dir);
        Self::start_driver(driver, handle, dir).await
    }

    async fn start_driver(mut driver: Driver, handle: DriverHandle, dir: TempDir) -> Self {
        let durable = watch::Sender::new(Durable::default());
        driver.durable = durable.subscribe();
        let mut node = Self { driver, handle, durable, _dir: dir };
        node.iterate(Wakeup::Event).await;
        node.sync().await;
        // An apply result would publish a view at an arbitrary time.
        node.apply_all().await;
        node
    }

    /// Returns a node whose tail is full because of one write that is not durable yet.
    async fn with_full_tail() -> Self {
        let mut node = Self::start().await;
        Arc::make_mut(&mut node.driver.config).store.max_tail_bytes = 1000;
        node.put("large", 1000).await;
        node
    }

    async fn iterate(&mut self, wakeup: Wakeup) {
        self.driver.iterate(wakeup, &mut Vec::new(), &CancellationToken::new()).await.unwrap();
    }

    /// Reports all submitted entries as durable.
    async fn sync(&mut self) {
        if let Some(&(token, _)) = self.driver.tokens.back() {
            self.driver.log.wal().wait_durable(token).await.unwrap();
            self.durable.send_modify(|durable| durable.token = token);
        }
        self.iterate(Wakeup::Event).await;
    }

    async fn apply_all(&mut self) {
        let last = self.driver.logged.index();
        while self.driver.applied < last {
            tokio::time::sleep(super::APPLY_INTERVAL).await;
            self.sync().await;
        }
    }

    async fn input(&mut self, input: Input) {
        assert!(self.handle.inbox.try_send(input).is_ok());
        self.iterate(Wakeup::Event).await;
    }

    async fn propose(&mut self, proposal: Proposal) {
        assert!(self.handle.writes.try_send(proposal).is_ok());
        self.iterate(Wakeup::Proposals).await;
    }

    async fn put(&mut self, name: &str, bytes: usize) -> PendingWrite {
        let (write, pending) = proposal(name, bytes);
        self.propose(write).await;
        pending
    }

    /// Starts a write of the key `long` that spans entries.
    async fn put_long(&mut self) -> PendingWrite {
        let (request, mut granted) = oneshot::channel();
        self.propose(Proposal::Pause(request)).await;
        let (write, pending) = proposal("long", LONG_WRITE_BYTES);
        assert!(granted.try_recv().unwrap().unwrap().resume.send(write).is_ok());
        self.driver.pause.wait_for_write().await;
        self.iterate(Wakeup::Event).await;
        pending
    }

    /// Switches to an engine in which the key `cold` always misses. Its reads wait for the sender.
    fn hold_cold_key(&mut self) -> SyncSender<()> {
        let engine = Memory::new("g");
        let release = engine.hold(key("cold"));
        self.driver.engine = Arc::new(engine);
        self.driver.switch_engine(ApplyTask::Switch(Arc::clone(&self.driver.engine))).unwrap();
        release
    }

    async fn write_if(
        &mut self,
        compares: Vec<(Bytes, Condition)>,
        action: Action,
    ) -> PendingWrite {
        let write = Write { compares, action, request: None, ack: AckLevel::Quorum, slot: None };
        let (responder, pending) = WriteResponder::new();
        self.propose(Proposal::Write(write, responder)).await;
        pending
    }

    /// Waits for a write that was set aside, and attempts it once.
    async fn retry(&mut self) {
        let retry = tokio::time::timeout(testkit::TIMEOUT, self.driver.writes.recv()).await;
        self.driver.propose(retry.unwrap().unwrap(), 1_000).unwrap();
    }

    fn shows(&self, name: &str) -> bool {
        self.handle.view.borrow().get(&key(name)).unwrap().0.is_some()
    }

    fn has_appended(&mut self, name: &str) -> bool {
        self.driver.stored_record(&key(name)).unwrap().is_some()
    }

    async fn confirms_leadership(&mut self) -> bool {
        let (reader, mut confirmed) = oneshot::channel();
        self.input(Input::CheckLeadership(reader)).await;
        confirmed.try_recv().is_ok()
    }

    async fn rejects_for_full_tail(&mut self, mut write: PendingWrite) -> bool {
        self.iterate(Wakeup::Event).await;
        matches!(write.acked.try_recv(), Ok(Err(WriteError::TailFull { .. })))
    }
}

#[tokio::test]
async fn writes_are_evaluated_during_sync_and_share_next_wal_write() {
    let mut node = Node::start().await;
    let mut first = node.put("a", 1).await;
    let head = node.handle.view.borrow_and_update().head;
    let mut second = node.put("b", 1).await;
    assert!(is_evaluated(&second));
    assert!(!node.handle.view.has_changed().unwrap());
    assert!(node.confirms_leadership().await);
    let mut third = node.put("c", 1).await;
    assert_eq!(node.handle.view.borrow().head, head);
    assert!(!node.shows("a") && !node.shows("b"));

    node.sync().await;
    assert_eq!(node.driver.tokens.len(), 1);
    assert_eq!([outcome(&mut first), outcome(&mut second)], [ACKED, None]);
    assert!(node.shows("a") && !node.shows("b"));
    node.sync().await;
    assert_eq!([outcome(&mut second), outcome(&mut third)], [ACKED, ACKED]);
    assert!(node.shows("b") && node.shows("c"));
}

#[tokio::test]
async fn slow_disk_bounds_evaluated_writes_and_rejects_none() {
    for (bytes, limit) in [(BURST_BYTES, TURNS_IN_FLIGHT_MAX + 1), (1, TURN_WRITES_MAX + 1)] {
        let mut node = Node::start().await;
        let mut writes = Vec::new();
        for number in 0..limit + 2 {
            writes.push(node.put(&number.to_string(), bytes).await);
        }
        assert_eq!(writes.iter().filter(|write| is_evaluated(write)).count(), limit);
        while !node.driver.tokens.is_empty() {
            node.sync().await;
        }
        assert!(writes.iter_mut().all(|write| outcome(write) == ACKED));
    }
}

#[tokio::test]
async fn rejected_append_fails_only_its_turn() {
    let mut node = Node::start().await;
    let mut first = node.put("a", 1).await;
    let mut second = node.put("b", 1).await;
    node.put("too large", LONG_WRITE_BYTES).await;
    node.sync().await;
    assert_eq!(outcome(&mut first), ACKED);
    assert_eq!(outcome(&mut second), Some(AckOutcome::Rejected(LogRejection::QueueFull)));
    node.put("c", 1).await;
    node.apply_all().await;
    assert!(node.shows("a") && !node.shows("b") && node.shows("c"));
}

#[tokio::test]
async fn demotion_rejects_open_turn() {
    let mut node = Node::start().await;
    let mut submitted = node.put("a", 1).await;
    let mut open = node.put("b", 1).await;
    node.driver.append_shared(vec![change("c", 1)]).unwrap();
    node.input(Input::Role(RoleChange::StepDown)).await;
    assert_eq!(outcome(&mut submitted), Some(AckOutcome::Lost));
    assert_eq!(outcome(&mut open), Some(AckOutcome::Rejected(LogRejection::NotPrimary)));
    assert!(node.has_appended("a") && !node.has_appended("b") && !node.has_appended("c"));
}

#[tokio::test]
async fn fencing_rejects_open_turn() {
    let mut node = Node::start().await;
    node.driver.as_primary.replicas.insert("successor".into(), MemberId(1));
    let mut submitted = node.put("a", 1).await;
    let mut open = node.put("b", 1).await;
    node.driver.append_shared(vec![change("c", 1)]).unwrap();
    let hello = Hello {
        group: node.driver.config.replication.group.clone(),
        member: "successor".to_owned(),
        epoch: Epoch(node.driver.core.epoch().0 + 1),
        birth: None,
        head: node.driver.logged,
        base: Index::ZERO,
        commit: Index::ZERO,
    };
    node.input(Input::Join { hello, reply: oneshot::channel().0 }).await;
    node.sync().await;
    assert_eq!(outcome(&mut submitted), Some(AckOutcome::Lost));
    assert_eq!(outcome(&mut open), Some(AckOutcome::Rejected(LogRejection::NotPrimary)));
    assert!(node.has_appended("a") && !node.has_appended("b") && !node.has_appended("c"));
}

#[tokio::test]
async fn shutdown_rejects_open_turn_and_leaves_submitted_one_unknown() {
    let mut node = Node::start().await;
    let mut submitted = node.put("a", 1).await;
    let mut open = node.put("b", 1).await;
    let stop = CancellationToken::new();
    stop.cancel();
    Box::pin(node.driver.run(stop)).await.unwrap();
    assert_eq!(outcome(&mut submitted), None);
    assert_eq!(outcome(&mut open), Some(AckOutcome::Rejected(LogRejection::NotPrimary)));
}

#[tokio::test]
async fn switchover_completes_submitted_turn_and_rejects_open_one() {
    let mut node = Node::start().await;
    node.driver.as_primary.replicas.insert("successor".into(), MemberId(1));
    let mut submitted = node.put("a", 1).await;
    let mut open = node.put("b", 1).await;
    let deadline = node.driver.clock.now() + node.driver.config.replication.wait_timeout();
    let switchover =
        Switchover { to: "successor".to_owned(), deadline, reply: oneshot::channel().0 };
    node.input(Input::Role(RoleChange::Switchover(switchover))).await;
    node.sync().await;
    assert_eq!(outcome(&mut submitted), ACKED);
    assert_eq!(outcome(&mut open), Some(AckOutcome::Rejected(LogRejection::SwitchingOver)));
}

#[tokio::test]
async fn expiry_spares_key_that_open_turn_has_written() {
    let mut node = Node::start().await;
    node.driver.append_shared(vec![change("a", 1)]).unwrap();
    node.driver.expire(vec![(key("a"), Position::default())]);
    assert!(node.has_appended("a"));
}

#[tokio::test]
async fn reads_continue_and_writes_wait_between_parts() {
    let mut node = Node::start().await;
    node.put("a", 1).await;
    let mut earlier = node.put("b", 1).await;
    let mut long = node.put_long().await;
    let mut later = node.put("c", 1).await;
    for _ in 0..3 {
        node.sync().await;
    }
    assert!(node.driver.is_submitting_parts());
    assert!(node.confirms_leadership().await);
    let view = Arc::clone(&node.handle.view.borrow());
    assert_eq!(view.visible.index, view.commit);
    assert_eq!(outcome(&mut earlier), ACKED);
    assert!(!node.shows("long") && !is_evaluated(&later));
    while !node.shows("c") {
        node.sync().await;
    }
    assert_eq!([outcome(&mut long), outcome(&mut later)], [ACKED, ACKED]);
}

#[tokio::test]
async fn demotion_between_parts_rejects_write() {
    let mut node = Node::start().await;
    let mut long = node.put_long().await;
    node.input(Input::Role(RoleChange::StepDown)).await;
    node.sync().await;
    assert_eq!(outcome(&mut long), Some(AckOutcome::Rejected(LogRejection::NotPrimary)));
    assert_eq!(node.driver.core.durable(), node.driver.core.head().index());
    assert!(!node.has_appended("long"));
}

#[tokio::test]
async fn engine_passes_parts_that_full_disk_has_abandoned() {
    let mut node = Node::start().await;
    let mut long = node.put_long().await;
    node.driver.abandon_turn(LogRejection::DiskFull);
    node.apply_all().await;
    assert_eq!(outcome(&mut long), Some(AckOutcome::Rejected(LogRejection::DiskFull)));
    node.put("a", 1).await;
    node.sync().await;
    assert!(node.shows("a") && !node.shows("long"));
}

#[tokio::test]
async fn write_waits_for_full_tail_and_abandoned_one_is_dropped() {
    let mut node = Node::with_full_tail().await;
    let mut waiting = node.put("a", 1).await;
    drop(node.put("abandoned", 1).await);
    node.driver.tick_backpressure();
    assert_eq!(node.driver.proposals.len(), 1);
    assert!(matches!(*node.driver.pause_status.lock(), PauseStatus::Backlogged));
    node.apply_all().await;
    node.sync().await;
    assert_eq!(outcome(&mut waiting), ACKED);
    assert!(matches!(*node.driver.pause_status.lock(), PauseStatus::EndedAt(_)));
}

#[tokio::test]
async fn full_tail_rejects_writes_without_progress() {
    let mut node = Node::with_full_tail().await;
    let waiting = node.put("a", 1).await;
    for _ in 0..=STALLED_TICKS_MAX {
        node.driver.tick_backpressure();
    }
    assert!(node.rejects_for_full_tail(waiting).await);
}

#[tokio::test]
async fn full_tail_rejects_writes_without_quorum() {
    let mut node = Node::with_full_tail().await;
    let waiting = node.put("a", 1).await;
    let primary = node.driver.core.primary().unwrap();
    let session = primary.connected(MemberId(0));
    primary.disconnected(MemberId(0), session);
    assert!(node.rejects_for_full_tail(waiting).await);
}

/// Reads the key `cold`, and writes the key `copy`.
#[derive(Debug)]
struct ColdCopy;

impl Procedure for ColdCopy {
    fn name(&self) -> &'static str {
        "COPY"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run(&self, state: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        let bytes = state.get(&key("cold"))?.map_or(0, |record| record.value.len());
        Ok(Effects { changes: vec![change("copy", bytes)], ..Effects::default() })
    }
}

#[tokio::test]
async fn miss_delays_no_other_write_and_completes_even_if_it_always_misses() {
    let mut node = Node::start().await;
    let release = node.hold_cold_key();
    let cold = node.write_if(Vec::new(), Action::Run(Arc::new(ColdCopy))).await;
    let mut other = node.put("other", 1).await;
    node.sync().await;
    assert_eq!(outcome(&mut other), ACKED);
    assert!(node.confirms_leadership().await);
    drop(release);
    for _ in 0..RETRIES_MAX {
        assert!(!is_evaluated(&cold) && !node.has_appended("copy"));
        node.retry().await;
    }
    assert!(is_evaluated(&cold) && node.has_appended("copy"));
}

#[tokio::test]
async fn condition_that_missed_sees_write_that_overtook_it() {
    let mut node = Node::start().await;
    let release = node.hold_cold_key();
    let compares = vec![(key("cold"), Condition::Absent)];
    let guarded = node.write_if(compares, Action::Apply(vec![change("guarded", 1)])).await;
    assert!(is_evaluated(&node.put("cold", 1).await) && !is_evaluated(&guarded));
    drop(release);
    node.retry().await;
    assert!(is_evaluated(&guarded) && !node.has_appended("guarded"));
}

#[tokio::test]
async fn write_cancelled_during_its_miss_has_no_effect() {
    let mut node = Node::start().await;
    let release = node.hold_cold_key();
    drop(node.write_if(Vec::new(), Action::Run(Arc::new(ColdCopy))).await);
    node.put("cold", 1).await;
    drop(release);
    node.retry().await;
    assert!(!node.has_appended("copy"));
}

#[tokio::test]
async fn requests_wake_no_task_that_waits_for_status() {
    let mut node = Node::start().await;
    node.handle.status.mark_unchanged();
    node.put("a", 1).await;
    node.sync().await;
    assert!(node.confirms_leadership().await);
    assert!(!node.handle.status.has_changed().unwrap());
    node.input(Input::Role(RoleChange::StepDown)).await;
    assert!(node.handle.status.has_changed().unwrap());
}

fn logs_edit(driver: &Driver) -> bool {
    let mut command = Command::Write { changes: vec![put(PAGE, NEW)] };
    let annotation = Annotation { unix_ms: 0, deletion: None };
    driver.encode_command(&mut command, &annotation) != annotation.encode_after(&command)
}

#[tokio::test]
async fn page_that_has_missed_is_logged_whole_once() {
    let mut node = Node::start().await;
    let version = node.driver.newest_position();
    let page = Record { version, expires_at_ms: None, content_type: None, value: OLD.into() };
    let loaded = Arc::new(Memory::new("g"));
    loaded.load(vec![(PAGE.into(), page)]).unwrap();
    node.driver.engine = Arc::<Memory>::clone(&loaded);
    assert!(logs_edit(&node.driver));
    let cold = Memory::new("g");
    drop(cold.hold(PAGE.into()));
    node.driver.engine = Arc::new(cold);
    node.driver.try_stored_record(&PAGE.into()).unwrap();
    node.driver.engine = loaded;
    assert!(!logs_edit(&node.driver));
    node.driver.append_changes(vec![put(PAGE, OLD)]).unwrap();
    assert!(logs_edit(&node.driver));
}

#[tokio::test]
async fn pages_of_corrupt_engine_are_not_edited() {
    let mut node = Node::start().await;
    node.driver.append_changes(vec![put(PAGE, OLD)]).unwrap();
    assert!(logs_edit(&node.driver));
    node.driver.start_quarantine(Quarantine::Corrupt(node.driver.applied));
    assert!(!logs_edit(&node.driver));
    node.driver.end_quarantine();
    node.driver.mark_unrecoverable();
    assert!(!logs_edit(&node.driver));
}

#[tokio::test]
async fn entries_that_restart_applies_do_not_count_as_persisted() {
    let Node { driver, handle, _dir: dir, .. } = Node::start().await;
    let checkpoint = driver.applied;
    let epoch = driver.core.epoch();
    let large = Command::Write { changes: vec![put(PAGE, OLD), change("large", 9 << 20)] };
    let whole = driver.logged.extend(epoch, large.encode());
    let edit = whole.head().extend(epoch, Bytes::from_static(FIXTURE));
    let last = edit.position.index;
    let writes = vec![log::append(&[whole, edit]), log::hard_state(epoch, last, true)];
    let token = driver.log.wal().submit(writes).unwrap();
    driver.log.wal().wait_durable(token).await.unwrap();
    drop(handle);
    drop(driver);

    let (driver, _handle) = open_driver(&dir);
    assert_eq!(driver.applied, last);
    assert_eq!(driver.maintenance.persisted, checkpoint);
}
