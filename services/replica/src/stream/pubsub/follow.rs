//! Keeps a node connected to the bus: as the primary, or over a link to the source of its log.

use std::sync::Arc;
use std::time::Duration;

use chassis::problem::chain;
use http::{Request, StatusCode};
use replication::{Epoch, Index};
use tokio::time::{sleep, timeout};

use super::PUBSUB_PATH;
use crate::config::{Role, STREAM_IDLE_TIMEOUT};
use crate::peer::{ByteStream, Frames, PeerConnector, PeerError, Result, connect};
use crate::pubsub::frames::{Broadcast, Downstream, Upstream};
use crate::pubsub::{Connectivity, FrameQueue, HANDOVER_TIMEOUT, StartAt};
use crate::replica::ReplicaHandle;
use crate::view::RoleState;

/// The delay with which a change of the source ends a generation. Views change far more often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_DELAY: Duration = Duration::from_millis(100);
const UNSUPPORTED_RETRY_DELAY: Duration = Duration::from_secs(10);

/// The node from which this one gets the messages of one epoch.
#[derive(PartialEq, Eq)]
struct Source {
    epoch: Epoch,
    /// `None` on the primary.
    member: Option<Arc<str>>,
}

/// The task that connects a node to the bus.
pub(crate) struct BusFollower {
    pub(crate) replica: ReplicaHandle,
    pub(crate) connector: PeerConnector,
}

impl BusFollower {
    pub(crate) async fn run(self) {
        let shared = &self.replica.shared;
        let mut views = shared.view.clone();
        loop {
            let Some(source) = self.source() else {
                if views.changed().await.is_err() {
                    return;
                }
                continue;
            };
            self.run_generation(source).await;
            shared.bus.disconnect();
        }
    }

    /// Stays connected to `source`, and to each successor to which it hands over.
    async fn run_generation(&self, mut source: Source) {
        let mut start = StartAt::NextMessage;
        loop {
            tokio::select! {
                biased;
                () = self.stay_connected(&source, start) => (),
                () = self.changed_from(&source) => return,
            }
            let successor = timeout(HANDOVER_TIMEOUT, self.successor(source.epoch)).await;
            let Ok(Some(successor)) = successor else { return };
            source = successor;
            start = StartAt::EpochStart;
        }
    }

    /// Waits for the source that follows the epoch `ended`. Returns `None` if a message may be missed.
    async fn successor(&self, ended: Epoch) -> Option<Source> {
        self.replica.shared.bus.suspend();
        let mut views = self.replica.shared.view.clone();
        // A node that is the primary already may have delivered messages that it has not recorded.
        if views.borrow().role == Role::Primary {
            return None;
        }
        loop {
            if let Some(source) = self.source().filter(|source| source.epoch > ended) {
                return (source.epoch == ended.next()).then_some(source);
            }
            views.changed().await.ok()?;
        }
    }

    fn source(&self) -> Option<Source> {
        let view = self.replica.view();
        let replication = &self.replica.shared.config.replication;
        let member = match &view.role_state {
            RoleState::Primary { .. } if self.replica.is_acting_primary(&view) => None,
            RoleState::Replica { connected: true, .. } if replication.follows() => {
                Some(replication.follow.as_str().into())
            }
            RoleState::Replica { connected: true, primary: Some(primary), .. } => {
                Some(Arc::clone(primary))
            }
            RoleState::Primary { .. } | RoleState::Replica { .. } => return None,
        };
        Some(Source { epoch: view.epoch, member })
    }

    async fn changed_from(&self, source: &Source) {
        while self.source().as_ref() == Some(source) || self.is_finishing_epoch() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// In a handover, the election can overtake the last messages, which wait for this node's disk.
    fn is_finishing_epoch(&self) -> bool {
        self.replica.view().role != Role::Primary && self.replica.shared.bus.awaits_end()
    }

    /// Returns only after the last message of the epoch.
    async fn stay_connected(&self, source: &Source, start: StartAt) {
        let shared = &self.replica.shared;
        match &source.member {
            None => shared.bus.connect(source.epoch, None, start),
            Some(member) if shared.config.redis.has_listener() => {
                return self.keep_link(member, source.epoch, start).await;
            }
            Some(_) => (),
        }
        std::future::pending().await
    }

    /// Opens a new link to `member` whenever one fails, until the last message of the epoch.
    async fn keep_link(&self, member: &str, epoch: Epoch, mut start: StartAt) {
        let bus = &self.replica.shared.bus;
        loop {
            let Err(error) = self.follow(member, epoch, start).await else { return };
            start = StartAt::NextMessage;
            if matches!(error, PeerError::Status(StatusCode::NOT_FOUND)) {
                if bus.connectivity() != Connectivity::Unsupported {
                    tracing::warn!(member, "Pub/Sub is unavailable until this member is upgraded");
                    bus.set_unsupported();
                }
                sleep(UNSUPPORTED_RETRY_DELAY).await;
            } else {
                tracing::debug!(member, error = chain(&error), "the Pub/Sub link has ended");
                bus.disconnect();
                sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Opens a link to `member`, and delivers its messages until it fails or the epoch ends.
    async fn follow(&self, member: &str, epoch: Epoch, start: StartAt) -> Result<()> {
        let shared = &self.replica.shared;
        let replication = &shared.config.replication;
        let roster = self.replica.roster();
        let member = roster.find(member).ok_or(PeerError::Unexpected)?;

        let queue = Arc::new(FrameQueue::default());
        let _closing = queue.close_on_drop();
        let group = replication.group.clone();
        let node = shared.node.clone();
        let hello = match start {
            StartAt::NextMessage => Upstream::Hello { group, node, epoch },
            StartAt::EpochStart => Upstream::Resume { group, node, epoch },
        };
        queue.push(hello.encode());
        let outbound = Arc::clone(&queue).into_stream(Upstream::KeepAlive.encode());
        let request = Request::post(PUBSUB_PATH);
        let response =
            connect::exchange(&member.peer_url, request, outbound, &self.connector).await?;
        let mut frames = Frames::new(response.into_body(), STREAM_IDLE_TIMEOUT);
        self.receive(&mut frames, epoch, &queue, start).await
    }

    async fn receive(
        &self,
        frames: &mut Frames<impl ByteStream>,
        epoch: Epoch,
        queue: &Arc<FrameQueue>,
        start: StartAt,
    ) -> Result<()> {
        let bus = &self.replica.shared.bus;
        loop {
            match frames.next().await? {
                Downstream::Welcome { flags_override } => {
                    if let Some(flags) = flags_override {
                        bus.deliver(&Broadcast::EventFlags(flags), Index::ZERO);
                    }
                    bus.connect(epoch, Some(Arc::clone(queue)), start);
                }
                Downstream::Broadcast { after, broadcast } => {
                    self.wait_for_entry(after).await?;
                    bus.deliver(&broadcast, after);
                    broadcast.yield_if_large().await;
                }
                Downstream::Accepted => bus.on_accepted(),
                Downstream::KeepAlive => (),
                Downstream::Leaving => bus.hold_forwarding(),
                Downstream::End => return Ok(()),
            }
            // One read can yield thousands of frames, whose subscribers need turns to write them.
            tokio::task::coop::consume_budget().await;
        }
    }

    /// Waits until the readers of this node see the entry at `index`.
    async fn wait_for_entry(&self, index: Index) -> Result<()> {
        let shared = &self.replica.shared;
        if shared.view.borrow().visible.index >= index {
            return Ok(());
        }
        let mut views = shared.view.clone();
        let visible = views.wait_for(|view| view.visible.index >= index);
        // A replica that lags but advances keeps its link.
        let stalled = async {
            sleep(STREAM_IDLE_TIMEOUT).await;
            shared.progress.stalled().await
        };
        tokio::select! {
            visible = visible => visible.map(drop).map_err(|_closed| PeerError::Stopped),
            _ = stalled => Err(PeerError::SlowDisk),
        }
    }
}
