//! Partitions a history into independent groups of operations.

use std::collections::BTreeMap;

use super::Model;
use crate::history::{Operation, Outcome};

/// Splits the operations that may have taken effect into groups that share no key.
pub(super) fn split<'a, M: Model>(
    model: &M,
    operations: &'a [Operation<M::Op, M::Ret>],
) -> Vec<Vec<&'a Operation<M::Op, M::Ret>>> {
    let effective: Vec<_> = operations
        .iter()
        .filter(|operation| !matches!(operation.outcome, Outcome::Failed))
        .collect();
    let mut union = UnionFind::default();
    let mut owners: BTreeMap<M::Key, usize> = BTreeMap::new();
    let mut everywhere = Vec::new();
    for (id, operation) in effective.iter().enumerate() {
        union.parents.push(id);
        let keys = model.keys(&operation.op);
        if keys.is_empty() {
            everywhere.push(id);
        }
        for key in keys {
            let owner = *owners.entry(key).or_insert(id);
            union.join(owner, id);
        }
    }
    if let Some(first) = everywhere.first() {
        for id in 0..effective.len() {
            union.join(*first, id);
        }
    }
    let mut groups: BTreeMap<usize, Vec<_>> = BTreeMap::new();
    for (id, operation) in effective.into_iter().enumerate() {
        groups.entry(union.root(id)).or_default().push(operation);
    }
    groups.into_values().collect()
}

/// A union-find structure.
#[derive(Default)]
struct UnionFind {
    parents: Vec<usize>,
}

impl UnionFind {
    fn root(&mut self, mut id: usize) -> usize {
        while self.parents[id] != id {
            self.parents[id] = self.parents[self.parents[id]];
            id = self.parents[id];
        }
        id
    }

    fn join(&mut self, one: usize, other: usize) {
        let one = self.root(one);
        let other = self.root(other);
        self.parents[one.max(other)] = one.min(other);
    }
}
