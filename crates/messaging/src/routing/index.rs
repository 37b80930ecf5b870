//! The index that finds the bindings of one exchange that match a message.
//!
//! Every binding is a path in one [`Trie`], which starts with the name of its exchange:
//!
//! | Type | Further labels |
//! | --- | --- |
//! | `direct` | the key |
//! | `fanout` | none |
//! | `topic` | the words of the pattern |
//! | `headers` | the conditions in the order of their names; with `any`, one path per condition |

use std::collections::BTreeSet;

use super::trie::{NodeId, Path, ROOT, Reader, Trie};
use super::{Arguments, Binding, Destination, ExchangeType, Value};
use crate::ids::Name;

const ONE_WORD: &str = "*";
const ANY_WORDS: &str = "#";

#[derive(Clone, Debug, Default)]
pub(super) struct BindingIndex(Trie);

/// The parts of a message that bindings examine.
pub(super) struct Subject<'a> {
    pub(super) keys: &'a [String],
    /// Called only by a headers exchange.
    pub(super) headers: &'a dyn Fn() -> Arguments,
}

impl BindingIndex {
    pub(super) fn insert(&mut self, kind: ExchangeType, binding: &Binding) {
        for path in paths(kind, binding) {
            self.0.insert(&path, &binding.destination);
        }
    }

    pub(super) fn remove(&mut self, kind: ExchangeType, binding: &Binding) {
        for path in paths(kind, binding) {
            self.0.remove(&path, &binding.destination);
        }
    }

    /// Returns the destinations of the matching bindings. A destination can occur several times.
    pub(super) fn matches(
        &self,
        exchange: &Name,
        kind: ExchangeType,
        subject: &Subject<'_>,
    ) -> Vec<&Destination> {
        let mut reader = self.0.reader();
        let Some(start) = reader.child(ROOT, exchange.as_str().as_bytes()) else {
            return Vec::new();
        };
        // A set, so that repeated keys do not multiply the destinations of a node.
        let mut nodes = BTreeSet::new();
        match kind {
            ExchangeType::Fanout => return reader.destinations(start).collect(),
            ExchangeType::Direct => {
                for key in subject.keys {
                    nodes.extend(reader.child(start, key.as_bytes()));
                }
            }
            ExchangeType::Topic => {
                for key in subject.keys {
                    nodes.extend(match_topic(&mut reader, start, key));
                }
            }
            ExchangeType::Headers => {
                nodes.extend(match_headers(&mut reader, start, &(subject.headers)()));
            }
        }
        nodes.into_iter().flat_map(|node| reader.destinations(node)).collect()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

fn paths(kind: ExchangeType, binding: &Binding) -> Vec<Path> {
    let mut path = vec![binding.source.as_str().as_bytes().to_vec()];
    match kind {
        ExchangeType::Fanout => {}
        ExchangeType::Direct => path.push(binding.key.as_bytes().to_vec()),
        ExchangeType::Topic => {
            path.extend(words(&binding.key).map(|word| word.as_bytes().to_vec()))
        }
        ExchangeType::Headers => {
            let Ok(mode) = binding.header_match() else { return Vec::new() };
            let labels = binding.conditions(mode).map(|(name, value)| header_label(name, value));
            if !mode.needs_all {
                return labels.map(|label| vec![path[0].clone(), label]).collect();
            }
            path.extend(labels);
        }
    }
    vec![path]
}

/// Splits a key at its dots. The empty key has no words, and any other key can have empty ones.
fn words(key: &str) -> impl Iterator<Item = &str> {
    key.split('.').filter(move |_| !key.is_empty())
}

/// A trie node that the words so far can reach.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TopicState {
    node: NodeId,
    /// True if the node follows a `#`, which can consume further words.
    repeats: bool,
}

/// Runs the patterns as a nondeterministic automaton. It visits a node at most once per word, so
/// a pattern with many `#` causes no backtracking.
fn match_topic(reader: &mut Reader<'_>, start: NodeId, key: &str) -> Vec<NodeId> {
    let mut states = BTreeSet::new();
    enter(reader, &mut states, TopicState { node: start, repeats: false });
    for word in words(key) {
        for state in std::mem::take(&mut states) {
            if state.repeats {
                enter(reader, &mut states, state);
            }
            // In a routing key, `#` is an ordinary word that no pattern can spell.
            let labels = [word, ONE_WORD].into_iter().filter(|label| *label != ANY_WORDS);
            for label in labels {
                if let Some(node) = reader.child(state.node, label.as_bytes()) {
                    enter(reader, &mut states, TopicState { node, repeats: false });
                }
            }
        }
    }
    states.into_iter().map(|state| state.node).collect()
}

/// Adds a state, and those that follow if `#` consumes no word.
fn enter(reader: &mut Reader<'_>, states: &mut BTreeSet<TopicState>, mut state: TopicState) {
    while states.insert(state)
        && let Some(node) = reader.child(state.node, ANY_WORDS.as_bytes())
    {
        state = TopicState { node, repeats: true };
    }
}

/// The label of a condition. A null value requires only the presence of the header.
fn header_label(name: &str, value: &Value) -> Vec<u8> {
    postcard::to_extend(&(name, value), Vec::new()).expect("encoding into a Vec cannot fail")
}

/// Returns the nodes whose conditions the headers all satisfy.
fn match_headers(reader: &mut Reader<'_>, start: NodeId, headers: &Arguments) -> Vec<NodeId> {
    let mut reached = vec![start];
    for (name, value) in headers.iter() {
        let mut labels = vec![header_label(name, &Value::Null)];
        // A value that exceeds the limit of arguments equals no condition.
        if *value != Value::Null && value.size() <= super::MAX_ARGUMENT_BYTES {
            labels.push(header_label(name, value));
        }
        for position in 0..reached.len() {
            for label in &labels {
                let child = reader.child(reached[position], label);
                reached.extend(child);
            }
        }
    }
    reached
}
