//! One broker of a test's cluster, on a simulated machine or on the real one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use broker::{Config, InitialState};
use chassis::clock::Clock;
use chassis::config::PeerTls;
use chassis::testing::{Options, Running};
use chassis::{Context, StartError};
use serde_json::Value;
use simulator::{Link, Machine, World};
use tempfile::TempDir;
use testkit::{TIMEOUT, free_address};

/// The election timeout on the real machine, where a busy thread or disk must cause no election.
const REAL_ELECTION_MS: u64 = 4_000;

pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) peer_listen: SocketAddr,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) peers: BTreeMap<String, String>,
    pub(crate) state: InitialState,
    /// Changes the settings with which the broker starts next.
    pub(crate) configure: fn(&mut Config),
    /// Settings that `Config` has no field for.
    pub(crate) settings: Option<Value>,
    host: Host,
    running: Option<Running<Config>>,
}

enum Host {
    Simulated(Machine),
    Real { dir: TempDir, clock: Clock },
}

impl Node {
    /// Creates a stopped broker on a new simulated machine.
    pub(crate) fn simulated(world: &World, number: usize) -> Self {
        let machine = world.machine(&format!("b{number}"));
        Self::new(number, machine.address(7000), machine.address(7001), Host::Simulated(machine))
    }

    /// Creates a stopped broker with real sockets, whose data is in `dir`.
    pub(crate) fn real(number: usize, dir: TempDir) -> Self {
        let host = Host::Real { dir, clock: Clock::shifted() };
        Self::new(number, free_address(), free_address(), host)
    }

    fn new(number: usize, listen: SocketAddr, peer_listen: SocketAddr, host: Host) -> Self {
        Self {
            name: format!("b{number}"),
            listen,
            peer_listen,
            peer_tls: None,
            peers: BTreeMap::new(),
            state: InitialState::New,
            configure: |_| (),
            settings: None,
            host,
            running: None,
        }
    }

    /// Returns the simulated machine, on which a test injects faults.
    pub(crate) fn machine(&self) -> &Machine {
        let Host::Simulated(machine) = &self.host else { panic!("{} is real", self.name) };
        machine
    }

    pub(crate) fn data_dir(&self) -> &Path {
        match &self.host {
            Host::Simulated(_) => Path::new("/data"),
            Host::Real { dir, .. } => dir.path(),
        }
    }

    pub(crate) fn peer_url(&self) -> String {
        let scheme = if self.peer_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.peer_listen)
    }

    pub(crate) fn context(&self) -> &Context<Config> {
        &self.running.as_ref().unwrap().context
    }

    pub(crate) fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Sets the error of the broker's wall clock.
    pub(crate) fn set_clock_offset(&self, offset_ms: i64) {
        match &self.host {
            Host::Simulated(machine) => machine.set_clock_offset(offset_ms),
            Host::Real { clock, .. } => clock.shift(offset_ms),
        }
    }

    /// Flips one bit of `text` in the WAL on the simulated disk.
    pub(crate) fn corrupt_wal(&self, text: &str) {
        let disk = self.machine().disk();
        for path in disk.files() {
            if path.extension().is_none_or(|extension| extension != "wal") {
                continue;
            }
            let bytes = disk.contents(&path).unwrap();
            let found = bytes.windows(text.len()).position(|window| window == text.as_bytes());
            if let Some(at) = found {
                return disk.flip_bit(&path, 8 * at as u64);
            }
        }
        panic!("{text:?} is not in the log");
    }

    pub(crate) fn config(&self) -> Config {
        let mut config = Config::default();
        config.base.node.clone_from(&self.name);
        config.base.listen = self.listen;
        config.base.peer_listen = self.peer_listen;
        config.base.peer_tls = self.peer_tls.clone().unwrap_or_default();
        config.base.data_dir = self.data_dir().to_owned();
        config.cluster.members.initial_peers.clone_from(&self.peers);
        config.cluster.members.initial_state = self.state;
        config.cluster.settle_seconds = 0;
        if matches!(self.host, Host::Real { .. }) {
            config.cluster.members.election_ms = REAL_ELECTION_MS;
        }
        (self.configure)(&mut config);
        config
    }

    fn options(&self) -> Options {
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        if let Host::Real { clock, .. } = &self.host {
            options.clock = clock.clone();
        }
        if let Some(settings) = &self.settings {
            options.extensions = options.extensions.with_service(settings);
        }
        options
    }

    pub(crate) async fn start(&mut self) {
        self.try_start().await.unwrap();
    }

    pub(crate) async fn try_start(&mut self) -> Result<(), StartError> {
        self.start_with(self.options()).await
    }

    /// Starts the broker with `force_new_cluster`.
    pub(crate) async fn start_forced(&mut self) {
        let mut options = self.options();
        options.extensions.force_new_cluster = true;
        self.start_with(options).await.unwrap();
    }

    async fn start_with(&mut self, options: Options) -> Result<(), StartError> {
        let starting = chassis::testing::start_with(self.config(), options, broker::start);
        let started = self.run(Box::pin(starting)).await;
        if started.is_err() {
            self.exit().await;
        }
        self.running = Some(started?);
        Ok(())
    }

    /// Waits until the broker stops by itself, and returns the reason.
    pub(crate) async fn failure(&mut self) -> String {
        let mut running = self.running.take().unwrap();
        let reason = tokio::time::timeout(TIMEOUT, self.run(running.failed())).await;
        self.run(running.abort()).await;
        self.exit().await;
        reason.unwrap()
    }

    /// Stops the broker gracefully.
    pub(crate) async fn stop(&mut self) {
        let running = self.running.take().unwrap();
        self.run(running.stop()).await;
        self.exit().await;
    }

    /// Kills a simulated broker as SIGKILL does. A real one closes its connections and stops without
    /// draining.
    pub(crate) async fn kill(&mut self) {
        let running = self.running.take().unwrap();
        let Host::Simulated(machine) = &self.host else { return running.abort().await };
        // The destructors run in the killed process, where they have no effect.
        let _remains = machine.run(async move { drop(running) });
        self.exit().await;
    }

    /// Runs `work` in the broker's process.
    async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        match &self.host {
            Host::Simulated(machine) => machine.run(work).await,
            Host::Real { .. } => work.await,
        }
    }

    /// Ends a simulated process, and waits until its peers have seen its connections close.
    async fn exit(&self) {
        const CLOSE_DELAY: Duration = Link::LAN.delay.saturating_add(Link::LAN.jitter);
        if let Host::Simulated(machine) = &self.host {
            machine.kill();
            tokio::time::sleep(2 * CLOSE_DELAY).await;
        }
    }
}
