//! Peer liveness probe, which also compares clocks and learns the peer's named Kafka listeners.
//!
//! A long poll cannot tell an idle peer from one that hangs or is partitioned. This broker
//! therefore requests the time from each peer that it waits for, periodically and on a separate
//! connection. If a peer does not respond within an election timeout, it counts as unresponsive,
//! and its long polls move to another replica. One small request serves all waiters.
//!
//! A peer whose address refuses connections has stopped, and has lost its clients. Any other
//! unresponsive peer is *suspected*: it may be paused, slow or partitioned, and still have them.

use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use client::http::Client;
use client::{TlsConfig, Url};
use consensus::NodeId;
use erased::join_all;
use http::Method;
use mutex::{Mutex, MutexGuard};
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};
use telemetry::trace::WithContext as _;
use tokio::sync::watch;
use tokio::time::Instant;

use super::Router;
use crate::directory::NamedKafkaAddresses;
use crate::memory::MemoryUsage;
use crate::time::{Clocks, MAX_CLOCK_DIFFERENCE, Time};

/// The path of the probe on the peer listener.
pub(crate) const PATH: &str = "/peer/v1/broker/time";
/// Maximum size of a response.
const MAX_BYTES: usize = 64 << 10;
/// Probe interval for peers that no request waits for. It bounds the time for which publishes
/// without a key still go to a peer that hangs.
pub(crate) const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum round-trip time of a response that is used to compare clocks.
const MAX_ROUND_TRIP_MS: u64 = 500;
/// The time for which the cluster keeps the temporary queues and the replies of a suspected broker's
/// clients. It equals RabbitMQ's default of `net_ticktime`.
pub(crate) const SUSPICION_TIMEOUT: Duration = Duration::from_mins(1);

/// The response to a probe.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TimeResponse {
    /// The peer's wall clock.
    pub(crate) unix_ms: u64,
    /// Its cluster time. Older releases do not send it.
    #[serde(default)]
    pub(crate) cluster_ms: Option<u64>,
    /// Its memory budget, while that is exhausted. Older releases have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exhausted_memory: Option<MemoryUsage>,
    /// See [`Clocks::is_new`].
    #[serde(default)]
    pub(crate) is_new: bool,
    /// It would soon give up any leadership that it received, because its disk is full, slow or stalled,
    /// or because it has a [broken link](crate::cluster::broken_links).
    #[serde(default)]
    pub(crate) is_impaired: bool,
    /// The advertised addresses of its named Kafka listeners. Older releases have none.
    #[serde(default, skip_serializing_if = "NamedKafkaAddresses::is_empty")]
    pub(crate) kafka_listeners: NamedKafkaAddresses,
    /// The brokers that it reaches, including itself. Older releases report none.
    #[serde(default)]
    pub(crate) reachable: BTreeSet<NodeId>,
}

/// The result of the last probe of one peer.
#[derive(Debug)]
pub(super) struct PeerProbe {
    /// `None` if the peer's URL is unusable.
    client: Option<Client>,
    /// True while the peer does not respond. Requests that wait for the peer subscribe to this.
    has_failed: watch::Sender<bool>,
    /// The last time at which it was suspected, unless it has stopped since.
    suspected_at: Mutex<Option<Instant>>,
    /// Its clocks, while it is reachable.
    clocks: Mutex<Option<Clocks>>,
    /// `None` while it does not respond, so that a failed broker blocks no send.
    pub(super) exhausted_memory: Mutex<Option<MemoryUsage>>,
    is_impaired: AtomicBool,
    /// The brokers that it reaches. The set is empty while it does not respond.
    reachable: Mutex<BTreeSet<NodeId>>,
    /// They outlast a failed probe, because an unresponsive broker may still be a leader.
    kafka_listeners: Mutex<NamedKafkaAddresses>,
}

impl PeerProbe {
    pub(super) fn new(url: &Url, trust: &Arc<TlsConfig>) -> Self {
        let mut config = super::wire::client_config(trust, MAX_BYTES);
        // An open circuit breaker would hide how the peer fails, and that it has returned.
        config.breaker.consecutive_failures = u32::MAX;
        config.breaker.min_volume = u32::MAX;
        Self {
            client: Client::new(config, [url.clone()]).ok(),
            has_failed: watch::Sender::new(false),
            suspected_at: Mutex::default(),
            clocks: Mutex::default(),
            exhausted_memory: Mutex::default(),
            is_impaired: AtomicBool::new(false),
            reachable: Mutex::default(),
            kafka_listeners: Mutex::default(),
        }
    }

    /// Resolves when the peer becomes unresponsive.
    pub(super) async fn unresponsive(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.has_failed.subscribe().wait_for(|has_failed| *has_failed).await;
    }

    /// Fails the waiting requests, because the peer was removed or has a new address.
    pub(super) fn retire(&self) {
        self.has_failed.send_replace(true);
    }

    pub(super) fn is_impaired(&self) -> bool {
        self.is_impaired.load(Ordering::Relaxed)
    }

    pub(super) fn reachable(&self) -> BTreeSet<NodeId> {
        self.reachable.lock().clone()
    }

    pub(super) fn kafka_listeners(&self) -> MutexGuard<'_, NamedKafkaAddresses> {
        self.kafka_listeners.lock()
    }

    pub(super) fn is_unresponsive(&self) -> bool {
        *self.has_failed.borrow()
    }

    /// Returns the peer's wall clock at the start of this process, if the peer is reachable.
    fn start_ms(&self) -> Option<i64> {
        self.clocks.lock().as_ref().map(|clocks| clocks.wall)
    }

    /// Returns true if the peer needs frequent probes: a request waits for it, or its state is
    /// unknown.
    fn is_watched(&self) -> bool {
        self.has_failed.receiver_count() > 0 || self.is_unresponsive() || self.start_ms().is_none()
    }

    async fn send(&self, time: &Time, timeout: Duration) {
        let Some(client) = &self.client else { return };
        let before = time.physical_ms();
        let call = client.call(Method::GET, PATH).timeout(timeout).repeat(Repeat::Unsafe);
        let (responded, response) = match call.send().untraced().await {
            Ok(reply) => (true, serde_json::from_slice::<TimeResponse>(&reply.body).ok()),
            // An error response, from an older or starting broker, still proves liveness.
            Err(error) if error.status.is_some() => (true, None),
            Err(error) => {
                *self.suspected_at.lock() = (!is_refused(&error)).then(Instant::now);
                (false, None)
            }
        };
        *self.exhausted_memory.lock() =
            response.as_ref().and_then(|response| response.exhausted_memory);
        let is_impaired = response.as_ref().is_some_and(|response| response.is_impaired);
        self.is_impaired.store(is_impaired, Ordering::Relaxed);
        let reachable = response.as_ref().map(|response| response.reachable.clone());
        *self.reachable.lock() = reachable.unwrap_or_default();
        if let Some(response) = &response {
            self.kafka_listeners().clone_from(&response.kafka_listeners);
        }
        let failed = !responded;
        self.has_failed.send_if_modified(|previous| std::mem::replace(previous, failed) != failed);
        let round_trip_ms = time.physical_ms().saturating_sub(before);
        match response {
            // Assumes that the peer read its clocks halfway through the round trip.
            Some(TimeResponse { unix_ms, cluster_ms, is_new, .. })
                if round_trip_ms <= MAX_ROUND_TRIP_MS =>
            {
                let at_start = |ms: u64| time.start_of(ms.saturating_add(round_trip_ms / 2));
                let wall = at_start(unix_ms);
                let cluster = cluster_ms.map(at_start);
                *self.clocks.lock() = Some(Clocks { wall, cluster, is_new });
            }
            _ if !responded => *self.clocks.lock() = None,
            _ => (),
        }
    }
}

fn is_refused(error: &(dyn Error + 'static)) -> bool {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    let mut io_errors = causes.filter_map(|cause| cause.downcast_ref::<io::Error>());
    io_errors.any(|error| error.kind() == io::ErrorKind::ConnectionRefused)
}

/// Probes the peers periodically.
pub(crate) async fn run(router: Arc<Router>) {
    let timeout = router.election_timeout;
    let mut last_full_round = Instant::now();
    loop {
        let is_full_round = last_full_round.elapsed() >= IDLE_INTERVAL;
        if is_full_round {
            last_full_round = Instant::now();
        }
        let probes = router.peers.probes(router.node.id());
        let due = probes.iter().filter(|(_, probe)| is_full_round || probe.is_watched());
        let requests = due.map(|(_, probe)| probe.send(&router.node.time, timeout));
        join_all(requests).await;
        let others: Vec<_> = probes.iter().filter_map(|(_, probe)| *probe.clocks.lock()).collect();
        router.node.time.synchronize(&others);
        router.sleep_unless_peer_returns(timeout / 2).await;
    }
}

impl Router {
    /// Returns true if a broker does not respond, but may still be running.
    pub(crate) fn is_suspected(&self, node: NodeId) -> bool {
        let probe = self.peers.probe(node);
        probe.is_some_and(|probe| probe.is_unresponsive() && probe.suspected_at.lock().is_some())
    }

    /// Returns true if a broker refuses connections, or was removed.
    pub(crate) fn has_stopped(&self, node: NodeId) -> bool {
        let probe = self.peers.probe(node);
        probe.is_none_or(|probe| probe.is_unresponsive() && probe.suspected_at.lock().is_none())
    }

    /// Returns true if a broker was suspected within the last `period`, and has not stopped since.
    pub(crate) fn was_suspected(&self, node: NodeId, period: Duration) -> bool {
        let suspected_at = self.peers.probe(node).and_then(|probe| *probe.suspected_at.lock());
        suspected_at.is_some_and(|time| time.elapsed() < period) || self.is_suspected(node)
    }

    pub(crate) fn other_brokers(&self) -> Vec<NodeId> {
        let mut nodes = self.peers.nodes();
        nodes.retain(|node| *node != self.node.id());
        nodes
    }

    /// Returns this broker and the peers that it reaches. A probe can time out on a saturated link, so an
    /// open Raft stream counts too.
    pub(crate) fn reachable_brokers(&self) -> BTreeSet<NodeId> {
        let is_reachable = |node: &NodeId| {
            !self.peers.is_unresponsive(*node) || self.node.groups.is_connected(*node)
        };
        self.peers.nodes().into_iter().filter(is_reachable).chain([self.node.id()]).collect()
    }

    /// Describes a clock problem: of this broker, or else of a reachable peer.
    pub(crate) fn clock_problem(&self) -> Option<String> {
        let time = &self.node.time;
        let seconds = |ms: i64| {
            let side = if ms < 0 { "behind" } else { "ahead of" };
            format!("{:.1} s {side}", ms.unsigned_abs() as f64 / 1_000.0)
        };
        let ahead_ms = time.ahead_ms();
        if ahead_ms != 0 {
            return Some(format!(
                "this machine's clock is {} the clocks of most brokers, so their time is used \
                 instead; synchronize it with NTP",
                seconds(ahead_ms)
            ));
        }
        let own = time.start_of(time.wall_ms());
        let probes = self.peers.probes(self.node.id()).into_iter();
        let mut offsets = probes.filter_map(|(name, probe)| Some((name, probe.start_ms()? - own)));
        let (name, ahead_ms) = offsets.find(|(_, ahead)| {
            u128::from(ahead.unsigned_abs()) > MAX_CLOCK_DIFFERENCE.as_millis()
        })?;
        let difference = seconds(ahead_ms);
        Some(format!(
            "the clock of broker `{name}` is {difference} this broker's clock; synchronize the clocks \
             with NTP"
        ))
    }
}

#[cfg(test)]
mod tests {
    use chassis::clock::Clock;

    use super::*;

    #[tokio::test]
    async fn peer_that_accepts_connections_without_responding_is_unresponsive() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let probe = PeerProbe::new(&Url::parse(&url).unwrap(), &Arc::default());
        assert!(!probe.is_unresponsive());
        let time = Time::new(Clock::system(), None);
        tokio::join!(probe.unresponsive(), probe.send(&time, Duration::from_millis(50)));
        assert!(
            probe.is_unresponsive() && probe.is_watched(),
            "the peer is probed until it responds"
        );
        assert_eq!(probe.start_ms(), None);
    }
}
