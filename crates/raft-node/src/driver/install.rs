//! The last step of a snapshot installation: resets the log and, if necessary, backfills the
//! retained entries.

use consensus::{GroupId, Index, Ticket};
use runtime::Spawn as _;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use super::Driver;
use super::catch_up::backfill_sources;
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
        self.set_install_blocked(group, false);
        if is_complete {
            self.send_to_apply(ApplyInput::InstallComplete { group, ticket })
        } else {
            self.start_backfill(group, Resume { ticket, next, term, missing })
        }
    }

    /// A blocked installation may be superseded by a newer snapshot, which can be smaller.
    pub(super) fn set_install_blocked(&mut self, group: GroupId, is_blocked: bool) {
        if let Some(raft) = self.multi.touch(group) {
            raft.set_install_blocked(is_blocked);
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
            self.backfills.end(group);
            self.send_to_apply(ApplyInput::InstallComplete { group, ticket });
        }
    }

    fn start_backfill(&mut self, group: GroupId, resume: Resume) {
        let Resume { ticket, next, term, missing } = resume;
        let Some(raft) = self.multi.group(group) else { return };
        let (sources_sender, sources) = watch::channel(backfill_sources(raft, self.multi.node()));
        let job = BackfillJob { group, through: Index(next.0 - 1), term, missing, sources };
        let backfiller = self.backfiller.clone();
        let inbox = self.inputs.clone();
        let task = self.tasks.spawn_essential("backfill", async move {
            if backfiller.run(job).await.is_some() {
                send_to_driver(&inbox, Input::Backfilled { group, ticket }).await;
            }
        });
        self.backfills.insert(group, sources_sender, AbortOnDropHandle::new(task));
    }
}
