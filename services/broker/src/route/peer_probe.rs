//! Peer liveness probe, which also compares clocks.
//!
//! A long poll on a peer is silent both when nothing is new and when the peer hangs or is
//! partitioned. This broker therefore requests the time from each peer that it waits for,
//! periodically and on a separate connection. If a peer does not respond within an election
//! timeout, it counts as unresponsive, and its long polls move to another replica. One small
//! request serves all waiters.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use client::http::{Client, Config};
use client::{Trust, Url};
use http::Method;
use resilience::retry::Repeat;
use serde::{Deserialize, Serialize};
use telemetry::trace::WithContext as _;
use tokio::sync::watch;

use super::Router;
use crate::time::{Clocks, MAX_APART, Time};

/// Where a broker says what time it is, on the peer listener.
pub(crate) const PATH: &str = "/peer/v1/broker/time";
/// The longest answer, in bytes.
const MAX_BYTES: usize = 64 << 10;
/// Brokers at which nobody waits are asked this often.
const REST: Duration = Duration::from_secs(5);
/// An answer that took longer says too little about a clock.
const MAX_WAY_MS: u64 = 500;

/// What a broker says.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct TimeResponse {
    /// Milliseconds since 1970, by its own clock.
    pub(crate) unix_ms: u64,
    /// Its cluster time. Older releases do not send it.
    #[serde(default)]
    pub(crate) cluster_ms: Option<u64>,
    /// See [`Clocks::is_new`].
    #[serde(default)]
    pub(crate) is_new: bool,
}

/// Another broker, as it was heard last.
#[derive(Debug)]
pub(super) struct PeerProbe {
    /// `None`: its address is of no use.
    client: Option<Client>,
    /// It does not answer. Whoever waits there listens to this.
    silent: watch::Sender<bool>,
    /// Its clocks, while it is reachable.
    clocks: Mutex<Option<Clocks>>,
}

impl PeerProbe {
    pub(super) fn new(url: &Url, trust: &Arc<Trust>) -> Self {
        let config = Config {
            max_reply_bytes: MAX_BYTES,
            user_agent: super::peer::USER_AGENT,
            trust: Arc::clone(trust),
            ..Config::default()
        };
        Self {
            client: Client::new(config, [url.clone()]).ok(),
            silent: watch::Sender::new(false),
            clocks: Mutex::default(),
        }
    }

    /// Resolves when it is not heard any more.
    pub(super) async fn silence(&self) {
        // The sender is here.
        let _ = self.silent.subscribe().wait_for(|silent| *silent).await;
    }

    /// It is another broker's place now, or nobody's.
    pub(super) fn end(&self) {
        self.silent.send_replace(true);
    }

    pub(super) fn is_unresponsive(&self) -> bool {
        *self.silent.borrow()
    }

    /// What time it was by its clock when this broker started, if it is heard.
    fn start_ms(&self) -> Option<i64> {
        self.clocks().as_ref().map(|clocks| clocks.wall)
    }

    fn clocks(&self) -> MutexGuard<'_, Option<Clocks>> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Somebody has to know soon whether it lives, or what time it is there.
    fn is_watched(&self) -> bool {
        self.silent.receiver_count() > 0 || self.is_unresponsive() || self.start_ms().is_none()
    }

    async fn ask(&self, time: &Time, timeout: Duration) {
        let Some(client) = &self.client else { return };
        let before = time.now_ms();
        let call = client.call(Method::GET, PATH).timeout(timeout).repeat(Repeat::Unsafe);
        let (is_heard, said) = match call.send().untraced().await {
            Ok(reply) => (true, serde_json::from_slice::<TimeResponse>(&reply.body).ok()),
            // One of an earlier version, or one that starts: it lives.
            Err(error) => (error.status.is_some(), None),
        };
        self.silent.send_if_modified(|silent| {
            let changed = *silent == is_heard;
            *silent = !is_heard;
            changed
        });
        let way = time.now_ms().saturating_sub(before);
        match said {
            // It was said half way, about.
            Some(TimeResponse { unix_ms, cluster_ms, is_new }) if way <= MAX_WAY_MS => {
                let at_start = |ms: u64| time.start_of(ms.saturating_add(way / 2));
                let (wall, cluster) = (at_start(unix_ms), cluster_ms.map(at_start));
                *self.clocks() = Some(Clocks { wall, cluster, is_new });
            }
            _ if !is_heard => *self.clocks() = None,
            _ => (),
        }
    }
}

/// Listens to the others for as long as the process lives.
pub(crate) async fn listen(router: Arc<Router>) {
    let timeout = router.election_timeout;
    let mut rested = tokio::time::Instant::now();
    let stop = router.node.stop.clone();
    let listening = async {
        loop {
            let is_everybody = rested.elapsed() >= REST;
            if is_everybody {
                rested = tokio::time::Instant::now();
            }
            let probes = router.peers.probes(router.node.id());
            let asked = probes.iter().filter(|(_, probe)| is_everybody || probe.is_watched());
            let asked = asked.map(|(_, probe)| {
                let time = &router.node.time;
                async move { probe.ask(time, timeout).await }
            });
            futures_util::future::join_all(asked).await;
            let others: Vec<_> = probes.iter().filter_map(|(_, probe)| *probe.clocks()).collect();
            router.node.time.synchronize(&others);
            tokio::time::sleep(timeout / 2).await;
        }
    };
    stop.run_until_cancelled(listening).await;
}

impl Router {
    /// Which clock is wrong, if one is: this one, or else another that was heard.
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
        let mut apart = probes.filter_map(|(name, probe)| Some((name, probe.start_ms()? - own)));
        let (name, ahead_ms) =
            apart.find(|(_, ahead)| u128::from(ahead.unsigned_abs()) > MAX_APART.as_millis())?;
        let how = seconds(ahead_ms);
        Some(format!(
            "the clock of broker `{name}` is {how} this broker's clock; synchronize the clocks \
             with NTP"
        ))
    }
}

#[cfg(test)]
mod tests {
    use chassis::clock::Clock;

    use super::*;

    #[tokio::test]
    async fn who_takes_calls_and_answers_none_is_silent() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let probe = PeerProbe::new(&Url::parse(&url).unwrap(), &Arc::default());
        assert!(!probe.is_unresponsive());
        let time = Time::new(Clock::system(), None);
        tokio::join!(probe.silence(), probe.ask(&time, Duration::from_millis(50)));
        assert!(probe.is_unresponsive() && probe.is_watched(), "it is asked until it answers");
        assert_eq!(probe.start_ms(), None);
    }
}
