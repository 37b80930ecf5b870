//! Administrative requests: status, membership changes, leadership transfer and group removal.

use consensus::{ChangeRefused, GroupId, Index, Term};
use tokio::sync::oneshot;

use super::Driver;
use crate::error::RemoveError;
use crate::inbox::Control;
use crate::membership;

impl Driver {
    pub(super) fn handle_control(&mut self, group: GroupId, control: Control) {
        // Dropping the reply channel reports that the group is not running.
        let Some(raft) = self.multi.touch(group) else { return };
        match control {
            Control::Status(done) => drop(done.send(raft.status())),
            Control::Change(term, changes, done) => {
                // A change that was decided in another term may be outdated.
                let outcome = if raft.term() == term {
                    raft.change(&changes)
                } else {
                    Err(ChangeRefused::NotLeader { leader: raft.leader() })
                };
                // The caller may have been cancelled.
                let _ = done.send(outcome);
            }
            Control::Members(change, done) => {
                let (request, first_commit, max_learners) = *change;
                let outcome = membership::start_change(raft, &request, first_commit, max_learners);
                drop(done.send(outcome));
            }
            Control::Transfer(to, done) => drop(done.send(raft.transfer(to))),
            Control::Resign => raft.resign(),
            Control::Force(min_generation, command, done) => {
                raft.force_sole_voter_with(min_generation, command);
                // The caller may have been cancelled.
                let _ = done.send(());
            }
        }
    }

    pub(super) fn handle_remove(
        &mut self,
        group: GroupId,
        keep_hard_state: Option<(Term, Index)>,
        done: oneshot::Sender<Result<(), RemoveError>>,
    ) {
        self.deregister(group);
        self.reserved.remove(&group);
        self.addresses.forget(group);
        match keep_hard_state {
            Some((term, index)) => self.disk.leave(group, self.multi.node(), term, index, done),
            None => self.disk.remove(group, done),
        }
    }
}
