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
//!
//! The bindings of an `x-jms-topic` exchange are listed separately, each with its parsed selector.

use std::cell::{Cell, LazyCell, OnceCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use imbl::OrdMap;

use super::exchange::Matching;
use super::selector::Selector;
use super::trie::{NodeId, Path, ROOT, Reader, Trie};
use super::{Arguments, Binding, Destination, Value};
use crate::ids::Name;

const ONE_WORD: &str = "*";
const ANY_WORDS: &str = "#";

#[derive(Clone, Debug, Default)]
pub(super) struct BindingIndex {
    trie: Trie,
    /// By exchange. No inner map is empty.
    selectors: OrdMap<Name, OrdMap<Arc<Binding>, Arc<Selector>>>,
}

/// The parts of a message that bindings examine.
pub(super) struct Subject<'a> {
    pub(super) keys: &'a [String],
    /// Decoded for the first exchange that examines them.
    headers: LazyCell<Arguments, &'a dyn Fn() -> Arguments>,
    longest_header_bytes: OnceCell<usize>,
    /// The bytes that selectors may still examine. `None` once a selector has been skipped.
    pub(super) budget: Cell<Option<u64>>,
}

impl<'a> Subject<'a> {
    pub(super) fn new(keys: &'a [String], headers: &'a dyn Fn() -> Arguments, budget: u64) -> Self {
        Self {
            keys,
            headers: LazyCell::new(headers),
            longest_header_bytes: OnceCell::new(),
            budget: Cell::new(Some(budget)),
        }
    }

    /// Subtracts the cost of a selector from the budget. Returns false if the budget is too small.
    fn charge(&self, selector: &Selector) -> bool {
        let longest = self.longest_header_bytes.get_or_init(|| {
            let texts = self.headers.iter().filter_map(|(_, value)| value.as_text());
            texts.map(str::len).max().unwrap_or(0)
        });
        let cost = selector.cost(*longest);
        let left = self.budget.get().and_then(|budget| budget.checked_sub(cost));
        self.budget.set(left);
        left.is_some()
    }
}

impl BindingIndex {
    pub(super) fn insert(&mut self, matching: Matching, binding: &Arc<Binding>) {
        for path in paths(matching, binding) {
            self.trie.insert(&path, &binding.destination);
        }
        if matching == Matching::Selector
            && let Ok(selector) = Selector::of(&binding.arguments)
        {
            let selectors = self.selectors.entry(binding.source.clone()).or_default();
            selectors.insert(binding.clone(), Arc::new(selector));
        }
    }

    pub(super) fn remove(&mut self, matching: Matching, binding: &Binding) {
        for path in paths(matching, binding) {
            self.trie.remove(&path, &binding.destination);
        }
        if let Some(selectors) = self.selectors.get_mut(&binding.source) {
            selectors.remove(binding);
            if selectors.is_empty() {
                self.selectors.remove(&binding.source);
            }
        }
    }

    /// Returns the destinations of the bindings whose selector is true, unless their key is `excluded`.
    /// The result is incomplete if it exhausts the subject's budget.
    pub(super) fn select(
        &self,
        exchange: &Name,
        subject: &Subject<'_>,
        excluded: &BTreeSet<&str>,
    ) -> Vec<&Destination> {
        let mut destinations = Vec::new();
        for (binding, selector) in self.selectors.get(exchange).into_iter().flatten() {
            if excluded.contains(binding.key.as_str()) {
                continue;
            }
            if !subject.charge(selector) {
                break;
            }
            if selector.matches(&subject.headers) {
                destinations.push(&binding.destination);
            }
        }
        destinations
    }

    /// Returns the destinations of the matching paths. A destination can occur several times.
    pub(super) fn matches(
        &self,
        exchange: &Name,
        matching: Matching,
        subject: &Subject<'_>,
    ) -> Vec<&Destination> {
        let mut reader = self.trie.reader();
        let Some(start) = reader.child(ROOT, exchange.as_str().as_bytes()) else {
            return Vec::new();
        };
        // A set, so that repeated keys do not multiply the destinations of a node.
        let mut nodes = BTreeSet::new();
        match matching {
            Matching::Selector => {}
            Matching::Fanout => return reader.destinations(start).collect(),
            Matching::Direct => {
                for key in subject.keys {
                    nodes.extend(reader.child(start, key.as_bytes()));
                }
            }
            Matching::Topic => {
                for key in subject.keys {
                    nodes.extend(match_topic(&mut reader, start, key));
                }
            }
            Matching::Headers => {
                nodes.extend(match_headers(&mut reader, start, &subject.headers));
            }
        }
        nodes.into_iter().flat_map(|node| reader.destinations(node)).collect()
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.trie.is_empty() && self.selectors.is_empty()
    }
}

fn paths(matching: Matching, binding: &Binding) -> Vec<Path> {
    let mut path = vec![binding.source.as_str().as_bytes().to_vec()];
    match matching {
        Matching::Selector => return Vec::new(),
        Matching::Fanout => {}
        Matching::Direct => path.push(binding.key.as_bytes().to_vec()),
        Matching::Topic => path.extend(words(&binding.key).map(|word| word.as_bytes().to_vec())),
        Matching::Headers => {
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

/// Returns true if one pattern of a topic exchange matches a key.
pub(super) fn pattern_matches(pattern: &str, key: &str) -> bool {
    let key: Vec<&str> = words(key).collect();
    // For each number of leading words, whether the labels so far match exactly those.
    let mut matched = vec![false; key.len() + 1];
    matched[0] = true;
    for label in words(pattern) {
        if label == ANY_WORDS {
            let shortest = matched.iter().position(|is_match| *is_match).unwrap_or(matched.len());
            matched[shortest..].fill(true);
            continue;
        }
        for (position, word) in key.iter().enumerate().rev() {
            matched[position + 1] = matched[position] && (label == ONE_WORD || label == *word);
        }
        matched[0] = false;
    }
    matched[key.len()]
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
