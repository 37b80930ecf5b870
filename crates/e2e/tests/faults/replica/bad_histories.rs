//! Self-test of the replica checker: a valid history with one injected anomaly must be rejected.

use testkit::eventually;

use super::record::tests::{events_of, read, write};
use super::record::{ClientHistory, Consistency, ReadRecord, Step, WriteOutcome, WriteRecord};
use super::{Histories, Run, check_histories};
use crate::bad_histories::{applied_failed_write, lost_write, other_history, stale_read};
use crate::record::Record;
use crate::valid_history;

#[test]
fn checker_detects_every_injected_anomaly() {
    for is_split in [false, true] {
        for (anomaly, inject, words) in CLIENT_ANOMALIES.into_iter().chain([DIVERGENCE]) {
            let Histories { mut record, mut client_history } = valid_histories();
            record.is_split = is_split;
            check_histories(&record, &client_history).unwrap();
            assert!(inject(&mut record, &mut client_history), "cannot inject: {anomaly}");
            let found = check_histories(&record, &client_history).expect_err(anomaly);
            assert!(found.contains(words), "{anomaly}: {found}");
        }
    }
}

/// Waits until the clients have recorded the operations in which each anomaly would show. The
/// checker also accepts a history without them.
pub(super) async fn await_coverage(run: &Run) {
    for (anomaly, inject, _) in CLIENT_ANOMALIES {
        eventually(&format!("the history has the operations for: {anomaly}"), async || {
            let mut record = run.evidence.0.record().clone();
            let mut client_history = run.load.shared.client_history().clone();
            inject(&mut record, &mut client_history)
        })
        .await;
    }
}

/// Extends the valid register history with the operations of the replica workload.
fn valid_histories() -> Histories {
    const KEY: &str = "w/quorum";
    let written =
        vec![write(KEY, 8, "quorum"), write(KEY, 9, "quorum"), write("w/async", 10, "async")];
    let mut record = valid_history::record();
    for history in &mut record.histories {
        history.extend(events_of(&written));
    }
    let session = vec![
        Step::Wrote(KEY.into(), ("v8".into(), super::Position::new(1, 8))),
        Step::Read(read(KEY, 8, written[0].ended, Consistency::Session)),
        Step::Read(read(KEY, 9, written[1].ended, Consistency::Session)),
    ];
    let client_history = ClientHistory {
        observed: vec![read(KEY, 8, written[0].ended, Consistency::Bounded(500_000))],
        written,
        sessions: [(0, session)].into(),
        primaries: [((0, 1), ["a".into()].into())].into(),
        ..ClientHistory::default()
    };
    Histories { record, client_history }
}

type Injector = fn(&mut Record, &mut ClientHistory) -> bool;

/// An anomaly's description, the function that injects it, and part of the expected error.
type Anomaly = (&'static str, Injector, &'static str);

const DIVERGENCE: Anomaly =
    ("diverged node histories", |record, _| other_history(record), "members 1 and");

/// Anomalies that show only in certain operations of the clients.
const CLIENT_ANOMALIES: [Anomaly; 12] = [
    ("stale strong read", |record, _| stale_read(record), "not linearizable"),
    ("lost register write", |record, _| lost_write(record), "acknowledged and lost"),
    (
        "failed register write that was applied",
        |record, _| applied_failed_write(record),
        "failed write was applied",
    ),
    ("lost quorum write", lost_quorum_write, "acknowledged and lost"),
    (
        "lost async write that is not listed as discarded",
        unlisted_discarded_write,
        "acknowledged and lost",
    ),
    ("failed write that was applied", applied_rejected_write, "refused and there"),
    ("write at a different position than reported", wrong_position, "not where it was said"),
    ("read of an unwritten value", phantom, "value was never written"),
    ("non-monotonic session read", non_monotonic_read, "a session that knew"),
    ("session that misses its own write", missed_own_write, "a session that knew"),
    ("bounded read beyond its bound", stale_bounded_read, "not seen by"),
    ("two primaries in one epoch", two_primaries, "had the primaries"),
];

fn is_safe(write: &WriteRecord) -> bool {
    write.outcome == WriteOutcome::Done && matches!(write.level, "quorum" | "all")
}

fn lost_quorum_write(record: &mut Record, client_history: &mut ClientHistory) -> bool {
    let Some(write) = client_history.written.iter().find(|write| is_safe(write)) else {
        return false;
    };
    for history in &mut record.histories {
        history.retain(|event| event.value.as_ref() != Some(&write.value));
    }
    true
}

fn unlisted_discarded_write(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let Some(write) = client_history.written.iter().find(|write| write.level == "async").cloned()
    else {
        return false;
    };
    let value = "async-alone".to_owned();
    let at = Some(super::Position::new(1, u64::MAX));
    client_history.written.push(WriteRecord { value, at, outcome: WriteOutcome::Done, ..write });
    true
}

fn applied_rejected_write(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let Some(write) = client_history.written.iter_mut().find(|write| is_safe(write)) else {
        return false;
    };
    let was_done = write.outcome == WriteOutcome::Done;
    write.outcome = WriteOutcome::Rejected;
    was_done
}

fn wrong_position(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let write = client_history.written.iter_mut().find(|write| is_safe(write));
    let Some(at) = write.and_then(|write| write.at.as_mut()) else { return false };
    at.index += 1;
    true
}

fn phantom(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let mut found =
        client_history.observed.iter_mut().filter_map(|observed| observed.found.as_mut());
    found.next().is_some_and(|(value, _)| {
        value.push_str("-not");
        true
    })
}

fn version(observed: &ReadRecord) -> Option<super::Position> {
    observed.found.as_ref().map(|(_, version)| *version)
}

/// Repeats an old read after a newer one.
fn non_monotonic_read(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    for steps in client_history.sessions.values_mut() {
        for at in 1..steps.len() {
            let [Step::Read(old), Step::Read(new)] = &steps[at - 1..=at] else { continue };
            if old.key == new.key && version(old) < version(new) {
                let again = Step::Read(old.clone());
                steps.insert(at + 1, again);
                return true;
            }
        }
    }
    false
}

fn missed_own_write(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let steps = client_history.sessions.values_mut().flatten();
    let mut last = None;
    for step in steps {
        match step {
            Step::Wrote(key, _) => last = Some(key.clone()),
            Step::Read(observed) if last.as_ref() == Some(&observed.key) => {
                observed.found = None;
                return true;
            }
            Step::Read(_) | Step::Lost => last = None,
        }
    }
    false
}

/// Moves the first bounded read to long after the last write.
fn stale_bounded_read(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    let is_bounded = |observed: &&mut ReadRecord| {
        matches!(observed.consistency, Consistency::Bounded(_))
            && matches!(&*observed.key, "w/quorum" | "w/all")
    };
    client_history.observed.iter_mut().find(is_bounded).is_some_and(|observed| {
        observed.started = u64::MAX / 2;
        true
    })
}

fn two_primaries(_: &mut Record, client_history: &mut ClientHistory) -> bool {
    client_history
        .primaries
        .values_mut()
        .next()
        .is_some_and(|nodes| nodes.insert("other".to_owned()))
}
