//! A reader and a writer on each member. They run in its process, as a service's handlers do.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use raft_node::{Group, ProposeError};
use sim::history::{History, Outcome};
use sim::linearizability::kv::{Kv, Op, Ret};
use sim::linearizability::{self, Verdict};
use sim::{Check, Rng, ensure};
use simulator::World;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::MEMBERS;
use super::registers::{self, Registers};
use crate::progress::{Progress, Successes};

const KEYS: [&str; 3] = ["a", "b", "c"];
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The number of operations that the linearizability checker may try.
const SEARCH_BUDGET: u64 = 2_000_000;

pub(super) struct Clients {
    world: World,
    max_payload_bytes: usize,
    readers: Vec<Successes>,
    writers: Vec<Successes>,
    history: RefCell<History<Op, Ret>>,
    /// Ends the pauses of all clients, so that a fault strikes requests in flight.
    pub(super) before_fault: OnceCell<Arc<Notify>>,
    stop: CancellationToken,
}

impl Clients {
    pub(super) fn new(world: &World, progress: &Progress, max_payload_bytes: usize) -> Self {
        let register = |name| (0..MEMBERS).map(|node| progress.client(name, node)).collect();
        Self {
            world: world.clone(),
            max_payload_bytes,
            readers: register("reader"),
            writers: register("writer"),
            history: RefCell::default(),
            before_fault: OnceCell::new(),
            stop: CancellationToken::new(),
        }
    }

    /// Runs the clients of one member until [`stop`](Self::stop).
    pub(super) async fn run(&self, node: usize, group: &Group<Registers>) {
        let both = async { tokio::join!(self.read(node, group), self.write(node, group)) };
        self.stop.run_until_cancelled(both).await;
    }

    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    async fn pause(&self, rng: &mut Rng) {
        let duration = Duration::from_millis(rng.range(1..1_200));
        let _elapsed = timeout(duration, self.before_fault.get().unwrap().notified()).await;
    }

    async fn read(&self, node: usize, group: &Group<Registers>) {
        let mut rng = self.world.rng();
        loop {
            self.pause(&mut rng).await;
            if self.get(node, group, rng.one_of(&KEYS)).await {
                self.readers[node].record();
            }
        }
    }

    async fn write(&self, node: usize, group: &Group<Registers>) {
        let mut rng = self.world.rng();
        loop {
            self.pause(&mut rng).await;
            let op = self.draw_write(group, &mut rng).await;
            // Most payloads are much smaller than the largest.
            let command = registers::command(&op, self.max_payload_bytes >> rng.range(0..12));
            let proposal = async {
                match group.propose(command).await {
                    Ok(applied) => Outcome::Done(applied.reply),
                    Err(ProposeError::Indeterminate) => Outcome::Unknown,
                    Err(_) => Outcome::Failed,
                }
            };
            if self.record(MEMBERS + node, op, proposal).await {
                self.writers[node].record();
            }
        }
    }

    /// Returns a write of a unique value. A compare-and-swap expects the member's current value.
    async fn draw_write(&self, group: &Group<Registers>, rng: &mut Rng) -> Op {
        let key = rng.one_of(&KEYS);
        let expected = group.local(move |state| state.values.get(key).cloned()).await;
        let key = key.to_owned();
        let value = self.history.borrow().operations().len().to_string();
        match expected {
            Ok(expected) if rng.chance(1, 3) => Op::Cas { key, expected, value },
            _ => Op::Put { key, value },
        }
    }

    async fn get(&self, process: usize, group: &Group<Registers>, key: &'static str) -> bool {
        let query = async {
            let value = group.query(move |state| state.values.get(key).cloned()).await;
            value.map_or(Outcome::Failed, |value| Outcome::Done(Ret::Value(value)))
        };
        self.record(process, Op::Get { key: key.to_owned() }, query).await
    }

    /// Adds an operation to the history, and returns true if it succeeded.
    async fn record(
        &self,
        process: usize,
        op: Op,
        request: impl Future<Output = Outcome<Ret>>,
    ) -> bool {
        let now_ms = || self.world.now().as_millis() as u64;
        let call = self.history.borrow_mut().call(process as u64, now_ms(), op);
        let outcome = timeout(REQUEST_TIMEOUT, request).await.unwrap_or(Outcome::Unknown);
        let is_done = matches!(outcome, Outcome::Done(_));
        self.history.borrow_mut().end(call, now_ms(), outcome);
        is_done
    }

    /// Adds the final values to the history, so that the checker sees the loss of the last writes.
    pub(super) async fn read_every_key(&self, group: &Group<Registers>) -> Check {
        for key in KEYS {
            ensure!(self.get(2 * MEMBERS, group, key).await, "the last read of `{key}` failed");
        }
        Ok(())
    }

    pub(super) fn check_history(&self) -> Check {
        match linearizability::check(&Kv, &self.history.borrow(), SEARCH_BUDGET) {
            Verdict::Linearizable { .. } => Ok(()),
            Verdict::Violation(counterexample) => Err(counterexample.to_string()),
            Verdict::GaveUp { steps } => Err(format!("the checker gave up after {steps} steps")),
        }
    }
}
