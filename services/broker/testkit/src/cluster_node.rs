//! One broker of a test's cluster, on a simulated machine or on the real one.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use broker::{Config, InitialState};
use chassis::config::PeerTls;
use chassis::testing::{Options, Running};
use chassis::{Context, StartError};
use futures_util::future::LocalBoxFuture;
use serde_json::Value;
use simulator::{Link, Machine, World};
use tempfile::{NamedTempFile, TempDir};
use testkit::{TIMEOUT, free_address};

/// Starts a broker in the current process. The tests of a single broker call it too, so that the startup
/// code is compiled once.
pub fn start_broker(
    config: Config,
    options: Options,
) -> LocalBoxFuture<'static, Result<Running<Config>, StartError>> {
    Box::pin(chassis::testing::start_with(config, options, broker::start))
}

/// A broker that a test can stop and start again.
pub struct Node {
    /// The position in the cluster, from 1.
    pub number: usize,
    pub name: String,
    pub listen: SocketAddr,
    pub peer_listen: SocketAddr,
    pub(crate) peer_tls: Option<PeerTls>,
    pub(crate) peers: BTreeMap<String, String>,
    pub(crate) state: InitialState,
    /// Changes the settings with which the broker starts next.
    pub configure: fn(&mut Config),
    /// Settings that `Config` has no field for.
    pub settings: Option<Value>,
    tokens_file: Option<NamedTempFile>,
    host: Host,
    running: Option<Running<Config>>,
}

enum Host {
    Simulated(Machine),
    /// The real machine, with the data directory.
    Real(TempDir),
}

impl Node {
    /// Creates a stopped broker on a new simulated machine.
    pub fn simulated(world: &World, number: usize) -> Self {
        let machine = world.machine(&format!("b{number}"));
        Self::new(number, machine.address(7000), machine.address(7001), Host::Simulated(machine))
    }

    /// Creates a stopped broker with real sockets and files.
    pub(crate) fn real(number: usize) -> Self {
        let host = Host::Real(tempfile::tempdir().unwrap());
        Self::new(number, free_address(), free_address(), host)
    }

    fn new(number: usize, listen: SocketAddr, peer_listen: SocketAddr, host: Host) -> Self {
        Self {
            number,
            name: format!("b{number}"),
            listen,
            peer_listen,
            peer_tls: None,
            peers: BTreeMap::new(),
            state: InitialState::New,
            configure: |_| (),
            settings: None,
            tokens_file: None,
            host,
            running: None,
        }
    }

    /// Returns the simulated machine, on which a test injects faults.
    pub fn machine(&self) -> &Machine {
        let Host::Simulated(machine) = &self.host else { panic!("{} is real", self.name) };
        machine
    }

    pub fn data_dir(&self) -> &Path {
        match &self.host {
            Host::Simulated(_) => Path::new("/data"),
            Host::Real(dir) => dir.path(),
        }
    }

    pub fn peer_url(&self) -> String {
        let scheme = if self.peer_tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{}", self.peer_listen)
    }

    pub fn context(&self) -> &Context<Config> {
        &self.running.as_ref().unwrap().context
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Sets the error of the broker's wall clock.
    pub fn set_clock_offset(&self, offset_ms: i64) {
        self.machine().set_clock_offset(offset_ms);
    }

    /// Enables authentication from the next start on. `entries` is the text of a tokens file, which must
    /// give the role `admin` to the token `admin`.
    pub fn set_tokens(&mut self, entries: &str) {
        let file = NamedTempFile::new().unwrap();
        std::fs::write(file.path(), entries).unwrap();
        self.tokens_file = Some(file);
    }

    pub(crate) fn has_tokens(&self) -> bool {
        self.tokens_file.is_some()
    }

    /// Flips one bit of `text` in the WAL on the simulated disk.
    pub fn corrupt_wal(&self, text: &str) {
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

    pub fn config(&self) -> Config {
        let mut config = Config::default();
        config.base.node.clone_from(&self.name);
        config.base.listen = self.listen;
        config.base.peer_listen = self.peer_listen;
        config.base.peer_tls = self.peer_tls.clone().unwrap_or_default();
        config.base.data_dir = self.data_dir().to_owned();
        config.cluster.members.initial_peers.clone_from(&self.peers);
        config.cluster.members.initial_state = self.state;
        config.cluster.settle_seconds = 0;
        if let Some(file) = &self.tokens_file {
            config.auth.tokens_file = file.path().to_str().unwrap().to_owned();
        }
        (self.configure)(&mut config);
        config
    }

    fn options(&self) -> Options {
        let mut options = Options::of::<Config>();
        options.use_configured_addresses = true;
        if let Some(settings) = &self.settings {
            options.extensions = options.extensions.with_service(settings);
        }
        options
    }

    pub async fn start(&mut self) {
        self.try_start().await.unwrap();
    }

    pub async fn try_start(&mut self) -> Result<(), StartError> {
        self.start_with(self.options()).await
    }

    /// Starts the broker with `force_new_cluster`.
    pub async fn start_forced(&mut self) {
        let mut options = self.options();
        options.extensions.force_new_cluster = true;
        self.start_with(options).await.unwrap();
    }

    async fn start_with(&mut self, options: Options) -> Result<(), StartError> {
        let started = self.run(start_broker(self.config(), options)).await;
        if started.is_err() {
            self.exit().await;
        }
        self.running = Some(started?);
        Ok(())
    }

    /// Waits until the broker stops by itself, and returns the reason.
    pub async fn failure(&mut self) -> String {
        let mut running = self.running.take().unwrap();
        let reason = tokio::time::timeout(TIMEOUT, self.run(running.failed())).await;
        self.run(running.abort()).await;
        self.exit().await;
        reason.unwrap()
    }

    /// Stops the broker gracefully.
    pub fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async move {
            let running = self.running.take().unwrap();
            self.run(running.stop()).await;
            self.exit().await;
        })
    }

    /// Kills a simulated broker as SIGKILL does.
    pub async fn kill(&mut self) {
        let running = self.running.take().unwrap();
        // The destructors run in the killed process, where they have no effect.
        let _remains = self.machine().run(async move { drop(running) });
        self.exit().await;
    }

    /// Runs `work` in the broker's process.
    async fn run<T>(&self, work: impl Future<Output = T>) -> T {
        match &self.host {
            Host::Simulated(machine) => machine.run(work).await,
            Host::Real(_) => work.await,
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
