//! The client side of the peer RPC, and the table of known brokers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use client::http::{Client, Config};
use client::{Outcome, Trust, Url};
use consensus::{GroupId, NodeId};
use http::Method;
use resilience::retry::Repeat;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::peer_probe::PeerProbe;
use super::served_by::Recorder;
use super::wire::{self, Header};
use super::{Op, OpKind};
use crate::error::{LogError, MessageError};
use crate::node::Node;

/// How long another broker may take, besides what it waits on purpose.
const ANSWER: Duration = Duration::from_secs(10);

pub(super) const USER_AGENT: &str = concat!("quartet-broker/", env!("CARGO_PKG_VERSION"));

/// A request that one broker sends to another. The items mean the same as in [`Op`].
pub(crate) trait PeerRequest<S = ()>: Serialize {
    const KIND: OpKind;
    const IDEMPOTENT: bool;
    type Reply: DeserializeOwned;

    fn wait_ms(&self) -> u64;
}

impl<S, O: Op<S>> PeerRequest<S> for O {
    const KIND: OpKind = <O as Op<S>>::KIND;
    const IDEMPOTENT: bool = <O as Op<S>>::IDEMPOTENT;
    type Reply = <O as Op<S>>::Reply;

    fn wait_ms(&self) -> u64 {
        Op::wait_ms(self)
    }
}

/// The other brokers, as the catalog names them.
#[derive(Debug, Default)]
pub(crate) struct Peers {
    cluster: u64,
    trust: Arc<Trust>,
    known: Mutex<BTreeMap<NodeId, Peer>>,
}

#[derive(Clone, Debug)]
struct Peer {
    name: Arc<str>,
    url: String,
    client: Client,
    probe: Arc<PeerProbe>,
}

impl Peers {
    pub(crate) fn new(cluster: u64, trust: Arc<Trust>) -> Self {
        Self { cluster, trust, known: Mutex::default() }
    }

    pub(crate) fn cluster(&self) -> u64 {
        self.cluster
    }

    /// A broker is reached there.
    pub(crate) fn insert(&self, node: NodeId, name: &str, url: &str) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if known.get(&node).is_some_and(|peer| peer.url == url && &*peer.name == name) {
            return;
        }
        let at = Url::parse(url).ok();
        let client =
            at.and_then(|at| Some((Client::new(config(&self.trust), [at.clone()]).ok()?, at)));
        let Some((client, at)) = client else {
            return tracing::warn!(name, url, "broker has an invalid peer URL");
        };
        let probe = Arc::new(PeerProbe::new(&at, &self.trust));
        let peer = Peer { name: name.into(), url: url.to_owned(), client, probe };
        if let Some(before) = known.insert(node, peer) {
            before.probe.end();
        }
    }

    /// A broker belongs to the cluster no more.
    pub(crate) fn remove(&self, node: NodeId) {
        let gone = self.known.lock().unwrap_or_else(PoisonError::into_inner).remove(&node);
        if let Some(gone) = gone {
            gone.probe.end();
        }
    }

    /// A broker was asked and did not answer.
    pub(crate) fn is_unresponsive(&self, node: NodeId) -> bool {
        self.get(node).is_some_and(|peer| peer.probe.is_unresponsive())
    }

    /// The other brokers than this one, by name.
    pub(super) fn probes(&self, me: NodeId) -> Vec<(Arc<str>, Arc<PeerProbe>)> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let others = known.iter().filter(|(node, _)| **node != me);
        others.map(|(_, peer)| (peer.name.clone(), peer.probe.clone())).collect()
    }

    /// What a broker is called, if it is known.
    pub(crate) fn name(&self, node: NodeId) -> Option<Arc<str>> {
        Some(self.get(node)?.name)
    }

    fn get(&self, node: NodeId) -> Option<Peer> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner).get(&node).cloned()
    }

    /// Sends one request to the broker `to`, and records that broker if it responds.
    pub(super) async fn call<S, O: PeerRequest<S>>(
        &self,
        node: &Node,
        to: NodeId,
        group: GroupId,
        op: &O,
        mut recorder: impl Recorder,
    ) -> Result<O::Reply, MessageError> {
        let Some(peer) = self.get(to) else {
            let reason = "the address of its broker is not known yet".to_owned();
            return Err(LogError::OutOfReach { reason }.into());
        };
        let (version, cluster, from) = (wire::VERSION, self.cluster, node.id());
        let head = Header { version, cluster, from, to, kind: O::KIND, group };
        let call = peer.client.call(Method::POST, wire::PATH);
        let call = call
            .body(wire::MEDIA_TYPE, wire::encode(&head, op))
            .header(api::headers::FORWARDED_BY, &node.name)
            .timeout(ANSWER + Duration::from_millis(op.wait_ms()))
            .repeat(Repeat::Unsafe);
        let call = if op.wait_ms() == 0 { call } else { call.waits() };
        let silent = || LogError::OutOfReach { reason: format!("{} does not respond", peer.name) };
        let sent = match O::IDEMPOTENT {
            false => call.send().await,
            true => tokio::select! {
                sent = call.send() => sent,
                () = peer.probe.silence() => return Err(silent().into()),
            },
        };
        match sent {
            Ok(reply) => {
                recorder.record(&peer.name);
                let answer = wire::decode::<Result<O::Reply, MessageError>>(&reply.body);
                answer.unwrap_or_else(|| Err(LogError::Indeterminate.into()))
            }
            Err(error) if error.outcome == Outcome::NotDone || O::IDEMPOTENT => {
                let reason = format!("{}: {error}", peer.name);
                Err(LogError::OutOfReach { reason }.into())
            }
            Err(error) => {
                tracing::debug!(broker = &*peer.name, %error, "no response from a peer broker");
                Err(LogError::Indeterminate.into())
            }
        }
    }
}

fn config(trust: &Arc<Trust>) -> Config {
    Config {
        max_reply_bytes: wire::MAX_BYTES,
        user_agent: USER_AGENT,
        trust: Arc::clone(trust),
        ..Config::default()
    }
}
