//! Connects this member to [`chassis::progress`], and selects the stalls that end a request.

use std::time::Duration;

use chassis::Context;
use chassis::progress::{Cause, Progress};
use raft_node::{Group, Groups};
use runtime::Spawn as _;

use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::state_machine::StoreMachine;
use crate::state_machine::clock::StoreClock;

/// The disk's timeout in election timeouts, if that exceeds the default.
const DISK_ELECTIONS: u32 = 3;
/// Election timeouts for which a pause counts against leases. Followers that run have then replaced the leader,
/// so their clocks do not get ahead of its clock.
const PAUSE_ELECTIONS: u32 = 2;

/// Starts the disk and quorum probes, and isolates the node while its disk is stalled.
pub(super) fn watch(context: &Context<Settings>, groups: Groups, group: Group<StoreMachine>) {
    let progress = context.progress().clone();
    let stop = || context.stop.clone();
    let election_timeout = Duration::from_millis(context.config.cluster.members.election_ms);
    let dir = context.config.base.data_dir.clone();
    let wal = groups.wal().clone();
    let disk = progress.clone().watch_disk_within(election_timeout * DISK_ELECTIONS, dir, wal);
    context.tasks.spawn_until("watch_disk", stop(), disk);
    let quorum = progress.clone().watch_quorum(election_timeout, move || {
        let group = group.clone();
        async move { group.quorum_contact().await }
    });
    context.tasks.spawn_until("watch_quorum", stop(), quorum);
    context.tasks.spawn_until("isolate_stalled_disk", stop(), async move {
        loop {
            progress.stalled_by(Cause::Disk).await;
            groups.isolate_until(progress.recovered_from(Cause::Disk)).await;
        }
    });
}

/// Creates the store's clock. It stops during a long pause, in which no client can renew its lease.
pub(crate) fn store_clock(context: &Context<Settings>) -> StoreClock {
    let clock = StoreClock::new(context.clock.clone());
    let election_timeout = Duration::from_millis(context.config.cluster.members.election_ms);
    let skipping = clock.clone().skip_pauses(election_timeout * PAUSE_ELECTIONS);
    context.tasks.spawn_until("skip_pauses", context.stop.clone(), skipping);
    clock
}

/// The state of the cluster that a stream or wait depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Requirement {
    Leader,
    /// As in etcd, the request outlasts an outage of the cluster. It ends if the other members may have
    /// changes that this one misses.
    NewestState,
    /// The client has requested a stale read.
    LocalState,
}

/// The stalls that end one stream or wait. A stalled disk ends every request.
#[derive(Clone, Debug)]
pub(crate) struct StallSignal {
    pub(crate) progress: Progress,
    pub(crate) coordinator: Coordinator,
    pub(crate) requirement: Requirement,
}

impl StallSignal {
    /// Resolves when the request must end.
    pub(crate) async fn raised(self) {
        match self.requirement {
            Requirement::Leader => drop(self.progress.stalled().await),
            Requirement::NewestState => {
                // A stream polls this often, so it waits for only one signal until the node stalls.
                self.progress.stalled().await;
                tokio::select! {
                    () = self.progress.stalled_by(Cause::Disk) => (),
                    () = Box::pin(self.coordinator.entered_minority()) => (),
                }
            }
            Requirement::LocalState => self.progress.stalled_by(Cause::Disk).await,
        }
    }
}
