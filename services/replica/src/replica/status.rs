//! Builds the responses of `GET /v1/replication` and `GET /v1/replication/members` from a view.

use std::time::Duration;

use api::copy_progress::CopyList;
use api::replica::{
    FollowerStatus, LeaseStatus, MemberListResponse, MemberRole, MemberStatus, PrimaryStatus,
    ReplicaStatus, ReplicationStatus, Role,
};
use replication::{Index, MemberId, Progress};
use serde::Serialize;

use super::ReplicaHandle;
use crate::config;
use crate::encoding::to_wire;
use crate::log::lag_history::Lag;
use crate::pubsub::metrics::PubSubStatus;
use crate::view::{RoleState, View};

/// Replication status of one node, with the identity of its group.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct ReplicationStatusResponse {
    #[serde(flatten)]
    status: ReplicationStatus,
    /// Identity of the group's history, as 32 hex digits; null until this node knows of a committed
    /// entry. It is equal on all members and followers, and changes with a restore and with
    /// `--force-new-cluster`.
    cluster_id: Option<String>,
    /// Progress of the new members that have not caught up yet; omitted on a replica, and if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    learners: Vec<ReplicaStatus>,
    /// Conflicts with the configuration or data of other members, and the unreachable members if they
    /// are a majority; omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
    /// The members and followers that last ran a release before 0.3.0; omitted if there are none. Until
    /// they are upgraded, Redis collections are limited to 1 MiB and streams are unavailable.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    outdated_nodes: Vec<String>,
    /// The oldest release that can open this node's data directory. It is `0.3.0` once the store has held a
    /// large Redis collection or a stream, and omitted before. It is `0.4.0` once the node has logged a
    /// page edit, a write of more than 13 MiB or a change of the members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    min_release: Option<&'static str>,
    /// Pub/Sub of the node's Redis clients; omitted without a Redis listener.
    #[serde(skip_serializing_if = "Option::is_none")]
    pubsub: Option<PubSubStatus>,
    /// The resyncs and slot imports of all members, with their bytes left and estimated time.
    #[serde(flatten)]
    copies: CopyList,
}

impl ReplicaHandle {
    pub(crate) fn status_response(&self) -> ReplicationStatusResponse {
        ReplicationStatusResponse {
            status: self.status(),
            cluster_id: self.view().cluster_id(),
            learners: self.learners(&self.view()),
            warnings: self.shared.survey.warnings(),
            outdated_nodes: self.shared.features.outdated_nodes(),
            min_release: self.shared.features.min_release(),
            pubsub: self.shared.config.redis.has_listener().then(|| self.shared.bus.status()),
            copies: self.shared.survey.copies().into(),
        }
    }

    /// Returns the members as this node knows them. Only the primary knows their progress.
    pub(crate) fn member_list(&self) -> MemberListResponse {
        let view = self.view();
        let roster = self.roster();
        let is_primary = matches!(view.role_state, RoleState::Primary { fenced_by: None, .. });
        let mut others = self.replicas(&view, self.local_ms());
        others.extend(self.learners(&view));
        let mut list = MemberListResponse::default();
        list.group.clone_from(&self.shared.config.replication.group);
        list.version = roster.version();
        list.primary = is_primary.then(|| self.shared.node.clone());
        for entry in roster.members() {
            let mut member = MemberStatus::default();
            member.name.clone_from(&entry.name);
            member.url.clone_from(&entry.url);
            member.peer_url.clone_from(&entry.peer_url);
            // A client that waits for a promotion must not see one that a failover could undo.
            let committed = roster.committed().find(&entry.name);
            let is_learner = entry.is_learner || committed.is_some_and(|listed| listed.is_learner);
            member.role = if is_learner { MemberRole::Learner } else { MemberRole::Replica };
            if list.primary.as_ref() == Some(&entry.name) {
                member.role = MemberRole::Primary;
                member.connected = Some(true);
                member.lag_entries = Some(0);
            } else if is_primary {
                let progress = others.iter().find(|other| other.node == entry.name);
                member.connected = Some(progress.is_some_and(|progress| progress.connected));
                member.lag_entries = progress.and_then(|progress| progress.lag_entries);
            }
            list.members.push(member);
        }
        list
    }

    /// Returns the time for which this node is the primary with a valid lease. A candidate holds the
    /// lease before its promotion, and a deposed primary until it finds its successor.
    pub(crate) fn primary_lease_validity(&self, view: &View) -> Option<Duration> {
        let lease = self.shared.lease.as_ref().filter(|_| view.role == config::Role::Primary)?;
        lease.valid_for(self.shared.clock.now())
    }

    fn lease_status(&self, view: &View) -> Option<LeaseStatus> {
        let state = self.shared.lease.as_ref()?.state();
        let valid_for = self.primary_lease_validity(view);
        Some(LeaseStatus {
            holder: state.holder.as_deref().map(str::to_owned),
            certain_ms: valid_for.map(|left| left.as_millis() as u64),
            problem: state.problem.as_deref().map(str::to_owned),
        })
    }

    pub(crate) fn status(&self) -> ReplicationStatus {
        let view = self.view();
        let now_ms = self.local_ms();
        let applied = view.engine.applied().head;
        let digest = self.shared.digests.at(applied.index()).map(|(_, root)| root);
        ReplicationStatus {
            group: self.shared.config.replication.group.clone(),
            node: self.shared.node.clone(),
            role: role(view.role),
            epoch: view.epoch.0,
            last: to_wire(view.head.position),
            first_index: view.first.0,
            durable_index: view.visible.index.0,
            commit_index: view.commit.0,
            applied_index: applied.index().0,
            digest: digest.unwrap_or_else(|| view.engine.root()).to_string(),
            fault: fault(&view).or_else(|| self.shared.survey.fault()),
            primary: self.primary(&view, now_ms),
            replicas: self.replicas(&view, now_ms),
            lease: self.lease_status(&view),
            followers: self.followers(),
            resyncs: view.resyncs,
        }
    }

    fn followers(&self) -> Vec<FollowerStatus> {
        let followers = self.shared.pins.followers().into_iter();
        let status = |(node, index): (std::sync::Arc<str>, Index)| FollowerStatus {
            node: node.to_string(),
            durable_index: index.0,
        };
        followers.map(status).collect()
    }

    /// Returns the progress of each voting replica; empty unless this node is the primary.
    pub(crate) fn replicas(&self, view: &View, now_ms: u64) -> Vec<ReplicaStatus> {
        let RoleState::Primary { replicas, .. } = &view.role_state else { return Vec::new() };
        self.progress_of(replicas, view, now_ms)
    }

    fn learners(&self, view: &View) -> Vec<ReplicaStatus> {
        let RoleState::Primary { learners, .. } = &view.role_state else { return Vec::new() };
        self.progress_of(learners, view, self.local_ms())
    }

    fn progress_of(
        &self,
        replicas: &[(MemberId, Progress)],
        view: &View,
        now_ms: u64,
    ) -> Vec<ReplicaStatus> {
        let roster = self.roster();
        let head = view.head.index();
        let status = |(member, progress): &(MemberId, Progress)| {
            let confirmed = progress.confirmed;
            let durable = confirmed.map(|confirmed| confirmed.durable);
            // A disconnected replica may have lost what it acknowledged, so its lag is never 0.
            let lag_from = durable.filter(|durable| progress.connected || *durable < head);
            let lag = lag_from.and_then(|durable| {
                if durable < head {
                    self.shared.lag_history.lag(durable, now_ms)
                } else {
                    // The lag history may be newer than this view.
                    Some(Lag::default())
                }
            });
            ReplicaStatus {
                node: roster.name(*member).to_owned(),
                connected: progress.connected,
                // A replica acknowledges entries only in the current epoch.
                epoch: confirmed.map(|_| view.epoch.0),
                received_index: confirmed.map(|confirmed| confirmed.received.0),
                durable_index: durable.map(|index| index.0),
                applied_index: progress.applied.map(|index| index.0),
                lag_entries: lag_from.map(|durable| view.epochs.entries_between(durable, head)),
                lag_bytes: lag.map(|lag| lag.bytes),
                lag_ms: lag.map(|lag| lag.ms),
            }
        };
        replicas.iter().map(status).collect()
    }

    fn primary(&self, view: &View, now_ms: u64) -> Option<PrimaryStatus> {
        let RoleState::Replica { primary, connected, primary_last, .. } = &view.role_state else {
            return None;
        };
        let lag = |last: Index| last.0.saturating_sub(view.visible.index.0);
        Some(PrimaryStatus {
            node: primary.as_deref().map(str::to_owned),
            connected: *connected,
            lag_ms: view.lag_ms(now_ms),
            // The last index of a disconnected primary is unknown.
            lag_entries: primary_last.filter(|_| *connected).map(lag),
            follow: Some(self.shared.config.replication.follow.clone())
                .filter(|node| !node.is_empty()),
        })
    }
}

fn fault(view: &View) -> Option<String> {
    let RoleState::Primary { fenced_by: Some(by), .. } = view.role_state else {
        return view.failure();
    };
    view.failure().or_else(|| Some(format!("fenced: a newer primary has taken over in epoch {by}")))
}

pub(crate) const fn role(role: config::Role) -> Role {
    match role {
        config::Role::Primary => Role::Primary,
        config::Role::Replica => Role::Replica,
    }
}
