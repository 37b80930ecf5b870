//! Register workload: reads, writes, compare-and-swap, and transactions on pairs of keys.
//!
//! Keys are replaced periodically, so that each key's history stays short enough to search. Every
//! written value is unique.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use sim::Rng;
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use tokio::time::Instant;

use super::Completion;
use super::coverage::GrpcCall;
use super::endpoint::{CLIENT_TIMEOUT, Endpoint};
use super::etcd::{EtcdClient, Transport};
use super::{Shared, etcd_kv, native};

/// Number of keys in use at a time, in addition to one pair.
pub(super) const REGISTERS: u64 = 3;
/// Number of operations, over all clients, after which the keys are replaced.
pub(super) const GENERATION: u64 = 240;
/// Think time, so that a run lasts long enough for its faults.
const THINK_DELAY: Duration = Duration::from_millis(10);
/// The limit up to which a client extends its timeout.
const MAX_TIMEOUT: Duration = Duration::from_secs(8);

/// The most recently read value and revision of each key.
pub(super) type LastReads = BTreeMap<String, Option<(String, u64)>>;

/// The result of an operation, with the versions that it read.
pub(super) struct OpResult {
    pub(super) ended: Completion,
    /// The value and revision of each key that was read.
    pub(super) reads: Vec<(String, Option<(String, u64)>)>,
}

impl OpResult {
    /// A result without reads.
    pub(super) fn ended(ended: Completion) -> Self {
        Self { ended, reads: Vec::new() }
    }
}

pub(super) struct Writer {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
    written: u64,
    last_reads: LastReads,
}

impl Writer {
    pub(super) fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng, written: 0, last_reads: LastReads::new() }
    }

    pub(super) async fn run(mut self) {
        let mut timeout = CLIENT_TIMEOUT;
        while !self.shared.is_over() {
            let generation = self.shared.count_invocation() / GENERATION;
            let mut endpoint = self.shared.any_endpoint(&mut self.rng).clone();
            endpoint.timeout = timeout;
            let op = self.draw(generation);
            let call = self.shared.recorder.call(self.process, op.clone());
            let started = Instant::now();
            let OpResult { ended, reads } = self.execute(&endpoint, &op).await;
            // With a fixed timeout, no write would be acknowledged on an overloaded machine.
            timeout = (2 * started.elapsed()).clamp(CLIENT_TIMEOUT, MAX_TIMEOUT);
            self.last_reads.extend(reads);
            if !ended.written.is_empty() {
                self.shared.done();
            }
            self.shared.recorder.end(call, ended);
            self.shared.think(THINK_DELAY).await;
        }
    }

    /// Uses a random API, because all of them must form one linearizable store.
    async fn execute(&mut self, endpoint: &Endpoint, op: &Op) -> OpResult {
        if self.rng.chance(1, 3) {
            return native::execute(endpoint, op, &self.last_reads).await;
        }
        let transport = Transport::draw(&mut self.rng);
        let result =
            etcd_kv::execute(EtcdClient { endpoint, transport }, op, &self.last_reads).await;
        let call = match result.ended.outcome {
            Outcome::Done(Ret::Value(Some(_))) => GrpcCall::Get,
            Outcome::Done(Ret::Written) => GrpcCall::Put,
            Outcome::Done(Ret::Swapped(true)) => GrpcCall::CompareAndPut,
            _ => return result,
        };
        if transport == Transport::Grpc {
            self.shared.coverage.succeeded(call);
        }
        result
    }

    fn draw(&mut self, generation: u64) -> Op {
        let key = format!("r/{generation}/{}", self.rng.range(0..REGISTERS));
        let [a, b] = ["a", "b"].map(|half| format!("r/{generation}/pair-{half}"));
        match self.rng.index(16) {
            0..5 => Op::Get { key },
            5..8 => Op::Put { key, value: self.value() },
            8 => Op::Delete { key },
            9..11 => Op::Cas { expected: self.expected(&key), key, value: self.value() },
            11 => self.swap_in_transaction(key),
            12 | 13 => {
                let then = [a, b].map(|key| Op::Get { key }).to_vec();
                Op::Txn { when: vec![], then, otherwise: vec![] }
            }
            14 => {
                let value = self.value();
                let then = [a, b].map(|key| Op::Put { key, value: value.clone() }).to_vec();
                Op::Txn { when: vec![], then, otherwise: vec![] }
            }
            _ => self.swap_pair(a, b),
        }
    }

    fn swap_in_transaction(&mut self, key: String) -> Op {
        Op::Txn {
            when: vec![(key.clone(), self.expected(&key))],
            then: vec![Op::Put { key: key.clone(), value: self.value() }],
            otherwise: vec![Op::Get { key }],
        }
    }

    /// Writes different values to both keys of the pair if the first is unchanged since it was last
    /// read.
    fn swap_pair(&mut self, a: String, b: String) -> Op {
        Op::Txn {
            when: vec![(a.clone(), self.expected(&a))],
            then: vec![
                Op::Put { key: a.clone(), value: self.value() },
                Op::Put { key: b.clone(), value: self.value() },
            ],
            otherwise: vec![Op::Get { key: a }, Op::Get { key: b }],
        }
    }

    fn expected(&self, key: &str) -> Option<String> {
        self.last_reads.get(key).cloned().flatten().map(|(value, _)| value)
    }

    fn value(&mut self) -> String {
        self.written += 1;
        format!("{}-{}", self.process, self.written)
    }
}
