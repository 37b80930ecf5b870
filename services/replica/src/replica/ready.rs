//! Readiness checks for `/readyz`.

use chassis::health::Health;

use super::ReplicaHandle;
use crate::config::Role;
use crate::view::RoleState;

pub(crate) fn checks(health: &Health, replica: &ReplicaHandle) {
    let disk = replica.clone();
    health.probe("disk", move || {
        if disk.shared.log.wal().stats().disk_full {
            Err("the disk is full: writes are rejected, reads are still served".to_owned())
        } else {
            disk.shared.disk.check()
        }
    });
    if replica.shared.lease.is_some() {
        let lease = replica.clone();
        health.notice("lease", move || check_lease(&lease));
    }
    if replica.shared.groups.is_some() {
        let slots = replica.clone();
        health.notice("slots", move || check_migration(&slots));
        let restored = replica.clone();
        health.probe("restore", move || check_restore(&restored));
    }
    let survey = replica.shared.survey.clone();
    let check_members = move || match survey.warnings().as_slice() {
        [] => Ok(()),
        warnings => Err(warnings.join(". ")),
    };
    if replica.roster().contacts().next().is_some() {
        health.notice("members", check_members);
    } else {
        // A single node may get members.
        health.transient_notice("members", check_members);
    }
    let replica = replica.clone();
    health.probe("replication", move || {
        check_replication(&replica).map_err(|symptom| match replica.shared.survey.fault() {
            Some(cause) if replica.view().fault.is_none() => cause,
            Some(_) | None => symptom,
        })
    });
}

/// Only a notice, because the group keeps working without the lease.
fn check_lease(replica: &ReplicaHandle) -> Result<(), String> {
    let Some(lease) = &replica.shared.lease else { return Ok(()) };
    if let Some(problem) = lease.state().problem {
        return Err(format!(
            "cannot reach the primary lease in the coordinator, so a failover would take longer \
             than usual: {problem}"
        ));
    }
    match replica.view().role {
        Role::Primary if !replica.may_ack_without_quorum() => {
            Err("this primary does not hold the lease, so async and semi writes wait for a quorum"
                .to_owned())
        }
        Role::Primary | Role::Replica => Ok(()),
    }
}

/// After a restore or a forced recovery, a group serves no keys until it has compared its slots with
/// those of all other groups.
fn check_restore(replica: &ReplicaHandle) -> Result<(), String> {
    let view = replica.view();
    let is_suspended = view.slots.as_ref().is_some_and(|table| table.is_suspended());
    if !is_suspended && view.pending_claim()?.is_none() {
        return Ok(());
    }
    check_migration(replica)?;
    Err("the recovered group is waiting for the other groups; see GET /v1/slots".to_owned())
}

/// Only a notice, because the group keeps serving the slots that it owns.
fn check_migration(replica: &ReplicaHandle) -> Result<(), String> {
    let progress = replica.shared.groups.as_ref().and_then(crate::groups::Groups::progress);
    progress.and_then(|progress| progress.problem).map_or(Ok(()), Err)
}

/// A primary must have started its epoch. A replica must be caught up, not merely connected.
fn check_replication(replica: &ReplicaHandle) -> Result<(), String> {
    let view = replica.view();
    view.failure().map_or(Ok(()), Err)?;
    replica.shared.survey.exclusion().map_or(Ok(()), Err)?;
    let roster = replica.roster();
    let is_learner =
        roster.committed().find(&replica.shared.node).is_some_and(|own| own.is_learner);
    // Until its promotion is committed, the group cannot rely on this node in a failover.
    if (is_learner || roster.is_learner(&replica.shared.node))
        && !replica.shared.config.replication.follows()
    {
        return Err("this node is a learner until it has caught up with the primary".to_owned());
    }
    replica.shared.promotion.check_epoch_recovered().map_err(|error| error.to_string())?;
    match &view.role_state {
        RoleState::Primary { fenced_by: Some(by), .. } => {
            Err(format!("fenced: a newer primary has taken over in epoch {by}"))
        }
        RoleState::Primary { open: false, .. } => {
            Err("the primary is starting its epoch".to_owned())
        }
        RoleState::Primary { .. } => Ok(()),
        // A deployment may start the replicas only when their static primary is ready.
        RoleState::Replica { .. } if replica.shared.survey.awaits_members() => Ok(()),
        RoleState::Replica { connected: false, primary: None, .. } => {
            Err("no primary has been found among the members yet".to_owned())
        }
        RoleState::Replica { .. } => {
            let max = replica.shared.config.replication.ready_max_lag_ms;
            match view.lag_ms(replica.local_ms()) {
                None => Err("the replication lag is not known yet".to_owned()),
                Some(lag) if lag > max => Err(format!(
                    "this node is {lag} ms behind the primary; replication.ready_max_lag_ms is {max}"
                )),
                Some(_) => Ok(()),
            }
        }
    }
}
