//! Model of a key-value store with compare-and-swap and transactions. Each key is a register.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::Model;

/// A request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Op {
    /// Reads a key.
    Get { key: String },
    /// Writes a key.
    Put {
        key: String,
        /// The new value.
        value: String,
    },
    /// Removes a key.
    Delete { key: String },
    /// Compare-and-swap.
    Cas {
        key: String,
        /// The required current value, or `None` if the key must be absent.
        expected: Option<String>,
        /// The new value.
        value: String,
    },
    /// Atomically executes `then` if all conditions in `when` hold, and `otherwise` if not.
    Txn {
        /// Keys with their required values. `None` requires the key to be absent.
        when: Vec<(String, Option<String>)>,
        /// The success branch.
        then: Vec<Self>,
        /// The failure branch.
        otherwise: Vec<Self>,
    },
}

/// A result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ret {
    /// The result of a get: the value, if any.
    Value(Option<String>),
    /// The result of a put.
    Written,
    /// The result of a delete: true if the key existed.
    Deleted(bool),
    /// The result of a compare-and-swap: true if it wrote.
    Swapped(bool),
    /// The result of a transaction.
    Txn {
        /// True if all conditions held.
        succeeded: bool,
        /// The results of the executed branch, in order.
        results: Vec<Self>,
    },
}

/// The key-value model. It starts empty.
#[derive(Clone, Copy, Debug, Default)]
pub struct Kv;

type Map = BTreeMap<String, String>;

impl Model for Kv {
    type State = Map;
    type Op = Op;
    type Ret = Ret;
    type Key = String;

    fn initial(&self) -> Map {
        Map::new()
    }

    fn keys(&self, op: &Op) -> Vec<String> {
        match op {
            Op::Get { key } | Op::Put { key, .. } | Op::Delete { key } | Op::Cas { key, .. } => {
                vec![key.clone()]
            }
            Op::Txn { when, then, otherwise } => {
                let inner = then.iter().chain(otherwise).flat_map(|op| self.keys(op));
                when.iter().map(|(key, _)| key.clone()).chain(inner).collect()
            }
        }
    }

    fn step(&self, state: &Map, op: &Op, ret: Option<&Ret>) -> Option<Map> {
        if let (Op::Get { key }, Some(Ret::Value(value))) = (op, ret) {
            // Fast path for the most frequent operation: a mismatch needs no clone.
            return (state.get(key) == value.as_ref()).then(|| state.clone());
        }
        let mut after = state.clone();
        let result = apply(&mut after, op);
        ret.is_none_or(|ret| *ret == result).then_some(after)
    }

    fn is_read(&self, op: &Op, ret: &Ret) -> bool {
        match (op, ret) {
            (Op::Get { .. }, _) => true,
            (Op::Delete { .. }, Ret::Deleted(changed))
            | (Op::Cas { .. }, Ret::Swapped(changed)) => !changed,
            (Op::Txn { then, otherwise, .. }, Ret::Txn { succeeded, results }) => {
                let branch = if *succeeded { then } else { otherwise };
                branch.iter().zip(results).all(|(op, ret)| self.is_read(op, ret))
            }
            _ => false,
        }
    }
}

/// Executes an operation on `map` and returns its result.
pub fn apply(map: &mut BTreeMap<String, String>, op: &Op) -> Ret {
    match op {
        Op::Get { key } => Ret::Value(map.get(key).cloned()),
        Op::Put { key, value } => {
            map.insert(key.clone(), value.clone());
            Ret::Written
        }
        Op::Delete { key } => Ret::Deleted(map.remove(key).is_some()),
        Op::Cas { key, expected, value } => {
            let as_expected = map.get(key) == expected.as_ref();
            if as_expected {
                map.insert(key.clone(), value.clone());
            }
            Ret::Swapped(as_expected)
        }
        Op::Txn { when, then, otherwise } => {
            let succeeded = when.iter().all(|(key, value)| map.get(key) == value.as_ref());
            let branch = if succeeded { then } else { otherwise };
            let results = branch.iter().map(|op| apply(map, op)).collect();
            Ret::Txn { succeeded, results }
        }
    }
}
