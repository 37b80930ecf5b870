//! The history of the replica workload other than registers, and its checker.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use serde::Serialize;
use sim::watch::Event;

use crate::evidence::lines;

/// The position of an entry in the log of a replication group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Position {
    pub(super) epoch: u64,
    pub(super) index: u64,
}

impl Position {
    pub(super) const fn new(epoch: u64, index: u64) -> Self {
        Self { epoch, index }
    }

    /// Returns the group tag, which is the upper half of the epoch.
    const fn group(self) -> u64 {
        self.epoch >> 32
    }
}

/// A value and its version.
pub(super) type Version = (String, Position);

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum WriteOutcome {
    /// Acknowledged at its level.
    Done,
    /// Rejected, and certainly not applied.
    Rejected,
    /// Indeterminate.
    Unknown,
}

/// A write. Every value is unique.
#[derive(Clone, Debug, Serialize)]
pub(super) struct WriteRecord {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) level: &'static str,
    pub(super) outcome: WriteOutcome,
    /// The position that the response reported.
    pub(super) at: Option<Position>,
    /// The invocation and completion times, in microseconds.
    pub(super) started: u64,
    pub(super) ended: u64,
}

/// The consistency level of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Consistency {
    Eventual,
    /// At most this stale, in microseconds.
    Bounded(u64),
    /// At least as new as the session token.
    Session,
}

/// A completed read.
#[derive(Clone, Debug, Serialize)]
pub(super) struct ReadRecord {
    pub(super) key: String,
    pub(super) found: Option<Version>,
    pub(super) consistency: Consistency,
    pub(super) started: u64,
    pub(super) node: String,
}

/// An event in a session.
#[derive(Clone, Debug, Serialize)]
pub(super) enum Step {
    /// An acknowledged write.
    Wrote(String, Version),
    Read(ReadRecord),
    /// The node reported that the session's history is lost.
    Lost,
}

#[derive(Clone, Default)]
pub(super) struct ClientHistory {
    pub(super) written: Vec<WriteRecord>,
    /// Reads outside of sessions.
    pub(super) observed: Vec<ReadRecord>,
    pub(super) sessions: BTreeMap<u64, Vec<Step>>,
    /// The nodes that accepted writes or claimed to be the primary, by group and epoch.
    pub(super) primaries: BTreeMap<(usize, u64), BTreeSet<String>>,
    /// The positions of the writes that former primaries list as discarded.
    pub(super) discarded: BTreeSet<Position>,
    /// The epoch and commit index of each primary just before the test took its data directory away.
    /// Later `async` and `semi` writes of that epoch may have existed only in that directory.
    pub(super) lost_disks: Vec<Position>,
}

/// Statistics of a valid history.
#[derive(Debug, Default)]
#[expect(dead_code, reason = "read only through `Debug`")]
pub(super) struct Checked {
    writes: usize,
    unknown: usize,
    /// Writes acknowledged by less than a quorum and then discarded in a failover.
    discarded: usize,
    reads: usize,
    sessions: usize,
    lost_sessions: usize,
    epochs: usize,
}

impl ClientHistory {
    /// Checks the history against the nodes' final history.
    pub(super) fn check(&self, events: &[Event]) -> Result<Checked, String> {
        let discarded = self.check_writes(events)?;
        for ((group, epoch), nodes) in &self.primaries {
            if nodes.len() > 1 {
                return Err(format!("epoch {epoch} of group {group} had the primaries {nodes:?}"));
            }
        }
        let in_sessions = self.sessions.values().flatten().filter_map(|step| match step {
            Step::Read(observed) => Some(observed),
            Step::Wrote(..) | Step::Lost => None,
        });
        let reads: Vec<_> = self.observed.iter().chain(in_sessions).collect();
        self.check_phantoms(&reads)?;
        let times = self.times();
        for steps in self.sessions.values() {
            check_session(steps, &times)?;
        }
        self.check_staleness(&reads, &times)?;
        let lost = |step: &&Step| matches!(step, Step::Lost);
        Ok(Checked {
            writes: self.written.iter().filter(|write| write.outcome == WriteOutcome::Done).count(),
            unknown: self
                .written
                .iter()
                .filter(|write| write.outcome == WriteOutcome::Unknown)
                .count(),
            discarded,
            reads: reads.len(),
            sessions: self.sessions.len(),
            lost_sessions: self.sessions.values().flatten().filter(lost).count(),
            epochs: self.primaries.len(),
        })
    }

    /// Checks that quorum writes exist, that weaker writes exist or are listed as discarded, and
    /// that rejected writes do not exist. Returns the number of discarded writes.
    fn check_writes(&self, events: &[Event]) -> Result<usize, String> {
        let present: BTreeMap<_, _> = events
            .iter()
            .filter_map(|event| Some(((&event.key, event.value.as_ref()?), event.revision)))
            .collect();
        let mut discarded = 0;
        for write in &self.written {
            let found = present.get(&(&write.key, &write.value)).copied();
            match (write.outcome, found) {
                (WriteOutcome::Unknown, _) | (WriteOutcome::Rejected, None) => (),
                (WriteOutcome::Rejected, Some(_)) => {
                    return Err(format!("refused and there: {write:?}"));
                }
                (WriteOutcome::Done, Some(index))
                    if write.at.is_some_and(|at| at.index == index) => {}
                (WriteOutcome::Done, Some(index)) => {
                    return Err(format!("not where it was said to be, but at {index}: {write:?}"));
                }
                (WriteOutcome::Done, None) => {
                    let is_listed = write.at.is_some_and(|at| self.discarded.contains(&at));
                    let is_excused =
                        is_listed || write.at.is_some_and(|at| self.is_on_lost_disk(at));
                    if matches!(write.level, "quorum" | "all") || !is_excused {
                        return Err(format!("acknowledged and lost: {write:?}"));
                    }
                    discarded += 1;
                }
            }
        }
        Ok(discarded)
    }

    fn is_on_lost_disk(&self, at: Position) -> bool {
        self.lost_disks.iter().any(|commit| at.epoch == commit.epoch && at.index > commit.index)
    }

    /// Checks that every read returns a written value with the version of that write.
    fn check_phantoms(&self, reads: &[&ReadRecord]) -> Result<(), String> {
        let written: BTreeMap<_, _> =
            self.written.iter().map(|write| ((&write.key, &write.value), write)).collect();
        for read in reads {
            let Some((value, version)) = &read.found else { continue };
            let is_written = written.get(&(&read.key, value)).is_some_and(|write| {
                write.outcome != WriteOutcome::Rejected && write.at.is_none_or(|at| at == *version)
            });
            if !is_written {
                return Err(format!("value was never written: {read:?}"));
            }
        }
        Ok(())
    }

    /// Checks that a bounded read sees every quorum write that was acknowledged more than its bound
    /// earlier.
    fn check_staleness(&self, reads: &[&ReadRecord], times: &Times<'_>) -> Result<(), String> {
        let mut acknowledged: BTreeMap<&str, Vec<(Version, u64)>> = BTreeMap::new();
        for write in &self.written {
            if let (WriteOutcome::Done, "quorum" | "all", Some(at)) =
                (write.outcome, write.level, write.at)
            {
                let version = (write.value.clone(), at);
                acknowledged.entry(&write.key).or_default().push((version, write.ended));
            }
        }
        for read in reads {
            let Consistency::Bounded(lag) = read.consistency else { continue };
            let missed = acknowledged.get(read.key.as_str()).into_iter().flatten();
            let missed = missed.filter(|(version, ended)| {
                read.started > ended + lag + SLACK_US
                    && times.is_older(&read.key, read.found.as_ref(), version)
            });
            if let Some((version, ended)) = missed.min_by_key(|(_, ended)| *ended) {
                return Err(format!(
                    "{version:?} was acknowledged at {ended}, not seen by {read:?}"
                ));
            }
        }
        Ok(())
    }

    /// Returns `true` if a key migrated between two of its writes. Otherwise the run has not tested
    /// migration.
    pub(super) fn has_migrated_key(&self) -> bool {
        let mut groups: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
        for write in &self.written {
            if let Some(at) = write.at {
                groups.entry(&write.key).or_default().insert(at.group());
            }
        }
        groups.values().any(|groups| groups.len() > 1)
    }

    fn times(&self) -> Times<'_> {
        let written = self.written.iter().map(|write| {
            let ended = (write.outcome == WriteOutcome::Done).then_some(write.ended);
            ((&*write.key, &*write.value), (write.started, ended))
        });
        Times(written.collect())
    }

    /// Saves the history as evidence.
    pub(super) fn write(&self, to: &Path) -> io::Result<()> {
        lines(&to.join("written.ndjson"), &self.written)?;
        lines(&to.join("seen.ndjson"), &self.observed)?;
        lines(&to.join("sessions.ndjson"), &self.sessions)
    }
}

/// The invocation time and any acknowledgement time of each write, by key and value.
struct Times<'a>(BTreeMap<(&'a str, &'a str), (u64, Option<u64>)>);

impl Times<'_> {
    /// Returns `true` if `found` is older than `version`. Positions are comparable only within a
    /// group. Across groups, a write is older if it was acknowledged before the other was invoked.
    fn is_older(&self, key: &str, found: Option<&Version>, version: &Version) -> bool {
        let Some(found) = found else { return true };
        let (_, found_at) = found;
        let (_, version_at) = version;
        if found_at.group() == version_at.group() {
            return found_at < version_at;
        }
        let of = |(value, _): &Version| self.0.get(&(key, value.as_str())).copied();
        let ended = of(found).and_then(|(_, ended)| ended);
        ended.zip(of(version)).is_some_and(|(ended, (started, _))| ended < started)
    }
}

/// Allowance for clock drift between client and server, and for the minimum heartbeat latency,
/// which a replica cannot measure.
const SLACK_US: u64 = 100_000;

/// Checks read-your-writes and monotonic reads within a session.
fn check_session(steps: &[Step], times: &Times<'_>) -> Result<(), String> {
    let mut latest: BTreeMap<&str, &Version> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Wrote(key, version) => {
                latest.insert(key, version);
            }
            Step::Lost => latest.clear(),
            Step::Read(read) => {
                let found = read.found.as_ref();
                if let Some(before) = latest.get(read.key.as_str())
                    && times.is_older(&read.key, found, before)
                {
                    return Err(format!("a session that knew {before:?} then got {read:?}"));
                }
                if let Some(version) = found {
                    latest.insert(&read.key, version);
                }
            }
        }
    }
    Ok(())
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::replica) fn write(key: &str, index: u64, level: &'static str) -> WriteRecord {
        let value = format!("v{index}");
        let outcome = WriteOutcome::Done;
        let at = Some(Position::new(1, index));
        let ended = index * 1_000_000;
        WriteRecord { key: key.to_owned(), value, level, outcome, at, started: ended - 1, ended }
    }

    pub(in crate::replica) fn read(
        key: &str,
        index: u64,
        started: u64,
        consistency: Consistency,
    ) -> ReadRecord {
        let found = (index != 0).then(|| (format!("v{index}"), Position::new(1, index)));
        ReadRecord { key: key.to_owned(), found, consistency, started, node: "a".to_owned() }
    }

    pub(in crate::replica) fn events_of(written: &[WriteRecord]) -> Vec<Event> {
        let event = |write: &WriteRecord| Event {
            revision: write.at.unwrap_or_default().index,
            key: write.key.clone(),
            value: Some(write.value.clone()),
        };
        written.iter().map(event).collect()
    }

    fn anomaly(history: &ClientHistory, events: &[Event]) -> String {
        history.check(events).expect_err("the history is invalid")
    }

    #[test]
    fn lost_write_is_anomaly_unless_weak_and_listed_as_discarded() {
        let written = vec![write("a", 1, "quorum"), write("a", 2, "async"), write("a", 3, "semi")];
        let events = events_of(&written);
        let mut history = ClientHistory { written, ..ClientHistory::default() };
        assert!(history.check(&events).is_ok());
        assert!(anomaly(&history, &events[1..]).contains("acknowledged and lost"));
        assert!(
            anomaly(&history, &events[..1]).contains("acknowledged and lost"),
            "the writes are not listed as discarded"
        );
        history.discarded.extend([1, 2, 3].map(|index| Position::new(1, index)));
        assert_eq!(history.check(&events[..1]).unwrap().discarded, 2);
        assert!(
            anomaly(&history, &events[1..]).contains("acknowledged and lost"),
            "a quorum had it"
        );
        history.written[1].outcome = WriteOutcome::Rejected;
        assert!(anomaly(&history, &events).contains("refused and there"));
        history.written[1] =
            WriteRecord { at: Some(Position::new(1, 9)), ..write("a", 2, "async") };
        assert!(anomaly(&history, &events).contains("not where it was said"));
    }

    #[test]
    fn lost_primary_disk_excuses_only_uncommitted_weak_writes() {
        let written = vec![write("a", 1, "async"), write("a", 2, "async"), write("a", 3, "quorum")];
        let all = events_of(&written);
        let without = |lost: usize| [&all[..lost], &all[lost + 1..]].concat();
        let history = ClientHistory {
            written,
            lost_disks: vec![Position::new(1, 1)],
            ..ClientHistory::default()
        };
        assert!(
            anomaly(&history, &without(0)).contains("acknowledged and lost"),
            "it was committed"
        );
        assert!(history.check(&without(1)).is_ok());
        assert!(
            anomaly(&history, &without(2)).contains("acknowledged and lost"),
            "a quorum had it"
        );
    }

    #[test]
    fn read_of_unwritten_value_is_anomaly() {
        let written = vec![write("a", 1, "quorum")];
        let events = events_of(&written);
        let mut history = ClientHistory { written, ..ClientHistory::default() };
        history.observed.push(read("a", 1, 0, Consistency::Eventual));
        assert!(history.check(&events).is_ok());
        history.observed.push(read("b", 1, 0, Consistency::Eventual));
        assert!(anomaly(&history, &events).contains("value was never written"));
    }

    #[test]
    fn non_monotonic_session_read_is_anomaly_unless_history_was_lost() {
        let history = ClientHistory::default();
        let times = history.times();
        let regresses = |between: &[Step]| {
            let first = Step::Read(read("a", 2, 0, Consistency::Session));
            let last = Step::Read(read("a", 1, 0, Consistency::Session));
            check_session(&[&[first], between, &[last]].concat(), &times).is_err()
        };
        assert!(regresses(&[]) && !regresses(&[Step::Lost]));
        let wrote = Step::Wrote("a".to_owned(), ("v2".to_owned(), Position::new(1, 2)));
        let nothing = Step::Read(read("a", 0, 0, Consistency::Session));
        assert!(check_session(&[wrote, nothing], &times).is_err());
    }

    #[test]
    fn writes_in_different_groups_are_ordered_by_real_time() {
        let other = |index| Some(Position::new(2 << 32 | 1, index));
        let written = vec![
            write("a", 7, "quorum"),
            WriteRecord { at: other(1), ..write("a", 8, "quorum") },
            // Invoked before the previous write completed.
            WriteRecord { started: 7_999_999, ..write("a", 9, "quorum") },
        ];
        let history = ClientHistory { written, ..ClientHistory::default() };
        let times = history.times();
        let version = |number: usize| {
            let WriteRecord { value, at, .. } = &history.written[number];
            (value.clone(), at.unwrap())
        };
        let is_older = |one, other| times.is_older("a", Some(&version(one)), &version(other));
        assert!(is_older(0, 1) && !is_older(1, 0));
        assert!(!is_older(1, 2) && !is_older(2, 1));
    }

    #[test]
    fn bounded_read_missing_older_write_is_anomaly() {
        let written = vec![write("a", 1, "quorum"), write("a", 2, "quorum")];
        let events = events_of(&written);
        let mut history = ClientHistory { written, ..ClientHistory::default() };
        history.observed.push(read("a", 1, 2_500_000, Consistency::Bounded(500_000)));
        assert!(history.check(&events).is_ok());
        history.observed.push(read("a", 1, 2_700_000, Consistency::Bounded(500_000)));
        assert!(anomaly(&history, &events).contains("not seen by"));
    }

    #[test]
    fn two_primaries_in_one_epoch_are_anomaly() {
        let mut history = ClientHistory::default();
        history.primaries.entry((0, 1)).or_default().extend(["a".to_owned(), "b".to_owned()]);
        assert!(anomaly(&history, &[]).contains("epoch 1"));
    }
}
