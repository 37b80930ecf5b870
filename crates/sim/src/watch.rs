//! History checker for watches: every change must arrive exactly once and in order.
//!
//! Revisions define the order of changes, so the check needs no search.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// One change of one key. Several keys may change in one revision, each of them once.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The changed key.
    pub key: String,
    /// The new value, or `None` for a deletion.
    pub value: Option<String>,
}

/// One watcher's request and the events that it received, across all reconnects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watched {
    /// The watcher's name, for error messages.
    pub name: String,
    /// The watched key prefix.
    pub prefix: String,
    /// The first requested revision.
    pub from: u64,
    /// The revision up to which the events must be complete: a bookmark, or the end of the run once
    /// the watcher has caught up.
    pub through: u64,
    /// The received events, in order of arrival.
    pub events: Vec<Event>,
}

/// A violation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// A revision came after a higher one.
    OutOfOrder(Event),
    /// The same change came twice.
    Duplicate(Event),
    /// The event matches no actual change.
    Phantom(Event),
    /// The event is outside the requested prefix or revisions.
    Unasked(Event),
    /// The event was never delivered.
    Missing(Event),
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (problem, event) = match self {
            Self::OutOfOrder(event) => ("came after a later one", event),
            Self::Duplicate(event) => ("came twice", event),
            Self::Phantom(event) => ("never happened", event),
            Self::Unasked(event) => ("was not requested", event),
            Self::Missing(event) => ("never came", event),
        };
        let Event { revision, key, value } = event;
        match value {
            Some(value) => write!(f, "revision {revision}, {key} = {value:?}, {problem}"),
            None => write!(f, "revision {revision}, {key} deleted, {problem}"),
        }
    }
}

/// Checks a watcher's events against all changes that were made.
///
/// `changes` may be unsorted, so a run can collect them from its write responses. A write without a
/// response is learned from any watcher that saw it, and must be the same for all.
///
/// # Errors
///
/// The first violation in order of arrival, otherwise the first missing change.
pub fn check(changes: &[Event], watched: &Watched) -> Result<(), Fault> {
    let actual: BTreeMap<(u64, &str), &Event> =
        changes.iter().map(|event| ((event.revision, event.key.as_str()), event)).collect();
    let mut seen = BTreeMap::new();
    let mut last = 0;
    for event in &watched.events {
        let at = (event.revision, event.key.as_str());
        if event.revision < watched.from || !event.key.starts_with(&watched.prefix) {
            return Err(Fault::Unasked(event.clone()));
        }
        if seen.insert(at, event).is_some() {
            return Err(Fault::Duplicate(event.clone()));
        }
        if event.revision < last {
            return Err(Fault::OutOfOrder(event.clone()));
        }
        if actual.get(&at) != Some(&event) {
            return Err(Fault::Phantom(event.clone()));
        }
        last = event.revision;
    }
    let due = |event: &&&Event| {
        (watched.from..=watched.through).contains(&event.revision)
            && event.key.starts_with(&watched.prefix)
    };
    let missing = actual
        .values()
        .filter(due)
        .find(|event| !seen.contains_key(&(event.revision, event.key.as_str())));
    missing.map_or(Ok(()), |event| Err(Fault::Missing((*event).clone())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(revision: u64, key: &str) -> Event {
        Event { revision, key: key.into(), value: Some(format!("v{revision}")) }
    }

    fn watched(events: Vec<Event>) -> Watched {
        Watched { name: "w".into(), prefix: "a/".into(), from: 2, through: 5, events }
    }

    fn changes() -> Vec<Event> {
        vec![
            event(1, "a/0"),
            event(2, "a/1"),
            event(3, "b/1"),
            event(4, "a/1"),
            event(4, "a/2"),
            event(6, "a/3"),
        ]
    }

    fn seen() -> Vec<Event> {
        vec![event(2, "a/1"), event(4, "a/1"), event(4, "a/2")]
    }

    #[test]
    fn complete_ordered_events_pass() {
        assert_eq!(check(&changes(), &watched(seen())), Ok(()));
        // Events past `through` are allowed.
        let mut more = seen();
        more.push(event(6, "a/3"));
        assert_eq!(check(&changes(), &watched(more)), Ok(()));
    }

    #[test]
    fn each_violation_is_classified() {
        let mut swapped = seen();
        swapped.swap(0, 1);
        assert_eq!(check(&changes(), &watched(swapped)), Err(Fault::OutOfOrder(event(2, "a/1"))));
        let mut twice = seen();
        twice.push(event(4, "a/2"));
        assert_eq!(check(&changes(), &watched(twice)), Err(Fault::Duplicate(event(4, "a/2"))));
        let mut lost = seen();
        lost.remove(1);
        assert_eq!(check(&changes(), &watched(lost)), Err(Fault::Missing(event(4, "a/1"))));
        let mut old = seen();
        old.insert(0, event(1, "a/0"));
        assert_eq!(check(&changes(), &watched(old)), Err(Fault::Unasked(event(1, "a/0"))));
        let mut other = seen();
        other[2].value = None;
        let fault = check(&changes(), &watched(other)).unwrap_err();
        assert_eq!(fault.to_string(), "revision 4, a/2 deleted, never happened");
    }
}
