//! Adds and removes members, on the primary.

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::oneshot;

use super::ReplicaHandle;
use crate::config::{Member, Role};
use crate::driver::{ChangeState, Input, MemberChange, MemberInput};
use crate::membership::{MemberError, Roster};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time for which a change waits for missing members, which may be connecting to a new primary.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(2);

impl ReplicaHandle {
    pub(crate) fn roster(&self) -> Arc<Roster> {
        self.shared.membership.roster()
    }

    /// Adds a learner, which the primary promotes once it has caught up. Repeating it changes nothing.
    pub(crate) async fn add_member(
        &self,
        member: Member,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        self.commit_change(MemberChange::Add(member), deadline).await
    }

    pub(crate) async fn remove_member(
        &self,
        name: &str,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        if self.view().role == Role::Primary && self.roster().find(name).is_none() {
            return Err(MemberError::Unknown(name.to_owned()));
        }
        self.commit_change(MemberChange::Remove(name.to_owned()), deadline).await
    }

    async fn commit_change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), MemberError> {
        // The first logged list must be one step away from the list of every member.
        if let Some(member) = self.shared.survey.disagreeing_member() {
            return Err(MemberError::Conflict(format!(
                "cannot change the members: `{member}` has other replication.members than `{}`; use \
                 the same list on every node first",
                self.shared.node
            )));
        }
        let reconnected_at = self.shared.clock.now() + RECONNECT_TIMEOUT;
        let mut is_logged = false;
        loop {
            let reply =
                tokio::time::timeout_at(deadline.into(), self.submit_change(change.clone()));
            let state = reply.await.unwrap_or(Err(MemberError::Indeterminate));
            let next_at = self.shared.clock.now() + POLL_INTERVAL;
            let has_time = next_at + POLL_INTERVAL < deadline;
            match state {
                Ok(ChangeState::Committed) => return Ok(()),
                Ok(ChangeState::Logged) if has_time => is_logged = true,
                Err(MemberError::Busy) if has_time => (),
                Err(MemberError::NoQuorum(_)) if has_time && next_at < reconnected_at => (),
                Err(error) if !is_logged => return Err(error),
                Ok(ChangeState::Logged) | Err(_) => return Err(MemberError::Indeterminate),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn submit_change(&self, change: MemberChange) -> Result<ChangeState, MemberError> {
        let (reply, state) = oneshot::channel();
        let input = Input::Members(MemberInput::Change { change, reply });
        self.shared.inbox.send(input).await.map_err(|_| MemberError::NotPrimary)?;
        state.await.unwrap_or(Err(MemberError::NotPrimary))
    }
}
