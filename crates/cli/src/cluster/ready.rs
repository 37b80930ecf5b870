//! Readiness probes: polls `/readyz` while a process starts.

use std::time::Duration;

use anyhow::bail;
use tokio::process::Child;
use tokio::time::{Instant, sleep};

use super::process::log_tail;
use super::record::NodeRecord;
use crate::http::Http;

/// Generous, because a node replays its log at startup.
pub(crate) const READY_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Selects whether a command waits for the nodes that it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    UntilReady,
    No,
}

/// Returns the HTTP status of `/readyz`, or `None` if there is no response.
pub(crate) async fn status(http: &Http, node: &NodeRecord) -> Option<u16> {
    let url = format!("{}/readyz", node.probe_url);
    match http.get(&url, Duration::from_secs(2)).await {
        Ok(_) => Some(200),
        Err(error) => error.status,
    }
}

/// Waits until the node is ready. If `child` is given, fails as soon as it exits.
pub(crate) async fn wait(
    http: &Http,
    node: &NodeRecord,
    mut child: Option<&mut Child>,
) -> anyhow::Result<()> {
    let start = Instant::now();
    loop {
        if status(http, node).await == Some(200) {
            return Ok(());
        }
        if let Some(child) = child.as_deref_mut()
            && let Some(exit) = child.try_wait()?
        {
            bail!("{}", with_log_tail(node, &format!("exited during startup ({exit})")));
        }
        if start.elapsed() >= READY_TIMEOUT {
            let problem = format!("is not ready after {} s", READY_TIMEOUT.as_secs());
            bail!("{}", with_log_tail(node, &problem));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn with_log_tail(node: &NodeRecord, problem: &str) -> String {
    format!(
        "{} {problem}; last lines of {}:\n{}",
        node.name(),
        node.files.log().display(),
        log_tail(&node.files)
    )
}
