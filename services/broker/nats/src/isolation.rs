//! Sends the clients of a partitioned broker to the majority.
//!
//! Clients move only when their connection ends, and may then choose the same broker again. The broker
//! therefore closes the connection, and briefly refuses the client's address. A client that returns after
//! that has found no other broker. It stays, because live subjects need no quorum.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use broker_core::Broker;
use broker_core::config::Settings;
use chassis::Context;
use mutex::Mutex;
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The time for which an address is refused. Clients wait 2 s before they retry the same server.
const REFUSAL_TIME: Duration = Duration::from_secs(3);
/// The time after an eviction in which a connection from that address counts as a returning client.
const RETURN_TIME: Duration = Duration::from_secs(15);

/// The treatment of a new connection.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Admission {
    Ordinary,
    Refused,
    /// The client stays until the end of this partition.
    Returning,
}

pub(crate) struct Isolation {
    is_isolated: watch::Sender<bool>,
    /// See `nats.isolation_timeout_seconds`.
    timeout: Duration,
    /// The time of the last eviction of each address, within [`RETURN_TIME`].
    evictions: Mutex<HashMap<IpAddr, Instant>>,
}

impl Isolation {
    /// Starts the task that detects the isolation of this broker.
    pub(crate) fn start(
        context: &Context<Settings>,
        broker: &Arc<Broker>,
        timeout: Duration,
    ) -> Arc<Self> {
        let is_isolated = watch::Sender::new(false);
        let isolation = Arc::new(Self { is_isolated, timeout, evictions: Mutex::default() });
        let detecting = Arc::clone(&isolation).detect(Arc::clone(broker));
        context.tasks.spawn_until("nats_isolation", context.stop.clone(), detecting);
        isolation
    }

    async fn detect(self: Arc<Self>, broker: Arc<Broker>) {
        let peers = broker.live_links.peers();
        loop {
            sleep(POLL_INTERVAL).await;
            let linked: Vec<_> = peers.borrow().iter().map(|peer| peer.node).collect();
            let is_isolated = broker.cluster.is_isolated(&linked);
            self.evictions.lock().retain(|_, time| is_isolated && time.elapsed() < RETURN_TIME);
            if *self.is_isolated.borrow() != is_isolated {
                self.is_isolated.send_replace(is_isolated);
                if is_isolated {
                    tracing::warn!(
                        "most brokers are unreachable; NATS clients will be sent to them"
                    );
                }
            }
        }
    }

    pub(crate) fn admit(&self, address: IpAddr) -> Admission {
        match self.evictions.lock().get(&address) {
            None => Admission::Ordinary,
            Some(time) if time.elapsed() < REFUSAL_TIME => Admission::Refused,
            Some(_) => Admission::Returning,
        }
    }

    /// Resolves when the connection of a client must close.
    pub(crate) async fn evicted(self: Arc<Self>, address: IpAddr, admission: Admission) {
        if admission == Admission::Returning {
            self.ended().await;
        }
        loop {
            self.started().await;
            if timeout(self.timeout, self.ended()).await.is_err() {
                self.evictions.lock().insert(address, Instant::now());
                return;
            }
        }
    }

    async fn started(&self) {
        // Cannot fail, because `self` owns the sender.
        let _ = self.is_isolated.subscribe().wait_for(|is_isolated| *is_isolated).await;
    }

    async fn ended(&self) {
        let _ = self.is_isolated.subscribe().wait_for(|is_isolated| !is_isolated).await;
    }
}
