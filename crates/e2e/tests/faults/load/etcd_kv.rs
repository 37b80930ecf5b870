//! Register operations over the etcd API.

use std::collections::BTreeMap;

use api::etcd::{
    CompareRequest, DeleteRangeRequest, Enum, Header, KeyValue, OpRequest, OpResponse, PutRequest,
    RangeRequest, RangeResponse, Target, TxnRequest,
};
use sim::history::Outcome;
use sim::linearizability::kv::{Op, Ret};
use sim::watch::Event;

use super::Completion;
use super::etcd::{CallError, EtcdClient, blob, int, number, text};
use super::registers::{LastReads, OpResult};

/// Executes an operation and returns its result.
pub(super) async fn execute(client: EtcdClient<'_>, op: &Op, last_reads: &LastReads) -> OpResult {
    let mut effects = Effects::default();
    match effects.call(client, op, last_reads).await {
        Ok((header, ret)) => {
            let revision = number(header.revision);
            let written = effects.written.into_iter();
            let written = written.map(|(key, value)| Event { revision, key, value }).collect();
            let ended =
                Completion { outcome: Outcome::Done(ret), revision: Some(revision), written };
            OpResult { ended, reads: effects.reads }
        }
        // A failed read has no effect.
        Err(_) if matches!(op, Op::Get { .. }) => {
            OpResult::ended(Completion::without(Outcome::Failed))
        }
        Err(error) => OpResult::ended(Completion::without(error.outcome())),
    }
}

/// The keys that a successful operation has written and read.
#[derive(Default)]
struct Effects {
    written: Vec<(String, Option<String>)>,
    reads: Vec<(String, Option<(String, u64)>)>,
}

impl Effects {
    async fn call(
        &mut self,
        client: EtcdClient<'_>,
        op: &Op,
        last_reads: &LastReads,
    ) -> Result<(Header, Ret), CallError> {
        Ok(match op {
            Op::Get { key } => {
                let response = client.call(get(key)).await?;
                (response.header, self.read(key, &response))
            }
            Op::Put { key, value } => {
                (client.call(put(key, value)).await?.header, self.wrote(key, value))
            }
            Op::Delete { key } => {
                let delete = DeleteRangeRequest { key: blob(key), ..Default::default() };
                let response = client.call(delete).await?;
                let was_there = response.deleted.0 == 1;
                if was_there {
                    self.written.push((key.clone(), None));
                }
                (response.header, Ret::Deleted(was_there))
            }
            Op::Cas { key, value, .. } => {
                let revision = last_reads
                    .get(key)
                    .and_then(Option::as_ref)
                    .map_or(0, |(_, revision)| *revision);
                let response = client.call(compare_and_put(key, revision, value)).await?;
                if response.succeeded {
                    self.wrote(key, value);
                }
                (response.header, Ret::Swapped(response.succeeded))
            }
            Op::Txn { when, then, otherwise } => {
                let txn = TxnRequest {
                    compare: when.iter().map(compare).collect(),
                    success: then.iter().map(operation).collect(),
                    failure: otherwise.iter().map(operation).collect(),
                };
                let response = client.call(txn).await?;
                let branch = if response.succeeded { then } else { otherwise };
                let results = branch.iter().zip(&response.responses).map(|pair| match pair {
                    (Op::Put { key, value }, OpResponse::Put(_)) => self.wrote(key, value),
                    (Op::Get { key }, OpResponse::Range(range)) => self.read(key, range),
                    (op, response) => panic!("{op:?} returned {response:?}"),
                });
                let results = results.collect();
                (response.header, Ret::Txn { succeeded: response.succeeded, results })
            }
        })
    }

    fn wrote(&mut self, key: &str, value: &str) -> Ret {
        self.written.push((key.to_owned(), Some(value.to_owned())));
        Ret::Written
    }

    fn read(&mut self, key: &str, response: &RangeResponse) -> Ret {
        let found = key_values(response).remove(key);
        self.reads.push((key.to_owned(), found.clone()));
        Ret::Value(found.map(|(value, _)| value))
    }
}

pub(super) fn get(key: &str) -> RangeRequest {
    RangeRequest { key: blob(key), ..RangeRequest::default() }
}

pub(super) fn put(key: &str, value: &str) -> PutRequest {
    PutRequest { key: blob(key), value: blob(value), ..PutRequest::default() }
}

/// Returns the value and modification revision of each key in a range response.
pub(super) fn key_values(range: &RangeResponse) -> BTreeMap<String, (String, u64)> {
    let entry = |kv: &KeyValue| (text(&kv.key), (text(&kv.value), number(kv.mod_revision)));
    range.kvs.iter().map(entry).collect()
}

/// The transaction with which Kubernetes writes. Revision 0 requires that the key does not exist.
fn compare_and_put(key: &str, revision: u64, value: &str) -> TxnRequest {
    let target = Enum(Target::Mod);
    let mod_revision = int(revision);
    TxnRequest {
        compare: vec![CompareRequest {
            key: blob(key),
            target,
            mod_revision,
            ..Default::default()
        }],
        success: vec![OpRequest { request_put: Some(put(key, value)), ..OpRequest::default() }],
        failure: Vec::new(),
    }
}

fn compare((key, value): &(String, Option<String>)) -> CompareRequest {
    let target = Enum(if value.is_some() { Target::Value } else { Target::Create });
    let value = blob(value.as_deref().unwrap_or_default());
    CompareRequest { key: blob(key), target, value, ..CompareRequest::default() }
}

fn operation(op: &Op) -> OpRequest {
    match op {
        Op::Put { key, value } => {
            OpRequest { request_put: Some(put(key, value)), ..OpRequest::default() }
        }
        Op::Get { key } => OpRequest { request_range: Some(get(key)), ..OpRequest::default() },
        _ => unreachable!("transactions put and get"),
    }
}
