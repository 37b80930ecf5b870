//! The process of one cluster member.

use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Command, ExitStatus};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use client::etcd::GrpcClient;
use reqwest::Client;
use reqwest::header::{AUTHORIZATION, HeaderMap};
use tempfile::TempDir;
use testkit::{Process, Signal, binary, free_ports};

/// Timeout of any wait. Generous, so that a slow machine fails no test.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Time for a removed member to learn of its removal and exit.
const REMOVAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The network addresses of a member.
#[derive(Clone, Debug)]
pub(crate) struct Location {
    pub(crate) address: Ipv4Addr,
    pub(crate) port: u16,
    pub(crate) peer_port: u16,
    /// The network namespace of its process.
    pub(crate) namespace: Option<String>,
    /// The URL that its peers dial.
    pub(crate) peer_url: String,
    /// Leads from other members to `port`, over links that can be cut.
    pub(crate) forwarding_port: u16,
}

/// The configuration of one start of a member.
#[derive(Clone)]
pub(crate) struct Launch {
    /// The node name. `None` selects the service's default.
    pub(crate) node: Option<String>,
    /// The configuration file, apart from the name, addresses and data directory, which are flags.
    /// `None` starts the process without a file.
    pub(crate) settings: Option<String>,
}

/// A service process that is killed on drop.
pub(crate) struct Member {
    /// The name of the binary.
    program: String,
    name: String,
    location: Location,
    process: Option<Process>,
    directory: TempDir,
    settings: String,
    environment: Vec<(&'static str, String)>,
    /// The number of processes started so far.
    start_count: Arc<AtomicU64>,
    client: Client,
    grpc: GrpcClient,
}

impl Member {
    pub(crate) fn new(
        service: &'static str,
        name: String,
        location: Location,
        settings: String,
    ) -> Self {
        let url = format!("http://{}:{}", location.address, location.port);
        Self {
            program: format!("quartet-{service}"),
            name,
            location,
            directory: tempfile::tempdir().expect("a temporary directory"),
            settings,
            environment: Vec::new(),
            process: None,
            start_count: Arc::default(),
            client: http_client(HeaderMap::new()),
            grpc: GrpcClient::new(&url, Arc::default()).expect("a valid URL"),
        }
    }

    /// Makes the member's HTTP client send a bearer token.
    pub(crate) fn set_token(&mut self, token: &str) {
        let value = format!("Bearer {token}").parse().expect("a valid header value");
        self.client = http_client(HeaderMap::from_iter([(AUTHORIZATION, value)]));
    }

    /// Runs another binary of the same service from the next start on.
    pub(crate) fn set_program(&mut self, program: &str) {
        program.clone_into(&mut self.program);
    }

    /// Sets the environment of the process from the next start on.
    pub(crate) fn set_environment(&mut self, environment: Vec<(&'static str, String)>) {
        self.environment = environment;
    }

    /// Starts the process and does not wait.
    pub(crate) fn spawn(&mut self) {
        self.spawn_with(&self.launch());
    }

    /// The member's correct configuration.
    pub(crate) fn launch(&self) -> Launch {
        Launch { node: Some(self.name.clone()), settings: Some(self.settings.clone()) }
    }

    /// Starts the process with another configuration, for this start only.
    pub(crate) fn spawn_with(&mut self, launch: &Launch) {
        let Location { address, port, peer_port, namespace, .. } = &self.location;
        let service = self.program();
        let mut command = match namespace {
            Some(namespace) => {
                let mut command = Command::new("ip");
                command.args(["netns", "exec", namespace]).arg(service);
                command
            }
            None => Command::new(service),
        };
        if let Some(settings) = &launch.settings {
            let config = self.directory.path().join("config.toml");
            fs::write(&config, settings).expect("the configuration file");
            command.arg("--config").arg(config);
        }
        if let Some(node) = &launch.node {
            command.args(["--node", node]);
        }
        self.start_count.fetch_add(1, Ordering::SeqCst);
        command
            .args(["--listen", &format!("{address}:{port}")])
            .args(["--peer-listen", &format!("{address}:{peer_port}")])
            .args(["--insecure", "--data-dir"])
            .arg(self.data_dir())
            .env_remove("OTEL_EXPORTER_OTLP_ENDPOINT")
            .envs(self.environment.iter().map(|(name, value)| (name, value)));
        let process = Process::spawn(&self.name, &mut command, self.log_file());
        self.process = Some(process.expect("the service starts"));
    }

    /// Waits until `/readyz` returns 200.
    pub(crate) async fn ready(&mut self) {
        let address = (self.location.address, self.location.port).into();
        self.process.as_mut().expect("the member is running").wait_ready(address, "/readyz").await;
    }

    /// The exit status of the process, if it has exited by itself.
    pub(crate) fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.as_mut().and_then(Process::exit_status)
    }

    /// Kills the process unless it has already exited.
    pub(crate) async fn ensure_stopped(&mut self) {
        if self.process.is_some() {
            self.kill().await;
        }
    }

    /// A second node with this member's name and settings, but its own ports and directory.
    pub(crate) fn duplicate(&self) -> Self {
        let [port, peer_port] = free_ports();
        let location = Location { port, peer_port, ..self.location.clone() };
        let mut duplicate = Self::new("", self.name.clone(), location, self.settings.clone());
        duplicate.set_program(&self.program);
        duplicate
    }

    /// Simulates a crash with SIGKILL.
    pub(crate) async fn kill(&mut self) {
        let mut process = self.process.take().expect("the member is running");
        process.kill().await.expect("SIGKILL is delivered");
    }

    /// Sends SIGTERM and waits for the exit.
    pub(crate) async fn terminate(&mut self) -> ExitStatus {
        self.signal(Signal::TERM);
        let mut process = self.process.take().expect("the member is running");
        let status = process.wait(WAIT_TIMEOUT).await;
        status.unwrap_or_else(|| panic!("{} did not exit after SIGTERM", self.name))
    }

    /// Waits for a removed member to exit, or kills it, and then deletes its data.
    pub(crate) async fn leave(&mut self) {
        if let Some(mut process) = self.process.take()
            && process.wait(REMOVAL_TIMEOUT).await.is_none()
        {
            println!("{} did not exit after its removal", self.name);
            process.kill().await.expect("SIGKILL is delivered");
        }
        // Keep the directory itself, which may be a mount point.
        for entry in fs::read_dir(self.data_dir()).expect("its directory").flatten() {
            let path = entry.path();
            let removed =
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            removed.expect("its data can be removed");
        }
    }

    /// Makes the member join an existing cluster from the next start on.
    pub(crate) fn join_existing(&mut self) {
        const STATE: &str = "initial_state = \"existing\"\n";
        if !self.settings.contains(STATE) {
            self.settings =
                self.settings.replacen("[cluster]\n", &format!("[cluster]\n{STATE}"), 1);
        }
    }

    pub(crate) fn settings(&self) -> &str {
        &self.settings
    }

    /// Replaces the settings from the next start on.
    pub(crate) fn set_settings(&mut self, settings: String) {
        self.settings = settings;
    }

    /// The path of the service's binary.
    pub(crate) fn program(&self) -> PathBuf {
        program(&self.program)
    }

    pub(crate) fn location(&self) -> &Location {
        &self.location
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let process = self.process.as_ref().expect("the member is running");
        process.signal(signal).expect("the signal is delivered");
    }

    pub(crate) fn pid(&self) -> Option<u32> {
        self.process.as_ref().map(Process::pid)
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}:{}{path}", self.location.address, self.location.port)
    }

    pub(crate) fn peer_url(&self) -> &str {
        &self.location.peer_url
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    /// The gRPC client of a coordinator. All callers share its connection.
    pub(crate) fn grpc(&self) -> &GrpcClient {
        &self.grpc
    }

    /// The number of times that its process has been started.
    pub(crate) fn starts(&self) -> u64 {
        self.start_count.load(Ordering::SeqCst)
    }

    /// Returns the shared start counter, which is incremented before each process starts.
    pub(crate) fn start_count(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.start_count)
    }

    pub(crate) fn data_dir(&self) -> PathBuf {
        self.directory.path().join("data")
    }

    pub(crate) fn log_file(&self) -> PathBuf {
        self.directory.path().join("log")
    }

    /// Returns the libfaketime file that holds the member's clock skew.
    pub(crate) fn clock_file(&self) -> PathBuf {
        self.directory.path().join("clock")
    }

    /// Returns the stderr of all processes that have run in this directory.
    pub(crate) fn log(&self) -> String {
        fs::read_to_string(self.log_file()).unwrap_or_default()
    }
}

/// Returns the path of a program. `scripts/chaos` passes `QUARTET_BIN` on as `FAULTS_BIN`.
pub(crate) fn program(name: &str) -> PathBuf {
    std::env::var_os("FAULTS_BIN").map_or_else(|| binary(name), |bin| PathBuf::from(bin).join(name))
}

fn http_client(headers: HeaderMap) -> Client {
    // Do not wait long for a connection that a partition has black-holed.
    let client = Client::builder().no_proxy().connect_timeout(Duration::from_secs(1));
    client.default_headers(headers).build().expect("a client")
}
