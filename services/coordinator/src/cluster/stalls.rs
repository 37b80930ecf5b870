//! Connects this member to [`chassis::progress`], and selects the stalls that end a request.

use std::time::Duration;

use chassis::Context;
use chassis::progress::{Cause, Progress};
use raft_node::{Group, Groups};
use runtime::Spawn as _;

use crate::config::Settings;
use crate::state_machine::StoreMachine;

/// The disk's timeout in election timeouts, if that exceeds the default.
const DISK_ELECTIONS: u32 = 3;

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

/// The stalls that end one stream or wait. As in etcd and Consul, a request that does not require a
/// leader outlasts a loss of the quorum. A stalled disk ends every request.
#[derive(Clone, Debug)]
pub(crate) struct StallSignal {
    pub(crate) progress: Progress,
    pub(crate) requires_leader: bool,
}

impl StallSignal {
    /// Resolves when the request must end.
    pub(crate) async fn raised(self) {
        if self.requires_leader {
            self.progress.stalled().await;
        } else {
            self.progress.stalled_by(Cause::Disk).await;
        }
    }
}
