//! Takes the whole state of another member, whatever this node has itself.
//!
//! The other side sees a node that follows it and knows nothing: it answers with a snapshot.

use bytes::Bytes;
use replication::handshake::{Hello, Plan};
use replication::wire::{self, FromPrimary, FromReplica};
use replication::{Epoch, Head, Index};
use tokio::sync::mpsc;

use super::install::{Install, alive_during};
use super::{Frames, OUTBOUND_MAX, PeerError, SILENCE_MAX, Ways, connect};
use crate::driver::Installed;
use crate::store::engine::generations::Generations;

/// Who asks, and for what.
pub(crate) struct Wanted {
    pub(crate) group: String,
    pub(crate) node: String,
    /// The state must be at least of this.
    pub(crate) least: Head,
}

/// Takes the state of the member at `peer_url` into a directory of its own.
pub(crate) async fn fetch(
    peer_url: &str,
    wanted: Wanted,
    generations: Generations,
    ways: &Ways,
) -> Result<Installed, PeerError> {
    let Wanted { group, node, least } = wanted;
    let (outbound, body) = mpsc::channel::<Bytes>(OUTBOUND_MAX);
    let body = connect::open(peer_url, body, ways).await?;
    let hello = Hello {
        group: group.clone(),
        member: node,
        epoch: Epoch::default(),
        birth: None,
        head: least,
        // No hash is known, so there is nothing to go on from.
        base: Index(u64::MAX),
        commit: Index::ZERO,
    };
    let hello = wire::encode(&FromReplica::Follow(hello));
    outbound.send(hello).await.map_err(|_| PeerError::Ended)?;
    let mut frames = Frames::new(body, SILENCE_MAX);
    let at = match frames.next().await? {
        FromPrimary::Welcome { plan: Plan::Snapshot, at, .. } => at,
        FromPrimary::Refused(refusal) => return Err(PeerError::Refused(refusal)),
        _ => return Err(PeerError::Unexpected),
    };
    let install = Install::begin(generations, group);
    alive_during(&outbound, install.receive(&mut frames, at)).await
}
