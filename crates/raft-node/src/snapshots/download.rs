//! Chooses the snapshot that a follower downloads when the leader offers one.
//!
//! An unfinished download is completed first, even if the offer names a newer snapshot or comes from
//! another leader. Every snapshot is committed state, so the follower may install any that is ahead
//! of its log. Only if the earlier source cannot supply the rest does the offer replace it.

use consensus::{GroupId, Index, NodeId, SnapshotMeta};
use resilience::copy_progress::{CopyHandle, CopyKind, CopySubject};
use storage::snapshot::SnapshotOrigin;
use telemetry::trace::Span;

use super::SnapshotFile;
use crate::state_machine::FetchedSnapshot;
use crate::transport::{FetchError, Transport};

/// A snapshot that the leader has offered to this node.
pub(crate) struct Offer {
    pub(crate) group: GroupId,
    pub(crate) from: NodeId,
    pub(crate) snapshot: SnapshotMeta,
    /// This node's commit index. A snapshot that does not pass it is useless.
    pub(crate) commit: Index,
}

/// Downloads the offered snapshot, or completes the download of another one.
pub(crate) async fn download(
    transport: &Transport,
    offer: Offer,
) -> Result<(SnapshotMeta, FetchedSnapshot), FetchError> {
    let group = offer.group;
    let copy = transport.copies().start(CopyKind::Snapshot, CopySubject::Group(group.0));
    let mut span = Span::internal("fetch snapshot").attr("quartet.group", group.0).start();
    let downloaded = match complete_unfinished(transport, &offer, &copy).await {
        Some(completed) => Ok(completed),
        None => {
            let fetched = transport.fetch(offer.from, group, offer.snapshot.index, &copy).await;
            fetched.map(|body| (offer.snapshot, body))
        }
    };
    match &downloaded {
        Ok((snapshot, _)) => {
            span.set("quartet.index", snapshot.index.0);
            copy.finish();
        }
        Err(error) => {
            span.fail_with("snapshot_transfer", error);
            copy.fail(error);
        }
    }
    downloaded
}

async fn complete_unfinished(
    transport: &Transport,
    offer: &Offer,
    copy: &CopyHandle,
) -> Option<(SnapshotMeta, FetchedSnapshot)> {
    let group = offer.group;
    let SnapshotOrigin { source, index, term, .. } = transport.unfinished_fetch(group).await?;
    let is_offered = source == offer.from && index == offer.snapshot.index;
    if is_offered || index <= offer.commit {
        return None;
    }
    let fetched = transport.fetch(source, group, index, copy).await;
    let body = fetched
        .inspect_err(|error| {
            tracing::info!(%group, peer = %source, %error, "cannot resume a snapshot transfer");
        })
        .ok()?;
    let data = body.data();
    let decoded = runtime::spawn_blocking("decode_snapshot", move || SnapshotFile::decode(data))
        .await
        .ok()?;
    let membership = decoded
        .inspect_err(|error| tracing::warn!(%group, %error, "cannot read a fetched snapshot"))
        .ok()?
        .membership;
    Some((SnapshotMeta { index, term, membership }, body))
}
