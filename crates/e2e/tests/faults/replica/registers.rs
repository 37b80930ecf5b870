//! Register workload: strong reads, quorum writes and conditional writes, which must be
//! linearizable per key.
//!
//! As in the coordinator workload, keys are replaced periodically and every written value is
//! unique.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use sim::Rng;
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use sim::watch::Event;
use tokio::time::sleep;

use super::call::{Reply, send};
use super::load::Shared;
use super::record::{Position, WriteOutcome};
use crate::record::Completion;

const KEYS: u64 = 3;
/// Number of operations of one client after which it switches to new keys. All clients run at about
/// the same rate.
const GENERATION: u64 = 80;
const THINK_DELAY: Duration = Duration::from_millis(10);

pub(super) struct Register {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
    operations: u64,
    /// The most recently read or written version of each key.
    versions: BTreeMap<String, Option<(String, Position)>>,
}

impl Register {
    pub(super) const fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng, operations: 0, versions: BTreeMap::new() }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            self.operations += 1;
            let generation = self.operations / GENERATION;
            let key = format!("r/{generation}/{}", self.rng.range(0..KEYS));
            let op = self.draw(key.clone());
            let endpoint = self.shared.any_endpoint(&mut self.rng).clone();
            let request =
                |method, query| endpoint.request(method, &format!("/v1/kv/{key}?{query}"));
            let version = self.versions.get(&key).cloned().flatten().map(|(_, version)| version);
            let request = match &op {
                Op::Get { .. } => request(Method::GET, "consistency=strong"),
                Op::Put { value, .. } => request(Method::PUT, "ack=quorum").body(value.clone()),
                Op::Cas { value, .. } => {
                    on_condition(request(Method::PUT, "ack=quorum").body(value.clone()), version)
                }
                Op::Delete { .. } | Op::Txn { .. } => {
                    on_condition(request(Method::DELETE, "ack=quorum"), version)
                }
            };
            let call = self.shared.recorder.call(self.process, op.clone());
            let response = send(request).await;
            if let Ok(response) = &response
                && !matches!(op, Op::Get { .. })
            {
                self.shared.acknowledged(response);
            }
            let ended = self.ended(&op, key, response);
            self.shared.recorder.end(call, ended);
            sleep(self.shared.intensity.pause(THINK_DELAY)).await;
        }
    }

    fn draw(&mut self, key: String) -> Op {
        let value = format!("{}-{}", self.process, self.operations);
        let expected = self.versions.get(&key).cloned().flatten().map(|(value, _)| value);
        match self.rng.index(10) {
            0..4 => Op::Get { key },
            4..6 => Op::Put { key, value },
            // A plain delete does not report whether the key existed, so use a conditional one.
            6 if expected.is_some() => Op::Txn {
                when: vec![(key.clone(), expected)],
                then: vec![Op::Delete { key }],
                otherwise: vec![],
            },
            _ => Op::Cas { key, expected, value },
        }
    }

    fn ended(&mut self, op: &Op, key: String, response: Result<Reply, WriteOutcome>) -> Completion {
        let response = match response {
            Ok(response) => response,
            Err(WriteOutcome::Unknown) => return Completion::without(Outcome::Unknown),
            Err(_) => return Completion::without(Outcome::Failed),
        };
        if let Op::Get { .. } = op {
            let Some(found) = response.found() else { return Completion::without(Outcome::Failed) };
            self.versions.insert(key, found.clone());
            return Completion::saw(Ret::Value(found.map(|(value, _)| value)), None);
        }
        let swapped = |succeeded| match op {
            Op::Put { .. } => Ret::Written,
            Op::Txn { .. } => {
                let results = if succeeded { vec![Ret::Deleted(true)] } else { vec![] };
                Ret::Txn { succeeded, results }
            }
            _ => Ret::Swapped(succeeded),
        };
        match (response.outcome(), response.version) {
            (WriteOutcome::Done, Some(version)) => {
                let value = match op {
                    Op::Put { value, .. } | Op::Cas { value, .. } => Some(value.clone()),
                    _ => None,
                };
                let versions = value.clone().map(|value| (value, version));
                self.versions.insert(key.clone(), versions);
                Completion::wrote(
                    swapped(true),
                    vec![Event { revision: version.index, key, value }],
                )
            }
            (_, _) if response.status == 412 => {
                self.versions.remove(&key);
                Completion::saw(swapped(false), None)
            }
            (WriteOutcome::Rejected, _) => Completion::without(Outcome::Failed),
            (WriteOutcome::Done | WriteOutcome::Unknown, _) => {
                Completion::without(Outcome::Unknown)
            }
        }
    }
}

fn on_condition(request: RequestBuilder, version: Option<Position>) -> RequestBuilder {
    match version {
        Some(Position { epoch, index }) => {
            request.header("if-match", format!("\"{epoch}:{index}\""))
        }
        None => request.header("if-none-match", "*"),
    }
}
