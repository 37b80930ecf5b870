//! Confirms that a state is current, for a linearizable read on the primary or on a replica.

use std::sync::Arc;
use std::time::Instant;

use replication::Position;
use replication::consistency::{Session, session};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::ReplicaHandle;
use super::read::{CATCH_UP_WAIT, ReadError, ReadPoint, ViewResult, readable};
use crate::driver::Input;
use crate::encoding::to_wire;
use crate::peer::rpc::MemberReply;
use crate::read_index;
use crate::view::{RoleState, View};

impl ReplicaHandle {
    /// Waits until this primary may serve strong reads.
    pub(super) async fn wait_for_strong_read(
        &self,
        view: &Arc<View>,
        deadline: Instant,
    ) -> ViewResult {
        let RoleState::Primary { fenced_by, .. } = view.role_state else {
            return Err(ReadError::NoPrimary);
        };
        if let Some(by) = fenced_by {
            return Err(ReadError::Fenced { by });
        }
        if self.may_have_successor(view) {
            if is_opening(view) {
                Box::pin(self.wait_for_epoch_start(deadline)).await?;
            }
            return self.check_leadership(deadline).await;
        }
        // An entry of its own epoch proves that all earlier entries are committed.
        if view.epochs.at(view.commit) != Some(view.epoch) {
            let epoch = view.epoch;
            let mut views = self.shared.view.clone();
            let committed = views.wait_for(|view| view.epochs.at(view.commit) == Some(epoch));
            let committed = timeout_at(deadline.into(), committed).await;
            return match committed {
                Ok(Ok(view)) => Ok(Arc::clone(&view)),
                Ok(Err(_)) | Err(_) => Err(self.unconfirmed()),
            };
        }
        Ok(Arc::clone(view))
    }

    /// Returns whether the other members could have replaced this node without its knowledge.
    pub(super) fn may_have_successor(&self, view: &View) -> bool {
        let RoleState::Primary { replicas, .. } = &view.role_state else { return true };
        // The only static replica needs this node's promise, and is not needed for `async` writes.
        let harmless_replicas = usize::from(!self.shared.promotion.elects());
        if replicas.len() > harmless_replicas {
            return true;
        }
        // Until a removal is committed, the previous list can still choose a primary.
        let roster = self.roster();
        roster.version() > roster.committed().version
    }

    /// Waits for the first fsync of a new primary, before which it would fail a leadership check.
    async fn wait_for_epoch_start(&self, deadline: Instant) -> Result<(), ReadError> {
        let mut views = self.shared.view.clone();
        let started = views.wait_for(|view| !is_opening(view));
        let is_in_time = timeout_at(deadline.into(), started).await.is_ok();
        if is_in_time { Ok(()) } else { Err(self.unconfirmed()) }
    }

    /// Confirms with a majority that there is no newer primary, as in Raft's ReadIndex. This costs one
    /// message per replica, shared by concurrent readers, and no write.
    pub(crate) async fn check_leadership(&self, deadline: Instant) -> ViewResult {
        let (reader, confirmed) = oneshot::channel();
        let check = async {
            self.shared
                .inbox
                .send(Input::CheckLeadership(reader))
                .await
                .map_err(|_| ReadError::NoPrimary)?;
            confirmed.await.map_err(|_| ReadError::NoPrimary)
        };
        timeout_at(deadline.into(), check).await.map_err(|_elapsed| self.unconfirmed())??;
        // The view now has every write that a quorum acknowledged before the check. A reader that
        // finds a newer write waits for its commit.
        Ok(self.view())
    }

    /// Replies to a replica's request for a [read index](crate::read_index). It needs only the log, so a
    /// quarantined primary replies too.
    pub(crate) async fn read_index_reply(&self) -> MemberReply {
        let deadline = self.shared.clock.now() + read_index::TIMEOUT;
        let view = self.view();
        match self.wait_for_strong_read(&view, deadline).await {
            Ok(view) => MemberReply::ReadIndex {
                history: view.history(),
                position: to_wire(view.visible),
                now_ms: view.read_time_ms(self.now_ms()),
            },
            Err(error) => MemberReply::Failed { detail: error.to_string() },
        }
    }

    /// Waits until this replica has every write that was acknowledged before the call. It fails quickly
    /// if it lags, so that the caller can forward the read to the primary.
    pub(super) async fn wait_for_read_index(
        &self,
        token: Option<Position>,
        deadline: Instant,
    ) -> Result<ReadPoint, ReadError> {
        let view = readable(self.view())?;
        if !view.is_connected() || view.is_catching_up() {
            return Err(ReadError::NoPrimary);
        }
        drop(view);
        let index = timeout_at(deadline.into(), self.shared.read_index.get()).await;
        let index = index.ok().flatten().ok_or(ReadError::NoPrimary)?;
        let deadline = deadline.min(self.shared.clock.now() + CATCH_UP_WAIT);
        let view = self.wait_visible(index.position, deadline).await;
        let view = readable(view.map_err(|_behind| ReadError::NoPrimary)?)?;
        let has_token =
            |token| session(&view.epochs, view.visible, view.commit, token) == Session::Satisfied;
        if !token.is_none_or(has_token) {
            return Err(ReadError::NoPrimary);
        }
        Ok(ReadPoint { view, primary_ms: Some(index.now_ms), deadline })
    }
}

const fn is_opening(view: &View) -> bool {
    matches!(view.role_state, RoleState::Primary { open: false, fenced_by: None, .. })
}
