//! Holds commands during the moment between a promise and the start of the new primary.
//!
//! Without this wait, a switchover would make Sentinel name no primary.

use std::time::Duration;

use mutex::Mutex;
use replication::Epoch;
use tokio::time::{Instant, timeout_at};

use super::Server;
use crate::view::{RoleState, View};

/// The time for which one election may hold commands.
const MAX_WAIT: Duration = Duration::from_millis(400);

/// The latest epoch for which commands have waited, and the end of that wait.
#[derive(Default)]
pub(super) struct ElectionWait(Mutex<Option<(Epoch, Instant)>>);

fn is_electing(view: &View) -> bool {
    match view.role_state {
        RoleState::Primary { open, .. } => !open,
        RoleState::Replica { connected, .. } => !connected && view.epoch > view.visible.epoch,
    }
}

impl Server {
    /// Returns the time until which new commands wait for an election, if they do.
    pub(super) fn election_deadline(&self) -> Option<Instant> {
        let view = self.replica.shared.view.borrow();
        if !is_electing(&view) {
            return None;
        }
        let now = Instant::now();
        let mut wait = self.election_wait.0.lock();
        wait.take_if(|(epoch, _)| *epoch != view.epoch);
        let (_, deadline) = *wait.get_or_insert((view.epoch, now + MAX_WAIT));
        (now < deadline).then_some(deadline)
    }

    pub(super) async fn wait_for_election(&self, deadline: Instant) {
        let mut views = self.replica.shared.view.clone();
        let _ = timeout_at(deadline, views.wait_for(|view| !is_electing(view))).await;
    }
}
