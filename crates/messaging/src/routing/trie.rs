//! A persistent trie from sequences of labels to destinations.
//!
//! Nodes are numbers and edges are entries of one ordered map. Cloning is therefore O(1), a node
//! costs one map entry, and no operation recurses.

use std::sync::Arc;

use imbl::OrdMap;

use super::Destination;

/// The number of a node.
pub(super) type NodeId = u64;

pub(super) const ROOT: NodeId = 0;

/// The labels from the root to a node.
pub(super) type Path = Vec<Vec<u8>>;

#[derive(Clone, Debug, Default)]
pub(super) struct Trie {
    /// The key is the parent's number, followed by the label.
    edges: OrdMap<Arc<[u8]>, Edge>,
    /// The number of insertions of each destination at each node. `None` only starts a range.
    targets: OrdMap<(NodeId, Option<Destination>), usize>,
    last_node: NodeId,
}

#[derive(Clone, Copy, Debug)]
struct Edge {
    child: NodeId,
    /// The number of inserted paths that contain the edge.
    paths: usize,
}

/// Writes the key of an edge into `buffer`.
fn edge_key<'a>(buffer: &'a mut Vec<u8>, parent: NodeId, label: &[u8]) -> &'a [u8] {
    buffer.clear();
    buffer.extend_from_slice(&parent.to_be_bytes());
    buffer.extend_from_slice(label);
    buffer
}

impl Trie {
    pub(super) fn insert(&mut self, path: &Path, destination: &Destination) {
        let mut buffer = Vec::new();
        let mut node = ROOT;
        for label in path {
            let key = edge_key(&mut buffer, node, label);
            if let Some(edge) = self.edges.get_mut(key) {
                edge.paths += 1;
                node = edge.child;
            } else {
                self.last_node += 1;
                node = self.last_node;
                self.edges.insert(key.into(), Edge { child: node, paths: 1 });
            }
        }
        *self.targets.entry((node, Some(destination.clone()))).or_insert(0) += 1;
    }

    /// Undoes one [`insert`](Self::insert), and removes the nodes that no other path uses.
    pub(super) fn remove(&mut self, path: &Path, destination: &Destination) {
        let mut buffer = Vec::new();
        let mut node = ROOT;
        for label in path {
            let key = edge_key(&mut buffer, node, label);
            let edge = self.edges.get_mut(key).expect("the path was inserted");
            node = edge.child;
            edge.paths -= 1;
            if edge.paths == 0 {
                self.edges.remove(key);
            }
        }
        let target = (node, Some(destination.clone()));
        let count = self.targets.get_mut(&target).expect("the destination was inserted");
        *count -= 1;
        if *count == 0 {
            self.targets.remove(&target);
        }
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        Reader { trie: self, buffer: Vec::with_capacity(64) }
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.edges.is_empty() && self.targets.is_empty()
    }
}

/// Walks a trie, with one buffer for the keys of all lookups.
pub(super) struct Reader<'a> {
    trie: &'a Trie,
    buffer: Vec<u8>,
}

impl<'a> Reader<'a> {
    pub(super) fn child(&mut self, parent: NodeId, label: &[u8]) -> Option<NodeId> {
        let key = edge_key(&mut self.buffer, parent, label);
        self.trie.edges.get(key).map(|edge| edge.child)
    }

    /// Returns the distinct destinations whose paths end at `node`.
    pub(super) fn destinations(
        &self,
        node: NodeId,
    ) -> impl Iterator<Item = &'a Destination> + use<'a> {
        let targets = self.trie.targets.range((node, None)..(node + 1, None));
        targets.filter_map(|((_, destination), _)| destination.as_ref())
    }
}
