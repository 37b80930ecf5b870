//! Readiness probes: polls `/readyz` while a process starts.

use std::time::Duration;

use anyhow::bail;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::process::log_tail;
use super::{Cluster, Node};
use crate::http::Http;

/// Generous, because a node replays its log at startup.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Returns the HTTP status of `/readyz`, or `None` if there is no response.
pub(crate) async fn status(http: &Http, cluster: &Cluster, node: Node) -> Option<u16> {
    let url = cluster.url(node) + "/readyz";
    match http.get(&url, Duration::from_secs(2)).await {
        Ok(_) => Some(200),
        Err(error) => error.status,
    }
}

/// Waits until the node is ready. If `child` is given, fails as soon as it exits.
pub(crate) async fn wait(
    http: &Http,
    cluster: &Cluster,
    node: Node,
    mut child: Option<&mut Child>,
) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        if status(http, cluster, node).await == Some(200) {
            return Ok(());
        }
        if let Some(child) = child.as_deref_mut()
            && let Some(exit) = child.try_wait()?
        {
            bail!("{}", with_log_tail(cluster, node, &format!("exited during startup ({exit})")));
        }
        if start.elapsed() >= READY_TIMEOUT {
            let problem = format!("is not ready after {} s", READY_TIMEOUT.as_secs());
            bail!("{}", with_log_tail(cluster, node, &problem));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn with_log_tail(cluster: &Cluster, node: Node, problem: &str) -> String {
    format!(
        "{} {problem}; last lines of {}:\n{}",
        node.name(),
        cluster.log_file(node).display(),
        log_tail(cluster, node)
    )
}
