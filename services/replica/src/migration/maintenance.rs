//! The background job of a sharded store. A group's primary bootstraps the slot table, imports
//! scheduled slots, and deletes the keys of slots that have moved away.

use std::time::Duration;

use chassis::jobs::Job;
use replication::slots::{Arrival, Ownership, SlotSet, initial_table};

use super::error::{MoveError, Result};
use super::import::{Importer, RETRY_DELAY};
use super::propose::propose;
use super::sweep::sweep;
use crate::driver::SlotCommand;
use crate::groups::rpc::GroupState;
use crate::groups::{Groups, Progress};
use crate::replica::ReplicaHandle;
use crate::view::{RoleState, View};

/// Poll interval for work. Waiting for a view change would wake the task on every write.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of polls between refreshes of the other groups' tables.
const POLLS_PER_REFRESH: u32 = 10;
/// Delay before rejected restored groups are compared again. Each attempt writes to every log.
const COVERAGE_RETRY_DELAY: Duration = Duration::from_secs(1);

enum Work {
    /// Log the first slot table of this group.
    Bootstrap,
    /// Compare the slots with the other groups after a forced recovery.
    Resume,
    /// Take over slots from another group.
    Import(Arrival),
    /// Delete the records of these slots, which have moved away.
    Sweep(SlotSet),
}

/// Runs on every node of a sharded store. Only a primary finds work.
pub(crate) async fn run(replica: ReplicaHandle, job: Job) {
    let Some(groups) = replica.shared.groups.clone() else { return };
    tokio::join!(migrate(&replica, &groups), report(&groups, &job));
}

/// Reports the outcome of the last step as a pass of the job. An import can take hours, but each of
/// its steps has a timeout.
async fn report(groups: &Groups, job: &Job) {
    loop {
        tokio::time::sleep(POLL_INTERVAL * POLLS_PER_REFRESH).await;
        job.start();
        let outcome = match groups.progress().and_then(|progress| progress.problem) {
            Some(problem) => Err(problem),
            None => Ok(()),
        };
        job.finish(&outcome);
    }
}

async fn migrate(replica: &ReplicaHandle, groups: &Groups) {
    let mut polls = 0;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let view = replica.view();
        let owned_slots = view.slots.as_ref().map_or(0, |table| table.mine().len());
        groups.metrics().owned.set_count(owned_slots.into());
        if let Some(table) = &view.slots {
            replica.shared.pins.release_finished_exports(table.mine());
        }
        if polls % POLLS_PER_REFRESH == 0 {
            groups.refresh().await;
        }
        polls += 1;
        let Some(work) = next_work(&view, groups) else {
            // A former primary's errors are obsolete.
            groups.set_progress(None);
            continue;
        };
        execute(replica, groups, work).await;
    }
}

fn next_work(view: &View, groups: &Groups) -> Option<Work> {
    let RoleState::Primary { open: true, fenced_by: None, .. } = view.role_state else {
        return None;
    };
    let table = view.slots.as_ref()?;
    // The first group starts with all slots, and a restored group with those of its backup.
    let is_restored = || matches!(view.pending_claim(), Ok(Some(_)));
    if table.is_new() && (groups.is_first() || is_restored()) {
        return Some(Work::Bootstrap);
    }
    if table.is_suspended() {
        return Some(Work::Resume);
    }
    if let Some(arrival) = table.arrivals().first() {
        return Some(Work::Import(arrival.clone()));
    }
    let slots_to_clean_up = table.litter();
    if slots_to_clean_up.is_empty() { None } else { Some(Work::Sweep(slots_to_clean_up)) }
}

async fn execute(replica: &ReplicaHandle, groups: &Groups, work: Work) {
    let result = match work {
        Work::Bootstrap => bootstrap(replica, groups).await,
        Work::Resume => resume(replica).await,
        Work::Import(arrival) => return import(replica, groups, arrival).await,
        Work::Sweep(slots) => clean_up(replica, &slots).await,
    };
    let Err(error) = result else {
        groups.set_progress(None);
        return;
    };
    let problem = Some(error.to_string());
    let is_new_problem = groups.progress().is_none_or(|reported| reported.problem != problem);
    if is_new_problem {
        tracing::warn!(%error, "slot maintenance failed; retrying");
    }
    groups.set_progress(Some(Progress { problem, ..Progress::default() }));
    let needs_operator = matches!(error, MoveError::Coverage(_));
    tokio::time::sleep(if needs_operator { COVERAGE_RETRY_DELAY } else { RETRY_DELAY }).await;
}

/// Logs the initial table of the first group or of a restored one. It queries all groups first,
/// because any of them may own slots or have been restored.
async fn bootstrap(replica: &ReplicaHandle, groups: &Groups) -> Result<()> {
    let mut ownerships = Vec::new();
    for (name, GroupState { table, first, claim, .. }) in replica.collect_tables().await? {
        if first != groups.first() {
            return Err(MoveError::GroupOrderMismatch { group: name, first });
        }
        ownerships.push(Ownership::new(name, table, claim.map(|claim| *claim)));
    }
    let table = initial_table(groups.me(), &ownerships)?;
    tracing::info!(slots = %table.mine(), "taking initial ownership of slots");
    propose(replica, SlotCommand::Bootstrap(Box::new(table))).await?;
    Ok(())
}

/// Resumes the slots that no other group has received since the survivor of a forced recovery last
/// replicated.
async fn resume(replica: &ReplicaHandle) -> Result<()> {
    let states = replica.collect_tables().await?.into_iter();
    let tables = states.map(|(name, state)| (name, state.table)).collect();
    propose(replica, SlotCommand::Resume(tables)).await?;
    tracing::info!("compared the slots with the other groups after the forced recovery");
    Ok(())
}

/// Deletes the remaining keys of slots that have moved away.
async fn clean_up(replica: &ReplicaHandle, slots: &SlotSet) -> Result<()> {
    sweep(replica, slots, None).await?;
    propose(replica, SlotCommand::Swept(*slots)).await?;
    Ok(())
}

/// Runs an import until it ends or this node stops being the primary.
async fn import(replica: &ReplicaHandle, groups: &Groups, arrival: Arrival) {
    let id = arrival.id;
    let mut importer = Importer::start(replica, groups, arrival);
    loop {
        let view = replica.view();
        let is_next = matches!(next_work(&view, groups), Some(Work::Import(next)) if next.id == id);
        if !is_next || view.epoch != importer.epoch() {
            break;
        }
        // A view keeps its engine and entries alive, and a step can take hours.
        drop(view);
        importer.advance().await;
    }
    importer.finish();
}
