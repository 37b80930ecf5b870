//! Connects this broker to [`chassis::progress`]. The quorum is that of the catalog, of which every
//! broker is a member, so the probe wakes no other group.

use std::time::Duration;

use chassis::Context;
use chassis::progress::Cause;
use runtime::Spawn as _;

use crate::config::Settings;
use crate::node::Node;

/// The disk's timeout in election timeouts, if that exceeds the default.
const DISK_ELECTIONS: u32 = 3;

/// Starts the disk and quorum probes, and isolates the node while its disk is stalled.
pub(crate) fn watch(context: &Context<Settings>, node: &Node) {
    let groups = node.groups.clone();
    let group = node.catalog.clone();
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
