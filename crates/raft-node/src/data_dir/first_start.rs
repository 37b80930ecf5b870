//! The wait of a node that is about to bootstrap a cluster alone.
//!
//! An empty directory without other members in `cluster.initial_peers` belongs to a new single node,
//! or to the first member of a grown cluster that has lost its disk. Only that cluster can tell them
//! apart: its members keep connecting to the address of the lost one. The node therefore listens for
//! longer than their reconnect interval before it writes its first log entry.

use std::net::IpAddr;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{DataDirGuard, DirectoryError};
use crate::membership::address;

/// A peer retries a refused connection within 1 s.
const LOOPBACK_WAIT: Duration = Duration::from_millis(1250);
/// A peer's attempt to reach a host that was down may have to time out first, which adds 1 s.
const NETWORK_WAIT: Duration = Duration::from_millis(2500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl DataDirGuard {
    /// Waits until the members of an existing cluster would have contacted this node.
    ///
    /// Fails if a cluster has a member with this node's name and address.
    pub(crate) async fn rule_out_existing_cluster(
        &self,
        mut on_wait: impl FnMut(&str),
    ) -> Result<(), DirectoryError> {
        on_wait("members of an existing cluster to connect, before this node starts a new one");
        let wait =
            if is_loopback(&self.shared.own.peer_url) { LOOPBACK_WAIT } else { NETWORK_WAIT };
        let mut deadline = Instant::now() + wait;
        if self.state().record.contested_by.is_some() {
            self.survey(&[]).await?;
        }
        let mut has_reported = false;
        while Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            let conflicts = self.shared.groups.transport().watermarks().take_conflicts();
            let Some(conflict) = conflicts.first() else { continue };
            let survey = self.survey(&conflicts).await?;
            if !survey.has_foreign_nodes && survey.outdated.is_empty() {
                if !std::mem::replace(&mut has_reported, true) {
                    let url = &conflict.url;
                    on_wait(&format!(
                        "a response from {url}, which expects a member at this address"
                    ));
                }
                deadline = Instant::now() + wait;
            }
        }
        Ok(())
    }
}

fn is_loopback(peer_url: &str) -> bool {
    address(peer_url).is_ok_and(|(host, _)| {
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback())
    })
}
