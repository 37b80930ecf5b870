//! Decides when this member sends its clients to the other members.
//!
//! A stalled member cannot know whether the others have a quorum. It assumes that they do, unless so many of
//! them refuse connections that they cannot. In that case no member has a newer state, so this one keeps its
//! streams open and continues to serve DNS.

use std::time::Duration;

use chassis::Context;
use chassis::progress::Progress;
use client::peer::PeerAddress;
use erased::join_all;
use raft_node::{Groups, MemberEntry};
use runtime::Spawn as _;
use tokio::time::{Instant, sleep, timeout};

use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::state_machine::GROUP;

/// The interval of the checks, and the time in which a stopped member's host refuses a connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Election timeouts that restarted members get to form a quorum with this one.
const RESTART_ELECTIONS: u32 = 5;
/// Consecutive checks at which a member must lag before it diverts its gRPC clients.
const LAGGING_CHECKS: u32 = 4;

/// Keeps [`Coordinator::is_in_minority`] and the diversion of gRPC clients current.
pub(crate) fn watch(context: &Context<Settings>, groups: &Groups, coordinator: &Coordinator) {
    if !context.config.divert_clients {
        return;
    }
    let election_timeout = Duration::from_millis(context.config.cluster.members.election_ms);
    let detector = MinorityDetector {
        progress: context.progress().clone(),
        groups: groups.clone(),
        coordinator: coordinator.clone(),
        restart_grace: election_timeout * RESTART_ELECTIONS,
    };
    context.tasks.spawn_until("watch_minority", context.stop.clone(), detector.run());
}

struct MinorityDetector {
    progress: Progress,
    groups: Groups,
    coordinator: Coordinator,
    restart_grace: Duration,
}

impl MinorityDetector {
    async fn run(self) {
        loop {
            self.watch_lag_until_stalled().await;
            tokio::select! {
                () = self.progress.recovered() => (),
                () = self.watch_others() => (),
            }
            self.set_minority(false);
        }
    }

    /// A lagging member rejects writes, but its watches advance, so it only diverts new calls.
    async fn watch_lag_until_stalled(&self) {
        let mut lagging_checks = 0_u32;
        while timeout(CHECK_INTERVAL, self.progress.stalled()).await.is_err() {
            let is_lagging = self.coordinator.is_lagging();
            lagging_checks = if is_lagging { lagging_checks.saturating_add(1) } else { 0 };
            self.progress.diversion().set(lagging_checks >= LAGGING_CHECKS);
        }
    }

    async fn watch_others(&self) {
        let mut grace_end = Instant::now();
        loop {
            if !self.others_may_have_quorum().await {
                grace_end = Instant::now() + self.restart_grace;
            }
            self.set_minority(Instant::now() >= grace_end);
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn others_may_have_quorum(&self) -> bool {
        let Ok(list) = self.groups.members(GROUP).list().await else { return false };
        let voters: Vec<_> = list.members.iter().filter(|member| member.is_voter).collect();
        let mut probes = Vec::new();
        for voter in &voters {
            if voter.node != self.groups.node() {
                probes.push(is_stopped(voter));
            }
        }
        let running = join_all(probes).await.into_iter().filter(|is_stopped| !is_stopped).count();
        running > voters.len() / 2
    }

    fn set_minority(&self, is_in_minority: bool) {
        if is_in_minority && !self.coordinator.is_in_minority() {
            tracing::warn!("the other members may have a quorum; sending clients to them");
        }
        self.progress.diversion().set(is_in_minority);
        self.coordinator.set_minority(is_in_minority);
    }
}

/// Returns true if all addresses of a member refuse connections. A firewall or a failed proxy may refuse
/// only those of its peers.
async fn is_stopped(member: &MemberEntry) -> bool {
    let urls = [member.info.peer_urls(), member.info.client_urls.clone()].concat();
    for url in &urls {
        if let Ok(address) = PeerAddress::parse(url)
            && !address.is_refused(CHECK_INTERVAL).await
        {
            return false;
        }
    }
    true
}
