//! History checker for leader elections and locks.
//!
//! Each candidate owns a key under the election's name. The oldest key is the leader, and its
//! creation revision is the fencing token. The store's history thus determines every leader, and
//! the checker compares that with what observers and winners received.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::fencing::Grant;
use crate::watch::Event;

/// A leader's fencing token and published value.
pub type Leader = (u64, String);

/// The leader as of a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderState {
    /// The store revision.
    pub revision: u64,
    /// The leader, or `None` if there is no candidate.
    pub leader: Option<Leader>,
}

/// The events that one observer received.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Observed {
    /// The observer's name, for error messages.
    pub name: String,
    /// The election's name.
    pub election: String,
    /// One list per connection: the leader at its start, then every change.
    pub streams: Vec<Vec<LeaderState>>,
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The observed leader differs from the actual leader at that revision.
    NeverLed(LeaderState, Option<Leader>),
    /// The observer received the first event where the second was due.
    Missed(LeaderState, Option<LeaderState>),
    /// A later stream started at an older revision.
    WentBack(LeaderState, LeaderState),
    /// A candidate was granted leadership but never was the leader.
    NeverWon(Box<Grant>),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NeverLed(state, leader) => {
                write!(f, "observed {state:?}, but it was {leader:?}")
            }
            Self::Missed(state, next) => write!(f, "observed {state:?}, but next was {next:?}"),
            Self::WentBack(first, second) => write!(f, "observed {second:?} after {first:?}"),
            Self::NeverWon(grant) => {
                write!(
                    f,
                    "{} was elected to lead with token {} and never did",
                    grant.owner, grant.token
                )
            }
        }
    }
}

/// A candidate's key in the store.
#[derive(Clone, Copy)]
struct Candidate<'a> {
    key: &'a str,
    value: &'a str,
    /// The revision of the last write to the key.
    modified: u64,
}

/// Returns every leader change of an election. A new value from the same leader counts as a change.
#[must_use]
pub fn leader_changes(changes: &[Event], election: &str) -> Vec<LeaderState> {
    let prefix = format!("{election}/");
    let mut changes: Vec<&Event> =
        changes.iter().filter(|event| event.key.starts_with(&prefix)).collect();
    changes.sort_by_key(|event| event.revision);
    // The candidates by fencing token, which is the revision that created their key.
    let mut queue: BTreeMap<u64, Candidate<'_>> = BTreeMap::new();
    let mut leader_changes = Vec::new();
    let mut last = None;
    for one_revision in changes.chunk_by(|a, b| a.revision == b.revision) {
        let revision = one_revision[0].revision;
        for Event { key, value, .. } in one_revision {
            let existing = queue.iter().find(|(_, candidate)| candidate.key == key);
            let token = existing.map_or(revision, |(token, _)| *token);
            match value {
                Some(value) => {
                    queue.insert(token, Candidate { key, value, modified: revision });
                }
                None => queue.retain(|_, candidate| candidate.key != key),
            }
        }
        let first = queue
            .first_key_value()
            .map(|(token, candidate)| (*token, candidate.value, candidate.modified));
        if last != first {
            last = first;
            let leader = first.map(|(token, value, _)| (token, value.to_owned()));
            leader_changes.push(LeaderState { revision, leader });
        }
    }
    leader_changes
}

/// Checks an observer's events against the actual leader changes.
///
/// # Errors
///
/// The first wrong or missing event.
pub fn check_observed(leader_changes: &[LeaderState], observed: &Observed) -> Result<(), Fault> {
    let mut last: Option<&LeaderState> = None;
    for stream in &observed.streams {
        let Some(first) = stream.first() else { continue };
        if let Some(last) = last.filter(|last| first.revision < last.revision) {
            return Err(Fault::WentBack(last.clone(), first.clone()));
        }
        let started = leader_changes.partition_point(|state| state.revision <= first.revision);
        let actual = started.checked_sub(1).and_then(|at| leader_changes[at].leader.clone());
        if actual != first.leader {
            return Err(Fault::NeverLed(first.clone(), actual));
        }
        let mut next = leader_changes[started..].iter();
        for state in &stream[1..] {
            let due = next.next();
            if due != Some(state) {
                return Err(Fault::Missed(state.clone(), due.cloned()));
            }
        }
        last = stream.last();
    }
    Ok(())
}

/// Checks that every candidate that was granted leadership was the leader with that token.
///
/// # Errors
///
/// The first grant without a matching leader.
pub fn check_winners(leader_changes: &[LeaderState], grants: &[Grant]) -> Result<(), Fault> {
    for grant in grants {
        let mut leaders = leader_changes.iter().filter_map(|state| state.leader.as_ref());
        let has_led = leaders.any(|(token, owner)| *token == grant.token && *owner == grant.owner);
        if !has_led {
            return Err(Fault::NeverWon(Box::new(grant.clone())));
        }
    }
    Ok(())
}

#[allow(deprecated, reason = "keeps the old paths")]
pub use crate::compat::{Sight, reigns};

#[cfg(test)]
mod tests {
    use super::*;

    fn state(revision: u64, leader: Option<(u64, &str)>) -> LeaderState {
        LeaderState { revision, leader: leader.map(|(token, value)| (token, value.to_owned())) }
    }

    /// `a` leads from revision 2, changes its value at 5 and resigns at 6. `b` leads from 6 and
    /// resigns at 7.
    fn actual_changes() -> Vec<LeaderState> {
        let changes = [
            (2, "e/1", Some("a")),
            (3, "e/2", Some("b")),
            (4, "other/1", Some("z")),
            (5, "e/1", Some("a!")),
            (6, "e/1", None),
            (7, "e/2", None),
            (9, "e/1", Some("c")),
        ];
        let changes = changes.map(|(revision, key, value)| Event {
            revision,
            key: key.into(),
            value: value.map(Into::into),
        });
        leader_changes(&changes, "e")
    }

    fn observed(streams: Vec<Vec<LeaderState>>) -> Observed {
        Observed { name: "o".into(), election: "e".into(), streams }
    }

    #[test]
    fn oldest_candidate_is_leader() {
        let expected = [
            state(2, Some((2, "a"))),
            state(5, Some((2, "a!"))),
            state(6, Some((3, "b"))),
            state(7, None),
            state(9, Some((9, "c"))),
        ];
        assert_eq!(actual_changes(), expected);
    }

    #[test]
    fn complete_ordered_streams_pass() {
        let events = observed(vec![
            vec![state(1, None), state(2, Some((2, "a")))],
            vec![],
            vec![state(4, Some((2, "a"))), state(5, Some((2, "a!"))), state(6, Some((3, "b")))],
            vec![state(8, None), state(9, Some((9, "c")))],
        ]);
        assert_eq!(check_observed(&actual_changes(), &events), Ok(()));
    }

    #[test]
    fn each_observer_violation_is_classified() {
        let fault = |streams| check_observed(&actual_changes(), &observed(streams)).unwrap_err();
        let a = || state(4, Some((2, "a")));
        let missed = fault(vec![vec![a(), state(6, Some((3, "b")))]]);
        assert!(matches!(missed, Fault::Missed(..)), "{missed}");
        let twice = fault(vec![vec![state(6, Some((3, "b"))), state(6, Some((3, "b")))]]);
        assert!(matches!(twice, Fault::Missed(..)), "{twice}");
        let other = fault(vec![vec![state(3, Some((3, "b")))]]);
        assert!(matches!(other, Fault::NeverLed(..)), "{other}");
        let token = fault(vec![vec![state(3, Some((1, "a")))]]);
        assert!(matches!(token, Fault::NeverLed(..)), "{token}");
        let back = fault(vec![vec![state(7, None)], vec![a()]]);
        assert!(matches!(back, Fault::WentBack(..)), "{back}");
    }

    #[test]
    fn grant_without_leadership_is_detected() {
        let grant = |owner: &str, token| Grant { owner: owner.into(), call: 0, returned: 1, token };
        assert_eq!(check_winners(&actual_changes(), &[grant("a", 2), grant("c", 9)]), Ok(()));
        for never in [grant("b", 2), grant("a", 3), grant("c", 8)] {
            assert!(matches!(check_winners(&actual_changes(), &[never]), Err(Fault::NeverWon(_))));
        }
    }
}
