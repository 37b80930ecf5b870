//! Whether the other brokers live, and what time it is there.
//!
//! Who waits at another broker hears nothing while there is nothing new, and as little when that
//! broker hangs or is cut off. So whoever is waited for is asked the time, again and again and on a
//! connection of its own: one who does not say it within an election's time is asked for nothing
//! more, and what waits there goes elsewhere. That costs one small call for all who wait.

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
pub(crate) struct Now {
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
pub(super) struct Pulse {
    /// `None`: its address is of no use.
    client: Option<Client>,
    /// It does not answer. Whoever waits there listens to this.
    silent: watch::Sender<bool>,
    /// Its clocks, while it is reachable.
    clocks: Mutex<Option<Clocks>>,
}

impl Pulse {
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

    pub(super) fn is_silent(&self) -> bool {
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
        self.silent.receiver_count() > 0 || self.is_silent() || self.start_ms().is_none()
    }

    async fn ask(&self, time: &Time, patience: Duration) {
        let Some(client) = &self.client else { return };
        let before = time.now_ms();
        let call = client.call(Method::GET, PATH).timeout(patience).repeat(Repeat::Unsafe);
        let (is_heard, said) = match call.send().untraced().await {
            Ok(reply) => (true, serde_json::from_slice::<Now>(&reply.body).ok()),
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
            Some(Now { unix_ms, cluster_ms, is_new }) if way <= MAX_WAY_MS => {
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
    let patience = router.election_timeout;
    let mut rested = tokio::time::Instant::now();
    let stop = router.node.stop.clone();
    let listening = async {
        loop {
            let is_everybody = rested.elapsed() >= REST;
            if is_everybody {
                rested = tokio::time::Instant::now();
            }
            let pulses = router.peers.pulses(router.node.id());
            let asked = pulses.iter().filter(|(_, pulse)| is_everybody || pulse.is_watched());
            let asked = asked.map(|(_, pulse)| {
                let time = &router.node.time;
                async move { pulse.ask(time, patience).await }
            });
            futures_util::future::join_all(asked).await;
            let others: Vec<_> = pulses.iter().filter_map(|(_, pulse)| *pulse.clocks()).collect();
            router.node.time.synchronize(&others);
            tokio::time::sleep(patience / 2).await;
        }
    };
    stop.run_until_cancelled(listening).await;
}

impl Router {
    /// Which clock is wrong, if one is: this one, or else another that was heard.
    pub(crate) fn wrong_clock(&self) -> Option<String> {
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
        let pulses = self.peers.pulses(self.node.id()).into_iter();
        let mut apart = pulses.filter_map(|(name, pulse)| Some((name, pulse.start_ms()? - own)));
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
        let pulse = Pulse::new(&Url::parse(&url).unwrap(), &Arc::default());
        assert!(!pulse.is_silent());
        let time = Time::new(Clock::system(), None);
        tokio::join!(pulse.silence(), pulse.ask(&time, Duration::from_millis(50)));
        assert!(pulse.is_silent() && pulse.is_watched(), "it is asked until it answers");
        assert_eq!(pulse.start_ms(), None);
    }
}
