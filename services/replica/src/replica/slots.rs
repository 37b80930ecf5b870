//! Slot operations on this node: sends requests to groups, and executes those that it receives.

use std::sync::Arc;
use std::time::Instant;

use replication::Position;
use replication::slots::{Claim, Table};
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio::sync::watch;
use tokio::time::timeout_at;

use super::ReplicaHandle;
use super::read::ReadError;
use crate::config::Member;
use crate::driver::{Proposal, SlotCommand, claim_key};
use crate::groups::member_lists::{MemberList, MemberReport};
use crate::groups::rpc::{
    GroupError, GroupOp, GroupReply, GroupRequest, GroupState, REQUEST_TIMEOUT,
};
use crate::groups::{Group, Groups};
use crate::view::{RoleState, View};
use crate::write::{AckOutcome, PendingWrite, WriteError, WriteResponder};

impl View {
    /// Returns the claim of a restored group that has not logged its slot table yet.
    pub(crate) fn pending_claim(&self) -> Result<Option<Claim>, String> {
        if !self.slots.as_ref().is_some_and(|table| table.is_new()) {
            return Ok(None);
        }
        let (record, _) = self.get(&claim_key()).map_err(|error| error.to_string())?;
        let claim = record.map(|record| serde_json::from_slice(&record.value)).transpose();
        claim.map_err(|error| format!("cannot decode the list of restored slots: {error}"))
    }
}

impl ReplicaHandle {
    /// Sends a request to the primary of a group, which may be this node.
    pub(crate) async fn request_group(
        &self,
        name: &str,
        operation: GroupOp,
    ) -> Result<GroupState, GroupError> {
        let no_group = || GroupError::NoGroup(name.to_owned());
        let groups = self.shared.groups.as_ref().ok_or_else(no_group)?;
        let group = groups.get(name).ok_or_else(no_group)?;
        if name == groups.me() && matches!(self.view().role_state, RoleState::Primary { .. }) {
            let from = name.to_owned();
            let reply = self
                .handle_group_request(GroupRequest { group: from.clone(), from, operation })
                .await;
            return reply
                .into_result(name)
                .unwrap_or_else(|| Err(GroupError::NoPrimary(name.to_owned())));
        }
        groups.request_primary(group, operation).await
    }

    /// Returns a consistent snapshot of all groups' tables. Imports into this group may have to
    /// retry.
    pub(crate) async fn collect_tables(&self) -> Result<Vec<(String, GroupState)>, GroupError> {
        /// A move changes each table a few times.
        const ROUNDS: usize = 8;
        let names = self.shared.groups.iter().flat_map(|groups| groups.all());
        let mut former: Vec<(String, GroupState)> = Vec::new();
        for _ in 0..ROUNDS {
            let mut states = Vec::new();
            for Group { name, .. } in names.clone() {
                states.push((name.clone(), self.request_group(name, GroupOp::Reconcile).await?));
            }
            // Tables that are equal in two consecutive rounds all held at one moment between them.
            let tables = |states: &[(String, GroupState)]| -> Vec<Table> {
                states.iter().map(|(_, state)| state.table.clone()).collect()
            };
            if tables(&former) == tables(&states) {
                return Ok(states);
            }
            former = states;
        }
        Err(GroupError::StillMoving)
    }

    /// Handles a request from another group, or from a node of this one.
    pub(crate) async fn handle_group_request(&self, request: GroupRequest) -> GroupReply {
        let Some(groups) =
            self.shared.groups.as_ref().filter(|groups| groups.me() == request.group)
        else {
            let detail = format!(
                "node `{}` belongs to group `{}` or has no replication.groups; use the same list \
                 on every node",
                self.shared.node, self.shared.config.replication.group
            );
            return GroupReply::Failed { detail };
        };
        if groups.get(&request.from).is_none() {
            let detail = format!("group `{}` is not in its replication.groups", request.from);
            return GroupReply::Failed { detail };
        }
        let members = self.member_report(groups, &request.from);
        let to = request.from;
        let command = match request.operation {
            GroupOp::Table => return self.table_reply(groups, None, members),
            GroupOp::Reconcile => SlotCommand::Reconcile { to },
            GroupOp::Fence { token, slots } => SlotCommand::Fence { token, to, slots },
            GroupOp::Transfer { token } => SlotCommand::Transfer { token },
            GroupOp::ScheduleImports { arrivals } => {
                if let Err(detail) = self.check_no_legacy_keys() {
                    return GroupReply::Failed { detail };
                }
                SlotCommand::ScheduleImports(arrivals)
            }
            GroupOp::Cancel => SlotCommand::Cancel,
            GroupOp::Adopt { all } => SlotCommand::Adopt(all),
        };
        let deadline = self.shared.clock.now() + REQUEST_TIMEOUT;
        match self.slot_command(command, deadline).await {
            Ok(at) => match self.confirmed_table(deadline).await {
                Ok(()) => self.table_reply(groups, Some(at), members),
                Err(error) => GroupReply::Failed { detail: error.to_string() },
            },
            Err(
                WriteError::NoPrimary
                | WriteError::NotOpen
                | WriteError::SwitchingOver
                | WriteError::Fenced { .. },
            ) => GroupReply::NotPrimary { primary: self.primary_name() },
            Err(error) => GroupReply::Failed { detail: error.to_string() },
        }
    }

    /// Returns the member lists for a node of the group `recipient`.
    fn member_report(&self, groups: &Groups, recipient: &str) -> MemberReport {
        let roster = self.roster();
        let voters = roster.members().iter().filter(|member| !member.is_learner);
        let members: Vec<_> = voters.map(Member::from).collect();
        let configured = &self.shared.config.replication.members;
        let has_moved_member = configured.iter().any(|member| !members.contains(member));
        let is_own_group = recipient == groups.me();
        MemberReport {
            is_configured: !roster.is_logged() && !has_moved_member,
            own: MemberList { version: roster.version(), members },
            others: if is_own_group { groups.member_lists().all() } else { Default::default() },
        }
    }

    fn table_reply(
        &self,
        groups: &Groups,
        at: Option<Position>,
        members: MemberReport,
    ) -> GroupReply {
        let view = self.view();
        let claim = match view.pending_claim() {
            Ok(claim) => claim.map(Box::new),
            Err(detail) => return GroupReply::Failed { detail },
        };
        GroupReply::Table {
            claim,
            members: Some(Box::new(members)),
            table: Box::new(view.slots.as_deref().cloned().unwrap_or_default()),
            at: at.unwrap_or(view.visible),
            epochs: Some((*view.epochs).clone()),
            leads: matches!(view.role_state, RoleState::Primary { .. }),
            first: groups.first().to_owned(),
            primary: self.primary_name(),
            progress: self.import_progress(groups),
        }
    }

    /// Returns the progress of the slot import that this node runs, if any.
    pub(crate) fn import_progress(&self, groups: &Groups) -> Option<crate::groups::Progress> {
        let mut progress = groups.progress()?;
        progress.copies = self.shared.survey.own_slot_moves();
        Some(progress)
    }

    /// Returns the name of this group's primary, if it is known.
    pub(crate) fn primary_name(&self) -> Option<String> {
        match &self.view().role_state {
            RoleState::Primary { .. } => Some(self.shared.node.clone()),
            RoleState::Replica { primary, .. } => primary.as_deref().map(str::to_owned),
        }
    }

    /// Waits until everything in the current view is committed.
    async fn confirmed_table(&self, deadline: Instant) -> Result<(), ReadError> {
        let view = self.view();
        self.committed(&view, view.visible.index, deadline).await
    }

    /// Rejects an import while the group has keys from before it was sharded. They would be
    /// unreachable, and would collide with imported keys.
    fn check_no_legacy_keys(&self) -> Result<(), String> {
        let view = self.view();
        if view.slots.as_ref().is_some_and(|table| !table.is_new()) {
            return Ok(());
        }
        if view.pending_claim()?.is_some() {
            return Err("its restore has not finished; see GET /v1/slots".to_owned());
        }
        let first = std::ops::Bound::Included(replication::command::Space::User.key(b""));
        let snapshot = view.engine.snapshot().map_err(|error| error.to_string())?;
        match snapshot.records(first).next() {
            None => Ok(()),
            Some(_) => Err(
                "it still has keys from before it joined the sharded store. Save them with GET \
             /v1/snapshot?stale=true, start the group with new data directories, and write the \
             keys back through the API"
                    .to_owned(),
            ),
        }
    }

    /// Proposes a slot command, and returns its position once a quorum has it.
    pub(crate) async fn slot_command(
        &self,
        command: SlotCommand,
        deadline: Instant,
    ) -> Result<Position, WriteError> {
        let pending = self.submit_slot_command(command, deadline).await?;
        outcome_by_deadline(pending, deadline).await
    }

    /// Like [`Self::slot_command`], but an accepted command outlasts `deadline` for as long as a majority
    /// is connected.
    pub(crate) async fn slot_command_while_connected(
        &self,
        command: SlotCommand,
        deadline: Instant,
    ) -> Result<Position, WriteError> {
        let pending = self.submit_slot_command(command, deadline).await?;
        outcome_while_connected(pending, deadline, self.shared.view.clone()).await
    }

    /// Like [`Self::slot_command`], for one that may span log entries, and so must end a pause.
    pub(crate) async fn spanning_slot_command(
        &self,
        command: SlotCommand,
        deadline: Instant,
    ) -> Result<Position, WriteError> {
        let (responder, pending) = WriteResponder::new();
        self.submit_spanning(Proposal::Slots(Box::new(command), responder)).await?;
        outcome_by_deadline(pending, deadline).await
    }

    async fn submit_slot_command(
        &self,
        command: SlotCommand,
        deadline: Instant,
    ) -> Result<PendingWrite, WriteError> {
        let (responder, pending) = WriteResponder::new();
        let left = deadline.saturating_duration_since(self.shared.clock.now());
        let sent =
            self.shared.writes.send_timeout(Proposal::Slots(Box::new(command), responder), left);
        sent.await.map_err(|error| match error {
            SendTimeoutError::Timeout(_) => WriteError::Overloaded,
            SendTimeoutError::Closed(_) => WriteError::Stopped,
        })?;
        Ok(pending)
    }
}

async fn outcome_by_deadline(
    mut pending: PendingWrite,
    deadline: Instant,
) -> Result<Position, WriteError> {
    let reply = timeout_at(deadline.into(), &mut pending.acked).await.ok();
    outcome_of(&pending, reply.and_then(Result::ok))
}

/// Waits for the driver's reply. The commit index cannot replace it: the driver may withdraw an accepted
/// command, and give its position to another entry of the same epoch.
async fn outcome_while_connected(
    mut pending: PendingWrite,
    deadline: Instant,
    mut views: watch::Receiver<Arc<View>>,
) -> Result<Position, WriteError> {
    let mut reply = timeout_at(deadline.into(), &mut pending.acked).await.ok();
    if reply.is_none() && pending.accepted.get().is_some() {
        let disconnected = async {
            let _ = views.wait_for(|view| !view.is_connected()).await;
        };
        // The driver also replies when this node loses its role.
        reply = tokio::select! {
            biased;
            late = &mut pending.acked => Some(late),
            () = disconnected => None,
        };
    }
    outcome_of(&pending, reply.and_then(Result::ok))
}

/// `reply` is `None` if the driver has sent none.
fn outcome_of(
    pending: &PendingWrite,
    reply: Option<Result<AckOutcome, WriteError>>,
) -> Result<Position, WriteError> {
    let position = pending.accepted.get().map(|accepted| accepted.position);
    match (reply.transpose()?, position) {
        (Some(AckOutcome::By(_)), Some(position)) => Ok(position),
        (Some(AckOutcome::Rejected(rejection)), _) => Err(rejection.into()),
        _ => Err(WriteError::Indeterminate { position, applied: false, acked: 0 }),
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;
    use std::time::Duration;

    use replication::{Epoch, Index};
    use tokio::time::timeout;

    use super::*;
    use crate::config::Role;
    use crate::store::engine::memory::Memory;
    use crate::write::{AcceptedWrite, LogRejection, Outcome};

    const POSITION: Position = Position { epoch: Epoch(1), index: Index(7) };

    /// Returns the view of a single primary that has committed some entry at [`POSITION`].
    fn committed_view() -> View {
        let role_state = RoleState::Primary {
            open: true,
            fenced_by: None,
            check_round: 0,
            awaited_index: POSITION.index,
            replicas: Arc::default(),
            learners: Vec::new(),
        };
        View {
            role: Role::Primary,
            epoch: POSITION.epoch,
            visible: POSITION,
            commit: POSITION.index,
            role_state,
            ..View::empty(Arc::new(Memory::new("g")))
        }
    }

    /// Returns the outcome of an accepted command that gets `reply` after its deadline. Without a reply,
    /// the node is disconnected instead.
    async fn late_outcome(reply: Option<AckOutcome>) -> Result<Position, WriteError> {
        let (responder, pending) = WriteResponder::new();
        let accepted = AcceptedWrite { position: POSITION, outcome: Outcome::WRITTEN };
        responder.accepted.set(accepted).unwrap();
        let (published, views) = watch::channel(Arc::new(committed_view()));
        let deadline = tokio::time::Instant::now().into_std();
        let mut outcome = pin!(outcome_while_connected(pending, deadline, views));
        assert!(timeout(Duration::from_secs(60), &mut outcome).await.is_err());
        match reply {
            Some(reply) => responder.reply.send(Ok(reply)).unwrap(),
            None => published.send_modify(|view| {
                *view = Arc::new(View::empty(Arc::new(Memory::new("g"))));
            }),
        }
        outcome.await
    }

    #[tokio::test(start_paused = true)]
    async fn late_slot_command_succeeds_only_with_its_own_acknowledgement() {
        assert_eq!(late_outcome(Some(AckOutcome::By(1))).await.unwrap(), POSITION);
        let withdrawn = late_outcome(Some(AckOutcome::Rejected(LogRejection::SwitchingOver))).await;
        assert!(matches!(withdrawn, Err(WriteError::SwitchingOver)));
        for reply in [Some(AckOutcome::Lost), None] {
            assert!(matches!(late_outcome(reply).await, Err(WriteError::Indeterminate { .. })));
        }
    }
}
