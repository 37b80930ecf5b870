//! What has to hold before this node is ready.

use chassis::health::Health;

use crate::config::Role;
use crate::replica::ReplicaHandle;
use crate::view::Side;

/// Registers the checks.
pub(crate) fn checks(health: &Health, replica: &ReplicaHandle) {
    let disk = replica.clone();
    health.probe("disk", move || match disk.shared.log.wal().stats().disk_full {
        true => Err("the disk is full: writes are rejected, reads are still served".to_owned()),
        false => disk.shared.room.check(),
    });
    if replica.shared.lease.is_some() {
        let lease = replica.clone();
        health.notice("lease", move || leased(&lease));
    }
    if replica.shared.groups.is_some() {
        let slots = replica.clone();
        health.notice("slots", move || in_order(&slots));
    }
    if !replica.names().is_empty() {
        let survey = replica.shared.survey.clone();
        health.notice("members", move || match survey.warnings().as_slice() {
            [] => Ok(()),
            warnings => Err(warnings.join(". ")),
        });
    }
    let replica = replica.clone();
    health.probe("replication", move || {
        replicating(&replica).map_err(|symptom| match replica.shared.survey.fault() {
            Some(cause) if replica.view().fault.is_none() => cause,
            Some(_) | None => symptom,
        })
    });
}

/// The group goes on without a lease, but somebody should know.
fn leased(replica: &ReplicaHandle) -> Result<(), String> {
    let Some(lease) = &replica.shared.lease else { return Ok(()) };
    if let Some(problem) = lease.known().problem {
        return Err(format!(
            "cannot reach the primary lease in the coordinator, so a failover would take longer \
             than usual: {problem}"
        ));
    }
    match replica.view().role {
        Role::Primary if !replica.may_answer_alone() => {
            Err("this primary does not hold the lease, so async and semi writes wait for a quorum"
                .to_owned())
        }
        Role::Primary | Role::Replica => Ok(()),
    }
}

/// This group goes on with the slots it has.
fn in_order(replica: &ReplicaHandle) -> Result<(), String> {
    let progress = replica.shared.groups.as_ref().and_then(crate::groups::Groups::progress);
    progress.and_then(|progress| progress.problem).map_or(Ok(()), Err)
}

/// A primary has begun its epoch; a replica is caught up, which is more than having heard of its
/// primary.
fn replicating(replica: &ReplicaHandle) -> Result<(), String> {
    let view = replica.view();
    if let Some(fault) = &view.fault {
        return Err(fault.to_string());
    }
    if let Some(doubt) = &view.doubt {
        return Err(doubt.to_string());
    }
    replica.shared.promotion.remembers().map_err(|error| error.to_string())?;
    match &view.side {
        Side::Primary { fenced_by: Some(by), .. } => {
            Err(format!("fenced: a newer primary has taken over in epoch {by}"))
        }
        Side::Primary { open: false, .. } => Err("the primary is starting its epoch".to_owned()),
        Side::Primary { .. } => Ok(()),
        Side::Replica { connected: false, primary: None, .. } => {
            Err("no primary has been found among the members yet".to_owned())
        }
        Side::Replica { .. } => {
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
