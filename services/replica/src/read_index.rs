//! ReadIndex for replicas (Raft dissertation, section 6.4): the state that a strong read must include.
//!
//! One request to the primary is in flight at a time. The reads that arrive meanwhile share the next
//! one, because an earlier reply proves nothing about them.

use std::sync::Arc;
use std::time::Duration;

use replication::Position;
use tokio::sync::{mpsc, oneshot, watch};

use crate::encoding::from_wire;
use crate::peer::rpc::{MemberOp, MemberReply, Members};
use crate::view::{RoleState, View};

/// Time limit of a request. Its reads are then forwarded, possibly to a new primary.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of reads that wait for the next request.
const WAITING_MAX: usize = 4096;

/// The state of the primary at a moment at which it had no successor.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadIndex {
    /// The end of its durable log, which includes the writes of every ack level.
    pub(crate) position: Position,
    /// The group time by which it decided whether a key has expired.
    pub(crate) now_ms: u64,
}

/// Handle through which reads get a [`ReadIndex`].
pub(crate) struct ReadIndexClient(mpsc::Sender<oneshot::Sender<ReadIndex>>);

impl ReadIndexClient {
    /// Returns the handle, and the task that sends its requests.
    pub(crate) fn new(
        members: &Members,
        views: watch::Receiver<Arc<View>>,
    ) -> (Self, impl Future<Output = ()> + use<>) {
        let (sender, readers) = mpsc::channel(WAITING_MAX);
        // The reply names its history, so the request needs no profile.
        (Self(sender), serve(readers, members.anonymous(), views))
    }

    /// Returns an index from after this call, or `None` if the primary has not confirmed one.
    pub(crate) async fn get(&self) -> Option<ReadIndex> {
        let (reader, index) = oneshot::channel();
        self.0.send(reader).await.ok()?;
        index.await.ok()
    }
}

async fn serve(
    mut readers: mpsc::Receiver<oneshot::Sender<ReadIndex>>,
    members: Members,
    views: watch::Receiver<Arc<View>>,
) {
    let mut batch = Vec::new();
    while readers.recv_many(&mut batch, WAITING_MAX).await > 0 {
        if let Some(index) = request(&members, &views).await {
            for reader in batch.drain(..) {
                let _ = reader.send(index);
            }
        }
        batch.clear();
    }
}

async fn request(members: &Members, views: &watch::Receiver<Arc<View>>) -> Option<ReadIndex> {
    let primary = match &views.borrow().role_state {
        RoleState::Replica { primary, .. } => Arc::clone(primary.as_ref()?),
        RoleState::Primary { .. } => return None,
    };
    let primary = members.roster().find(&primary)?.id;
    match members.call(primary, MemberOp::ReadIndex, TIMEOUT).await {
        Ok(MemberReply::ReadIndex { history, position, now_ms }) => {
            let is_own_history = history == views.borrow().history();
            is_own_history.then(|| ReadIndex { position: from_wire(position), now_ms })
        }
        Ok(reply) => {
            tracing::debug!(?reply, "the primary has rejected a read index request");
            None
        }
        Err(error) => {
            tracing::debug!(%error, "read index request failed");
            None
        }
    }
}
