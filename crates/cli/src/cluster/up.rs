//! `quartet up`: starts the processes in waves, each after the previous one is ready.

use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use rustix::process::Pid;
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use super::plan::Plan;
use super::process::{Launch, Started};
use super::ready::Wait;
use super::record::NodeRecord;
use super::{Cluster, Node, Service, banner, config, down, monitor, ports, process, ready};
use crate::http::Http;
use crate::output::Output;

/// The point at which `quartet up` exits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// At Ctrl-C or SIGTERM, after it has stopped the cluster.
    Foreground,
    /// When every node is ready.
    Detached,
    /// When every node has been started.
    DetachedWithoutWaiting,
}

impl Mode {
    pub(super) const fn wait(self) -> Wait {
        match self {
            Self::Foreground | Self::Detached => Wait::UntilReady,
            Self::DetachedWithoutWaiting => Wait::No,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Options {
    pub(crate) mode: Mode,
    /// The ID of the process that the nodes must not outlive.
    pub(crate) owner: Option<i32>,
    pub(crate) output: Output,
}

pub(crate) struct RunningNode {
    pub(crate) record: NodeRecord,
    pub(crate) pid: Pid,
    /// `None` if the node was already running.
    pub(crate) child: Option<Child>,
}

/// Runs `quartet up` for the standard nodes of `plan`.
pub(crate) async fn run(cluster: &Cluster, plan: &Plan, options: Options) -> anyhow::Result<()> {
    // Checked first, because a failure during startup also stops the processes that already run.
    check_members(cluster, plan)?;
    let startup = async {
        let records = prepare(cluster, plan, options.owner)?;
        start_nodes(&records, options.mode.wait()).await
    };
    let report = |_: &[RunningNode]| banner::print(cluster, plan, options.mode, options.output);
    supervise(cluster, startup, report, options.mode).await
}

/// Runs `startup` and reports its nodes. Stops the cluster if the startup fails or is interrupted,
/// and in the foreground at Ctrl-C or SIGTERM.
pub(super) async fn supervise(
    cluster: &Cluster,
    startup: impl Future<Output = anyhow::Result<Vec<RunningNode>>>,
    report: impl FnOnce(&[RunningNode]) -> anyhow::Result<()>,
    mode: Mode,
) -> anyhow::Result<()> {
    let mut interrupt =
        signal(SignalKind::interrupt()).context("cannot install the SIGINT handler")?;
    let mut terminate =
        signal(SignalKind::terminate()).context("cannot install the SIGTERM handler")?;
    let mut stop = async || {
        tokio::select! {
            _ = interrupt.recv() => (),
            _ = terminate.recv() => (),
        }
    };

    let started = tokio::select! {
        started = startup => started,
        () = stop() => Err(anyhow::anyhow!("interrupted before the cluster was ready")),
    };
    let nodes = match started {
        Ok(nodes) => nodes,
        Err(error) => {
            down::stop_all(cluster).await?;
            return Err(error);
        }
    };
    report(&nodes)?;
    if mode != Mode::Foreground {
        return Ok(());
    }
    tokio::select! {
        () = reap_children(nodes) => (),
        () = stop() => (),
    }
    crate::output::note!("");
    down::stop_all(cluster).await
}

/// Starts the standard nodes of `plan` that are not running yet, and waits until all are ready.
pub(crate) async fn start(cluster: &Cluster, plan: &Plan) -> anyhow::Result<Vec<RunningNode>> {
    let records = prepare(cluster, plan, None)?;
    start_nodes(&records, Wait::UntilReady).await
}

/// Starts the nodes that are not running yet. Their files must have been written.
pub(super) async fn start_nodes(
    records: &[NodeRecord],
    wait: Wait,
) -> anyhow::Result<Vec<RunningNode>> {
    let progress = Progress::new();
    let http = Http::for_probes();
    let mut nodes = Vec::new();
    for wave in Service::STARTUP_WAVES {
        let mut starting = Vec::new();
        // The nodes are spawned one by one, so that a failure cancels no spawn halfway, which would
        // leave a process that has no PID file yet.
        for record in records.iter().filter(|record| wave.contains(&record.service)) {
            starting.push(start_node(record, wait, &http, &progress).await?);
        }
        nodes.extend(try_join_all(starting).await?);
    }
    Ok(nodes)
}

/// Starts a node unless it is running. Returns a future that waits until the node is ready.
async fn start_node<'a>(
    record: &'a NodeRecord,
    wait: Wait,
    http: &'a Http,
    progress: &'a Progress,
) -> anyhow::Result<impl Future<Output = anyhow::Result<RunningNode>> + use<'a>> {
    let start = Instant::now();
    let mut node = match process::running(&record.files) {
        Some(pid) => RunningNode { record: record.clone(), pid, child: None },
        None => {
            let Started { pid, child } = monitor::start_node(record).await?;
            RunningNode { record: record.clone(), pid, child: Some(child) }
        }
    };
    let spinner = progress.add_spinner(record);
    Ok(async move {
        if wait == Wait::UntilReady {
            ready::wait(http, record, node.child.as_mut()).await?;
        }
        let message = match (&node.child, wait) {
            (None, _) => "already running".to_owned(),
            (Some(_), Wait::UntilReady) => format!("ready in {} ms", start.elapsed().as_millis()),
            (Some(_), Wait::No) => "started".to_owned(),
        };
        progress.finish(record, &spinner, message);
        Ok(node)
    })
}

/// Rejects a node count that differs from that of the existing data. The initial members of a Raft
/// cluster must bootstrap together, so a standalone node's data cannot be reused.
fn check_members(cluster: &Cluster, plan: &Plan) -> anyhow::Result<()> {
    for service in [Service::Coordinator, Service::Broker] {
        let has_data = |number| {
            let node = Node { service, number };
            cluster.data_dir(node).join("wal").exists()
        };
        let planned = plan.nodes.iter().filter(|node| node.service == service).count();
        let with_data = (1..=Node::MAX_PER_SERVICE).filter(|number| has_data(*number)).count();
        if planned > 0 && with_data > 0 && planned != with_data {
            bail!(
                "{} contains the data of a {with_data}-node {} cluster, which cannot be started \
                 with --nodes {planned}; use another --data directory, or delete the data with \
                 `quartet down --wipe`",
                cluster.data.display(),
                service.name()
            );
        }
    }
    Ok(())
}

/// Writes the files of the standard nodes, and checks that the ports of the stopped ones are free.
fn prepare(cluster: &Cluster, plan: &Plan, owner: Option<i32>) -> anyhow::Result<Vec<NodeRecord>> {
    cluster.create_directories()?;
    let mut records = Vec::new();
    let mut stopped = Vec::new();
    for &node in &plan.nodes {
        let launch = Launch { program: cluster.installed(node.service)?, ..Launch::default() };
        let record = NodeRecord { owner, ..NodeRecord::standard(cluster, node) };
        config::write_file(cluster, node, plan)?;
        process::write_script(&record.files, &launch)?;
        record.save()?;
        if process::running(&record.files).is_none() {
            stopped.push(node);
        }
        records.push(record);
    }
    ports::check_free(cluster, &stopped)?;
    Ok(records)
}

/// Reaps the children and reports each exit. Never returns.
#[expect(clippy::disallowed_methods, reason = "the tasks end with their `JoinSet`")]
async fn reap_children(nodes: Vec<RunningNode>) {
    let mut exits = JoinSet::new();
    for node in nodes {
        if let Some(mut child) = node.child {
            exits.spawn(async move { (node.record.files, child.wait().await) });
        }
    }
    while let Some(exit) = exits.join_next().await {
        let Ok((files, status)) = exit else { continue };
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        crate::output::note!(
            "{} exited ({status}); restart it with {} or `quartet up`; see {}",
            files.name,
            files.script().display(),
            files.log().display()
        );
    }
    // The user may restart processes through their scripts, so keep running until Ctrl-C.
    std::future::pending().await
}

/// Startup progress: a spinner per process on a terminal, otherwise a line per process.
struct Progress {
    bars: Option<MultiProgress>,
}

impl Progress {
    fn new() -> Self {
        Self { bars: std::io::stderr().is_terminal().then(MultiProgress::new) }
    }

    fn add_spinner(&self, node: &NodeRecord) -> ProgressBar {
        let Some(bars) = &self.bars else { return ProgressBar::hidden() };
        let bar = bars.add(ProgressBar::new_spinner());
        bar.set_style(
            ProgressStyle::with_template("  {spinner} {prefix:<14} {msg}")
                .expect("the template is valid"),
        );
        bar.set_prefix(node.name().to_owned());
        bar.set_message("starting");
        bar.enable_steady_tick(Duration::from_millis(100));
        bar
    }

    fn finish(&self, node: &NodeRecord, bar: &ProgressBar, message: String) {
        if self.bars.is_some() {
            bar.finish_with_message(message);
        } else {
            crate::output::note!("  {:<14} {:<24} {message}", node.name(), node.url);
        }
    }
}
