//! A restartable server process, and the directory it runs in.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use cli::cluster::{Cluster as Layout, Node, Service};
use rustix::process::{Pid, kill_process_group};
use testkit::{Process, Signal};

use super::quartet::QuartetNode;
use super::system::System;

/// Grace period after SIGTERM. The server is then killed, since its data is discarded anyway.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const LOG_TAIL_LINES: usize = 12;

/// Environment variables to set in addition to the inherited ones.
pub(crate) type Environment = Vec<(&'static str, String)>;

/// The directory, ports and programs for one cluster.
pub(super) struct ClusterDir<'a> {
    /// The paths and ports of `quartet up`. Third-party systems borrow the ports of its nodes.
    pub(super) layout: Layout,
    pub(super) run_dir: PathBuf,
    pub(super) programs: &'a BTreeMap<System, PathBuf>,
}

impl ClusterDir<'_> {
    pub(super) fn port(&self, service: Service, number: u16) -> u16 {
        self.layout.port(Node { service, number })
    }

    pub(super) fn peer_port(&self, service: Service, number: u16) -> u16 {
        self.layout.peer_port(Node { service, number })
    }

    pub(super) fn root(&self) -> String {
        self.layout.data.to_string_lossy().into_owned()
    }

    pub(super) fn path(&self, name: &str) -> String {
        self.layout.data.join(name).to_string_lossy().into_owned()
    }

    /// Writes a file into the directory and returns its path.
    pub(super) fn write(&self, name: &str, content: &str) -> anyhow::Result<String> {
        let path = self.path(name);
        fs::write(&path, content).with_context(|| format!("cannot write {path}"))?;
        Ok(path)
    }

    pub(super) fn program(&self, system: System) -> anyhow::Result<&Path> {
        let program = self.programs.get(&system).map(PathBuf::as_path);
        program.with_context(|| format!("no path is set for the {} program", system.name()))
    }

    /// Returns a spec whose data directory, log file and PID file are named after the server.
    pub(super) fn spec(
        &self,
        name: &str,
        program: &Path,
        arguments: &[impl AsRef<str>],
    ) -> ServerSpec {
        let mut command = Command::new(program);
        // With its own process group, the server does not receive Ctrl-C; the benchmark stops it.
        command.args(arguments.iter().map(AsRef::<str>::as_ref)).process_group(0);
        ServerSpec {
            name: name.to_owned(),
            command,
            data_dir: self.layout.data.join(name),
            log_file: self.layout.data.join(format!("{name}.log")),
            pid_file: self.run_dir.join(format!("{name}.pid")),
        }
    }
}

/// Everything needed to start or restart a server of another system than Quartet.
pub(super) struct ServerSpec {
    name: String,
    pub(super) command: Command,
    pub(super) data_dir: PathBuf,
    pub(super) log_file: PathBuf,
    /// Lets a script clean up if the benchmark itself is killed.
    pid_file: PathBuf,
}

impl ServerSpec {
    pub(super) fn start(mut self) -> anyhow::Result<Server> {
        let process = self.spawn()?;
        Ok(Server::Baseline(Box::new(ChildServer { process, spec: self })))
    }

    fn spawn(&mut self) -> anyhow::Result<Process> {
        let process = Process::spawn(&self.name, &mut self.command, &self.log_file)
            .with_context(|| format!("cannot start {}", self.command.get_program().display()))?;
        fs::write(&self.pid_file, format!("{}\n", process.pid()))
            .with_context(|| format!("cannot write {}", self.pid_file.display()))?;
        Ok(process)
    }
}

/// A server process that is killed on drop.
pub(crate) enum Server {
    Quartet(QuartetNode),
    Baseline(Box<ChildServer>),
}

impl Server {
    pub(crate) fn pid(&self) -> u32 {
        match self {
            Self::Quartet(node) => node.pid(),
            Self::Baseline(child) => child.process.pid(),
        }
    }

    pub(crate) fn data_dir(&self) -> &Path {
        match self {
            Self::Quartet(node) => node.data_dir(),
            Self::Baseline(child) => &child.spec.data_dir,
        }
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub(crate) async fn kill(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(node) => node.kill().await,
            Self::Baseline(child) => child.kill().await,
        }
    }

    /// Sends SIGKILL and returns immediately.
    pub(crate) fn start_kill(&self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(node) => node.signal(Signal::KILL),
            Self::Baseline(child) => child.start_kill(),
        }
    }

    /// Kills the process if it is running, and starts it again on the same data.
    pub(crate) async fn restart(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(node) => node.restart().await,
            Self::Baseline(child) => child.restart().await,
        }
    }

    /// Fails with the end of the log if the process has exited.
    pub(crate) fn ensure_running(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(node) => node.ensure_running(),
            Self::Baseline(child) => child.ensure_running(),
        }
    }

    /// Kills the process and its children, and waits for the process to exit.
    pub(super) async fn discard(self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(mut node) => node.kill().await,
            Self::Baseline(child) => child.discard().await,
        }
    }

    /// Sends SIGTERM, then SIGKILL if necessary, and waits for the process to exit.
    pub(super) async fn stop(self) -> anyhow::Result<()> {
        match self {
            Self::Quartet(mut node) => node.stop().await,
            Self::Baseline(child) => child.stop().await,
        }
    }
}

/// A server that runs as a child of the benchmark.
pub(crate) struct ChildServer {
    process: Process,
    spec: ServerSpec,
}

impl ChildServer {
    async fn kill(&mut self) -> anyhow::Result<()> {
        self.process.kill().await.with_context(|| format!("cannot kill {}", self.spec.name))
    }

    fn start_kill(&self) -> anyhow::Result<()> {
        self.process.signal(Signal::KILL).with_context(|| format!("cannot kill {}", self.spec.name))
    }

    async fn restart(&mut self) -> anyhow::Result<()> {
        self.kill().await?;
        self.process = self.spec.spawn()?;
        Ok(())
    }

    fn ensure_running(&mut self) -> anyhow::Result<()> {
        let Some(status) = self.process.exit_status() else { return Ok(()) };
        let tail = self.process.log_tail(LOG_TAIL_LINES);
        bail!("{} exited ({status}); last lines of its log:\n{tail}", self.spec.name)
    }

    /// Kills the whole process group, which includes a Redis that is writing a snapshot.
    async fn discard(mut self) -> anyhow::Result<()> {
        // The ID of a process that has been reaped may belong to another process.
        if self.process.exit_status().is_none()
            && let Some(group) = self.process.pid().try_into().ok().and_then(Pid::from_raw)
        {
            let _ = kill_process_group(group, Signal::KILL);
        }
        self.kill().await?;
        let _ = fs::remove_file(&self.spec.pid_file);
        Ok(())
    }

    async fn stop(mut self) -> anyhow::Result<()> {
        let _ = self.process.signal(Signal::TERM);
        if self.process.wait(STOP_TIMEOUT).await.is_none() {
            self.kill().await?;
        }
        let _ = fs::remove_file(&self.spec.pid_file);
        Ok(())
    }
}
