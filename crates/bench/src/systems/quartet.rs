//! Launches the nodes of one Quartet service through `quartet up`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use cli::cluster::{Node, Service};
use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use tokio::process::Command;

use super::cluster::{Cluster, Member};
use super::readiness::Probe;
use super::server::{ClusterDir, LOG_TAIL_LINES, STOP_TIMEOUT, Server};
use super::system::System;
use crate::load::Endpoint;
use crate::poll::poll;

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// A killed process exits only after its pending disk writes.
const KILL_TIMEOUT: Duration = Duration::from_secs(120);

/// The output of `quartet up`.
#[derive(Deserialize)]
struct UpOutput {
    processes: Vec<NodeProcess>,
}

/// One run of a node, as `quartet up` and `quartet node restart` describe it.
#[derive(Deserialize)]
struct NodeProcess {
    name: String,
    url: String,
    pid: u32,
    log: PathBuf,
    data_dir: PathBuf,
    /// Appears when the process has exited, and contains its exit status.
    exit_file: PathBuf,
}

/// A node that is killed on drop, and also if the benchmark itself is killed.
pub(crate) struct QuartetNode {
    cluster_dir: PathBuf,
    process: NodeProcess,
}

/// Starts the nodes and waits until `/readyz` succeeds on each.
pub(super) async fn start_cluster(
    dir: &ClusterDir<'_>,
    service: Service,
    nodes: u16,
    settings: &[(&str, String)],
) -> anyhow::Result<Cluster> {
    let members = start(dir, service, nodes, settings).await?;
    Cluster::ready(System::Quartet, members, Probe::Quartet).await
}

/// Starts the nodes with `settings` as their environment variables, and does not wait for them.
pub(super) async fn start(
    dir: &ClusterDir<'_>,
    service: Service,
    nodes: u16,
    settings: &[(&str, String)],
) -> anyhow::Result<Vec<Member>> {
    ensure!(nodes == 1 || nodes == 3, "--nodes must be 1 or 3, not {nodes}");
    let program = dir.layout.binary(service);
    ensure!(
        program.exists(),
        "cannot find {}; install it next to `quartet-bench` or on PATH, or run `scripts/bench`, \
         which builds it",
        program.display()
    );
    let environment: Map<String, Value> =
        settings.iter().map(|(variable, value)| ((*variable).to_owned(), json!(value))).collect();
    // The ports are the standard ones, so that `--port-offset` applies.
    let describe = |number| {
        let node = Node { service, number };
        json!({
            "service": service,
            "program": program,
            "environment": environment,
            "settings": {
                "listen": format!("127.0.0.1:{}", dir.layout.port(node)),
                "peer_listen": format!("127.0.0.1:{}", dir.layout.peer_port(node)),
            },
        })
    };
    let description = json!({ "nodes": (1..=nodes).map(describe).collect::<Vec<_>>() });
    let file = dir.write("cluster.json", &description.to_string())?;

    let cluster_dir = &dir.layout.data;
    let owner = std::process::id().to_string();
    let arguments = ["up", "--file", &file, "--detach", "--no-wait", "--owner", &owner];
    let started: UpOutput = run_cli(cluster_dir, &arguments).await?;
    let mut members = Vec::new();
    for process in started.processes {
        let endpoint = Endpoint::parse(&process.url)?;
        let node = QuartetNode { cluster_dir: cluster_dir.clone(), process };
        members.push(Member { endpoint, process: Some(Server::Quartet(node)) });
    }
    Ok(members)
}

/// Runs the `quartet` that is next to this program, or else the one on PATH, and parses its output.
async fn run_cli<T: DeserializeOwned>(cluster_dir: &Path, arguments: &[&str]) -> anyhow::Result<T> {
    let sibling = std::env::current_exe()?.with_file_name("quartet");
    let program = if sibling.exists() { sibling } else { PathBuf::from("quartet") };
    let mut command = Command::new(program);
    command.args(arguments).args(["--output", "json", "--data"]).arg(cluster_dir);
    let output = command
        .output()
        .await
        .context("cannot run `quartet`; install it next to `quartet-bench` or on PATH")?;
    let message = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`quartet {}` failed: {message}", arguments.join(" "));
    serde_json::from_slice(&output.stdout).context("cannot parse the output of `quartet`")
}

impl QuartetNode {
    pub(super) const fn pid(&self) -> u32 {
        self.process.pid
    }

    pub(super) fn data_dir(&self) -> &Path {
        &self.process.data_dir
    }

    /// Signals the process directly. `quartet node` would add its own start to a measured outage.
    pub(super) fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        // The ID of a process that has exited may belong to another process.
        if self.has_exited() {
            return Ok(());
        }
        let pid = Pid::from_raw(self.process.pid.try_into()?).context("invalid process ID")?;
        match kill_process(pid, signal) {
            Ok(()) | Err(rustix::io::Errno::SRCH) => Ok(()),
            Err(error) => bail!("cannot signal {}: {error}", self.process.name),
        }
    }

    pub(super) async fn kill(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::KILL)?;
        let has_exited = self.wait_for_exit(KILL_TIMEOUT).await?;
        ensure!(has_exited, "{} is still running after SIGKILL", self.process.name);
        Ok(())
    }

    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        self.signal(Signal::TERM)?;
        self.wait_for_exit(STOP_TIMEOUT).await?;
        self.kill().await
    }

    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        self.kill().await?;
        let arguments = ["node", "restart", "--no-wait", &self.process.name];
        self.process = run_cli(&self.cluster_dir, &arguments).await?;
        Ok(())
    }

    pub(super) fn ensure_running(&self) -> anyhow::Result<()> {
        let Ok(status) = std::fs::read_to_string(&self.process.exit_file) else { return Ok(()) };
        let log = std::fs::read_to_string(&self.process.log).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        let tail = lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n");
        let name = &self.process.name;
        bail!("{name} exited (status {}); last lines of its log:\n{tail}", status.trim())
    }

    /// The cluster's directory is deleted only after its nodes have been killed.
    fn has_exited(&self) -> bool {
        self.process.exit_file.exists() || !self.cluster_dir.exists()
    }

    async fn wait_for_exit(&self, timeout: Duration) -> anyhow::Result<bool> {
        let check = async || Ok(self.has_exited().then_some(()));
        Ok(poll(EXIT_POLL_INTERVAL, timeout, check).await?.is_some())
    }
}

impl Drop for QuartetNode {
    fn drop(&mut self) {
        let _ = self.signal(Signal::KILL);
    }
}
