//! `quartet down`: stops every process of the data directory, users' entrance first.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context, bail};

use super::process::{self, STOP_TIMEOUT, Stopped};
use super::{Cluster, Node, Service};

/// Stops what runs. With `wipe`, also removes everything that `up` has put into the directory.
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

/// The gateway first, so that no request meets a half-stopped cluster; the coordinator last, so
/// that the others can still take back their registrations.
pub(crate) async fn stop_all(cluster: &Cluster) -> anyhow::Result<()> {
    let waves =
        [&[Service::Gateway][..], &[Service::Broker, Service::Replica], &[Service::Coordinator]];
    // A process that cannot be stopped must not keep the others running.
    let mut result = Ok(());
    for wave in waves {
        let stops = Node::all()
            .filter(|node| wave.contains(&node.service))
            .filter_map(|node| Some((node, process::running(cluster, node)?)))
            .map(|(node, pid)| async move { (node, process::stop(cluster, node, pid).await) });
        for (node, stopped) in futures_util::future::join_all(stops).await {
            match stopped {
                Err(error) => result = result.and(Err(error)),
                Ok(Stopped::Drained) => crate::output::note!("  {:<14} stopped", node.name()),
                Ok(Stopped::Killed) => crate::output::note!(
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

/// Removes only what `up` made: the directory may hold a user's own files.
pub(crate) fn wipe_all(cluster: &Cluster) -> anyhow::Result<()> {
    for path in own_directories(cluster) {
        if path.exists() {
            fs::remove_dir_all(&path)
                .with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    // Stays if somebody else put something there.
    let _ = fs::remove_dir(&cluster.data);
    Ok(())
}
