//! `quartet down`: stops every process of a local cluster.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};
use erased::join_all;
use rustix::process::Pid;

use super::files::{NodeFiles, SHARED_DIRECTORIES};
use super::process::{self, STOP_TIMEOUT, StopOutcome};
use super::record::NodeRecord;
use super::{Cluster, Node, Service};

/// Stops the cluster. With `wipe`, also removes everything that `up` created.
pub(crate) async fn run(cluster: &Cluster, wipe: bool) -> anyhow::Result<()> {
    if !cluster.data.join("run").is_dir() {
        bail!(
            "no local cluster found in {}; pass its directory with --data",
            cluster.data.display()
        );
    }
    stop_all(cluster).await?;
    // An unreadable record must not keep the other nodes running, so it is reported only here.
    NodeRecord::load_all(cluster)
        .context("a node may still be running; stop its process, and remove its record")?;
    if wipe {
        wipe_all(cluster)?;
    }
    Ok(())
}

/// Stops the processes in reverse startup order: the gateway first, so that no request reaches a
/// half-stopped cluster, and the coordinator last, so that the others can still deregister.
pub(crate) async fn stop_all(cluster: &Cluster) -> anyhow::Result<()> {
    let nodes = known_nodes(cluster);
    // A process that cannot be stopped must not keep the others running.
    let mut result = Ok(());
    for wave in Service::STARTUP_WAVES.into_iter().rev() {
        let mut stops = Vec::new();
        for node in nodes.iter().filter(|node| wave.contains(&node.service)) {
            if let Some(pid) = process::running(&node.files) {
                stops.push(async move { (node, process::stop(&node.files, pid).await) });
            }
        }
        // The outcomes are reported afterwards, so that their order does not depend on timing.
        for (node, outcome) in join_all(stops).await {
            match outcome {
                Ok(outcome) => report(&node.files, outcome),
                Err(error) => result = result.and(Err(error)),
            }
        }
    }
    result
}

/// Stops one running node, and reports the outcome.
pub(crate) async fn stop_node(files: &NodeFiles, pid: Pid) -> anyhow::Result<()> {
    report(files, process::stop(files, pid).await?);
    Ok(())
}

fn report(files: &NodeFiles, outcome: StopOutcome) {
    match outcome {
        StopOutcome::Drained => crate::output::note!("  {:<14} stopped", files.name),
        StopOutcome::Killed => crate::output::note!(
            "  {:<14} killed: it did not shut down within {} s; see {}",
            files.name,
            STOP_TIMEOUT.as_secs(),
            files.log().display()
        ),
    }
}

/// Returns the recorded nodes and all standard ones, because earlier releases wrote no records.
fn known_nodes(cluster: &Cluster) -> Vec<NodeRecord> {
    let (mut nodes, _) = NodeRecord::load_readable(cluster);
    for standard in Node::all() {
        if nodes.iter().all(|node| node.name() != standard.name()) {
            nodes.push(NodeRecord::standard(cluster, standard));
        }
    }
    nodes
}

/// The directories that `up` creates.
pub(crate) fn own_directories(cluster: &Cluster) -> Vec<PathBuf> {
    let mut directories: Vec<PathBuf> =
        known_nodes(cluster).iter().map(|node| node.files.data_dir()).collect();
    directories.extend(SHARED_DIRECTORIES.map(|name| cluster.data.join(name)));
    directories
}

/// Removes only what `up` created, because the directory may also hold the user's files.
pub(crate) fn wipe_all(cluster: &Cluster) -> anyhow::Result<()> {
    for path in own_directories(cluster) {
        if path.exists() {
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    // This fails, as intended, if the directory contains other files.
    let _ = fs::remove_dir(&cluster.data);
    Ok(())
}
