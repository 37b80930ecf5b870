//! Waits for the resyncs and slot migrations of the replica service.

use std::time::Duration;

use crate::commands::Session;
use crate::commands::copy_wait::{QUIET_PERIOD, Remaining, WaitLimit, copies_in, until_finished};
use crate::http;
use crate::output::count;

/// Waits until no slots are moving.
pub(super) async fn migrated(session: &Session, limit: WaitLimit) -> anyhow::Result<()> {
    let poll = async || remaining_migrations(session).await;
    // The responding node may learn of the new migrations only with its next refresh.
    until_finished(session, limit, Duration::from_secs(1), "no slots are moving", poll).await
}

/// Waits until no slots are moving, and no member of the responding node's group is resyncing or
/// is a learner.
pub(super) async fn settled(session: &Session, limit: WaitLimit) -> anyhow::Result<()> {
    let poll = async || {
        if let Some(migrations) = remaining_migrations(session).await? {
            return Ok(Some(migrations));
        }
        let response = http::send(session.replica()?.replication()).await?;
        match Remaining::of(&copies_in(&response)?) {
            Some(copying) => Ok(Some(copying)),
            None => super::member::remaining_learner(session).await,
        }
    };
    until_finished(session, limit, QUIET_PERIOD, "no resync or migration is running", poll).await
}

async fn remaining_migrations(session: &Session) -> anyhow::Result<Option<Remaining>> {
    let response = http::send(session.replica()?.slots(None)).await?;
    let table = http::parse(&response)?;
    if table.moves.is_empty() {
        return Ok(None);
    }
    let slots: u64 = table.moves.iter().map(|migration| u64::from(migration.count)).sum();
    let mut activity = format!("moving {}", count(slots, "slot"));
    if let Some(problem) = table.groups.iter().find_map(|group| group.problem.as_ref()) {
        activity = format!("{activity} ({problem})");
    }
    let progress = Remaining::of(&copies_in(&response)?).and_then(|copying| copying.progress);
    Ok(Some(Remaining { activity, progress }))
}
