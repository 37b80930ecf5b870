//! Compact sets and maps of node IDs, stored as sorted boxed slices.
//!
//! A process hosts tens of thousands of groups, each with several of these, and a cluster has three
//! to seven nodes. A B-tree would take ten times the memory. Mutation reallocates, but is rare.

use std::collections::BTreeMap;
use std::{slice, vec};

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;

/// A sorted set of nodes. Serialized as a list.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<NodeId>")]
pub struct NodeSet(Box<[NodeId]>);

impl NodeSet {
    /// Returns the number of nodes.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if the set is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates in ascending order.
    pub fn iter(&self) -> slice::Iter<'_, NodeId> {
        self.0.iter()
    }

    /// Returns true if `node` is in the set.
    #[must_use]
    pub fn contains(&self, node: &NodeId) -> bool {
        self.0.binary_search(node).is_ok()
    }

    /// Adds `node`. Returns false if it was already present.
    pub fn insert(&mut self, node: NodeId) -> bool {
        let Err(at) = self.0.binary_search(&node) else { return false };
        insert(&mut self.0, at, node);
        true
    }

    /// Removes `node`. Returns false if it was absent.
    pub fn remove(&mut self, node: &NodeId) -> bool {
        let Ok(at) = self.0.binary_search(node) else { return false };
        remove(&mut self.0, at);
        true
    }

    /// Iterates over the nodes that are not in `other`.
    pub fn difference<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a NodeId> {
        self.iter().filter(|node| !other.contains(node))
    }
}

impl From<Vec<NodeId>> for NodeSet {
    fn from(mut nodes: Vec<NodeId>) -> Self {
        nodes.sort_unstable();
        nodes.dedup();
        Self(nodes.into())
    }
}

impl FromIterator<NodeId> for NodeSet {
    fn from_iter<I: IntoIterator<Item = NodeId>>(nodes: I) -> Self {
        Vec::from_iter(nodes).into()
    }
}

impl IntoIterator for NodeSet {
    type Item = NodeId;
    type IntoIter = vec::IntoIter<NodeId>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}

impl<'a> IntoIterator for &'a NodeSet {
    type Item = &'a NodeId;
    type IntoIter = slice::Iter<'a, NodeId>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

/// A map sorted by node ID. Serialized as a list of pairs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "Vec<(NodeId, V)>")]
pub struct NodeMap<V>(Box<[(NodeId, V)]>);

impl<V> NodeMap<V> {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns true if the map is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> slice::Iter<'_, (NodeId, V)> {
        self.0.iter()
    }

    /// Iterates over the values in key order.
    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// Iterates mutably over the values in key order.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.0.iter_mut().map(|(_, value)| value)
    }

    /// Iterates over the keys in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = NodeId> {
        self.iter().map(|(node, _)| *node)
    }

    fn find(&self, node: NodeId) -> Result<usize, usize> {
        self.0.binary_search_by_key(&node, |(node, _)| *node)
    }

    /// Returns true if the map has a value for `node`.
    #[must_use]
    pub fn contains_key(&self, node: &NodeId) -> bool {
        self.find(*node).is_ok()
    }

    /// Returns the value for `node`.
    #[must_use]
    pub fn get(&self, node: &NodeId) -> Option<&V> {
        let at = self.find(*node).ok()?;
        let (_, value) = &self.0[at];
        Some(value)
    }

    /// Returns the value for `node`, mutably.
    pub fn get_mut(&mut self, node: &NodeId) -> Option<&mut V> {
        let at = self.find(*node).ok()?;
        let (_, value) = &mut self.0[at];
        Some(value)
    }

    /// Inserts a value and returns the previous one.
    pub fn insert(&mut self, node: NodeId, value: V) -> Option<V> {
        match self.find(node) {
            Ok(at) => {
                let (_, previous) = &mut self.0[at];
                Some(std::mem::replace(previous, value))
            }
            Err(at) => {
                insert(&mut self.0, at, (node, value));
                None
            }
        }
    }

    /// Inserts a value unless `node` already has one.
    pub fn insert_new(&mut self, node: NodeId, value: V) {
        if let Err(at) = self.find(node) {
            insert(&mut self.0, at, (node, value));
        }
    }

    /// Removes and returns the value for `node`.
    pub fn remove(&mut self, node: &NodeId) -> Option<V> {
        let at = self.find(*node).ok()?;
        let (_, value) = remove(&mut self.0, at);
        Some(value)
    }

    /// Keeps only the entries for which `keep` returns true.
    pub fn retain(&mut self, mut keep: impl FnMut(&NodeId, &V) -> bool) {
        let all = std::mem::take(&mut self.0).into_iter();
        self.0 = all.filter(|(node, value)| keep(node, value)).collect();
    }
}

impl<V> Default for NodeMap<V> {
    fn default() -> Self {
        Self(Box::default())
    }
}

/// If a node occurs more than once, its last value wins.
impl<V> From<Vec<(NodeId, V)>> for NodeMap<V> {
    fn from(pairs: Vec<(NodeId, V)>) -> Self {
        pairs.into_iter().collect()
    }
}

impl<V> FromIterator<(NodeId, V)> for NodeMap<V> {
    fn from_iter<I: IntoIterator<Item = (NodeId, V)>>(pairs: I) -> Self {
        Self(BTreeMap::from_iter(pairs).into_iter().collect())
    }
}

impl<'a, V> IntoIterator for &'a NodeMap<V> {
    type Item = &'a (NodeId, V);
    type IntoIter = slice::Iter<'a, (NodeId, V)>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

fn insert<T>(all: &mut Box<[T]>, at: usize, new: T) {
    let mut items = Vec::from(std::mem::take(all));
    items.reserve_exact(1);
    items.insert(at, new);
    *all = items.into();
}

fn remove<T>(all: &mut Box<[T]>, at: usize) -> T {
    let mut items = Vec::from(std::mem::take(all));
    let removed = items.remove(at);
    *all = items.into();
    removed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// The encodings must match too, so that data written from the standard collections stays
        /// readable.
        #[test]
        fn set_and_map_match_btree_collections(steps in prop::collection::vec((any::<bool>(), 0u64..6, any::<u8>()), 0..40)) {
            let mut set = NodeSet::default();
            let mut set_model = BTreeSet::new();
            let mut map = NodeMap::default();
            let mut map_model = BTreeMap::new();
            for (adds, node, value) in steps {
                let node = NodeId(node);
                if adds {
                    prop_assert_eq!(set.insert(node), set_model.insert(node));
                    prop_assert_eq!(map.insert(node, value), map_model.insert(node, value));
                } else {
                    prop_assert_eq!(set.remove(&node), set_model.remove(&node));
                    prop_assert_eq!(map.remove(&node), map_model.remove(&node));
                }
                prop_assert!(set.iter().eq(&set_model));
                prop_assert!(map.iter().map(|(node, value)| (node, value)).eq(&map_model));
                prop_assert_eq!(set.contains(&node), set_model.contains(&node));
                prop_assert_eq!(map.get(&node), map_model.get(&node));
            }
            let bytes = postcard::to_allocvec(&(&set_model, &map_model)).unwrap();
            prop_assert_eq!(&postcard::to_allocvec(&(&set, &map)).unwrap(), &bytes);
            prop_assert_eq!(postcard::from_bytes::<(NodeSet, NodeMap<u8>)>(&bytes).unwrap(), (set, map));
        }
    }

    #[test]
    fn decoding_sorts_and_deduplicates() {
        let nodes = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
        let bytes = postcard::to_allocvec(&nodes(&[3, 1, 3, 2])).unwrap();
        let set: NodeSet = postcard::from_bytes(&bytes).unwrap();
        assert!(set.iter().eq(&nodes(&[1, 2, 3])));
    }
}
