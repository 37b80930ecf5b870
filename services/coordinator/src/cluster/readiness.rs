//! What `/readyz` asks of a coordinator besides that it has started and accepts requests.

use chassis::Context;
use chassis::health::Check;
use raft_node::Groups;

use crate::config::Config;
use crate::coordinator::Coordinator;
use crate::store::AlarmKind;

/// Adds the checks. The one that is returned belongs to the upkeep of leases and history.
pub(crate) fn watch(
    context: &Context<Config>,
    groups: &Groups,
    coordinator: &Coordinator,
) -> Check {
    let health = &context.health;
    let of = coordinator.clone();
    health.probe("leader", move || match of.leader() {
        0 => Err("no leader: this node cannot reach a quorum of members".into()),
        _ => Ok(()),
    });
    let wal = groups.wal().clone();
    health.probe("log", move || match &wal.durable().borrow().failed {
        None => Ok(()),
        Some(error) => Err(error.to_string()),
    });
    let (wal, of) = (groups.wal().clone(), coordinator.clone());
    health.probe("disk", move || match wal.stats().disk_full || !of.has_disk_space() {
        false => Ok(()),
        true => {
            Err("the disk is full: writes are rejected; reads, deletes and compaction still work"
                .into())
        }
    });
    let of = coordinator.clone();
    health.probe("data", move || match of.recent_blocking().has_alarm(AlarmKind::Corrupt) {
        false => Ok(()),
        true => {
            Err("the CORRUPT alarm is active: writes are rejected until it is deactivated".into())
        }
    });
    let upkeep = health.check("upkeep", "starting");
    upkeep.pass();
    upkeep
}
