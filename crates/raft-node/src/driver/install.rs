//! The last step of a snapshot installation: resets the log and, if necessary, backfills the
//! retained entries.

use consensus::{GroupId, NodeId, Ticket};
use tokio_util::task::AbortOnDropHandle;

use super::Driver;
use super::disk::LogReset;
use crate::apply::ApplyInput;
use crate::inbox::{Input, Install, Resume, send_to_driver};
use crate::mutants::{self, Mutant};
use crate::snapshots::backfill::BackfillJob;
use crate::snapshots::retained::RetainedEntries;

impl Driver {
    pub(super) fn handle_installed(&mut self, group: GroupId, install: Install) {
        let Install { ticket, next, term, retention: RetainedEntries { keep, missing } } = install;
        let skips_backfill = mutants::is(Mutant::TicketBeforeFilled);
        let is_complete = missing.is_empty() || skips_backfill;
        let installed = LogReset { next, term, keep, is_complete };
        if !self.disk.handle_installed(group, ticket, installed) {
            return;
        }
        match is_complete {
            true => self.send_to_apply(ApplyInput::InstallComplete { group, ticket }),
            false => self.start_backfill(group, Resume { ticket, next, missing }),
        }
    }

    /// Resumes a backfill after a restart.
    pub(super) fn resume(&mut self, group: GroupId, resume: Resume) {
        self.disk.block_writes(group, resume.ticket);
        self.start_backfill(group, resume);
    }

    /// Completes the installation after its backfill.
    pub(super) fn handle_backfilled(&mut self, group: GroupId, ticket: Ticket) {
        if self.disk.handle_backfilled(group, ticket) {
            self.backfills.remove(&group);
            self.send_to_apply(ApplyInput::InstallComplete { group, ticket });
        }
    }

    fn start_backfill(&mut self, group: GroupId, resume: Resume) {
        let Resume { ticket, next, missing } = resume;
        let Some(raft) = self.multi.group(group) else { return };
        let me = self.multi.node();
        let members = raft.membership().members();
        let leader = raft.leader();
        let others = members.iter().copied().filter(|node| Some(*node) != leader);
        let sources: Vec<NodeId> =
            leader.into_iter().chain(others).filter(|node| *node != me).collect();
        let job = BackfillJob { group, next, missing, sources };
        let (backfiller, inbox) = (self.backfiller.clone(), self.inputs.clone());
        let task = self.tasks.spawn(async move {
            if backfiller.run(job).await.is_some() {
                send_to_driver(&inbox, Input::Backfilled { group, ticket }).await;
            }
        });
        // Replacing the handle aborts the backfill of an older snapshot.
        self.backfills.insert(group, AbortOnDropHandle::new(task));
    }
}
