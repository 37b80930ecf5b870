//! `quartet down`: stops every process of a local cluster.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};

use super::process::{self, STOP_TIMEOUT, StopOutcome};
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
    if wipe {
        wipe_all(cluster)?;
    }
    Ok(())
}

/// Stops the processes in reverse startup order: the gateway first, so that no request reaches a
/// half-stopped cluster, and the coordinator last, so that the others can still deregister.
pub(crate) async fn stop_all(cluster: &Cluster) -> anyhow::Result<()> {
    // A process that cannot be stopped must not keep the others running.
    let mut result = Ok(());
    for wave in Service::STARTUP_WAVES.into_iter().rev() {
        let stops = Node::all()
            .filter(|node| wave.contains(&node.service))
            .filter_map(|node| Some((node, process::running(cluster, node)?)))
            .map(|(node, pid)| async move { (node, process::stop(cluster, node, pid).await) });
        for (node, stopped) in futures_util::future::join_all(stops).await {
            match stopped {
                Err(error) => result = result.and(Err(error)),
                Ok(StopOutcome::Drained) => crate::output::note!("  {:<14} stopped", node.name()),
                Ok(StopOutcome::Killed) => crate::output::note!(
                    "  {:<14} killed: it did not shut down within {} s; see {}",
                    node.name(),
                    STOP_TIMEOUT.as_secs(),
                    cluster.log_file(node).display()
                ),
            }
        }
    }
    result
}

/// The directories that `up` creates.
pub(crate) fn own_directories(cluster: &Cluster) -> impl Iterator<Item = PathBuf> {
    let shared = ["run", "log", "config"].map(str::to_owned).into_iter();
    shared.chain(Node::all().map(Node::name)).map(|name| cluster.data.join(name))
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
