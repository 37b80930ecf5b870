//! The upstream end of a link: admits a node, and broadcasts the messages that it forwards.

use std::convert::Infallible;
use std::sync::Arc;

use chassis::problem::chain;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::config::STREAM_IDLE_TIMEOUT;
use crate::peer::{ByteStream, Frames, HANDSHAKE_TIMEOUT, PeerError, Result};
use crate::pubsub::frames::{Downstream, Upstream};
use crate::pubsub::{FrameQueue, StartAt};
use crate::replica::ReplicaHandle;

/// Serves one link until it ends. `outbound` feeds the response body.
pub(crate) async fn serve(
    replica: ReplicaHandle,
    inbound: impl ByteStream,
    outbound: Arc<FrameQueue>,
    draining: CancellationToken,
) {
    let _closing = outbound.close_on_drop();
    tokio::select! {
        Err(error) = run(&replica, inbound, &outbound) => {
            tracing::debug!(error = chain(&error), "a Pub/Sub link has ended");
        }
        () = outbound.closed() => (),
        () = draining.cancelled() => (),
    }
}

async fn run(
    replica: &ReplicaHandle,
    inbound: impl ByteStream,
    outbound: &Arc<FrameQueue>,
) -> Result<Infallible> {
    let mut frames = Frames::new(inbound, STREAM_IDLE_TIMEOUT);
    let hello = frames.next().await?;
    let is_resumed = matches!(hello, Upstream::Resume { .. });
    let start = if is_resumed { StartAt::EpochStart } else { StartAt::NextMessage };
    let (Upstream::Hello { group, node, epoch } | Upstream::Resume { group, node, epoch }) = hello
    else {
        return Err(PeerError::Unexpected);
    };
    if group != replica.shared.config.replication.group {
        return Err(PeerError::Unexpected);
    }
    // The other node may have learned of a new epoch before this one has connected in it.
    let bus = &replica.shared.bus;
    let mut connectivity = bus.watch_connectivity();
    let connected = connectivity.wait_for(|state| state.is_connected_in(epoch));
    let is_in_time = timeout(HANDSHAKE_TIMEOUT, connected).await.is_ok();
    if !is_in_time || !bus.add_downstream(epoch, outbound, start) {
        return Err(PeerError::Timeout);
    }
    tracing::debug!(node, "a Pub/Sub link has started");

    loop {
        match frames.next().await? {
            Upstream::Broadcast(broadcast) => {
                let result = replica.broadcast(&broadcast, replica.deadline_or_default(None)).await;
                result.map_err(|error| PeerError::Broken(error.into()))?;
                outbound.push(Downstream::Accepted.encode());
                broadcast.yield_if_large().await;
            }
            Upstream::KeepAlive => (),
            Upstream::Hello { .. } | Upstream::Resume { .. } => return Err(PeerError::Unexpected),
        }
    }
}
