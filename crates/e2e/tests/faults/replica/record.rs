//! What clients of the replicas were told besides registers, and whether it can be true.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use serde::Serialize;
use sim::watch::Event;

use crate::record::lines;

/// Epoch and index of an entry.
pub(super) type At = (u64, u64);

/// A value and its version.
pub(super) type Version = (String, At);

/// With several groups the upper half of an epoch tells which one.
fn group(at: At) -> u64 {
    at.0 >> 32
}

/// What came of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Fate {
    /// Its level was reached.
    Done,
    /// Nothing was done.
    Denied,
    /// Nobody knows.
    Unknown,
}

/// A write. No two have the same value.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Written {
    pub(super) key: String,
    pub(super) value: String,
    pub(super) level: &'static str,
    pub(super) fate: Fate,
    /// Where it stands.
    pub(super) at: Option<At>,
    /// When it was asked for and when answered, in microseconds.
    pub(super) begun: u64,
    pub(super) ended: u64,
}

/// What a read asked of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(super) enum Asked {
    Nothing,
    /// To be no older than this, in microseconds.
    Bounded(u64),
    /// To have what the session has seen.
    Session,
}

/// A read that was answered.
#[derive(Clone, Debug, Serialize)]
pub(super) struct Seen {
    pub(super) key: String,
    pub(super) found: Option<Version>,
    pub(super) asked: Asked,
    pub(super) begun: u64,
    pub(super) node: String,
}

/// What happens in a session, in order.
#[derive(Clone, Debug, Serialize)]
pub(super) enum Step {
    /// A key got this.
    Wrote(String, Version),
    Read(Seen),
    /// It was told that what it has seen is lost.
    Lost,
}

#[derive(Clone, Default)]
pub(super) struct Told {
    pub(super) written: Vec<Written>,
    /// Reads outside of sessions.
    pub(super) seen: Vec<Seen>,
    pub(super) sessions: BTreeMap<u64, Vec<Step>>,
    /// Who took writes, or said to lead, by group and epoch.
    pub(super) primaries: BTreeMap<(usize, u64), BTreeSet<String>>,
    /// Positions of writes that former primaries have kept.
    pub(super) discarded: BTreeSet<At>,
    /// The epoch and commit index of each primary just before the test took its data directory away.
    /// Later `async` and `semi` writes of that epoch may have existed only in that directory.
    pub(super) lost_disks: Vec<At>,
}

/// What was found to be true.
#[derive(Debug, Default)]
#[expect(dead_code, reason = "it is printed")]
pub(super) struct Checked {
    writes: usize,
    unknown: usize,
    /// Acknowledged with less than a quorum, and given up with a primary that kept them.
    discarded: usize,
    reads: usize,
    sessions: usize,
    lost_sessions: usize,
    epochs: usize,
}

impl Told {
    /// Compares with what the nodes hold in the end.
    pub(super) fn judge(&self, truth: &[Event]) -> Result<Checked, String> {
        let discarded = self.check_writes(truth)?;
        for ((group, epoch), nodes) in &self.primaries {
            if nodes.len() > 1 {
                return Err(format!("epoch {epoch} of group {group} had the primaries {nodes:?}"));
            }
        }
        let in_sessions = self.sessions.values().flatten().filter_map(|step| match step {
            Step::Read(seen) => Some(seen),
            Step::Wrote(..) | Step::Lost => None,
        });
        let reads: Vec<_> = self.seen.iter().chain(in_sessions).collect();
        self.check_phantoms(&reads)?;
        let times = self.times();
        for steps in self.sessions.values() {
            check_session(steps, &times)?;
        }
        self.check_staleness(&reads, &times)?;
        let lost = |step: &&Step| matches!(step, Step::Lost);
        Ok(Checked {
            writes: self.written.iter().filter(|write| write.fate == Fate::Done).count(),
            unknown: self.written.iter().filter(|write| write.fate == Fate::Unknown).count(),
            discarded,
            reads: reads.len(),
            sessions: self.sessions.len(),
            lost_sessions: self.sessions.values().flatten().filter(lost).count(),
            epochs: self.primaries.len(),
        })
    }

    /// What a quorum has acknowledged is there; the rest is there too, or somebody has kept it;
    /// what was refused is not.
    fn check_writes(&self, truth: &[Event]) -> Result<usize, String> {
        let there: BTreeMap<_, _> = truth
            .iter()
            .filter_map(|event| Some(((&event.key, event.value.as_ref()?), event.revision)))
            .collect();
        let mut discarded = 0;
        for write in &self.written {
            let found = there.get(&(&write.key, &write.value)).copied();
            match (write.fate, found) {
                (Fate::Unknown, _) | (Fate::Denied, None) => (),
                (Fate::Denied, Some(_)) => return Err(format!("refused and there: {write:?}")),
                (Fate::Done, Some(index)) if write.at.is_some_and(|at| at.1 == index) => (),
                (Fate::Done, Some(index)) => {
                    return Err(format!("not where it was said to be, but at {index}: {write:?}"));
                }
                (Fate::Done, None) => {
                    let is_kept = write.at.is_some_and(|at| self.discarded.contains(&at));
                    let is_excused = is_kept || write.at.is_some_and(|at| self.is_on_lost_disk(at));
                    if matches!(write.level, "quorum" | "all") || !is_excused {
                        return Err(format!("acknowledged and lost: {write:?}"));
                    }
                    discarded += 1;
                }
            }
        }
        Ok(discarded)
    }

    fn is_on_lost_disk(&self, (epoch, index): At) -> bool {
        self.lost_disks.iter().any(|commit| epoch == commit.0 && index > commit.1)
    }

    /// Whoever reads something reads what somebody wrote there, under the version it got.
    fn check_phantoms(&self, reads: &[&Seen]) -> Result<(), String> {
        let written: BTreeMap<_, _> =
            self.written.iter().map(|write| ((&write.key, &write.value), write)).collect();
        for read in reads {
            let Some((value, version)) = &read.found else { continue };
            let is_true = written.get(&(&read.key, value)).is_some_and(|write| {
                write.fate != Fate::Denied && write.at.is_none_or(|at| at == *version)
            });
            if !is_true {
                return Err(format!("nobody wrote that: {read:?}"));
            }
        }
        Ok(())
    }

    /// A bounded read shows what a quorum had acknowledged long enough before it was asked for.
    fn check_staleness(&self, reads: &[&Seen], times: &Times<'_>) -> Result<(), String> {
        let mut acknowledged: BTreeMap<&str, Vec<(Version, u64)>> = BTreeMap::new();
        for write in &self.written {
            if let (Fate::Done, "quorum" | "all", Some(at)) = (write.fate, write.level, write.at) {
                let version = (write.value.clone(), at);
                acknowledged.entry(&write.key).or_default().push((version, write.ended));
            }
        }
        for read in reads {
            let Asked::Bounded(lag) = read.asked else { continue };
            let missed = acknowledged.get(read.key.as_str()).into_iter().flatten();
            let missed = missed.filter(|(version, ended)| {
                ended + lag + SLACK_US < read.begun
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

    /// Else nothing was tried that several groups make difficult.
    pub(super) fn a_key_was_written_in_two_groups(&self) -> bool {
        let mut groups: BTreeMap<&str, BTreeSet<u64>> = BTreeMap::new();
        for write in &self.written {
            groups.entry(&write.key).or_default().extend(write.at.map(group));
        }
        groups.values().any(|groups| groups.len() > 1)
    }

    fn times(&self) -> Times<'_> {
        let written = self.written.iter().map(|write| {
            let ended = (write.fate == Fate::Done).then_some(write.ended);
            ((&*write.key, &*write.value), (write.begun, ended))
        });
        Times(written.collect())
    }

    /// As evidence.
    pub(super) fn write(&self, to: &Path) -> io::Result<()> {
        lines(&to.join("written.ndjson"), &self.written)?;
        lines(&to.join("seen.ndjson"), &self.seen)?;
        lines(&to.join("sessions.ndjson"), &self.sessions)
    }
}

/// By key and value: when it was asked to be written, and when that was acknowledged, if it was.
struct Times<'a>(BTreeMap<(&'a str, &'a str), (u64, Option<u64>)>);

impl Times<'_> {
    /// Whether a read that found `found` missed `version`. Positions of one group tell which of two
    /// is older. Those of two groups do not: there, one is older if it was acknowledged before the
    /// other was asked for.
    fn is_older(&self, key: &str, found: Option<&Version>, version: &Version) -> bool {
        let Some(found) = found else { return true };
        if group(found.1) == group(version.1) {
            return found.1 < version.1;
        }
        let of = |(value, _): &Version| self.0.get(&(key, value.as_str())).copied();
        let ended = of(found).and_then(|(_, ended)| ended);
        ended.zip(of(version)).is_some_and(|(ended, (begun, _))| ended < begun)
    }
}

/// The clocks of client and server tick differently, and the shortest way of a heartbeat counts for
/// nothing.
const SLACK_US: u64 = 100_000;

/// A session reads what it has written, and never goes back.
fn check_session(steps: &[Step], times: &Times<'_>) -> Result<(), String> {
    let mut known: BTreeMap<&str, &Version> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Wrote(key, version) => {
                known.insert(key, version);
            }
            Step::Lost => known.clear(),
            Step::Read(read) => {
                let found = read.found.as_ref();
                if let Some(before) = known.get(read.key.as_str())
                    && times.is_older(&read.key, found, before)
                {
                    return Err(format!("a session that knew {before:?} was told {read:?}"));
                }
                known.extend(found.map(|version| (read.key.as_str(), version)));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(key: &str, index: u64, level: &'static str) -> Written {
        let value = format!("v{index}");
        let (fate, at, ended) = (Fate::Done, Some((1, index)), index * 1_000_000);
        Written { key: key.to_owned(), value, level, fate, at, begun: ended - 1, ended }
    }

    fn read(key: &str, index: u64, begun: u64, asked: Asked) -> Seen {
        let found = (index != 0).then(|| (format!("v{index}"), (1, index)));
        Seen { key: key.to_owned(), found, asked, begun, node: "a".to_owned() }
    }

    fn truth(written: &[Written]) -> Vec<Event> {
        let event = |write: &Written| Event {
            revision: write.at.unwrap_or_default().1,
            key: write.key.clone(),
            value: Some(write.value.clone()),
        };
        written.iter().map(event).collect()
    }

    fn lie(told: &Told, truth: &[Event]) -> String {
        told.judge(truth).expect_err("it cannot be true")
    }

    #[test]
    fn what_is_lost_is_found_unless_it_was_promised_to_nobody() {
        let written = vec![write("a", 1, "quorum"), write("a", 2, "async"), write("a", 3, "semi")];
        let truth = truth(&written);
        let mut told = Told { written, ..Told::default() };
        assert!(told.judge(&truth).is_ok());
        assert!(lie(&told, &truth[1..]).contains("acknowledged and lost"));
        assert!(lie(&told, &truth[..1]).contains("acknowledged and lost"), "nobody kept them");
        told.discarded.extend([(1, 1), (1, 2), (1, 3)]);
        assert_eq!(told.judge(&truth[..1]).unwrap().discarded, 2);
        assert!(lie(&told, &truth[1..]).contains("acknowledged and lost"), "a quorum had it");
        told.written[1].fate = Fate::Denied;
        assert!(lie(&told, &truth).contains("refused and there"));
        told.written[1] = Written { at: Some((1, 9)), ..write("a", 2, "async") };
        assert!(lie(&told, &truth).contains("not where it was said"));
    }

    #[test]
    fn lost_primary_disk_excuses_only_uncommitted_weak_writes() {
        let written = vec![write("a", 1, "async"), write("a", 2, "async"), write("a", 3, "quorum")];
        let all = truth(&written);
        let without = |lost: usize| [&all[..lost], &all[lost + 1..]].concat();
        let told = Told { written, lost_disks: vec![(1, 1)], ..Told::default() };
        assert!(lie(&told, &without(0)).contains("acknowledged and lost"), "it was committed");
        assert!(told.judge(&without(1)).is_ok());
        assert!(lie(&told, &without(2)).contains("acknowledged and lost"), "a quorum had it");
    }

    #[test]
    fn what_nobody_wrote_is_not_read() {
        let written = vec![write("a", 1, "quorum")];
        let truth = truth(&written);
        let mut told = Told { written, ..Told::default() };
        told.seen.push(read("a", 1, 0, Asked::Nothing));
        assert!(told.judge(&truth).is_ok());
        told.seen.push(read("b", 1, 0, Asked::Nothing));
        assert!(lie(&told, &truth).contains("nobody wrote that"));
    }

    #[test]
    fn a_session_does_not_go_back_unless_it_was_told() {
        let told = Told::default();
        let times = told.times();
        let back = |between: &[Step]| {
            let first = Step::Read(read("a", 2, 0, Asked::Session));
            let last = Step::Read(read("a", 1, 0, Asked::Session));
            check_session(&[&[first], between, &[last]].concat(), &times).is_err()
        };
        assert!(back(&[]) && !back(&[Step::Lost]));
        let wrote = Step::Wrote("a".to_owned(), ("v2".to_owned(), (1, 2)));
        let nothing = Step::Read(read("a", 0, 0, Asked::Session));
        assert!(check_session(&[wrote, nothing], &times).is_err());
    }

    #[test]
    fn between_groups_time_tells_what_is_older() {
        let other = |index| Some((2 << 32 | 1, index));
        let written = vec![
            write("a", 7, "quorum"),
            Written { at: other(1), ..write("a", 8, "quorum") },
            // Asked for before the one before it was answered.
            Written { begun: 7_999_999, ..write("a", 9, "quorum") },
        ];
        let told = Told { written, ..Told::default() };
        let times = told.times();
        let version = |number: usize| {
            let Written { value, at, .. } = &told.written[number];
            (value.clone(), at.unwrap())
        };
        let is_older = |one, other| times.is_older("a", Some(&version(one)), &version(other));
        assert!(is_older(0, 1) && !is_older(1, 0));
        assert!(!is_older(1, 2) && !is_older(2, 1));
    }

    #[test]
    fn a_bounded_read_has_what_is_older_than_its_bound() {
        let written = vec![write("a", 1, "quorum"), write("a", 2, "quorum")];
        let truth = truth(&written);
        let mut told = Told { written, ..Told::default() };
        told.seen.push(read("a", 1, 2_500_000, Asked::Bounded(500_000)));
        assert!(told.judge(&truth).is_ok());
        told.seen.push(read("a", 1, 2_700_000, Asked::Bounded(500_000)));
        assert!(lie(&told, &truth).contains("not seen by"));
    }

    #[test]
    fn an_epoch_has_one_primary() {
        let mut told = Told::default();
        told.primaries.entry((0, 1)).or_default().extend(["a".to_owned(), "b".to_owned()]);
        assert!(lie(&told, &[]).contains("epoch 1"));
    }
}
