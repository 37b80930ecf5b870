//! `POST /v1/cluster/recover`: recovers groups that have permanently lost their majority, to lost
//! brokers or to corruption, while the catalog has a quorum.
//!
//! The lost brokers are first removed from the catalog's Raft group, which fences them. From then
//! on a broker is *lost* if it is not a member, so an interrupted request can simply be sent again.
//! A group without a majority continues from its most recent intact replica. Its other replicas are
//! dropped, and the planner adds new ones.
//!
//! ```text
//! survey: inspects the replicas ─▶ diagnosis: decides ─▶ reassignment: changes the placement
//! ```
//!
//! **Invariant:** every group either has a quorum or is named in the report.

mod diagnosis;
mod reassignment;
mod survey;

use std::collections::BTreeSet;
use std::sync::Arc;

use api::broker::{RecoverRequest, RecoveryReport, UnrecoveredGroup};
use consensus::{GroupId, NodeId};
use erased::boxed;
use messaging::catalog::{CATALOG, Catalog, CatalogCommand, Placement};
use raft_node::{MemberError, MemberRequest};

use super::ClusterAdmin;
use crate::error::AdminError;
use crate::features::Feature;
use diagnosis::{Diagnosis, Obstacle, ReplicaFinding};
use reassignment::{GroupError, Reassignment};
use survey::Survey;

/// The remedy for a group without an intact replica.
const LOST_REMEDY: &str = "restore a backup, or run `quartet-broker salvage` on a copy of a data \
    directory with a corrupt replica; to continue without the messages, delete the topic or queue, \
    or retry with {\"recreate_empty\":true}";

/// Selects whether a recovery changes anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecoveryMode {
    Execute,
    /// Only reports what the recovery would do.
    DryRun,
}

/// The reason why a recovery failed. Groups that it had already recovered stay recovered.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error("cannot declare broker `{0}` lost: it is running; stop it first")]
    BrokerUp(String),
    /// Some groups have an `Obstacle`. All other groups were handled as the report says.
    #[error("some groups cannot be recovered yet")]
    Blocked(Box<RecoveryReport>),
    #[error(transparent)]
    Admin(#[from] AdminError),
}

enum Outcome {
    /// The group has a quorum, so the planner replaces its lost replicas. Also a deleted group.
    Unchanged,
    Recovered,
    Recreated,
    Lost,
    Blocked(Obstacle),
}

struct Recovery<'a> {
    admin: &'a ClusterAdmin,
    survey: Survey<'a>,
    mode: RecoveryMode,
    recreate_empty: bool,
    report: RecoveryReport,
    is_blocked: bool,
}

impl ClusterAdmin {
    /// Removes the brokers that `request` declares lost, and recovers the groups without a quorum.
    #[boxed]
    pub async fn recover(
        &self,
        request: &RecoverRequest,
        mode: RecoveryMode,
    ) -> Result<RecoveryReport, RecoverError> {
        let catalog = self.node.current_catalog().await?;
        let lost = request.lost.iter().map(|name| self.find_down_broker(&catalog, name));
        let lost = lost.collect::<Result<Vec<_>, _>>()?;
        self.check_upgraded(&lost).await?;
        if mode == RecoveryMode::Execute {
            self.remove_lost_brokers(&lost).await?;
        }
        let mut recovery = Recovery {
            admin: self,
            survey: Survey::new(self, self.remaining_brokers(&lost).await?),
            mode,
            recreate_empty: request.recreate_empty,
            report: RecoveryReport::default(),
            is_blocked: false,
        };
        let catalog = self.node.current_catalog().await?;
        for group in recovery.survey.groups_without_quorum(&catalog).await {
            recovery.recover_group(group).await?;
        }
        if recovery.is_blocked {
            return Err(RecoverError::Blocked(Box::new(recovery.report)));
        }
        Ok(recovery.report)
    }

    /// Fails if a remaining broker could not apply the command that skips the lost ids.
    async fn check_upgraded(&self, lost: &[NodeId]) -> Result<(), AdminError> {
        let members = self.node.groups.members(CATALOG).list().await?.members;
        let outdated = members.into_iter().find(|member| {
            let remains = member.node != self.node.id() && !lost.contains(&member.node);
            remains && !member.info.is_awaited && !Feature::SkippedIds.is_in(member.info.commands)
        });
        match outdated {
            Some(member) => Err(Feature::SkippedIds.missing_on(member.info.name)),
            None => Ok(()),
        }
    }

    async fn remove_lost_brokers(&self, lost: &[NodeId]) -> Result<(), AdminError> {
        // The planner must not count on any of them when it starts to move their replicas.
        for &node in lost {
            self.node.manage(&CatalogCommand::SetUp { node, up: false }).await?;
        }
        for &node in lost {
            // Once the broker is no member, the planner makes this a reducing drain.
            self.node.manage(&CatalogCommand::SetDraining { node, on: true }).await?;
            let remove = MemberRequest::Remove { node, force: false };
            match self.node.groups.members(CATALOG).change(&remove).await {
                Ok(_) | Err(MemberError::Unknown { .. }) => (),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Returns the catalog's members other than `lost`, which a dry run has not removed.
    async fn remaining_brokers(&self, lost: &[NodeId]) -> Result<BTreeSet<NodeId>, AdminError> {
        let list = self.node.groups.members(CATALOG).list().await?;
        let members = list.members.iter().map(|member| member.node);
        Ok(members.filter(|node| !lost.contains(node)).collect())
    }

    fn find_down_broker(&self, catalog: &Catalog, name: &str) -> Result<NodeId, RecoverError> {
        let found = catalog
            .brokers()
            .iter()
            .find(|(node, entry)| entry.announced.name == name || node.to_string() == name);
        let unknown = || AdminError::from(MemberError::NoSuchName { name: name.to_owned() });
        let (&node, _entry) = found.ok_or_else(unknown)?;
        if node == self.node.id() || self.node.groups.is_connected(node) {
            return Err(RecoverError::BrokerUp(name.to_owned()));
        }
        Ok(node)
    }

    /// Returns the current placement of `group`, or `None` if it was deleted.
    async fn placement_of(&self, group: GroupId) -> Result<Option<Arc<Placement>>, AdminError> {
        Ok(self.node.current_catalog().await?.groups().get(&group).cloned())
    }
}

/// The brokers that have a replica or are receiving one.
fn hosts(placement: &Placement) -> Vec<NodeId> {
    placement.nodes().chain(placement.move_.and_then(|moving| moving.add)).collect()
}

impl Recovery<'_> {
    /// Recovers one group and adds it to the report. Fails only if the catalog does.
    async fn recover_group(&mut self, group: GroupId) -> Result<(), AdminError> {
        // Replicas may have moved while the other groups were inspected or recovered.
        let Some(placement) = self.admin.placement_of(group).await? else { return Ok(()) };
        let findings = self.survey.inspect(group, &placement).await;
        let outcome = match self.treat(group, &placement, &findings).await {
            Ok(outcome) => outcome,
            Err(GroupError::Deleted) => Outcome::Unchanged,
            Err(GroupError::Blocked(obstacle)) => Outcome::Blocked(obstacle),
            Err(GroupError::Catalog(error)) => return Err(error),
        };
        self.record(placement.kind.to_string(), &findings, outcome);
        Ok(())
    }

    async fn treat(
        &self,
        group: GroupId,
        placement: &Placement,
        findings: &[ReplicaFinding],
    ) -> Result<Outcome, GroupError> {
        let reassignment = Reassignment { admin: self.admin, group, findings };
        let (survivor, outcome) = match diagnosis::diagnose(findings, placement.replicas.len()) {
            Diagnosis::HasQuorum => return Ok(Outcome::Unchanged),
            Diagnosis::Blocked(obstacle) => return Ok(Outcome::Blocked(obstacle)),
            Diagnosis::ContinueFrom(survivor) => (Some(survivor), Outcome::Recovered),
            Diagnosis::Lost { .. } if !self.recreate_empty => return Ok(Outcome::Lost),
            Diagnosis::Lost { learner } => (learner, Outcome::Recreated),
        };
        let survivor = match survivor {
            Some(survivor) => survivor,
            None => reassignment.choose_broker(self.survey.brokers()).await?,
        };
        if self.mode == RecoveryMode::Execute {
            reassignment.continue_from(survivor).await?;
        }
        Ok(outcome)
    }

    fn record(&mut self, title: String, findings: &[ReplicaFinding], outcome: Outcome) {
        let name_of = |node| self.admin.router.name_of(node);
        let replicas = diagnosis::describe(findings, &name_of);
        let RecoveryReport { outcomes, unrecovered, .. } = &mut self.report;
        let summary = match outcome {
            Outcome::Unchanged => return,
            Outcome::Recovered => {
                outcomes.recovered.push(title.clone());
                "continues from one replica"
            }
            Outcome::Recreated => {
                outcomes.recreated.push(title.clone());
                "re-created without its messages"
            }
            Outcome::Lost => {
                outcomes.lost.push(title.clone());
                let reason = format!("no intact replica has all messages ({replicas})");
                unrecovered.push(UnrecoveredGroup::new(title.clone(), reason, LOST_REMEDY.into()));
                "no intact replica survived"
            }
            Outcome::Blocked(obstacle) => {
                self.is_blocked = true;
                let reason = format!("{} ({replicas})", obstacle.reason());
                let remedy = obstacle.remedy().to_owned();
                unrecovered.push(UnrecoveredGroup::new(title.clone(), reason, remedy));
                obstacle.reason()
            }
        };
        if self.mode == RecoveryMode::Execute {
            tracing::warn!(
                title,
                outcome = summary,
                replicas,
                "group lost its majority; messages may be lost"
            );
        }
    }
}
