//! Waits for the resyncs and slot migrations of the replica service.

use std::time::Duration;

use anyhow::ensure;
use api::replica::{SlotMove, SlotTable};
use replication::slots::SlotSet;
use tokio::time::Instant;

use crate::commands::Session;
use crate::commands::copy_wait::{QUIET_PERIOD, Remaining, WaitLimit, copies_in, until_finished};
use crate::http;
use crate::output::count;

/// Time for which slots may be neither moving nor at their destination. The responding node learns of
/// a change only with its next refresh, and of none while a group elects its primary.
const MAX_UNACCOUNTED: Duration = Duration::from_secs(30);

/// Waits until no slots are moving. Fails unless the slots of `moves` have arrived.
pub(super) async fn migrated(
    session: &Session,
    limit: WaitLimit,
    moves: &[SlotMove],
) -> anyhow::Result<()> {
    let mut accounted_at = Instant::now();
    let poll = async || {
        if let Some(migrations) = remaining_migrations(session).await? {
            accounted_at = Instant::now();
            return Ok(Some(migrations));
        }
        let missing = missing_slots(moves, &http::fetch(session.replica()?.slots(None)).await?)?;
        if missing == 0 {
            return Ok(None);
        }
        let slots = count(missing, "slot");
        ensure!(
            accounted_at.elapsed() < MAX_UNACCOUNTED,
            "the migration of {slots} was cancelled or has stalled; see `quartet replica slots`"
        );
        Ok(Some(Remaining::without_progress(format!("waiting for the new owner of {slots}"))))
    };
    until_finished(session, limit, Duration::from_secs(1), "no slots are moving", poll).await
}

/// Returns the number of slots that the destination of their move does not own.
fn missing_slots(moves: &[SlotMove], table: &SlotTable) -> anyhow::Result<u64> {
    let mut missing = 0;
    for migration in moves {
        let owned = || table.ranges.iter().filter(|range| range.group == migration.to);
        for slot in migration.slots.parse::<SlotSet>()?.iter() {
            let has_arrived =
                owned().any(|range| (range.first..=range.last).contains(&slot.number()));
            missing += u64::from(!has_arrived);
        }
    }
    Ok(missing)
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn slots_of_cancelled_move_are_missing() {
        let table = json!({ "slots": 1024, "groups": [], "moves": [], "ranges": [
            { "first": 0, "last": 3, "group": "b", "epoch": 2 },
            { "first": 4, "last": 1023, "group": "a", "epoch": 1 },
        ] });
        let table: SlotTable = serde_json::from_value(table).unwrap();
        for (slots, missing) in [("0-3", 0), ("0-9,512", 7)] {
            let migration = json!({ "from": "a", "to": "b", "slots": slots, "count": 0 });
            let moves = [serde_json::from_value(migration).unwrap()];
            assert_eq!(missing_slots(&moves, &table).unwrap(), missing);
        }
    }
}
