//! The judge itself: a run that is true in all but one thing must not pass.

use super::record::{Asked, Fate, Seen, Step, Told, Written};
use super::{Passed, judge_all};
use crate::bad_histories::{lost_write, other_history, refused_write, stale_read};
use crate::record::Record;

/// Tells each lie about a run that was true.
pub(super) fn all_are_found(passed: &Passed) {
    for (lie, plant, words) in LIES {
        let (mut record, mut told) = (passed.record.clone(), passed.told.clone());
        assert!(plant(&mut record, &mut told), "there is no place for: {lie}");
        let found = judge_all(&record, &told).err().unwrap_or_else(|| panic!("not found: {lie}"));
        assert!(found.contains(words), "{lie}: {found}");
    }
}

type Lie = fn(&mut Record, &mut Told) -> bool;

/// What it is, how it is planted, and what the judge has to say.
const LIES: [(&str, Lie, &str); 13] = [
    (
        "a strong read that finds what was overwritten before it began",
        |record, _| stale_read(record),
        "not linearizable",
    ),
    ("a register that lost a write", |record, _| lost_write(record), "acknowledged and lost"),
    ("a register with a refused write", |record, _| refused_write(record), "refused and carried"),
    ("nodes with different histories", |record, _| other_history(record), "members 1 and"),
    ("a write that a quorum had acknowledged and that is gone", gone, "acknowledged and lost"),
    (
        "a write that a former primary had alone, and did not keep",
        not_kept,
        "acknowledged and lost",
    ),
    ("a write that was refused and is there", refused, "refused and there"),
    ("a write that is elsewhere than it was said to be", elsewhere, "not where it was said"),
    ("a read of what nobody wrote", phantom, "nobody wrote that"),
    ("a session that goes back", back, "a session that knew"),
    ("a session that does not see what it wrote", blind, "a session that knew"),
    ("a bounded read that is older than its bound", stale, "not seen by"),
    ("two primaries in one epoch", two_primaries, "had the primaries"),
];

fn is_safe(write: &Written) -> bool {
    write.fate == Fate::Done && matches!(write.level, "quorum" | "all")
}

fn gone(record: &mut Record, told: &mut Told) -> bool {
    let Some(write) = told.written.iter().find(|write| is_safe(write)) else { return false };
    for history in &mut record.told {
        history.retain(|event| event.value.as_ref() != Some(&write.value));
    }
    true
}

fn not_kept(_: &mut Record, told: &mut Told) -> bool {
    let Some(write) = told.written.iter().find(|write| write.level == "async").cloned() else {
        return false;
    };
    let (value, at) = ("async-alone".to_owned(), Some((1, u64::MAX)));
    told.written.push(Written { value, at, fate: Fate::Done, ..write });
    true
}

fn refused(_: &mut Record, told: &mut Told) -> bool {
    let write = told.written.iter_mut().find(|write| is_safe(write));
    write.is_some_and(|write| std::mem::replace(&mut write.fate, Fate::Denied) == Fate::Done)
}

fn elsewhere(_: &mut Record, told: &mut Told) -> bool {
    let write = told.written.iter_mut().find(|write| is_safe(write));
    write.and_then(|write| write.at.as_mut()).is_some_and(|at| {
        at.1 += 1;
        true
    })
}

fn phantom(_: &mut Record, told: &mut Told) -> bool {
    let mut found = told.seen.iter_mut().filter_map(|seen| seen.found.as_mut());
    found.next().is_some_and(|(value, _)| {
        value.push_str("-not");
        true
    })
}

fn version(seen: &Seen) -> Option<super::At> {
    seen.found.as_ref().map(|(_, version)| *version)
}

/// Repeats an old read behind a newer one.
fn back(_: &mut Record, told: &mut Told) -> bool {
    for steps in told.sessions.values_mut() {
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

fn blind(_: &mut Record, told: &mut Told) -> bool {
    let steps = told.sessions.values_mut().flatten();
    let mut last = None;
    for step in steps {
        match step {
            Step::Wrote(key, _) => last = Some(key.clone()),
            Step::Read(seen) if last.as_ref() == Some(&seen.key) => {
                seen.found = None;
                return true;
            }
            Step::Read(_) | Step::Lost => last = None,
        }
    }
    false
}

/// The first read, as if it had been asked for long after the last write.
fn stale(_: &mut Record, told: &mut Told) -> bool {
    let is_bounded = |seen: &&mut Seen| {
        matches!(seen.asked, Asked::Bounded(_)) && matches!(&*seen.key, "w/quorum" | "w/all")
    };
    told.seen.iter_mut().find(is_bounded).is_some_and(|seen| {
        seen.begun = u64::MAX / 2;
        true
    })
}

fn two_primaries(_: &mut Record, told: &mut Told) -> bool {
    told.primaries.values_mut().next().is_some_and(|nodes| nodes.insert("somebody".to_owned()))
}
