//! `quartet up`: starts the processes in waves, each after the previous one is ready.

use std::fs;
use std::io::IsTerminal;
use std::time::Duration;

use anyhow::{Context, bail};
use futures_util::future::try_join_all;
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;
use tokio::time::Instant;

pub use super::plan::Plan;
use super::{Cluster, Node, Service, banner, config, down, ports, process, ready};
use crate::http::Http;
use crate::output::Output;

/// Runs until Ctrl-C or SIGTERM; with `detach`, returns when every process is ready.
pub(crate) async fn run(
    cluster: &Cluster,
    plan: &Plan,
    detach: bool,
    output: Output,
) -> anyhow::Result<()> {
    // Checked first, because a failure during startup also stops the processes that already run.
    check_members(cluster, plan)?;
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
        started = start(cluster, plan) => started,
        () = stop() => Err(anyhow::anyhow!("interrupted before the cluster was ready")),
    };
    let children = match started {
        Ok(children) => children,
        Err(error) => {
            down::stop_all(cluster).await?;
            return Err(error);
        }
    };
    banner::print(cluster, plan, detach, output)?;
    if detach {
        return Ok(());
    }
    tokio::select! {
        () = reap_children(cluster, children) => (),
        () = stop() => (),
    }
    crate::output::note!("");
    down::stop_all(cluster).await
}

/// Starts the processes that are not running yet, and waits until all are ready.
pub(crate) async fn start(cluster: &Cluster, plan: &Plan) -> anyhow::Result<Vec<(Node, Child)>> {
    prepare(cluster, plan)?;
    let stopped: Vec<Node> = plan
        .nodes
        .iter()
        .copied()
        .filter(|&node| process::running(cluster, node).is_none())
        .collect();
    ports::check_free(cluster, &stopped)?;

    let progress = Progress::new();
    let http = Http::default();
    let mut children = Vec::new();
    for wave in Service::STARTUP_WAVES {
        let mut starting = Vec::new();
        for &node in plan.nodes.iter().filter(|node| wave.contains(&node.service)) {
            let start = Instant::now();
            let child =
                if stopped.contains(&node) { Some(process::start(cluster, node)?) } else { None };
            starting.push((node, child, progress.add_spinner(node), start));
        }
        let (http, progress) = (&http, &progress);
        let ready = starting.into_iter().map(|(node, mut child, bar, start)| async move {
            ready::wait(http, cluster, node, child.as_mut()).await?;
            progress.ready(cluster, node, &bar, child.is_some().then(|| start.elapsed()));
            anyhow::Ok(child.map(|child| (node, child)))
        });
        children.extend(try_join_all(ready).await?.into_iter().flatten());
    }
    Ok(children)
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

/// Creates the directories, configuration files and start scripts.
fn prepare(cluster: &Cluster, plan: &Plan) -> anyhow::Result<()> {
    for directory in ["run", "log", "config"].map(|name| cluster.data.join(name)) {
        fs::create_dir_all(&directory)
            .with_context(|| format!("cannot create {}", directory.display()))?;
    }
    for &node in &plan.nodes {
        cluster.installed(node.service)?;
        config::write_file(cluster, node, plan)?;
        process::write_script(cluster, node)?;
    }
    Ok(())
}

/// Reaps the children and reports each exit. Never returns.
async fn reap_children(cluster: &Cluster, children: Vec<(Node, Child)>) {
    let mut exits = JoinSet::new();
    for (node, mut child) in children {
        exits.spawn(async move { (node, child.wait().await) });
    }
    while let Some(exit) = exits.join_next().await {
        let Ok((node, status)) = exit else { continue };
        let status = status.map_or_else(|error| error.to_string(), |status| status.to_string());
        crate::output::note!(
            "{} exited ({status}); restart it with {} or `quartet up`; see {}",
            node.name(),
            cluster.script(node).display(),
            cluster.log_file(node).display()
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

    fn add_spinner(&self, node: Node) -> ProgressBar {
        let Some(bars) = &self.bars else { return ProgressBar::hidden() };
        let bar = bars.add(ProgressBar::new_spinner());
        bar.set_style(
            ProgressStyle::with_template("  {spinner} {prefix:<14} {msg}")
                .expect("the template is valid"),
        );
        bar.set_prefix(node.name());
        bar.set_message("starting");
        bar.enable_steady_tick(Duration::from_millis(100));
        bar
    }

    fn ready(&self, cluster: &Cluster, node: Node, bar: &ProgressBar, elapsed: Option<Duration>) {
        let message = elapsed.map_or_else(
            || "already running".to_owned(),
            |elapsed| format!("ready in {} ms", elapsed.as_millis()),
        );
        if self.bars.is_some() {
            bar.finish_with_message(message);
        } else {
            crate::output::note!("  {:<14} {:<24} {message}", node.name(), cluster.url(node));
        }
    }
}
