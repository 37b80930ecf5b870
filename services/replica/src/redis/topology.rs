//! The replication group as Redis clients see it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use api::replica::AckLevel;
use chassis::progress::Cause;
use redis::{Member, Topology};

use super::Server;
use crate::view::{RoleState, View};

/// The delay with which connections learn of a new primary. Views change far more often.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Server {
    /// A primary that has lost its majority has probably been replaced, and must not keep its clients.
    pub(super) fn is_primary(&self, view: &View) -> bool {
        let shared = &self.replica.shared;
        matches!(view.role_state, RoleState::Primary { fenced_by: None, .. })
            && !(shared.promotion.elects() && shared.progress.is_stalled_by(Cause::Quorum))
    }

    pub(super) fn topology(&self) -> Topology {
        let (shared, view, mut topology) =
            (&self.replica.shared, self.replica.view(), Topology::default());
        topology.group.clone_from(&shared.config.replication.group);
        topology.node.clone_from(&shared.node);
        topology.primary = match &view.role_state {
            RoleState::Primary { .. } => self.is_primary(&view).then(|| shared.node.clone()),
            RoleState::Replica { primary, connected, .. } => {
                primary.as_deref().filter(|_| *connected).map(str::to_owned)
            }
        };
        let own = (shared.node.clone(), self.address.clone(), true);
        for (name, address, is_reachable) in
            shared.survey.redis_listeners().into_iter().chain([own])
        {
            let mut member = Member::default();
            // The replication stream is newer evidence than the survey.
            member.is_down = !is_reachable && topology.primary.as_ref() != Some(&name);
            (member.name, (member.host, member.port)) = (name, address);
            topology.members.push(member);
        }
        let others = self.replica.names().len();
        topology.acknowledging_replicas = match shared.config.redis.ack {
            AckLevel::Async => 0,
            AckLevel::Semi => others.min(1),
            AckLevel::Quorum => others.div_ceil(2),
            AckLevel::All => others,
        };
        (topology.epoch, topology.offset) = (view.epoch.0, view.commit.0);
        topology.uptime_seconds = self.replica.local_ms() / 1000;
        topology.connections = self.connections.load(Relaxed);
        topology
    }

    pub(super) async fn follow_primary(self: Arc<Self>) {
        loop {
            let primary = self.topology().primary_member().cloned();
            self.primary
                .send_if_modified(|known| std::mem::replace(known, primary.clone()) != primary);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
