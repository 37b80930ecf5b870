//! The client side of the peer RPC, and the table of known brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use client::http::{Client, Streaming};
use client::{Outcome, TlsConfig, Url};
use consensus::{GroupId, NodeId};
use futures_util::future::BoxFuture;
use http::Method;
use mutex::Mutex;
use resilience::deadline::of_caller;
use resilience::retry::Repeat;
use resilience::{Clock as _, SystemClock};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::deferred_reply::{self, DeferredReplies, ReplyFetcher, Ticket};
use super::peer_probe::PeerProbe;
use super::served_by::Recorder;
use super::wire::{self, Header};
use super::{Op, OpKind, causal_time};
use crate::directory::{KafkaAddress, NamedKafkaAddresses};
use crate::error::{LogError, MessageError};
use crate::memory::MemoryUsage;
use crate::node::Node;

/// Time for the response to a peer call to start, in addition to the duration of its long poll and of
/// its upload. The response may then stall for as long.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
/// The slowest upload that does not time out.
const MIN_UPLOAD_BYTES_PER_MS: u64 = 32;
/// Time for which a response must stall before a failed probe ends the call. The response itself can
/// delay the probe on a slow link.
const STALL_GRACE: Duration = Duration::from_secs(2);

/// A request that one broker sends to another. The items mean the same as in [`Op`].
pub(crate) trait PeerRequest<S = ()>: Serialize {
    const KIND: OpKind;
    const IDEMPOTENT: bool;
    type Reply: DeserializeOwned;

    fn wait_ms(&self) -> u64 {
        0
    }
}

impl<S, O: Op<S>> PeerRequest<S> for O {
    const KIND: OpKind = <O as Op<S>>::KIND;
    const IDEMPOTENT: bool = <O as Op<S>>::IDEMPOTENT;
    type Reply = <O as Op<S>>::Reply;

    fn wait_ms(&self) -> u64 {
        Op::wait_ms(self)
    }
}

/// The properties of a request that determine how it is sent. They mean the same as in [`Op`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    pub(crate) kind: OpKind,
    pub(crate) is_idempotent: bool,
    pub(crate) wait_ms: u64,
}

impl CallOptions {
    /// Returns true if the request waits for a change, and can be abandoned at any time.
    pub(super) fn is_long_poll(self) -> bool {
        self.is_idempotent && self.wait_ms > 0
    }
}

/// The other brokers, as the catalog names them.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    pub(super) cluster: u64,
    pub(crate) deferred_replies: DeferredReplies,
    trust: Arc<TlsConfig>,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// The addresses that this broker reports in its responses to probes.
    own_kafka_listeners: OnceLock<NamedKafkaAddresses>,
    /// The peers that this broker cannot reach, although most other brokers can.
    broken_links: Mutex<BTreeSet<NodeId>>,
}

#[derive(Clone, Debug)]
struct Peer {
    name: Arc<str>,
    url: String,
    client: Client,
    fetcher: Arc<ReplyFetcher>,
    probe: Arc<PeerProbe>,
}

impl Peer {
    /// Reads a response for as long as it advances.
    async fn read_body(&self, response: Streaming) -> Result<Bytes, String> {
        let mut response = response.idle_timeout(CALL_TIMEOUT);
        let mut chunks = Vec::new();
        let mut len = 0;
        while len <= wire::MAX_BYTES {
            let failed = async {
                tokio::time::sleep(STALL_GRACE).await;
                self.probe.unresponsive().await;
            };
            let chunk = tokio::select! {
                biased;
                chunk = response.chunk() => chunk.map_err(|error| error.to_string())?,
                () = failed => return Err("the broker failed its liveness probe".to_owned()),
            };
            match chunk {
                Some(chunk) => {
                    len += chunk.len();
                    chunks.push(chunk);
                }
                None if chunks.len() == 1 => return Ok(chunks.remove(0)),
                None => return Ok(chunks.concat().into()),
            }
        }
        Err("the response exceeds the size limit".to_owned())
    }
}

/// Returns the time that the callee has. The client does not send it for a streamed response.
fn deadline_ms(timeout: Duration) -> u64 {
    let inherited = of_caller().map(|deadline| deadline.left_ms(SystemClock.now()));
    inherited.unwrap_or(u64::MAX).min(timeout.as_millis() as u64)
}

impl Peers {
    pub(crate) fn new(cluster: u64, trust: Arc<TlsConfig>) -> Self {
        Self { cluster, trust, ..Self::default() }
    }

    /// Adds a broker, or updates its name and peer URL.
    pub(crate) fn insert(&self, node: NodeId, name: &str, url: &str) {
        let mut peers = self.peers.lock();
        if peers.get(&node).is_some_and(|peer| peer.url == url && &*peer.name == name) {
            return;
        }
        let base_url = Url::parse(url).ok();
        let client = base_url.and_then(|base_url| {
            let connect = || wire::client(&base_url, &self.trust, wire::MAX_BYTES);
            Some((connect()?, Arc::new(ReplyFetcher::new(connect()?)), base_url))
        });
        let Some((client, fetcher, base_url)) = client else {
            tracing::warn!(name, url, "broker has an invalid peer URL");
            return;
        };
        let probe = Arc::new(PeerProbe::new(&base_url, &self.trust));
        let peer = Peer { name: name.into(), url: url.to_owned(), client, fetcher, probe };
        if let Some(previous) = peers.insert(node, peer) {
            previous.probe.retire();
        }
    }

    /// Removes a broker that has left the cluster.
    pub(crate) fn remove(&self, node: NodeId) {
        let removed = self.peers.lock().remove(&node);
        if let Some(removed) = removed {
            removed.probe.retire();
        }
    }

    /// Returns true if the broker failed its last liveness probe.
    pub(crate) fn is_unresponsive(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        peers.get(&node).is_some_and(|peer| peer.probe.is_unresponsive())
    }

    /// Returns true if the broker last reported a full or slow disk, or a broken link.
    pub(crate) fn is_impaired(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.probe.is_impaired())
    }

    /// Returns the brokers that each responding peer reaches. Older releases do not report them.
    pub(crate) fn reachability(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        let peers = self.peers.lock();
        let reports = peers.iter().map(|(node, peer)| (*node, peer.probe.reachable()));
        reports.filter(|(_, reached)| !reached.is_empty()).collect()
    }

    /// Returns the peers that last reported an exhausted memory budget.
    pub(crate) fn out_of_memory(&self) -> Vec<(NodeId, MemoryUsage)> {
        let peers = self.peers.lock();
        let usage = |peer: &Peer| *peer.probe.exhausted_memory.lock();
        peers.iter().filter_map(|(node, peer)| Some((*node, usage(peer)?))).collect()
    }

    pub(crate) fn broken_links(&self) -> BTreeSet<NodeId> {
        self.broken_links.lock().clone()
    }

    /// Returns true if the set has changed.
    pub(crate) fn set_broken_links(&self, missed: BTreeSet<NodeId>) -> bool {
        let mut current = self.broken_links.lock();
        std::mem::replace(&mut *current, missed) != *current
    }

    /// Only the first call has an effect.
    pub(crate) fn set_own_kafka_listeners(&self, addresses: NamedKafkaAddresses) {
        self.own_kafka_listeners.get_or_init(|| addresses);
    }

    pub(crate) fn own_kafka_listeners(&self) -> Option<&NamedKafkaAddresses> {
        self.own_kafka_listeners.get()
    }

    /// Returns the address that a broker last reported for its Kafka listener of this name.
    pub(crate) fn kafka_listener(&self, node: NodeId, name: &str) -> Option<KafkaAddress> {
        let peers = self.peers.lock();
        peers.get(&node)?.probe.kafka_listeners().get(name).cloned()
    }

    /// Like [`Self::kafka_listener`], for all named listeners.
    pub(crate) fn kafka_listeners(&self, node: NodeId) -> NamedKafkaAddresses {
        let peers = self.peers.lock();
        peers.get(&node).map(|peer| peer.probe.kafka_listeners().clone()).unwrap_or_default()
    }

    pub(super) fn probe(&self, node: NodeId) -> Option<Arc<PeerProbe>> {
        Some(self.peers.lock().get(&node)?.probe.clone())
    }

    /// Returns the name and probe of every other broker.
    pub(super) fn probes(&self, me: NodeId) -> Vec<(Arc<str>, Arc<PeerProbe>)> {
        let peers = self.peers.lock();
        let others = peers.iter().filter(|(node, _)| **node != me);
        others.map(|(_, peer)| (peer.name.clone(), peer.probe.clone())).collect()
    }

    /// Returns the IDs of all known brokers, which may include this one.
    pub(super) fn nodes(&self) -> Vec<NodeId> {
        self.peers.lock().keys().copied().collect()
    }

    pub(crate) fn name(&self, node: NodeId) -> Option<Arc<str>> {
        Some(self.get(node)?.name)
    }

    fn get(&self, node: NodeId) -> Option<Peer> {
        self.peers.lock().get(&node).cloned()
    }

    /// Reorders brokers so that those that failed their last liveness probe come last.
    pub(super) fn move_unresponsive_last(&self, nodes: &mut Vec<NodeId>) {
        let unresponsive: Vec<_> =
            nodes.extract_if(.., |node| self.is_unresponsive(*node)).collect();
        nodes.extend(unresponsive);
    }

    pub(super) fn header(&self, node: &Node, to: NodeId, group: GroupId, kind: OpKind) -> Header {
        Header { version: wire::VERSION, cluster: self.cluster, from: node.id(), to, kind, group }
    }

    /// Sends one encoded request to the broker `to`, and records that broker if it responds.
    pub(super) fn call<'a>(
        &'a self,
        node: &'a Node,
        to: NodeId,
        options: CallOptions,
        body: Vec<u8>,
        recorder: Box<dyn Recorder + 'a>,
    ) -> BoxFuture<'a, Result<Bytes, MessageError>> {
        Box::pin(async move {
            let reply = self.send(node, to, options, body, recorder).await?;
            let Some(ticket) = Ticket::decode(&reply) else { return Ok(reply) };
            let peer = self.get(to).ok_or(LogError::NoLocalReplica)?;
            let fetched = Box::pin(peer.fetcher.fetch(ticket, &peer.probe)).await;
            let unreachable =
                |error| LogError::Unreachable { reason: format!("{}: {error}", peer.name) };
            Ok(fetched.map_err(unreachable)?)
        })
    }

    async fn send(
        &self,
        node: &Node,
        to: NodeId,
        options: CallOptions,
        body: Vec<u8>,
        mut recorder: Box<dyn Recorder + '_>,
    ) -> Result<Bytes, MessageError> {
        let Some(peer) = self.get(to) else {
            let reason = "the address of its broker is not known yet".to_owned();
            return Err(LogError::Unreachable { reason }.into());
        };
        let upload_ms = body.len() as u64 / MIN_UPLOAD_BYTES_PER_MS;
        let timeout = CALL_TIMEOUT + Duration::from_millis(options.wait_ms + upload_ms);
        let call = peer.client.call(Method::POST, wire::PATH);
        let call = call
            .body(wire::MEDIA_TYPE, body)
            .header(api::headers::FORWARDED_BY, &node.name)
            .header(api::headers::DEADLINE_MS, &deadline_ms(timeout).to_string())
            .timeout(timeout)
            .repeat(Repeat::Unsafe);
        let call = if options.wait_ms == 0 { call } else { call.long_poll() };
        let call = match causal_time::header_value(&node.time) {
            Some(time) => call.header(causal_time::HEADER, &time),
            None => call,
        };
        let _counted = peer.fetcher.count_call();
        let accepts_ticket = options.is_idempotent && peer.fetcher.is_busy();
        let call = call.maybe_header(deferred_reply::HEADER, accepts_ticket.then_some("1"));
        let unresponsive =
            || LogError::Unreachable { reason: format!("{} does not respond", peer.name) };
        let sent = if options.is_idempotent {
            tokio::select! {
                sent = call.stream() => sent,
                () = peer.probe.unresponsive() => return Err(unresponsive().into()),
            }
        } else {
            call.stream().await
        };
        match sent {
            Ok(reply) => {
                causal_time::receive(&node.time, &reply.headers);
                let body = peer.read_body(reply).await.map_err(|error| {
                    tracing::debug!(
                        broker = &*peer.name,
                        error,
                        "incomplete response from a peer broker"
                    );
                    if options.is_idempotent { unresponsive() } else { LogError::Indeterminate }
                })?;
                recorder.record(&peer.name);
                Ok(body)
            }
            Err(error) if error.outcome == Outcome::NotDone || options.is_idempotent => {
                let reason = format!("{}: {error}", peer.name);
                Err(LogError::Unreachable { reason }.into())
            }
            Err(error) => {
                tracing::debug!(broker = &*peer.name, %error, "no response from a peer broker");
                Err(LogError::Indeterminate.into())
            }
        }
    }
}
