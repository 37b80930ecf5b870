//! A trie of pattern tokens, with one value per pattern.
//!
//! A match follows the literal edge and the `*` edge of each node that it reaches. Its cost depends
//! on the patterns that match a prefix of the subject, and on no others.

#![expect(
    clippy::disallowed_types,
    reason = "the hasher has a fixed seed, and no log stores the trie"
)]

use std::collections::HashMap;
use std::ops::ControlFlow;

use foldhash::fast::FixedState;

use super::grammar::{ONE_TOKEN, REMAINING_TOKENS};

/// Estimated memory of a node without its token: the node, and its share of the parent's table.
const NODE_BYTES: usize = 256;

/// A table of at most this capacity is never shrunk.
const SMALL_TABLE: usize = 16;

#[derive(Debug)]
pub(super) struct Trie<V> {
    root: Node<V>,
    bytes: usize,
}

#[derive(Debug)]
struct Node<V> {
    literals: HashMap<Box<[u8]>, Box<Self>, FixedState>,
    one_token: Option<Box<Self>>,
    remaining_tokens: Option<Box<Self>>,
    /// The value of the pattern that ends here.
    value: Option<Box<V>>,
}

impl<V: Default> Trie<V> {
    pub(super) fn new(seed: u64) -> Self {
        Self { root: Node::new(FixedState::with_seed(seed)), bytes: 0 }
    }

    /// Returns the estimated memory of the nodes.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the value of `pattern`, which it creates if necessary.
    pub(super) fn entry(&mut self, pattern: &str) -> &mut V {
        let mut node = &mut self.root;
        for token in pattern.split('.') {
            let hasher = node.literals.hasher().clone();
            let create = || {
                self.bytes += NODE_BYTES + token.len();
                Box::new(Node::new(hasher))
            };
            node = match token {
                ONE_TOKEN => node.one_token.get_or_insert_with(create),
                REMAINING_TOKENS => node.remaining_tokens.get_or_insert_with(create),
                _ => node.literals.entry(token.as_bytes().into()).or_insert_with(create),
            };
        }
        node.value.get_or_insert_default()
    }

    pub(super) fn get_mut(&mut self, pattern: &str) -> Option<&mut V> {
        let mut node = &mut self.root;
        for token in pattern.split('.') {
            node = node.child_mut(token)?;
        }
        node.value.as_deref_mut()
    }

    /// Removes the value of `pattern`, and the nodes that no other pattern needs.
    pub(super) fn remove(&mut self, pattern: &str) {
        self.bytes -= self.root.remove(pattern.split('.'));
    }

    /// Visits the value of each pattern that matches `subject` and has no wildcard among its first
    /// `literal_tokens` tokens.
    pub(super) fn matches<'a>(
        &'a self,
        subject: &[u8],
        literal_tokens: usize,
        visit: &mut impl FnMut(&'a V),
    ) {
        self.root.matches(Some(subject), literal_tokens, visit);
    }

    /// Visits each pattern with its value, until `visit` breaks.
    pub(super) fn for_each(
        &self,
        visit: &mut impl FnMut(&str, &V) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        self.root.for_each(&mut String::new(), visit)
    }
}

impl<V> Node<V> {
    fn new(hasher: FixedState) -> Self {
        let literals = HashMap::with_hasher(hasher);
        Self { literals, one_token: None, remaining_tokens: None, value: None }
    }

    fn is_empty(&self) -> bool {
        self.value.is_none()
            && self.literals.is_empty()
            && self.one_token.is_none()
            && self.remaining_tokens.is_none()
    }

    fn child_mut(&mut self, token: &str) -> Option<&mut Self> {
        match token {
            ONE_TOKEN => self.one_token.as_deref_mut(),
            REMAINING_TOKENS => self.remaining_tokens.as_deref_mut(),
            _ => self.literals.get_mut(token.as_bytes()).map(Box::as_mut),
        }
    }

    /// Returns the bytes that it has freed.
    fn remove(&mut self, mut tokens: std::str::Split<'_, char>) -> usize {
        let Some(token) = tokens.next() else {
            self.value = None;
            return 0;
        };
        let Some(child) = self.child_mut(token) else { return 0 };
        let freed = child.remove(tokens);
        if !child.is_empty() {
            return freed;
        }
        match token {
            ONE_TOKEN => self.one_token = None,
            REMAINING_TOKENS => self.remaining_tokens = None,
            _ => {
                self.literals.remove(token.as_bytes());
                if self.literals.capacity() > SMALL_TABLE.max(4 * self.literals.len()) {
                    self.literals.shrink_to(2 * self.literals.len());
                }
            }
        }
        freed + NODE_BYTES + token.len()
    }

    /// `rest` has the tokens that this node has not consumed.
    fn matches<'a>(
        &'a self,
        mut rest: Option<&[u8]>,
        mut literal_tokens: usize,
        visit: &mut impl FnMut(&'a V),
    ) {
        let mut node = self;
        while let Some(tokens) = rest {
            let token;
            (token, rest) = match memchr::memchr(b'.', tokens) {
                Some(dot) => (&tokens[..dot], Some(&tokens[dot + 1..])),
                None => (tokens, None),
            };
            if literal_tokens > 0 {
                literal_tokens -= 1;
            } else {
                if let Some(child) = &node.remaining_tokens {
                    child.matches(None, 0, visit);
                }
                if let Some(child) = &node.one_token {
                    child.matches(rest, 0, visit);
                }
            }
            match node.literals.get(token) {
                Some(child) => node = child,
                None => return,
            }
        }
        if let Some(value) = &node.value {
            visit(value);
        }
    }

    /// `path` has the tokens up to this node, each followed by a dot.
    fn for_each(
        &self,
        path: &mut String,
        visit: &mut impl FnMut(&str, &V) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if let Some(value) = &self.value {
            visit(&path[..path.len() - 1], value)?;
        }
        let remaining = self.remaining_tokens.iter().map(|child| (REMAINING_TOKENS.into(), child));
        let one = self.one_token.iter().map(|child| (ONE_TOKEN.into(), child));
        let literals =
            self.literals.iter().map(|(token, child)| (String::from_utf8_lossy(token), child));
        let len = path.len();
        for (token, child) in remaining.chain(one).chain(literals) {
            path.push_str(&token);
            path.push('.');
            child.for_each(path, visit)?;
            path.truncate(len);
        }
        ControlFlow::Continue(())
    }
}
