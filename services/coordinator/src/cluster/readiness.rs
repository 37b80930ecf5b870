//! The coordinator's readiness checks for `/readyz`.

use chassis::Context;
use chassis::health::Check;
use raft_node::Groups;

use crate::config::Settings;
use crate::coordinator::Coordinator;
use crate::store::AlarmKind;

/// Registers the checks, and returns the one that the maintenance task updates.
pub(crate) fn register(
    context: &Context<Settings>,
    groups: &Groups,
    coordinator: &Coordinator,
) -> Check {
    let health = &context.health;
    // The `disk` check below replaces the one that this registers.
    chassis::wal_metrics::observe(groups.wal(), &context.metrics, health);
    chassis::disk_metrics::observe(&context.config.base.data_dir, &context.metrics);
    let handle = coordinator.clone();
    health.probe("leader", move || match handle.knows_leader() {
        false => Err("no leader: this node cannot reach a quorum of members".into()),
        true if handle.is_lagging() => Err("this member is catching up with the leader".into()),
        true => Ok(()),
    });
    let wal = groups.wal().clone();
    health.probe("log", move || match &wal.durable().borrow().failed {
        None => Ok(()),
        Some(error) => Err(error.to_string()),
    });
    let wal = groups.wal().clone();
    let handle = coordinator.clone();
    health.probe("disk", move || {
        if wal.stats().disk_full || !handle.has_disk_space() {
            Err("the disk is full: writes are rejected; reads, deletes and compaction still work"
                .into())
        } else {
            Ok(())
        }
    });
    let handle = coordinator.clone();
    health.probe("data", move || {
        if handle.recent_blocking().has_alarm(AlarmKind::Corrupt) {
            Err("the CORRUPT alarm is active: writes are rejected until it is deactivated".into())
        } else {
            Ok(())
        }
    });
    let maintenance = health.check("upkeep", "starting");
    maintenance.pass();
    maintenance
}
