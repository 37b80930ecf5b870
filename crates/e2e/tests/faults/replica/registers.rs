//! Single keys, read strongly and written by a quorum, some on condition: linearizable, each by itself.
//!
//! As in the load on coordinators, keys are given up after a while for new ones, and no value is
//! written twice.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use reqwest::{Method, RequestBuilder};
use sim::Rng;
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use sim::watch::Event;
use tokio::time::sleep;

use super::call::{Answer, send};
use super::load::Shared;
use super::record::{At, Fate};
use crate::record::Ended;

const KEYS: u64 = 3;
/// Operations of one client until it takes new keys. All clients are about as fast.
const GENERATION: u64 = 80;
const PAUSE: Duration = Duration::from_millis(10);

pub(super) struct Register {
    process: u64,
    shared: Arc<Shared>,
    rng: Rng,
    operations: u64,
    /// What was last read or written of each key.
    known: BTreeMap<String, Option<(String, At)>>,
}

impl Register {
    pub(super) const fn new(process: u64, shared: Arc<Shared>, rng: Rng) -> Self {
        Self { process, shared, rng, operations: 0, known: BTreeMap::new() }
    }

    pub(super) async fn run(mut self) {
        while !self.shared.is_over() {
            self.operations += 1;
            let generation = self.operations / GENERATION;
            let key = format!("r/{generation}/{}", self.rng.range(0..KEYS));
            let op = self.draw(key.clone());
            let door = self.shared.any_door(&mut self.rng).clone();
            let request = |method, query| door.request(method, &format!("/v1/kv/{key}?{query}"));
            let version = self.known.get(&key).cloned().flatten().map(|(_, version)| version);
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
            let answer = send(request).await;
            if let Ok(answer) = &answer
                && !matches!(op, Op::Get { .. })
            {
                self.shared.acknowledged(answer);
            }
            let ended = self.ended(&op, key, answer);
            self.shared.recorder.end(call, ended);
            sleep(self.shared.intensity.pause(PAUSE)).await;
        }
    }

    fn draw(&mut self, key: String) -> Op {
        let value = format!("{}-{}", self.process, self.operations);
        let expected = self.known.get(&key).cloned().flatten().map(|(value, _)| value);
        match self.rng.index(10) {
            0..4 => Op::Get { key },
            4..6 => Op::Put { key, value },
            // A delete does not say whether there was something; one on condition knows.
            6 if expected.is_some() => Op::Txn {
                when: vec![(key.clone(), expected)],
                then: vec![Op::Delete { key }],
                otherwise: vec![],
            },
            _ => Op::Cas { key, expected, value },
        }
    }

    fn ended(&mut self, op: &Op, key: String, answer: Result<Answer, Fate>) -> Ended {
        let answer = match answer {
            Ok(answer) => answer,
            Err(Fate::Unknown) => return Ended::without(Outcome::Unknown),
            Err(_) => return Ended::without(Outcome::Failed),
        };
        if let Op::Get { .. } = op {
            let Some(found) = answer.found() else { return Ended::without(Outcome::Failed) };
            self.known.insert(key, found.clone());
            return Ended::saw(Ret::Value(found.map(|(value, _)| value)), None);
        }
        let swapped = |succeeded| match op {
            Op::Put { .. } => Ret::Written,
            Op::Txn { .. } => {
                let results = if succeeded { vec![Ret::Deleted(true)] } else { vec![] };
                Ret::Txn { succeeded, results }
            }
            _ => Ret::Swapped(succeeded),
        };
        match (answer.fate(), answer.version) {
            (Fate::Done, Some(version)) => {
                let value = match op {
                    Op::Put { value, .. } | Op::Cas { value, .. } => Some(value.clone()),
                    _ => None,
                };
                let known = value.clone().map(|value| (value, version));
                self.known.insert(key.clone(), known);
                Ended::wrote(swapped(true), vec![Event { revision: version.1, key, value }])
            }
            (_, _) if answer.status == 412 => {
                self.known.remove(&key);
                Ended::saw(swapped(false), None)
            }
            (Fate::Denied, _) => Ended::without(Outcome::Failed),
            (Fate::Done | Fate::Unknown, _) => Ended::without(Outcome::Unknown),
        }
    }
}

fn on_condition(request: RequestBuilder, version: Option<At>) -> RequestBuilder {
    match version {
        Some((epoch, index)) => request.header("if-match", format!("\"{epoch}:{index}\"")),
        None => request.header("if-none-match", "*"),
    }
}
