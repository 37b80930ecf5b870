//! The message bus, which carries the Pub/Sub messages of Redis clients to all nodes of the group.
//!
//! The primary orders all messages. It delivers each one to its own subscribers, and sends it over a
//! [link](crate::stream::pubsub) to every other node, which forwards its own clients' messages over the
//! same link. Messages never enter the log, so they cost no fsync and no restart replays them.
//!
//! **Invariant:** all subscribers get the messages in the same order, each at most once.
//! **Invariant:** a node delivers a message only when its readers see the writes that preceded it.
//! **Invariant:** a node misses no message within one [generation](Connectivity::Connected). A link
//! that cannot keep up ends the generation, and the node then disconnects its subscribers.

mod frame_queue;
pub(crate) mod frames;
mod gate;
mod handover;
pub(crate) mod metrics;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use mutex::{Mutex, MutexGuard};
use redis::{EventFlags, Message, PubSub};
use replication::{Epoch, Index};
use telemetry::metrics::Registry;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub(crate) use self::frame_queue::FrameQueue;
use self::frames::{Broadcast, Downstream, FlagsOverride, Upstream};
pub(crate) use self::gate::GenerationGate;
use self::handover::Handover;
pub(crate) use self::handover::{HANDOVER_TIMEOUT, StartAt};
use self::metrics::Metrics;

/// The state of a node's connection to the bus.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Connectivity {
    /// The node is the primary of `epoch`, or has a link to it. Each connection has a new generation,
    /// except after a [`handover`].
    Connected {
        epoch: Epoch,
        generation: u64,
    },
    Disconnected {
        since: Instant,
    },
    /// The source of the node's log runs a release without Pub/Sub.
    Unsupported,
}

/// This node's end of its link towards the primary.
struct UpstreamLink {
    queue: Arc<FrameQueue>,
    /// One sender for each forwarded frame that the primary has yet to accept, oldest first.
    unaccepted: VecDeque<oneshot::Sender<()>>,
    /// The end of the wait for an announced handover.
    held_until: Option<Instant>,
}

impl UpstreamLink {
    fn is_held(&self) -> bool {
        self.held_until.is_some_and(|until| Instant::now() < until)
    }

    /// Sends `broadcast`. The receiver resolves when the primary has accepted all of it.
    fn forward(&mut self, broadcast: &Broadcast) -> Option<oneshot::Receiver<()>> {
        let mut last = None;
        for frame in broadcast.frames(Upstream::Broadcast) {
            let (accepted, receiver) = oneshot::channel();
            self.queue.push(frame);
            self.unaccepted.push_back(accepted);
            last = Some(receiver);
        }
        last
    }
}

/// The result of an attempt to forward a broadcast to the primary.
pub(crate) enum Forwarding {
    /// The receiver fails if the link ends before the primary has accepted the broadcast.
    Sent(oneshot::Receiver<()>),
    Congested,
    NoLink,
}

#[derive(Default)]
struct Links {
    upstream: Option<UpstreamLink>,
    /// The queues of the nodes that get their messages from this one.
    downstream: Vec<Arc<FrameQueue>>,
    flags_override: Option<FlagsOverride>,
    handover: Handover,
}

impl Links {
    fn close(&mut self) {
        let upstream = self.upstream.take().map(|link| link.queue);
        for queue in self.downstream.drain(..).chain(upstream) {
            queue.close();
        }
    }
}

/// One node's part of the bus.
pub(crate) struct Bus {
    /// The subscribers of this node.
    pub(crate) local: Arc<PubSub>,
    /// Held during a delivery, which gives all subscribers and links the same order.
    links: Mutex<Links>,
    /// Increases when a generation starts or ends, and only while `links` is locked.
    generation: Arc<AtomicU64>,
    connectivity: watch::Sender<Connectivity>,
    pub(crate) metrics: Metrics,
}

impl Bus {
    pub(crate) fn new(event_flags: EventFlags, registry: &Registry) -> Arc<Self> {
        let local = Arc::new(PubSub::default());
        local.set_event_flags(event_flags);
        Arc::new(Self {
            metrics: Metrics::new(&local, registry),
            local,
            links: Mutex::default(),
            generation: Arc::default(),
            connectivity: watch::Sender::new(Connectivity::Disconnected { since: Instant::now() }),
        })
    }

    fn links(&self) -> MutexGuard<'_, Links> {
        self.links.lock()
    }

    pub(crate) fn connectivity(&self) -> Connectivity {
        *self.connectivity.borrow()
    }

    pub(crate) fn watch_connectivity(&self) -> watch::Receiver<Connectivity> {
        self.connectivity.subscribe()
    }

    /// Connects in `epoch`. Every node but the primary has the queue of an `upstream` link.
    pub(crate) fn connect(&self, epoch: Epoch, upstream: Option<Arc<FrameQueue>>, start: StartAt) {
        let links = &mut *self.links();
        if upstream.is_some() {
            links.handover = Handover::None;
        }
        links.upstream = upstream.map(|queue| UpstreamLink {
            queue,
            unaccepted: VecDeque::new(),
            held_until: None,
        });
        // The primary may have restarted, and lost the value of `CONFIG SET`.
        if let (Some(upstream), Some(flags)) = (&mut links.upstream, links.flags_override) {
            upstream.forward(&Broadcast::EventFlags(flags));
        }
        if start == StartAt::NextMessage {
            self.generation.fetch_add(1, Relaxed);
        }
        let generation = self.generation.load(Relaxed);
        self.set_connectivity(Connectivity::Connected { epoch, generation });
    }

    /// Ends the generation, if there is one, and with it all links.
    pub(crate) fn disconnect(&self) {
        self.end_generation(&mut self.links());
    }

    fn end_generation(&self, links: &mut Links) {
        links.close();
        if !matches!(links.handover, Handover::Sealed) {
            links.handover = Handover::None;
        }
        if !matches!(self.connectivity(), Connectivity::Disconnected { .. }) {
            self.generation.fetch_add(1, Relaxed);
            self.set_connectivity(Connectivity::Disconnected { since: Instant::now() });
        }
    }

    pub(crate) fn set_unsupported(&self) {
        self.set_connectivity(Connectivity::Unsupported);
    }

    fn set_connectivity(&self, next: Connectivity) {
        self.metrics.connected.set_count(matches!(next, Connectivity::Connected { .. }).into());
        self.connectivity.send_if_modified(|current| std::mem::replace(current, next) != next);
    }

    /// Starts to send all messages to `queue`. Returns false unless this node is connected in `epoch`,
    /// and has the messages from `start` on.
    pub(crate) fn add_downstream(
        &self,
        epoch: Epoch,
        queue: &Arc<FrameQueue>,
        start: StartAt,
    ) -> bool {
        let mut links = self.links();
        if !self.connectivity().is_connected_in(epoch) {
            return false;
        }
        let missed = match (&links.handover, start) {
            (Handover::Recording(replay), StartAt::EpochStart) => replay.frames.as_slice(),
            (Handover::Sealed, _) | (_, StartAt::EpochStart) => return false,
            (_, StartAt::NextMessage) => &[],
        };
        queue.push(Downstream::Welcome { flags_override: links.flags_override }.encode());
        for frame in missed {
            queue.push(frame.clone());
        }
        links.downstream.retain(|queue| !queue.is_closed());
        links.downstream.push(Arc::clone(queue));
        true
    }

    /// Like [`Self::deliver`], for a broadcast that starts on this node in `epoch`.
    ///
    /// The bus follows a promotion with a delay. If its subscribers may have missed the last messages of
    /// the previous epoch, their generation ends first.
    pub(crate) fn publish(&self, epoch: Epoch, broadcast: &Broadcast, after: Index) -> bool {
        let links = &mut *self.links();
        if let Connectivity::Connected { epoch: connected, .. } = self.connectivity()
            && connected < epoch
            && !links.handover.continues(connected, epoch)
        {
            self.end_generation(links);
        }
        self.deliver_to(links, broadcast, after)
    }

    /// Delivers `broadcast` on this node, and passes it on to the nodes downstream. They deliver it
    /// when they have the entry at the index `after`. Returns false if the bus is sealed.
    pub(crate) fn deliver(&self, broadcast: &Broadcast, after: Index) -> bool {
        self.deliver_to(&mut self.links(), broadcast, after)
    }

    fn deliver_to(&self, links: &mut Links, broadcast: &Broadcast, after: Index) -> bool {
        if matches!(links.handover, Handover::Sealed) {
            return false;
        }
        match broadcast {
            Broadcast::Messages(messages) => self.deliver_to_subscribers(messages),
            Broadcast::EventFlags(flags) => {
                if links.flags_override.is_some_and(|current| current.version > flags.version) {
                    return true;
                }
                links.flags_override = Some(*flags);
                self.local.set_event_flags(flags.flags);
            }
        }
        links.downstream.retain(|queue| !queue.is_closed());
        if links.downstream.is_empty() && !matches!(links.handover, Handover::Recording(_)) {
            return true;
        }
        for frame in broadcast.frames(|broadcast| Downstream::Broadcast { after, broadcast }) {
            for queue in &links.downstream {
                queue.push(frame.clone());
            }
            links.handover.record(&frame);
        }
        true
    }

    /// Delivers `messages` to the subscribers of this node only.
    pub(crate) fn deliver_locally(&self, messages: &[Message]) {
        // The generation must not change during a delivery.
        let _links = self.links();
        self.deliver_to_subscribers(messages);
    }

    fn deliver_to_subscribers(&self, messages: &[Message]) {
        let delivery = self.local.deliver(messages);
        self.metrics.count(messages.len(), delivery);
    }

    /// Returns whether publishers should pause, so that a node downstream can catch up with a burst.
    pub(crate) fn needs_pause(&self) -> bool {
        self.links().downstream.iter().any(|queue| queue.needs_pause())
    }

    /// Sends `broadcast` towards the primary.
    pub(crate) fn forward(&self, broadcast: &Broadcast) -> Forwarding {
        let mut links = self.links();
        let Some(link) = &mut links.upstream else { return Forwarding::NoLink };
        if link.queue.is_congested() || link.is_held() {
            return Forwarding::Congested;
        }
        link.forward(broadcast).map_or(Forwarding::NoLink, Forwarding::Sent)
    }

    /// Records that the primary has accepted the oldest forwarded frame.
    pub(crate) fn on_accepted(&self) {
        let accepted = self.links().upstream.as_mut().and_then(|link| link.unaccepted.pop_front());
        if let Some(accepted) = accepted {
            // A publisher that has timed out has already reported an unknown outcome.
            let _ = accepted.send(());
        }
    }

    /// Returns an override that supersedes every one that this node knows.
    pub(crate) fn next_override(&self, flags: EventFlags, now_ms: u64) -> FlagsOverride {
        let known = self.links().flags_override.map_or(0, |current| current.version);
        FlagsOverride { version: now_ms.max(known + 1), flags }
    }
}

impl Connectivity {
    pub(crate) fn is_connected_in(self, current: Epoch) -> bool {
        matches!(self, Self::Connected { epoch, .. } if epoch == current)
    }
}
