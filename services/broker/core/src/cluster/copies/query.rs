//! The peer request for a broker's running copies and the sizes of its replicas.

use std::collections::BTreeMap;

use consensus::GroupId;
use raft_node::GroupCopy;
use serde::{Deserialize, Serialize};

use crate::directory::AnyGroup;
use crate::node::Node;
use crate::route::{OpKind, PeerRequest};

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CopiesQuery {
    /// The groups whose replica sizes the reply includes.
    pub(super) sizes_of: Vec<GroupId>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct CopiesReply {
    pub(super) copies: Vec<GroupCopy>,
    /// The size of the messages that each local replica refers to. During a backfill, this includes
    /// the messages that have not arrived yet.
    pub(super) sizes: BTreeMap<GroupId, u64>,
}

impl PeerRequest for CopiesQuery {
    const KIND: OpKind = OpKind::Copies;
    const IDEMPOTENT: bool = true;
    type Reply = CopiesReply;
}

impl CopiesQuery {
    pub(crate) async fn execute(&self, node: &Node) -> CopiesReply {
        let directory = node.directory();
        let mut sizes = BTreeMap::new();
        for group in &self.sizes_of {
            let Some(handle) = directory.groups.get(group) else { continue };
            if let Some(bytes) = replica_bytes(handle).await {
                sizes.insert(*group, bytes);
            }
        }
        CopiesReply { copies: node.groups.local_copies(), sizes }
    }
}

/// Returns `None` if no replica runs on this broker.
async fn replica_bytes(handle: &AnyGroup) -> Option<u64> {
    let bytes = match handle {
        AnyGroup::Partition(partition) => {
            partition.route.group()?.local(|machine| machine.state.bytes()).await
        }
        AnyGroup::Queue(queue) => queue.route.group()?.local(|machine| machine.state.bytes()).await,
        AnyGroup::Streams(streams) => {
            streams.route.group()?.local(|machine| machine.state.content_bytes()).await
        }
    };
    bytes.ok()
}
