//! Redis commands that the driver sets aside.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use bytes::{Bytes, BytesMut};
use chassis::clock::Clock;
use mutex::Mutex;
use redis::{Access, Batch, Error, Output, Session, Shared, Topology};
use replication::AckLevel;
use replication::command::{Change, Record};
use tokio::sync::oneshot;

use super::{Node, change, is_evaluated, key};
use crate::blocking_write::{Attempt, AwaitedKey, BlockingProcedure, BlockingWrite};
use crate::driver::misses::RETRIES_MAX;
use crate::driver::{Proposal, Wakeup};
use crate::store::engine::EngineError;
use crate::write::{Action, Effects, PendingWrite, Placement, Procedure, State, WriteError};

struct Anonymous;

impl redis::Node for Anonymous {
    fn authenticate(&mut self, _: &[u8]) -> Result<Access, Error> {
        Err(Error::new("WRONGPASS"))
    }

    fn topology(&self) -> Topology {
        Topology::default()
    }
}

struct Store<'a> {
    state: &'a mut dyn State,
    failure: Option<EngineError>,
}

impl redis::Store for Store<'_> {
    fn time_ms(&self) -> (u64, u64) {
        (1_000, 1_000)
    }

    fn is_writable(&self) -> bool {
        true
    }

    fn get(&mut self, key: &Bytes) -> Result<Option<Record>, Error> {
        self.state.get(key).map_err(|error| {
            self.failure = Some(error);
            Error::fatal("ERR the storage engine failed")
        })
    }

    fn list(
        &mut self,
        _: &Bytes,
        _: Bound<Bytes>,
        _: usize,
    ) -> Result<(Vec<(Bytes, Record)>, bool), Error> {
        unreachable!("small values need no range read")
    }

    fn watch(&mut self, key: &Bytes) -> Arc<AtomicU64> {
        self.state.count_puts(key)
    }

    fn reserve(&mut self, _: usize) -> bool {
        true
    }
}

struct Pipeline {
    batch: Batch,
    /// The replies of the latest complete run, with spaces for line ends.
    replies: Mutex<String>,
}

impl std::fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.batch.names()).finish()
    }
}

impl Pipeline {
    /// Parses inline commands that are separated by semicolons.
    fn parse(commands: &str) -> Arc<Self> {
        let text = format!("{}\r\n", commands.replace(';', "\r\n"));
        let mut input = BytesMut::from(text.as_bytes());
        let mut session = Session::new(1, Some(Access::new(true, true, &[])));
        let batch = session.next_batch(&mut input, &mut Anonymous).unwrap();
        Arc::new(Self { batch, replies: Mutex::default() })
    }

    fn evaluate(&self, state: &mut dyn State) -> Result<Output, EngineError> {
        let clock = Clock::manual(1_000);
        let mut store = Store { state, failure: None };
        let output = self.batch.run(0, &mut store, &Shared::new(move || clock.now(), 1, None));
        if let Some(failure) = store.failure {
            return Err(failure);
        }
        *self.replies.lock() =
            String::from_utf8_lossy(&output.replies).trim_end().replace("\r\n", " ");
        Ok(output)
    }

    fn replies(&self) -> String {
        self.replies.lock().clone()
    }
}

impl Procedure for Pipeline {
    fn name(&self) -> &'static str {
        "REDIS"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn placement(&self) -> Placement {
        Placement::SharedEntry
    }

    fn run(&self, state: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        Ok(Effects { changes: self.evaluate(state)?.changes, ..Effects::default() })
    }
}

impl BlockingProcedure for Pipeline {
    fn attempt(&self, state: &mut dyn State, _: u64) -> Result<Attempt, WriteError> {
        let output = self.evaluate(state)?;
        let effects = Effects { changes: output.changes, ..Effects::default() };
        if !output.wait.is_some_and(|wait| wait.is_blocked) {
            return Ok(Attempt::Done(effects));
        }
        let keys = vec![AwaitedKey { key: key("jobs"), condition: Bytes::new() }];
        Ok(Attempt::Blocked { keys, timeout: None, registration: effects })
    }

    fn dry_run(&self, state: &mut dyn State, _: u64) -> Result<Vec<Change>, WriteError> {
        Ok(self.evaluate(state)?.changes)
    }

    fn is_ready(&self, state: &mut dyn State, key: &Bytes) -> Result<bool, EngineError> {
        Ok(state.get(key)?.is_some())
    }

    fn may_deliver(&self) -> bool {
        true
    }
}

impl Node {
    async fn send(&mut self, commands: &str) -> (Arc<Pipeline>, PendingWrite) {
        let pipeline = Pipeline::parse(commands);
        let pending = self.write_if(Vec::new(), Action::Run(Arc::clone(&pipeline) as _)).await;
        (pipeline, pending)
    }

    async fn call(&mut self, commands: &str) -> String {
        let (pipeline, _) = self.send(commands).await;
        pipeline.replies()
    }

    /// Sends a command that misses, and waits for the key `jobs`.
    async fn block(&mut self) -> (Arc<Pipeline>, oneshot::Receiver<PendingWrite>) {
        self.block_with("BLPOP cold jobs 0").await
    }

    async fn block_with(
        &mut self,
        command: &str,
    ) -> (Arc<Pipeline>, oneshot::Receiver<PendingWrite>) {
        let pipeline = Pipeline::parse(command);
        let (claimed, receiver) = oneshot::channel();
        let procedure = Arc::clone(&pipeline);
        let arrived_at = self.driver.clock.now().into();
        let write = BlockingWrite { procedure, ack: AckLevel::Quorum, arrived_at, claimed };
        self.propose(Proposal::Blocking(Box::new(write))).await;
        (pipeline, receiver)
    }

    async fn exhaust_retries(&mut self) {
        for _ in 0..RETRIES_MAX {
            self.retry().await;
        }
    }
}

#[tokio::test]
async fn pipeline_that_misses_runs_each_command_once() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    let (pipeline, pending) = node.send("INCR a;INCR cold;INCR a").await;
    assert_eq!(node.call("INCR a").await, ":1");
    node.exhaust_retries().await;
    assert!(is_evaluated(&pending));
    assert_eq!(pipeline.replies(), ":2 :1 :3");
}

#[tokio::test]
async fn discarded_attempt_does_not_abort_own_transaction() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    let (pipeline, _pending) = node.send("WATCH a;MULTI;SET a 1;DEL a;INCR cold;EXEC").await;
    node.retry().await;
    assert_eq!(pipeline.replies(), "+OK +OK +QUEUED +QUEUED +QUEUED *3 +OK :1 :1");
}

#[tokio::test]
async fn write_during_miss_aborts_transaction() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    let (pipeline, _pending) = node.send("WATCH a;MULTI;INCR cold;EXEC").await;
    node.call("SET a 1;DEL a").await;
    node.retry().await;
    assert_eq!(pipeline.replies(), "+OK +OK +QUEUED *-1");
}

#[tokio::test]
async fn blocking_command_takes_one_job_pushed_during_or_after_its_miss() {
    for is_pushed_during_miss in [true, false] {
        let mut node = Node::start().await;
        drop(node.hold_cold_key());
        let (pop, mut claimed) = node.block().await;
        if !is_pushed_during_miss {
            node.exhaust_retries().await;
        }
        let _push = node.send("RPUSH jobs a b").await;
        node.exhaust_retries().await;
        node.iterate(Wakeup::Event).await;
        assert!(is_evaluated(&claimed.try_recv().unwrap()));
        assert_eq!(pop.replies(), "*2 $4 jobs $1 a");
        assert_eq!(node.call("LLEN jobs").await, ":1");
    }
}

#[tokio::test]
async fn blocking_command_cancelled_during_its_miss_takes_nothing() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    drop(node.block().await);
    node.call("RPUSH jobs a").await;
    node.retry().await;
    assert_eq!(node.call("LLEN jobs").await, ":1");
    assert!(node.driver.waiters.is_empty());
}

#[tokio::test]
async fn push_whose_waiter_would_miss_delays_no_other_write() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    let (first, mut first_claimed) = node.block_with("BLPOP jobs 0").await;
    let (second, _claimed) = node.block().await;
    node.exhaust_retries().await;
    let (_, push) = node.send("RPUSH jobs a b c").await;
    assert_eq!(node.call("INCR other").await, ":1");
    assert!(!node.has_appended("jobs"));
    assert!(!is_evaluated(&push) && first_claimed.try_recv().is_err());
    node.exhaust_retries().await;
    assert_eq!(node.call("LPOP jobs").await, "$1 c");
    assert_eq!(first.replies(), "*2 $4 jobs $1 a");
    assert_eq!(second.replies(), "*2 $4 jobs $1 b");
}

/// Logs one step, and a second one if it can read the key `cold`.
#[derive(Debug)]
struct TwoSteps;

impl Procedure for TwoSteps {
    fn name(&self) -> &'static str {
        "REDIS"
    }

    fn keys(&self) -> &[Bytes] {
        &[]
    }

    fn run(&self, state: &mut dyn State, _: u64) -> Result<Effects, WriteError> {
        state.append_step(Effects { changes: vec![change("first", 1)], ..Effects::default() })?;
        if state.get(&key("cold")).is_ok() {
            state.append_step(Effects {
                changes: vec![change("second", 1)],
                ..Effects::default()
            })?;
        }
        Ok(Effects::default())
    }
}

#[tokio::test]
async fn miss_after_step_ends_procedure_and_keeps_step() {
    let mut node = Node::start().await;
    drop(node.hold_cold_key());
    let pending = node.write_if(Vec::new(), Action::Run(Arc::new(TwoSteps))).await;
    assert!(is_evaluated(&pending));
    assert!(node.has_appended("first") && !node.has_appended("second"));
}
